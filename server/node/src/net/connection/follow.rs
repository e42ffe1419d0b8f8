//! A connection that becomes a replica: it is sent a snapshot or what it has missed, and then joins the stream.
//!
//! The snapshot is taken on a thread of its own and sent as it is made, or from its file. A newline each second tells the
//! replica meanwhile that we are still here. When everything is sent the connection goes on as any other: what the stream
//! brings is pushed to it, and what it says is a command.

use std::future::Future;
use std::io::{self, Read, Seek};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use nuthatch_engine::RdbVersion;
use nuthatch_proto::command_table::{Handler, NodeCommand, lookup};
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_storage::{TempFile, follow_links};
use tokio::sync::oneshot;
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::{Closed, Connection};
use crate::admin::failover;
use crate::dispatch::Turn;
use crate::effects::feed::Follower;
use crate::net::socket::OnEof;
use crate::state::Node;
use crate::state::session::Introduction;
use crate::state::shutdown::Stage;
use crate::storage::pipe::Pipe;
use crate::storage::snapshot::{Contents, Taken};
use crate::sys::clock;
use crate::sys::memory::Exempt;

/// How much of the file is sent at once.
const PIECE: usize = 1 << 20;

/// How often a replica that waits hears of us.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);

impl Connection<'_> {
    /// Runs SYNC or PSYNC.
    #[cold]
    pub(super) async fn follow(&mut self, args: OwnedArgs) -> Result<Turn, Closed> {
        let node = Arc::clone(&self.thread.node);
        if failover::is_promotion(args.as_args()) {
            node.role.settled().await;
        }
        let introduction = self.session.introduction.clone().unwrap_or_default();
        let spec = args.as_args().get(0).and_then(lookup);
        let partial = spec.is_some_and(|spec| spec.handler == Handler::Node(NodeCommand::PSync));
        let client = Arc::clone(&self.session.client);
        client.set_follower();
        let mut follower = Follower::new(client, introduction.port, !partial, clock::now());
        follower.follows_clock = introduction.clock;
        follower.announced_host = introduction.announced_host.clone();
        let follower = Arc::new(follower);
        node.effects.feed.resize_backlog(node.config.settings().replication.backlog);
        if partial && !introduction.rdb_only && self.resume(&follower, &args).await? {
            return Ok(Turn::Done { drained: true });
        }
        let is_diskless = introduction.eof
            && !introduction.without_keys
            && node.config.settings().replication.diskless_sync;
        self.sync_fully(&follower, is_diskless).await?;
        // The node may have become a replica after it was asked, and before there was a follower to be sent away.
        if !introduction.rdb_only && (node.engine.is_passive() || node.engine.is_frozen()) {
            return Err(Closed);
        }
        self.socket.share();
        follower.set_online();
        // Redis looks for the end mark only at the end of what it reads, so the stream waits for its first ACK.
        if !is_diskless {
            node.effects.feed.start_streaming(&follower);
        }
        if introduction.rdb_only {
            tracing::info!(client = %follower.client.addr, "Sent a snapshot");
        } else {
            tracing::info!(replica = %follower.client.addr, "Synchronization with replica succeeded");
        }
        Ok(if introduction.rdb_only { Turn::Close } else { Turn::Done { drained: true } })
    }

    /// Answers PSYNC with a partial resync, if the backlog allows one.
    async fn resume(&mut self, follower: &Arc<Follower>, args: &OwnedArgs) -> Result<bool, Closed> {
        let (effects, replica, replid) =
            (&self.thread.node.effects, &follower.client.addr, args.as_args().at(1));
        // The request names the first missing byte, counted from 1.
        let offset =
            parse_integer(args.as_args().at(2)).and_then(|next| u64::try_from(next).ok()?.checked_sub(1));
        let Some(offset) = offset.filter(|_| replid != b"?") else { return Ok(false) };
        let (replid, missed) = match effects.feed.resume(follower, replid, offset) {
            Ok(resumed) => resumed,
            Err(reason) => {
                tracing::info!(%replica, offset, reason, "Partial resynchronization not accepted");
                return Ok(false);
            }
        };
        tracing::info!(%replica, offset, "Partial resynchronization request accepted");
        let takes_id = self.session.introduction.as_ref().is_some_and(|replica| replica.psync2);
        let replid = if takes_id { format!(" {replid}") } else { String::new() };
        let time = effects.feed.time_suffix(follower, Some(offset));
        self.send_apart_raw(format!("+CONTINUE{replid}{time}\r\n").into_bytes()).await?;
        // The backlog may drop these bytes while they wait here.
        let _exempt = Exempt::new(missed.iter().map(|bytes| bytes.len()).sum());
        for bytes in missed {
            self.send_apart_raw(bytes.into()).await?;
        }
        self.socket.share();
        follower.set_online();
        effects.feed.start_streaming(follower);
        Ok(true)
    }

    async fn sync_fully(&mut self, follower: &Arc<Follower>, is_diskless: bool) -> Result<(), Closed> {
        let node = Arc::clone(&self.thread.node);
        let replica = Arc::clone(follower);
        let introduction = self.session.introduction.clone().unwrap_or_default();
        let ((told, mut begun), (pipe, mut pieces)) = (oneshot::channel(), Pipe::new());
        let pipe = is_diskless.then_some(pipe);
        let mut taking = spawn_blocking(move || take_snapshot(&node, &replica, &introduction, pipe, told));
        let begun = self.wait_for(&mut begun).await?.ok();
        if let Some((replid, offset, time)) = begun.as_ref().filter(|_| !follower.silent) {
            self.send_apart_raw(format!("+FULLRESYNC {replid} {offset}{time}\r\n").into_bytes()).await?;
        }
        let (mark, is_streamed) = (clock::random_id()?, is_diskless && begun.is_some());
        let taken = if is_streamed {
            self.send_apart_raw(format!("$EOF:{mark}\r\n").into_bytes()).await?;
            while let Some(mut piece) = self.socket.wait(OnEof::Continue, |cx| pieces.poll_recv(cx)).await? {
                self.send_apart_raw(std::mem::take(&mut piece.bytes)).await?;
                yield_now().await;
            }
            taking.await
        } else {
            self.wait_for(&mut taking).await?
        };
        match taken.map_err(io::Error::other).and_then(|taken| taken) {
            Ok(Some(taken)) => self.send_snapshot(taken).await,
            Ok(None) => self.send_apart_raw(mark.into_bytes()).await,
            Err(error) => {
                tracing::warn!(%error, "Cannot take a snapshot for a replica");
                if !is_streamed {
                    self.send_apart_raw(b"-ERR cannot take a snapshot, see the log\r\n".to_vec()).await?;
                }
                Err(Closed)
            }
        }
    }

    /// Waits for something, and lets the replica know each second that we are still here.
    async fn wait_for<T>(&mut self, what: &mut (impl Future<Output = T> + Unpin)) -> Result<T, Closed> {
        let mut signs = interval(SIGN_OF_LIFE);
        signs.set_missed_tick_behavior(MissedTickBehavior::Delay);
        signs.tick().await;
        loop {
            let done = self.socket.wait(OnEof::Continue, |cx| {
                if let Poll::Ready(done) = pin!(&mut *what).poll(cx) {
                    return Poll::Ready(Some(done));
                }
                signs.poll_tick(cx).map(|_| None)
            });
            if let Some(done) = done.await? {
                return Ok(done);
            }
            self.send_apart_raw(b"\n".to_vec()).await?;
        }
    }

    async fn send_snapshot(&mut self, mut taken: Taken) -> Result<(), Closed> {
        taken.file.file().rewind()?;
        self.send_apart_raw(format!("${}\r\n", taken.len).into_bytes()).await?;
        let mut left = taken.len;
        while left > 0 {
            let len = left.min(PIECE as u64);
            let mut reading = spawn_blocking(move || {
                let mut piece = Vec::new();
                taken.file.file().take(len).read_to_end(&mut piece).map(|_| (taken, piece))
            });
            let read = (&mut reading).await.map_err(io::Error::other)??;
            let piece;
            (taken, piece) = read;
            if piece.is_empty() {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            left -= piece.len() as u64;
            self.send_apart_raw(piece).await?;
        }
        Ok(())
    }

    /// Sends bytes that are nobody's reply, and waits until they are taken. What is pushed comes later.
    pub(super) async fn send_apart_raw(&mut self, mut bytes: Vec<u8>) -> Result<(), Closed> {
        self.socket.send(&mut bytes)?;
        let limit = Duration::from_secs(self.thread.node.config.settings().replication.timeout);
        timeout(limit, self.socket.flush()).await.unwrap_or_else(|_| {
            tracing::warn!(replica = %self.session.client.addr, "Disconnecting timedout replica (full sync)");
            Err(Closed)
        })
    }
}

/// Takes a snapshot into the pipe, or else into a file. At its moment the replica joins the stream, whose ID and offset go to `begun`.
fn take_snapshot(
    node: &Node,
    replica: &Arc<Follower>,
    introduction: &Introduction,
    pipe: Option<Pipe>,
    begun: oneshot::Sender<(String, u64, String)>,
) -> io::Result<Option<Taken>> {
    let _copying = (!introduction.rdb_only).then(|| node.effects.feed.slots.copying.lock());
    let contents = || {
        let version = if introduction.valkey { RdbVersion::Valkey } else { RdbVersion::Oldest };
        let mut contents = Contents { version, ..node.snapshot_contents(None) };
        if !introduction.rdb_only {
            node.effects.feed.align_slots(&mut contents.hidden);
            // A cluster node's data also changes without commands, so its replicas cannot resume.
            let with_backlog = !replica.silent && !introduction.without_keys && !node.in_cluster();
            let position = node.effects.feed.join(&node.engine, Arc::clone(replica), with_backlog);
            // The connection may have ended meanwhile; then it leaves again.
            let _ =
                begun.send((position.replid, position.offset, node.effects.feed.time_suffix(replica, None)));
        } else {
            let _ =
                begun.send((node.effects.feed.status().replid, node.effects.feed.offset(), String::new()));
        }
        contents
    };
    let is_primary = || !node.role.is_replica() && !node.engine.is_passive();
    // Neither the last save nor writes may wait for a slow replica.
    let check = || match replica.client.is_killed() || node.ending.last().stage == Stage::Final {
        true => Err(io::Error::other("the replica has left, or the server is shutting down")),
        false if is_primary() && node.effects.disk.writes_await_base() => {
            Err(io::Error::other("writes are waiting for a new base of the append log"))
        }
        false => Ok(()),
    };
    let file = || TempFile::beside(&follow_links(&node.config.settings().dump_path()));
    match pipe {
        Some(pipe) => {
            let directory = node.config.settings().dir.clone();
            node.snapshots.stream(pipe, &directory, || Ok(contents()), check).map(|()| None)
        }
        None if introduction.without_keys => {
            node.snapshots.take_without_keys(file()?, || contents().libraries).map(Some)
        }
        None => node.snapshots.take(file()?, || Ok(()), || Ok(contents())).map(Some),
    }
}
