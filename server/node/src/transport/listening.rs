//! Where the node listens for clients, and how it comes to listen elsewhere while it runs: CONFIG SET of a port or `bind`.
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

const PORT_REFUSED: &str = "Unable to listen on this port. Check server logs.";

/// The sockets for clients. Only a cluster node has Sentinel and proxy ports among them, and its sockets never move.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    pub(crate) plain: Vec<TcpListener>,
    pub(crate) tls: Vec<TcpListener>,
}

impl Sockets {
    fn open(settings: &Settings) -> Option<Self> {
        let listen = |port| match port {
            0 => Some(Vec::new()),
            _ => bind::listen(settings, port)
                .inspect_err(
                    |(address, error)| tracing::warn!(%address, %error, "Cannot listen on the address"),
                )
                .ok()
                .filter(|sockets| !sockets.is_empty()),
        };
        let mut sockets = Self { plain: listen(settings.port)?, tls: listen(settings.tls.port)? };
        sockets.plain.extend(listen(settings.memcached.port)?);
        sockets.tls.extend(listen(settings.memcached.tls_port)?);
        Some(sockets)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &TcpListener> {
        self.plain.iter().chain(&self.tls)
    }

    /// Nobody can connect there from now on.
    fn shut(&self) {
        for socket in self.iter() {
            // One that is shut already does not listen either.
            let _ = SockRef::from(socket).shutdown(Shutdown::Both);
        }
    }

    fn try_clone(&self) -> io::Result<Self> {
        let copies =
            |sockets: &[TcpListener]| sockets.iter().map(TcpListener::try_clone).collect::<io::Result<_>>();
        Ok(Self { plain: copies(&self.plain)?, tls: copies(&self.tls)? })
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Listening {
    /// Copies of the sockets that clients are accepted from.
    open: Mutex<Sockets>,
    moved: Notify,
}

impl Listening {
    /// Clients are accepted from these sockets.
    pub(crate) fn set(&self, sockets: &Sockets) -> io::Result<()> {
        *self.open.lock() = sockets.try_clone()?;
        Ok(())
    }

    /// Refuses new connections to these ports.
    pub(crate) fn close(&self, ports: &[u16]) {
        for socket in self.open.lock().iter() {
            if socket.local_addr().is_ok_and(|address| ports.contains(&address.port())) {
                // It fails only for a socket that is closed already.
                let _ = SockRef::from(socket).shutdown(Shutdown::Both);
            }
        }
    }

    /// Listens where the new settings say, or goes on where the old ones do.
    pub(crate) fn move_to(&self, old: &Settings, new: &Settings) -> Result<(), SetError> {
        let (name, reason) = match (old.port == new.port, old.tls.port == new.tls.port) {
            (true, true) => ("bind", "Failed to bind to specified addresses."),
            (true, false) => ("tls-port", PORT_REFUSED),
            (false, _) => ("port", PORT_REFUSED),
        };
        let refused = |reason: &str| SetError::Refused { name: name.to_owned(), reason: reason.to_owned() };
        if new.port == 0 && new.tls.port == 0 {
            return Err(refused("port 0 is only allowed at startup"));
        }
        let mut open = self.open.lock();
        let keeps_a_port = new.memcached.is_enabled()
            || [old.port, old.tls.port]
                .iter()
                .any(|&port| port != 0 && [new.port, new.tls.port].contains(&port));
        if keeps_a_port {
            open.shut();
        }
        let Some(sockets) = Sockets::open(new) else {
            if keeps_a_port {
                *open = Sockets::open(old).unwrap_or_else(|| {
                    tracing::error!("Not accepting new clients: cannot listen on the previous address again");
                    Sockets::default()
                });
                self.moved.notify_one();
            }
            return Err(refused(reason));
        };
        open.shut();
        *open = sockets;
        self.moved.notify_one();
        Ok(())
    }

    /// Waits until the node listens elsewhere: the new sockets.
    pub(crate) async fn moved(&self) -> io::Result<Sockets> {
        self.moved.notified().await;
        self.open.lock().try_clone()
    }
}
