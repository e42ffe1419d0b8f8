//! Where the node listens for clients, and how it comes to listen elsewhere while it runs: CONFIG SET of `port` and `bind`.
//!
//! Who changes them opens the new sockets, and so hears at once what does not work; the main thread then accepts from these.
//! Two sockets cannot listen on one port at addresses that overlap, so with the same port the old ones are shut first, and
//! opened again if the new ones cannot be.
//!
//! Neighbours: `bind` opens sockets, `net/listener` accepts.

use std::io;
use std::net::{Shutdown, TcpListener};

use nuthatch_config::{SetError, Settings};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::sync::Notify;

use super::bind;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Listening {
    /// Copies of the sockets that clients are accepted from.
    open: Mutex<Vec<TcpListener>>,
    moved: Notify,
}

impl Listening {
    /// Clients are accepted from these sockets.
    pub(crate) fn set(&self, sockets: &[TcpListener]) -> io::Result<()> {
        *self.open.lock() = copies(sockets)?;
        Ok(())
    }

    /// Listens where the new settings say, or goes on where the old ones do.
    pub(crate) fn move_to(&self, old: &Settings, new: &Settings) -> Result<(), SetError> {
        let (name, reason) = match old.port == new.port {
            true => ("bind", "Failed to bind to specified addresses."),
            false => ("port", "Unable to listen on this port. Check server logs."),
        };
        let refused = |reason: &str| SetError::Refused { name: name.to_owned(), reason: reason.to_owned() };
        if new.port == 0 {
            return Err(refused("port 0 is only allowed at startup"));
        }
        let mut open = self.open.lock();
        if old.port == new.port {
            shut(&open);
        }
        let opened = bind::listen(new, new.port).map_err(|(address, error)| {
            tracing::warn!(%address, %error, "Cannot listen on the new address");
        });
        let moved = match opened {
            Ok(sockets) if !sockets.is_empty() => Ok(sockets),
            Ok(_) | Err(()) => Err(refused(reason)),
        };
        match moved {
            Ok(sockets) => {
                shut(&open);
                *open = sockets;
            }
            Err(refused) => {
                if old.port == new.port {
                    *open = bind::listen(old, old.port).unwrap_or_else(|(address, error)| {
                        tracing::error!(%address, %error, "Not accepting new clients: cannot listen on the previous address again");
                        Vec::new()
                    });
                    self.moved.notify_one();
                }
                return Err(refused);
            }
        }
        self.moved.notify_one();
        Ok(())
    }

    /// Waits until the node listens elsewhere: the new sockets.
    pub(crate) async fn moved(&self) -> io::Result<Vec<TcpListener>> {
        self.moved.notified().await;
        copies(&self.open.lock())
    }
}

/// Nobody can connect there from now on.
fn shut(sockets: &[TcpListener]) {
    for socket in sockets {
        // One that is shut already does not listen either.
        let _ = SockRef::from(socket).shutdown(Shutdown::Both);
    }
}

fn copies(sockets: &[TcpListener]) -> io::Result<Vec<TcpListener>> {
    sockets.iter().map(TcpListener::try_clone).collect()
}
