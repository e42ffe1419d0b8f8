//! A connected socket and its addresses, over TCP, TLS or a Unix domain socket.
//!
//! An enum instead of a trait object, so that reads and writes are direct calls.

pub(crate) mod shared;

use std::fmt;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use nuthatch_cluster::forwarding::frame::WINDOW;
use nuthatch_config::UserField;
use nuthatch_tls::{Certificate, Encrypted};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use self::shared::SharedStream;
use super::pipe::Pipe;
use super::tls::Tls;

/// One end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    Tcp(SocketAddr),
    Tls(SocketAddr),
    /// Both ends have the path of the listening socket.
    Unix(Arc<Path>),
}

impl Address {
    pub(crate) fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// A Unix socket counts as loopback: its peer is on this machine.
    pub(crate) fn ip(&self) -> IpAddr {
        match self {
            Self::Tcp(address) | Self::Tls(address) => address.ip(),
            Self::Unix(_) => Ipv4Addr::LOCALHOST.into(),
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Tcp(address)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) | Self::Tls(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "{}:0", path.display()),
        }
    }
}

/// A non-blocking socket that belongs to no runtime yet, so it can move to another thread.
#[derive(Debug)]
pub(crate) enum Accepted {
    Tcp(std::net::TcpStream),
    /// Before its handshake.
    Tls(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

/// A socket registered with the runtime of the thread that serves it.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    Tls(Encrypted),
    Unix(UnixStream),
    /// A client of some proxy port.
    Forwarded(Pipe),
    Shared(Arc<SharedStream>),
}

impl Stream {
    /// Lets other threads write to it too.
    pub(crate) fn share(&mut self) -> Arc<SharedStream> {
        let [placeholder, _] = Pipe::pair();
        let shared = Arc::new(SharedStream::new(std::mem::replace(self, Self::Forwarded(placeholder))));
        *self = Self::Shared(Arc::clone(&shared));
        shared
    }

    /// Has the kernel reset the connection when it is closed, also by the end of the process. That drops unsent bytes.
    pub(crate) fn set_reset_on_close(&self, resets: bool) {
        let socket = match self {
            Self::Tcp(stream) => stream,
            Self::Tls(stream) => stream.socket(),
            Self::Unix(_) | Self::Forwarded(_) | Self::Shared(_) => return,
        };
        let _ = SockRef::from(socket).set_linger(resets.then_some(Duration::ZERO));
    }

    /// Registers the socket, and runs the handshake if it is for TLS.
    pub(crate) async fn open(accepted: Accepted, tls: &Tls) -> io::Result<Self> {
        match accepted {
            Accepted::Tcp(stream) => TcpStream::from_std(stream).map(Self::Tcp),
            // Boxed, or the task of every connection would have room for a handshake.
            Accepted::Tls(stream) => {
                Box::pin(tls.accept_client(TcpStream::from_std(stream)?)).await.map(Self::Tls)
            }
            Accepted::Unix(stream) => UnixStream::from_std(stream).map(Self::Unix),
        }
    }

    /// Has the current runtime poll the socket. After an error the stream still works.
    pub(crate) fn move_to_current_runtime(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => register_again(stream, TcpStream::from_std, TcpStream::into_std),
            Self::Tls(stream) => {
                register_again(stream.socket_mut(), TcpStream::from_std, TcpStream::into_std)
            }
            Self::Unix(stream) => register_again(stream, UnixStream::from_std, UnixStream::into_std),
            Self::Forwarded(_) => Ok(()),
            Self::Shared(shared) => shared.with(Self::move_to_current_runtime),
        }
    }

    /// The peer's address and the local one.
    pub(crate) fn addresses(&self) -> io::Result<(Address, Address)> {
        match self {
            Self::Tcp(stream) => {
                // A connection that was reset has no peer, but its requests can still be read.
                let peer = stream.peer_addr().unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
                Ok((peer.into(), stream.local_addr()?.into()))
            }
            Self::Tls(stream) => {
                Ok((Address::Tls(stream.socket().peer_addr()?), Address::Tls(stream.socket().local_addr()?)))
            }
            Self::Unix(stream) => {
                let path = Address::Unix(stream.local_addr()?.as_pathname().unwrap_or(Path::new("")).into());
                Ok((path.clone(), path))
            }
            Self::Forwarded(_) | Self::Shared(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// The user names in that field of the client's verified certificate.
    pub(crate) fn certificate_users(&self, field: Option<UserField>) -> Vec<String> {
        let (Self::Tls(stream), Some(_)) = (self, field) else { return Vec::new() };
        certificate_users(stream.peer_certificate(), field)
    }

    /// Whether bytes that were written still wait for the socket. Any later write sends them first.
    #[inline]
    pub(crate) fn has_unsent(&self) -> bool {
        match self {
            Self::Tls(stream) => stream.has_unsent(),
            Self::Shared(shared) => shared.has_unsent(),
            Self::Tcp(_) | Self::Unix(_) | Self::Forwarded(_) => false,
        }
    }

    #[inline]
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.try_write(bytes),
            Self::Tls(stream) => stream.try_write(bytes),
            Self::Unix(stream) => stream.try_write(bytes),
            Self::Forwarded(pipe) => pipe.try_write([bytes]),
            Self::Shared(shared) => shared.try_write_vectored(&[IoSlice::new(bytes)]),
        }
    }

    pub(crate) fn try_write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.try_write_vectored(slices),
            Self::Tls(stream) => stream.try_write_vectored(slices),
            Self::Unix(stream) => stream.try_write_vectored(slices),
            Self::Forwarded(pipe) => pipe.try_write(slices.iter().map(|slice| &**slice)),
            Self::Shared(shared) => shared.try_write_vectored(slices),
        }
    }

    /// Closes the sending side.
    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.shutdown().await,
            Self::Tls(stream) => stream.shutdown().await,
            Self::Unix(stream) => stream.shutdown().await,
            Self::Forwarded(_) | Self::Shared(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub(crate) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => stream.poll_read_ready(cx),
            Self::Tls(stream) => stream.poll_read_ready(cx),
            Self::Unix(stream) => stream.poll_read_ready(cx),
            Self::Forwarded(pipe) => pipe.poll_read(cx, 0, |_| {}).map(|_| Ok(())),
            Self::Shared(shared) => shared.with(|stream| stream.poll_read_ready(cx)),
        }
    }

    pub(crate) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => stream.poll_write_ready(cx),
            Self::Tls(stream) => stream.socket().poll_write_ready(cx),
            Self::Unix(stream) => stream.poll_write_ready(cx),
            Self::Forwarded(pipe) => pipe.poll_drained(cx, WINDOW / 2).map(|_| Ok(())),
            Self::Shared(shared) => shared.with(|stream| stream.poll_write_ready(cx)),
        }
    }
}

/// A duplicate stands in meanwhile. So no failure closes the connection, and it keeps the descriptor that CLIENT LIST shows.
fn register_again<S: AsFd, T: From<OwnedFd>>(
    socket: &mut S,
    register: fn(T) -> io::Result<S>,
    deregister: fn(S) -> io::Result<T>,
) -> io::Result<()> {
    let duplicate = register(socket.as_fd().try_clone_to_owned()?.into())?;
    *socket = register(deregister(std::mem::replace(socket, duplicate))?)?;
    Ok(())
}

/// The user names in that field of a verified certificate.
pub(crate) fn certificate_users(certificate: Option<Certificate>, field: Option<UserField>) -> Vec<String> {
    certificate.zip(field).map_or_else(Vec::new, |(certificate, field)| match field {
        UserField::CommonName => certificate.common_name.into_iter().collect(),
        UserField::Uri => certificate.uris,
    })
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Forwarded(pipe) => {
                pipe.poll_read(cx, buffer.remaining(), |bytes| buffer.put_slice(bytes)).map(|_| Ok(()))
            }
            Self::Shared(shared) => shared.with(|stream| Pin::new(stream).poll_read(cx, buffer)),
        }
    }
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Self::Tcp(stream) => stream.as_raw_fd(),
            Self::Tls(stream) => stream.socket().as_raw_fd(),
            Self::Unix(stream) => stream.as_raw_fd(),
            Self::Forwarded(_) => -1,
            Self::Shared(shared) => shared.with(|stream| stream.as_raw_fd()),
        }
    }
}
