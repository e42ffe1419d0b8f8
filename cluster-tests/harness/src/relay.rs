//! A TCP relay that stands for a load balancer or a faulty network.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

const MAX_CHUNK: usize = 64 * 1024;

/// Relays keep working while a test blocks its own runtime, or has none.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime starts"));

/// Shapes the traffic in one direction of a connection. The defaults, which `()` has, change nothing.
pub trait Shaper: Send + Sync + 'static {
    /// The number of chunks that may be in flight.
    const WINDOW: usize = 1;

    /// Waits until the target may be dialled. False refuses the connection.
    fn admit(&self) -> impl Future<Output = bool> + Send {
        async { true }
    }

    /// The number of bytes after which both directions close.
    fn byte_limit(&self) -> u64 {
        u64::MAX
    }

    /// The largest size of the next chunk.
    fn chunk_size(&self) -> usize {
        MAX_CHUNK
    }

    /// Sees each chunk when it has been read.
    fn inspect(&self, _chunk: &[u8]) {}

    /// Waits until a chunk is due; an empty one is the end of the stream. False ends this direction.
    fn hold(&self, _len: usize, _read_at: Instant) -> impl Future<Output = bool> + Send {
        async { true }
    }
}

impl Shaper for () {}

/// Relays connections to a target until it is dropped.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    target: watch::Sender<SocketAddr>,
    is_cut: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Relay {
    /// Listens on a free loopback port.
    pub fn start(target: SocketAddr) -> Self {
        Self::shaped(([127, 0, 0, 1], 0).into(), target, |_| [(), ()]).expect("a port is free")
    }

    /// Listens at `address`. `shapers` takes a client's address and returns the shapers of its requests and replies.
    pub fn shaped<S: Shaper>(
        address: SocketAddr,
        target: SocketAddr,
        mut shapers: impl FnMut(IpAddr) -> [S; 2] + Send + 'static,
    ) -> io::Result<Self> {
        let _entered = RUNTIME.enter();
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let address = listener.local_addr()?;
        let (target, current_target) = watch::channel(target);
        let (is_cut, mut cuts) = watch::channel(false);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = cuts.changed() => connections.abort_all(),
                    Some(_) = connections.join_next() => {}
                    accepted = listener.accept() => match accepted {
                        Ok(_) if *cuts.borrow() => {}
                        Ok((client, peer)) => {
                            connections.spawn(connect(client, *current_target.borrow(), shapers(peer.ip())));
                        }
                        // Without file descriptors the next attempt would fail at once.
                        Err(_) => sleep(Duration::from_millis(10)).await,
                    },
                }
            }
        });
        Ok(Self { address, target, is_cut, task })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends new connections to another target. Open ones stay.
    pub fn point_at(&self, target: SocketAddr) {
        self.target.send_replace(target);
    }

    /// Closes and refuses connections, or accepts them again.
    pub fn cut(&self, is_cut: bool) {
        // Only a cut notifies, since every notification closes the connections.
        self.is_cut.send_if_modified(|state| {
            *state = is_cut;
            is_cut
        });
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn connect(mut client: TcpStream, target: SocketAddr, [up, down]: [impl Shaper; 2]) -> io::Result<()> {
    if tokio::join!(up.admit(), down.admit()) == (true, true) {
        let mut server = TcpStream::connect(target).await?;
        client.set_nodelay(true).and(server.set_nodelay(true))?;
        let (requests, to_client) = client.split();
        let (replies, to_server) = server.split();
        tokio::try_join!(pump(requests, to_server, up), pump(replies, to_client, down))?;
    }
    Ok(())
}

/// Carries one direction. Fails only at the byte limit, so that the other direction outlives any other end.
async fn pump<S: Shaper>(from: ReadHalf<'_>, mut to: WriteHalf<'_>, shaper: S) -> io::Result<()> {
    let mut from = from.take(shaper.byte_limit());
    let window = Semaphore::new(S::WINDOW);
    let (queue, mut queued) = mpsc::unbounded_channel();
    let read = async {
        let mut buffer = vec![0; MAX_CHUNK];
        while let Ok(permit) = window.acquire().await {
            let len = from.read(&mut buffer[..shaper.chunk_size().clamp(1, MAX_CHUNK)]).await.unwrap_or(0);
            shaper.inspect(&buffer[..len]);
            let _ = queue.send((buffer[..len].to_vec(), Instant::now(), permit));
        }
    };
    let write = async {
        while let Some((chunk, read_at, _permit)) = queued.recv().await
            && shaper.hold(chunk.len(), read_at).await
            && !chunk.is_empty()
            && to.write_all(&chunk).await.is_ok()
        {}
    };
    tokio::select! {
        () = read => {}
        () = write => {}
    }
    let _ = to.shutdown().await;
    if from.limit() == 0 { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
}
