//! Opens connections to other nodes, for both gRPC and the replication stream.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nuthatch_tls::Stream;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::timeout;

use super::tls::Tls;

/// On a network where a node takes longer to accept, Raft would not work either.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// For a name lookup, and for a TLS handshake.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(super) struct Dialer {
    /// The address that connections come from; none: the system chooses.
    pub(super) source: Option<IpAddr>,
    pub(super) tls: Arc<Tls>,
}

impl Dialer {
    pub(super) async fn dial(&self, host: &str, port: u16) -> io::Result<Stream> {
        let socket = self.connect_any(host, port).await?;
        let (peer, tls) = (socket.peer_addr()?, self.tls.cluster_connector());
        let stream = timeout(STEP_TIMEOUT, Stream::start(socket, host, tls.as_ref())).await?;
        stream.inspect_err(|error| self.tls.note_failure(&peer, error))
    }

    async fn connect_any(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let addresses: Vec<_> = timeout(STEP_TIMEOUT, lookup_host((host, port))).await??.collect();
        let mut last = io::ErrorKind::NotFound.into();
        for &address in &addresses {
            match timeout(CONNECT_TIMEOUT / addresses.len() as u32, self.connect(address)).await {
                Ok(Ok(socket)) => return Ok(socket),
                Ok(Err(error)) => last = error,
                Err(elapsed) => last = elapsed.into(),
            }
        }
        Err(last)
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(source) = self.source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
            socket.bind((source, 0).into())?;
        }
        socket.connect(address).await
    }
}
