//! Opens the socket to a node: maps its address, and races the addresses of its name.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nuthatch_tls::{Connector, Stream};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::wire::Socket;
use crate::options::Options;

/// The head start of each address over the next. It is the minimum of RFC 8305, as servers are usually near.
const HEAD_START: Duration = Duration::from_millis(100);

/// An address is `host:port`, or the absolute path of a Unix socket.
pub(super) async fn connect(
    announced: &str,
    tls: Option<&Connector>,
    options: &Options,
) -> io::Result<Socket> {
    let mapped = options.address_map.as_ref().and_then(|map| map(announced));
    let address = mapped.as_deref().unwrap_or(announced);
    #[cfg(unix)]
    if address.starts_with('/') {
        if tls.is_some() {
            return Err(io::Error::other("TLS is not supported on a Unix socket"));
        }
        return Ok(Box::new(tokio::net::UnixStream::connect(address).await?));
    }
    let addresses = alternate_families(lookup_host(split(address)?).await?.collect());
    // Every address must get its turn well within the timeout.
    let head_start = HEAD_START.min(options.connect_timeout.div_f64(2.0 * addresses.len().max(1) as f64));
    let socket = race(addresses, head_start, TcpStream::connect).await?;
    let keepalive = TcpKeepalive::new().with_time(options.keepalive);
    #[cfg(any(target_os = "linux", target_os = "macos", target_os = "freebsd", windows))]
    let keepalive =
        keepalive.with_interval((options.keepalive / 3).max(Duration::from_secs(1))).with_retries(3);
    // Some sandboxes lack these options, and the connection works without them.
    let _ = SockRef::from(&socket).set_tcp_keepalive(&keepalive);
    // A certificate has the name that its node announces, not that of a port forward.
    Ok(Box::new(Stream::start(socket, split(announced)?.0, tls).await?))
}

fn split(address: &str) -> io::Result<(&str, u16)> {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "6379"));
    let port = port.parse().map_err(|_| io::Error::other(format!("invalid port {port}")))?;
    Ok((host.trim_start_matches('[').trim_end_matches(']'), port))
}

/// A broken route usually affects all addresses of one family.
fn alternate_families(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    for next in 1..addresses.len() {
        let previous_is_ipv4 = addresses[next - 1].is_ipv4();
        if let Some(offset) =
            addresses[next..].iter().position(|address| address.is_ipv4() != previous_is_ipv4)
        {
            addresses[next..=next + offset].rotate_right(1);
        }
    }
    addresses
}

/// Returns the first connection that succeeds. Each attempt starts when another fails, or after the head start.
async fn race<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    head_start: Duration,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::other("the name has no address");
    for address in addresses {
        attempts.push(connect(address));
        match timeout(head_start, attempts.next()).await {
            Ok(Some(Ok(socket))) => return Ok(socket),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) | Err(_) => {}
        }
    }
    while let Some(result) = attempts.next().await {
        match result {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(list: &str) -> Vec<SocketAddr> {
        list.split(' ').map(|address| address.parse().unwrap()).collect()
    }

    #[test]
    fn the_families_take_turns_in_the_resolvers_order() {
        let resolved = addresses("[::1]:1 [::1]:2 [::1]:3 127.0.0.1:4 127.0.0.1:5");
        assert_eq!(
            Vec::from_iter(alternate_families(resolved).iter().map(SocketAddr::port)),
            [1, 4, 2, 5, 3]
        );
    }

    #[tokio::test]
    async fn silent_and_refusing_addresses_do_not_block_the_others() {
        let connect = async |address: SocketAddr| match address.port() {
            1 => std::future::pending().await,
            2 => Err(io::Error::other("refused")),
            port => Ok(port),
        };
        let race = |list| race(addresses(list), Duration::from_millis(1), connect);
        assert_eq!(race("[::1]:1 [::1]:2 [::1]:3 [::1]:4").await.unwrap(), 3);
        assert_eq!(race("[::1]:2").await.unwrap_err().to_string(), "refused");
    }
}
