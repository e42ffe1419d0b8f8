//! Replies that wait: until replicas and the disk have confirmed what they say, their records are sent, or the log has room.
//!
//! The connection runs nothing more meanwhile, and others of its thread go on. What is to become of the replies is decided by
//! `nuthatch_cluster::replication::answer`; here they are kept, and replaced by errors if they are not to be given.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use nuthatch_cluster::replication::answer::{Stake, UNKNOWN, Verdict};
use nuthatch_engine::Outcome;
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::resp::Attachments;
use nuthatch_storage::Durability;

use super::{Closed, Connection, let_others_read};
use crate::cluster::control::MetadataHandle;
use crate::cluster::shard::reign::Reign;
use crate::dispatch::ledger::{Deed, Held};
use crate::dispatch::thread::{REPLIES_MAX, Thread};
use crate::effects::disk::Disk;
use crate::net::socket::{Awaited, OnEof};
use crate::ops::save;
use crate::state::deferral::Deferral;

/// The replies of a turn, while other connections use the thread's buffers.
struct Kept {
    held: Option<Held>,
    replies: Vec<u8>,
    attached: Attachments,
}

impl<'a> Connection<'a> {
    fn reign(&self) -> Option<&'a Reign> {
        self.thread.node.cluster.as_ref().map(MetadataHandle::replication).map(|all| &all.reign)
    }

    /// Whether the replies of the turn may be sent now.
    #[inline]
    pub(super) fn may_send(&self) -> bool {
        let mut scratch = self.thread.scratch.borrow_mut();
        if let Some(reign) = scratch.engine.ledger.wrote_in() {
            self.session.client.note_write(reign);
            let end = self.thread.node.effects.log.tip();
            self.session.client.note_written(end);
            if self.must_pace(end) {
                return false;
            }
        }
        if self.thread.tap.has_fed() {
            return false;
        }
        if scratch.engine.ledger.deed_for_disk().is_some_and(|deed| self.waits_for_disk(deed)) {
            return false;
        }
        let Some(stake) = scratch.engine.ledger.stake() else {
            scratch.engine.ledger.close();
            return true;
        };
        let may = self.reign().is_none_or(|reign| reign.judge(stake) == Verdict::Send);
        if may {
            scratch.engine.ledger.close();
        }
        may
    }

    /// Has the log sent if much of it has gathered. Returns whether replies to writes are paced.
    fn must_pace(&self, end: ReplicationOffset) -> bool {
        let Some(reign) = self.reign().filter(|reign| reign.pacing.must_send(end)) else { return false };
        self.thread.waiting.hurry();
        reign.pacing.is_on(end)
    }

    /// With `appendfsync always` a read waits too: it may have seen a write that is not synced yet.
    fn waits_for_disk(&self, deed: Deed) -> bool {
        let effects = &self.thread.node.effects;
        let has_unsynced = || {
            effects.log.end();
            effects.disk.log.durability(effects.disk.log.ticket(), false) != Durability::Reached
        };
        deed == Deed::Wrote || (effects.disk.is_strict() && has_unsynced())
    }

    /// Waits until the replies of the turn may be sent, or errors in their place.
    #[inline]
    pub(super) async fn hold(&mut self) -> Result<(), Closed> {
        let mut kept = self.take_replies();
        if !self.is_confirmed_at_once(&kept).await {
            Box::pin(self.hold_kept(&mut kept)).await?;
        }
        // Nobody else's are there: the others have sent theirs before they let this task run.
        let mut scratch = self.thread.scratch.borrow_mut();
        scratch.engine.attachments = kept.attached;
        let buffer = &mut scratch.replies;
        if kept.replies.len() > buffer.capacity() {
            *buffer = kept.replies;
        } else {
            buffer.extend_from_slice(&kept.replies);
        }
        Ok(())
    }

    fn take_replies(&self) -> Kept {
        let mut scratch = self.thread.scratch.borrow_mut();
        let (effects, ledger) = (&self.thread.node.effects, &mut scratch.engine.ledger);
        // An `insync` batch knows its offset, and waiting only for the file needs none of the records on other threads' lanes.
        let needs_all = ledger.stake().is_some_and(|stake| !stake.insync) || effects.disk.is_strict();
        let end = if needs_all { effects.log.end() } else { UNKNOWN };
        let held = ledger.take(end, self.thread.tap.logged());
        let is_long = scratch.replies.len() > REPLIES_MAX;
        let replies = if is_long { mem::take(&mut scratch.replies) } else { scratch.replies.clone() };
        scratch.replies.clear();
        Kept { held, replies, attached: mem::take(&mut scratch.engine.attachments) }
    }

    /// The usual wait, which is only for the commit: the task sleeps once. Whatever else wakes it is left to [`Self::settle`].
    #[inline]
    async fn is_confirmed_at_once(&self, kept: &Kept) -> bool {
        let (Some(reign), Some(Held { stake: Some(stake), .. })) = (self.reign(), &kept.held) else {
            return false;
        };
        let Self { thread, socket, session, .. } = self;
        let effects = &thread.node.effects;
        let is_paced = || reign.pacing.is_on(effects.log.tip());
        let waits_for_more = thread.tap.has_fed() || effects.disk.is_logging() || is_paced();
        let is_short = kept.replies.len() <= REPLIES_MAX && kept.attached.is_empty();
        let has_other_work = session.client.has_notices() || session.wait.has_deferral(|_| true);
        if waits_for_more || !is_short || has_other_work {
            return false;
        }
        let mut has_slept = false;
        session.client.set_held(true);
        session.client.set_pending_output(kept.replies.len());
        thread.node.clients.enforce_memory_limit();
        let verdict = poll_fn(|cx| {
            if mem::replace(&mut has_slept, true) || !socket.is_quiet(cx) {
                return Poll::Ready(reign.judge(stake));
            }
            thread.waiting.poll(reign, session.client.id, stake, cx.waker())
        })
        .await;
        let may_send = verdict == Verdict::Send && !is_paced();
        if may_send {
            session.client.set_held(false);
            session.client.set_pending_output(0);
        }
        may_send
    }

    #[cold]
    async fn hold_kept(&mut self, Kept { held, replies, attached }: &mut Kept) -> Result<(), Closed> {
        if self.thread.tap.has_fed() {
            // The connections that are ready run their commands first, and share the write.
            let_others_read().await;
            self.thread.tap.send_feed();
        }
        match held {
            Some(held) => self.settle(held, replies, attached).await,
            None => Ok(()),
        }
    }

    /// Whether the replies wait for a FLUSHALL to be saved. A waiting command that would block the snapshot ends first.
    #[inline]
    pub(super) fn has_unsaved_flush(&self) -> bool {
        self.session.client.unsaved_flush.load(Relaxed) != 0
            && !self.session.wait.has_deferral(Deferral::blocks_saves)
    }

    /// Saves that flush. Other connections use the thread's buffers meanwhile.
    #[cold]
    pub(super) async fn hold_for_flush(&mut self) -> Result<(), Closed> {
        let kept = {
            let scratch = &mut *self.thread.scratch.borrow_mut();
            (mem::take(&mut scratch.replies), mem::take(&mut scratch.engine.attachments))
        };
        self.save_flush().await?;
        let scratch = &mut *self.thread.scratch.borrow_mut();
        (scratch.replies, scratch.engine.attachments) = kept;
        Ok(())
    }

    /// Waits until the client's last FLUSHALL, if any, is saved.
    pub(super) async fn save_flush(&mut self) -> Result<(), Closed> {
        let number @ 1.. = self.session.client.unsaved_flush.swap(0, Relaxed) else { return Ok(()) };
        let mut saved = pin!(save::save_flush(&self.thread.node, number));
        self.socket.wait(OnEof::Continue, |cx| saved.as_mut().poll(cx)).await
    }

    /// What the reply of a command rests on that runs now, apart from any batch.
    pub(super) fn stake(&self) -> Option<Stake> {
        self.reign().and_then(|reign| reign.stake(reign.is_insync(self.session.durability)))
    }

    /// Waits until the reply of a command that ran so may be sent, or an error in its place.
    pub(super) async fn hold_apart(&mut self, held: Option<Held>, reply: &mut Vec<u8>) -> Result<(), Closed> {
        self.session.last_write.note(&self.thread.node, held.as_ref().and_then(|held| held.stake));
        // Another thread may have made the change, for a blocked command.
        self.thread.node.effects.feed.send_all();
        let Some(held) = held else { return Ok(()) };
        let held = if reply.is_empty() { held.without_replies() } else { held };
        self.settle(&held, reply, &mut Attachments::default()).await
    }

    async fn settle(
        &mut self,
        held: &Held,
        replies: &mut Vec<u8>,
        attached: &mut Attachments,
    ) -> Result<(), Closed> {
        let (thread, client, replicated) = (self.thread, &self.session.client, self.reign().zip(held.stake));
        if let Some(stake) = held.stake.filter(|stake| stake.wrote) {
            client.note_write(stake.reign);
        }
        replies.shrink_to(REPLIES_MAX);
        client.set_pending_output(replies.len());
        let is_borrowing = !attached.is_empty();
        if is_borrowing {
            client.set_borrowed_output(attached.bytes());
        }
        let confirmed = replicate(thread, self.reign(), client.id, held);
        let mut both = pin!(async { tokio::join!(confirmed, store(&thread.node.effects.disk, held)) });
        let wait = &self.session.wait;
        let has_unbegun = wait.progress.is_none() && wait.has_deferral(Deferral::is_retry);
        let awaited = if has_unbegun { Awaited::Turn } else { Awaited::Commit };
        client.set_held(true);
        let outcome = loop {
            // A blocking command behind these replies must take nothing for a client that has gone.
            let waiter = self.session.wait.blocked().map(|blocked| blocked.wait.waiter());
            let on_eof = match waiter {
                Some(waiter) if waiter.is_waiting() => OnEof::Close,
                None if self.session.awaits_replies() => OnEof::CloseIfTimedOut(awaited),
                Some(_) | None => OnEof::Continue,
            };
            let waited = self.socket.wait(on_eof, |cx| match both.as_mut().poll(cx) {
                Poll::Pending if client.has_notices() => Poll::Ready(None),
                outcome @ (Poll::Ready(_) | Poll::Pending) => outcome.map(Some),
            });
            match (waited.await, waiter) {
                (Ok(Some(outcome)), _) => break outcome,
                (Ok(None), _) => {}
                (Err(Closed), Some(waiter)) if on_eof == OnEof::Close => {
                    waiter.end(Outcome::Unblocked);
                    continue;
                }
                (Err(closed), _) => return Err(closed),
            }
            let mut notices = Vec::new();
            client.take_notices(&mut notices);
            self.socket.send(&mut notices)?;
            Box::pin(self.socket.flush_or_run_ahead()).await?;
            client.set_pending_output(replies.len());
        };
        client.set_held(false);
        let doubts = match outcome {
            // The next primary's log will tell. With too few replicas, there will be none.
            (Verdict::Doubt, _)
                if self.session.forwarded.stamped.is_supported()
                    && held.has_write()
                    && replicated.is_some_and(|(reign, stake)| stake.insync && !reign.is_short()) =>
            {
                return Err(self.socket.reset());
            }
            (Verdict::Doubt, _) => Some(held.doubt(replies, attached, thread.node.is_plain(client))),
            (_, is_stored) => (!is_stored).then(|| held.doubt_writes(replies, attached)),
        };
        if let Some((doubted, errors)) = doubts {
            self.thread.counters.error_replies.add(errors as u64);
            *replies = doubted;
        }
        if is_borrowing {
            client.set_borrowed_output(0);
        }
        // Long replies stay charged until they are sent.
        if replies.len() <= REPLIES_MAX {
            client.set_pending_output(0);
        }
        Ok(())
    }
}

/// Waits for what the replies need from replicas, and for their turn while writers are paced.
async fn replicate(thread: &Thread, reign: Option<&Reign>, client: u64, held: &Held) -> Verdict {
    let Some(reign) = reign else { return Verdict::Send };
    let log = &thread.node.effects.log;
    let paced = || held.logged.filter(|_| reign.pacing.is_on(log.tip()));
    let turn = async {
        if let Some(bytes) = paced() {
            thread.waiting.hurry();
            Box::pin(reign.pacing.await_turn(log, client, bytes)).await;
        }
    };
    let judged = poll_fn(|cx| match &held.stake {
        Some(stake) => thread.waiting.poll(reign, client, stake, cx.waker()),
        None => Poll::Ready(Verdict::Send),
    });
    if paced().is_some() {
        reign.pacing.end_reservation(client);
    }
    // A confirmed write stays confirmed, and its turn reserves room for a client that writes again at once. The age of an
    // unconfirmed one counts when it is answered.
    if held.stake.is_some_and(|stake| stake.insync) {
        let verdict = judged.await;
        turn.await;
        verdict
    } else {
        turn.await;
        judged.await
    }
}

/// Waits until the disk has what the replies say; `false` if it fails.
async fn store(disk: &Disk, held: &Held) -> bool {
    if !disk.is_logging() || !held.has_replies() {
        return true;
    }
    let ticket = disk.log.ticket();
    // The connections that are ready run their commands first, and share the write.
    let_others_read().await;
    Box::pin(disk.commit(ticket, held.has_write())).await
}

#[cfg(test)]
mod tests {

    use std::io::{BufRead, BufReader, Write};

    use std::net::{TcpListener, TcpStream};
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use nuthatch_config::{Config, Program, Request};
    use nuthatch_engine::{Engine, EngineOptions};
    use tempfile::TempDir;
    use tokio::runtime::Builder;

    use super::*;
    use crate::cluster::control::settings::control_options;
    use crate::cluster::control::{self, Control};
    use crate::cluster::shard::reign::UNCERTAIN;
    use crate::dispatch::Turn;
    use crate::dispatch::thread::Thread;
    use crate::transport::stream::Stream;

    use crate::state::Node;

    /// A cluster node, alone, that accepts no clients by itself.
    fn start(directory: &Path) -> (Arc<Node>, Control) {
        let socket = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = socket.local_addr().expect("bound").port().to_string();
        let directory = directory.to_str().expect("a name in UTF-8");
        let arguments = ["--cluster-enabled", "yes", "--cluster-port", &port, "--dir", directory];
        let Ok(Request::Run(config)) = Config::from_arguments(Program::Server, &arguments.map(str::to_owned))
        else {
            panic!("the options are valid")
        };
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let (pubsub, effects) = Default::default();
        let options = control_options(
            &config,
            vec![socket],
            &engine,
            &pubsub,
            &effects,
            &Arc::default(),
            &Arc::default(),
        );
        let control = options.and_then(control::start).expect("the control plane starts");
        let node = Node::new(
            *config,
            engine,
            pubsub,
            effects,
            Some(control.handle()),
            Default::default(),
            Default::default(),
        );
        (Arc::new(node.expect("a node")), control)
    }

    /// A connection that goes on when the test says so, and its client.
    struct Pair<'a> {
        connection: Connection<'a>,
        client: BufReader<TcpStream>,
    }

    impl<'a> Pair<'a> {
        fn new(thread: &'a Thread) -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
            let (stream, _) = listener.accept().expect("a client");
            stream.set_nonblocking(true).expect("a socket");
            let stream = Stream::Tcp(tokio::net::TcpStream::from_std(stream).expect("a runtime"));
            let connection = Connection::new(stream, thread, None).expect("a connection");
            Self { connection, client: BufReader::new(client) }
        }

        /// Runs commands as one batch, and sends nothing yet.
        async fn run(&mut self, commands: &str) -> Turn {
            self.client.get_mut().write_all(format!("{commands}\r\n").as_bytes()).expect("sent");
            self.connection.turn_of_fresh_input().await.expect("it is open")
        }

        /// Has a write answered, and comes to the command behind it that is answered later.
        async fn write_and(&mut self, late: &str) -> Turn {
            // So many keys that a flush waits for their memory, unless that is free by chance when it looks.
            let pairs: String = (0..200).map(|number| format!(" {{a}}{number} 1")).collect();
            loop {
                let turn = self.run(&format!("MSET{pairs}\r\n{late}")).await;
                self.send().await;
                assert_eq!(self.line(), "+OK");
                if turn.is_interrupted() {
                    return turn;
                }
                assert_eq!(self.line(), "+OK");
            }
        }

        /// Sends the replies of the batch, as [`Connection::serve`] does.
        async fn send(&mut self) {
            if !self.connection.may_send() {
                self.connection.hold().await.expect("it is open");
            }
            self.connection.send().expect("it is open");
        }

        /// Sees to the command that is answered later, if there is one.
        async fn finish(&mut self, turn: Turn) {
            self.connection.after(turn).await.expect("it is open");
        }

        fn line(&mut self) -> String {
            let mut line = String::new();
            self.client.read_line(&mut line).expect("a reply");
            line.trim_end().to_owned()
        }

        async fn ask(&mut self, command: &str) -> String {
            let turn = self.run(command).await;
            self.send().await;
            self.finish(turn).await;
            self.line()
        }
    }

    /// The connection comes to them when another node may have led: what they did here may be lost.
    async fn check_what_comes_late(thread: &Thread) {
        let [mut client, mut other] = [(); 2].map(|()| Pair::new(thread));
        assert_eq!(client.ask("CLUSTER ADDSLOTSRANGE 0 16383").await, "+OK");
        while client.ask("SET a 1").await != "+OK" {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let reign = &thread.node.cluster.as_ref().expect("it is in a cluster").replication().reign;
        // This one begins to wait before there are replicas, and is served when there are.
        let turn = client.run("BLPOP queue 0").await;
        reign.begin_next();
        assert_eq!(other.ask("RPUSH queue 1").await, ":1");
        reign.begin_next();
        client.finish(turn).await;
        assert_eq!(client.line(), format!("-{UNCERTAIN}"));
        // And this one is served in a later reign than it began in.
        let turn = client.run("BLPOP queue 0").await;
        reign.begin_next();
        assert_eq!(other.ask("RPUSH queue 1").await, ":1");
        client.finish(turn).await;
        let popped = std::array::from_fn(|_| client.line());
        assert_eq!(popped, ["*2", "$5", "queue", "$1", "1"]);
        for late in ["BLPOP queue 0", "FLUSHALL SYNC"] {
            let turn = client.write_and(late).await;
            assert_eq!(other.ask("RPUSH queue 1").await, ":1");
            reign.begin_next();
            client.finish(turn).await;
            assert_eq!(client.line(), format!("-{UNCERTAIN}"), "{late}");
        }
    }

    #[test]
    fn what_is_answered_late_rests_on_the_reign_in_which_it_came() {
        let directory = TempDir::with_prefix("nuthatch-hold-").expect("the temporary directory is writable");
        let (node, control) = start(directory.path());
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(check_what_comes_late(&Thread::new(node, 1)));
        control.stop();
    }
}
