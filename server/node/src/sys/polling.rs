//! Polling one socket in several runtimes.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Has the current runtime poll the socket.
pub(crate) fn register(socket: Arc<TcpStream>, interest: Interest) -> io::Result<AsyncFd<Arc<TcpStream>>> {
    // SAFETY: the stream owns its descriptor, and the `Arc` keeps it open and unchanged for as long as the registration.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}
