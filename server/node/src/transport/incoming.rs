//! Connections of other nodes, counted and sorted: the cluster port has its own limit, and two threads that serve it.
//!
//! Each accepted connection holds a place until it is closed; when there is none left, further connections are closed
//! at once. A failed accept (no descriptor left) is waited out, never retried in a loop.
//!
//! Calls are short, and others wait for them: a vote, a proposal, a beat. So a stream of data has a connection of its own, which
//! begins with a preface that says what it is for. Any other connection is served as calls are.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use nuthatch_tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use super::callers::{Caller, Callers};
use super::direct::{FORWARDING_PREFACE, PREFACE};
use super::tls::Tls;
use crate::sys::clock;

/// Each member of the largest cluster may have one, and one that it has not closed yet; beside them the few replicas have room.
const CONNECTIONS_MAX: usize = 2048;

/// How long to wait after a failed accept.
const BACK_OFF: Duration = Duration::from_millis(100);

/// How often a full port is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How long the TLS handshake and the first bytes of a connection may take.
const HEAD_DEADLINE: Duration = Duration::from_secs(5);

/// How a connection for migrations begins. gRPC follows.
pub(super) const MIGRATION_PREFACE: &[u8; PREFACE.len()] = b"NUTHATCH SLOTS1\r\n";

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Calls,
    Migrations,
    Replication,
    Forwarding,
}

/// One among the connections that others have opened, while it lasts.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) caller: Arc<Caller>,
    _held: OwnedSemaphorePermit,
}

/// The connections that are for one purpose.
#[derive(Debug)]
pub(crate) struct Connections(mpsc::Receiver<Incoming>);

/// A connection that holds its place.
#[derive(Debug)]
pub(crate) struct Incoming {
    /// What has been read of it, apart from a preface.
    head: Bytes,
    stream: Stream,
    place: Place,
}

/// Connections by what they are for.
#[derive(Debug)]
pub(crate) struct Sorted {
    pub(crate) calls: Connections,
    pub(crate) data: Connections,
    pub(crate) copies: Connections,
    pub(crate) links: Connections,
}

/// The connections that these sockets accept. To be called within a runtime.
pub(crate) fn accept(sockets: Vec<TcpListener>, callers: &Arc<Callers>, tls: &Arc<Tls>) -> Sorted {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let [(calls, for_calls), (data, for_data), (copies, for_copies), (links, for_links)] =
        [(); 4].map(|()| mpsc::channel(1));
    let ways = Ways { calls, data, copies, links };
    for socket in sockets {
        tokio::spawn(accept_at(
            socket,
            Arc::clone(&places),
            Arc::clone(callers),
            Arc::clone(tls),
            ways.clone(),
        ));
    }
    Sorted {
        calls: Connections(for_calls),
        data: Connections(for_data),
        copies: Connections(for_copies),
        links: Connections(for_links),
    }
}

/// To those who serve connections.
#[derive(Debug, Clone)]
struct Ways {
    calls: mpsc::Sender<Incoming>,
    data: mpsc::Sender<Incoming>,
    copies: mpsc::Sender<Incoming>,
    links: mpsc::Sender<Incoming>,
}

async fn accept_at(
    socket: TcpListener,
    places: Arc<Semaphore>,
    callers: Arc<Callers>,
    tls: Arc<Tls>,
    ways: Ways,
) {
    let mut logged: Option<Instant> = None;
    while !ways.calls.is_closed() {
        let stream = match socket.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "Cannot accept a connection on the cluster port");
                sleep(BACK_OFF).await;
                continue;
            }
        };
        let Ok(held) = Arc::clone(&places).try_acquire_owned() else {
            if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                tracing::warn!(
                    limit = CONNECTIONS_MAX,
                    "Closing new connections: the cluster port has too many"
                );
                logged = Some(clock::monotonic());
            }
            continue;
        };
        // Raft's messages are small and waited for. Where the option is refused, they are only later.
        let _ = stream.set_nodelay(true);
        let caller = callers.enter(clock::now(), stream.local_addr().ok(), stream.peer_addr().ok());
        tokio::spawn(sort(stream, Place { caller, _held: held }, Arc::clone(&tls), ways.clone()));
    }
}

/// Hands a connection to who serves its kind, when it has said which that is.
async fn sort(socket: TcpStream, place: Place, tls: Arc<Tls>, ways: Ways) {
    let opening = async {
        let mut stream = tls.accept_peer(socket).await?;
        let (purpose, head) = read_head(&mut stream).await?;
        io::Result::Ok((purpose, Incoming { head, stream, place }))
    };
    // Whoever says nothing, or goes, is of no kind.
    let Ok(Ok((purpose, accepted))) = timeout(HEAD_DEADLINE, opening).await else { return };
    let way = match purpose {
        Purpose::Calls => ways.calls,
        Purpose::Migrations => ways.data,
        Purpose::Replication => ways.copies,
        Purpose::Forwarding => ways.links,
    };
    // An error means that the node is stopping.
    let _ = way.send(accepted).await;
}

/// Returns the purpose, and the bytes that it has read behind the preface.
async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Purpose, Bytes)> {
    const PREFACES: [(&[u8], Purpose); 3] = [
        (MIGRATION_PREFACE, Purpose::Migrations),
        (PREFACE, Purpose::Replication),
        (FORWARDING_PREFACE, Purpose::Forwarding),
    ];
    let mut head = BytesMut::with_capacity(PREFACE.len());
    while PREFACES.iter().any(|(preface, _)| preface.len() > head.len() && preface.starts_with(&head)) {
        if stream.read_buf(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let found = PREFACES.into_iter().find(|(preface, _)| head.starts_with(preface));
    let (preface, purpose) = found.unwrap_or((b"", Purpose::Calls));
    head.advance(preface.len());
    Ok((purpose, head.freeze()))
}

impl Connections {
    /// What the runtime that this is polled in is to serve.
    pub(crate) fn served(self) -> impl tokio_stream::Stream<Item = io::Result<Incoming>> {
        ReceiverStream::new(self.0)
            .map(|incoming| Ok(Incoming { stream: incoming.stream.move_to_current_runtime()?, ..incoming }))
    }
}

impl Incoming {
    /// What has been read of it, the rest, and what it holds.
    pub(crate) fn into_parts(self) -> (Bytes, Stream, Place) {
        (self.head, self.stream, self.place)
    }
}

impl Connected for Incoming {
    type ConnectInfo = Arc<Caller>;

    fn connect_info(&self) -> Arc<Caller> {
        Arc::clone(&self.place.caller)
    }
}

impl AsyncRead for Incoming {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.head.has_remaining() {
            let length = self.head.len().min(buffer.remaining());
            buffer.put_slice(&self.head.split_to(length));
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Incoming {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// The purpose and all bytes behind the preface, if the first `cut` bytes arrive before the others.
    fn read(bytes: &[u8], cut: usize) -> Option<(Purpose, Vec<u8>)> {
        let mut stream = AsyncReadExt::chain(&bytes[..cut], &bytes[cut..]);
        let (purpose, head) = read_head(&mut stream).now_or_never()?.ok()?;
        let (first, second) = stream.into_inner();
        Some((purpose, [&head[..], first, second].concat()))
    }

    #[test]
    fn a_preface_is_known_once_it_has_come_whole() {
        for (preface, purpose) in [
            (&MIGRATION_PREFACE[..], Purpose::Migrations),
            (PREFACE, Purpose::Replication),
            (FORWARDING_PREFACE, Purpose::Forwarding),
        ] {
            for cut in 0..preface.len() {
                assert_eq!(read(&preface[..cut], 0), None, "{cut} bytes");
                assert_eq!(read(&[preface, b"more"].concat(), cut), Some((purpose, b"more".to_vec())));
            }
        }
    }

    #[test]
    fn anything_else_is_served_as_calls_and_loses_no_byte() {
        for bytes in [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], b"NUTS", b"NUTHATCH COPIES\r?", b"\0"] {
            for cut in 0..bytes.len() {
                assert_eq!(read(bytes, cut), Some((Purpose::Calls, bytes.to_vec())));
            }
        }
    }
}
