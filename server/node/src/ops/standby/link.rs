//! A connection to a client port of the peer cluster. It logs in with `masteruser` and `masterauth`.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use futures_util::stream::{BoxStream, unfold};
use nuthatch_cluster::standby::frame::{Body, Frame, Hello, Map, PIECE_MAX, Request, VERSION};
use nuthatch_cluster::topology::{Topology, property};
use nuthatch_engine::record::RECORD_MAX;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::LINK_TIMEOUT;
use crate::state::Node;
use crate::sys::memory::Exempt;
use crate::sys::{clock, headroom};
use crate::transport::direct::{self, Reader, Writer};
use crate::transport::outgoing::{self, Connection};

/// Short, so that a node that is gone does not hold up the search for the others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const CLOCK_PERIOD: Duration = Duration::from_secs(1);
const LINE_MAX: usize = 1024;

/// Whether the peer is reached by TLS, and the stored addresses of its nodes.
pub(super) fn seeds(topology: &Topology) -> (bool, Vec<&str>) {
    property::standby_seeds(topology).unwrap_or_default()
}

pub(super) fn hello(topology: &Topology, shard: Option<u64>) -> Hello {
    let (pair, mut hello) = (topology.pair(), Hello::default());
    (hello.version, hello.pair, hello.generation) = (VERSION, pair.id, pair.generation);
    (hello.shard, hello.fences) = (shard, pair.must_fence);
    hello.wants_indexes = true;
    hello
}

async fn expect_line(connection: &mut Connection, expected: &[u8]) -> io::Result<()> {
    let line = connection.line(LINE_MAX).await?;
    if !line.ends_with(b"\n") && line.len() < LINE_MAX {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let line = line.trim_ascii_end();
    if line == expected {
        return Ok(());
    }
    let is_denied = expected == b"+OK" || line.starts_with(b"-NOAUTH") || line.starts_with(b"-NOPERM");
    let advice = if is_denied {
        " (set masteruser and masterauth to a user of the peer that may run PSYNC)"
    } else {
        ""
    };
    Err(io::Error::other(format!("{}{advice}", String::from_utf8_lossy(line).trim_start_matches('-'))))
}

pub(super) async fn open(
    node: &Node,
    is_tls: bool,
    address: &str,
    hello: Hello,
) -> io::Result<(Reader, Writer)> {
    let endpoint = address
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)));
    let (host, port) = endpoint.ok_or_else(|| io::Error::other("invalid address"))?;
    let connector =
        || node.tls.connector().ok_or_else(|| io::Error::other("a TLS link needs tls-ca-cert-file"));
    let connector = is_tls.then(connector).transpose()?;
    let login = {
        let settings = &node.config.settings().replication;
        let user = settings.user.as_deref().unwrap_or("default").as_bytes();
        settings.password.as_ref().map(|password| outgoing::login(Some(user), password.as_bytes()))
    };
    let psync = outgoing::request(&["PSYNC", "STANDBY", "1"]);
    let handshake = async {
        let mut connection = Connection::open(host, port, connector.as_ref()).await?;
        connection.stream.send(&[login.as_deref().unwrap_or_default(), &psync].concat()).await?;
        if login.is_some() {
            expect_line(&mut connection, b"+OK").await?;
        }
        expect_line(&mut connection, b"+STANDBY").await?;
        let (reader, mut writer) = direct::upgrade(connection);
        writer.put(Frame::from(Body::Hello(hello)));
        writer.flush().await?;
        Ok((reader, writer))
    };
    timeout(CONNECT_TIMEOUT, handshake).await?
}

/// A message and its payload.
pub(super) type Received = io::Result<(Body, Vec<u8>, Exempt)>;

/// Unlike a call of [`receive`], a wait for this stream can be cancelled in the middle of a message.
pub(super) fn messages(node: Arc<Node>, reader: Reader) -> BoxStream<'static, Received> {
    Box::pin(unfold((node, reader), |(node, mut reader)| async move {
        let message = receive(&node, &mut reader).await;
        Some((message, (node, reader)))
    }))
}

async fn receive(node: &Node, reader: &mut Reader) -> Received {
    let (mut payload, mut limit, mut wire_len) = (Vec::new(), None, 0);
    let mut exempt = Exempt::default();
    loop {
        let frame = timeout(LINK_TIMEOUT, reader.next::<Frame>()).await??;
        let frame = frame.ok_or_else(|| io::Error::other("the connection was closed"))?;
        if payload.len() >= headroom::LARGE {
            // The buffer doubles, and the keys take as much again.
            limit.get_or_insert_with(|| {
                (headroom::available_in_system() / 3)
                    .min(usize::try_from(2 * RECORD_MAX).unwrap_or(usize::MAX))
            });
        }
        frame.unpack(&mut payload, limit.unwrap_or(headroom::LARGE + PIECE_MAX)).map_err(io::Error::other)?;
        exempt.resize(payload.capacity());
        wire_len += frame.encoded_len();
        match frame.body {
            Some(Body::Error(error)) => {
                return Err(io::Error::other(error.chars().take(LINE_MAX).collect::<String>()));
            }
            Some(body) => {
                node.effects.standby.count_bytes(payload.len(), wire_len);
                return Ok((body, payload, exempt));
            }
            None => {}
        }
    }
}

/// Sends requests, and the time on this node's steady clock.
pub(super) async fn send_all(
    mut writer: Writer,
    mut requests: mpsc::Receiver<Request>,
) -> io::Result<Infallible> {
    let mut ticks = interval(CLOCK_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        writer.put(Frame::from(tokio::select! {
            biased;
            _ = ticks.tick() => Body::Clock(clock::now().0),
            Some(request) = requests.recv() => Body::Request(request),
        }));
        timeout(LINK_TIMEOUT, writer.flush()).await??;
    }
}

/// Asks one node of the peer for its map.
pub(super) async fn ask(node: &Node, topology: &Topology, address: &str) -> io::Result<Map> {
    let (mut reader, _writer) = open(node, seeds(topology).0, address, hello(topology, None)).await?;
    let (Body::Map(map), ..) = receive(node, &mut reader).await? else {
        return Err(io::Error::other("unexpected message"));
    };
    Ok(map)
}

/// Tells the peer that this cluster was promoted by force, or is fenced. Returns whether the peer has committed that.
pub(super) async fn announce(node: &Node, topology: &Topology) -> bool {
    let mut attempts = Vec::new();
    for address in seeds(topology).1 {
        attempts.push(Box::pin(ask(node, topology, address)));
    }
    !attempts.is_empty() && select_ok(attempts).await.is_ok()
}
