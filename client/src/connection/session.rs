//! The task behind a connection: writes queued requests, matches replies to them in order, and watches the time.
//!
//! Requests leave the queue only while little output is pending, so those of callers that have gone are mostly never
//! written. When the connection ends, a request counts as not sent if it is still queued, or if it is a single command
//! whose last byte was not written.

use std::collections::{HashSet, VecDeque};
use std::future::poll_fn;
use std::mem::take;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use nuthatch_proto::resp::Frame;
use tokio::io::AsyncWrite;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep};

use super::wire::{BUFFER_KEPT, Wire, ended, lost, stalled};
use super::{
    Envelope, Exchange, Failure, Observer, Queue, Shared, Status, Unanswered, held_up, shutting_down,
};
use crate::error::ErrorKind;
use crate::lock;
use crate::order::{Caller, Hold};

/// No more requests are taken while so many bytes wait to be written.
const OUTPUT_HIGH: usize = 64 * 1024;
/// How often a connection with pending requests checks for silence.
const TICK: Duration = Duration::from_millis(50);
const BLOCKED_TICK: Duration = Duration::from_secs(1);
/// After this much silence the node may have failed: the slot map is refreshed, and a node that has left it is dropped.
const SILENCE: Duration = Duration::from_millis(100);

/// A request in the output or at the server.
struct Waiter {
    missing: usize,
    earlier: Vec<Frame>,
    /// Taken when the deadline passes. The replies are still to be read.
    answer: Option<oneshot::Sender<Exchange>>,
    /// The request cannot have run before the connection has written this many bytes.
    runs_from: u64,
    blocks: bool,
    refreshes: bool,
    outlasts_stall: bool,
    is_movable: bool,
    caller: Option<Caller>,
    hold: Option<Hold>,
    started: Option<oneshot::Sender<()>>,
    deadline: Instant,
}

impl Waiter {
    fn is_awaited(&self) -> bool {
        self.answer.as_ref().is_some_and(|answer| !answer.is_closed())
    }

    fn finish(&mut self, last: Result<Frame, Failure>) {
        if let Some(answer) = self.answer.take() {
            // The caller may be gone.
            let _ = answer.send(Exchange::new(take(&mut self.earlier), last));
        }
    }
}

pub(super) struct Session {
    shared: Arc<Shared>,
    observer: Option<Box<dyn Observer>>,
    connected: bool,
    /// Why it ended.
    reason: ErrorKind,
    output: BytesMut,
    written: u64,
    /// TLS may still hold written bytes.
    unflushed: bool,
    waiting: VecDeque<Waiter>,
    /// The client's bursts of replies, when it last waited for their callers.
    bursts_seen: u64,
    has_yielded: bool,
    timer: Pin<Box<Sleep>>,
    /// When the timer fires; it rests while nothing is pending.
    alarm: Option<Instant>,
    /// Whether the server has shown signs of life since the last tick.
    progress: bool,
    silent_since: Instant,
    /// The first tick at which the oldest request was waiting for its reply.
    oldest_since: Option<Instant>,
    round_trip: Duration,
    retired_at: Option<Instant>,
}

impl Session {
    pub(super) fn new(shared: Arc<Shared>, observer: Option<Box<dyn Observer>>) -> Self {
        Self {
            shared,
            observer,
            connected: false,
            reason: shutting_down(),
            output: BytesMut::new(),
            written: 0,
            unflushed: false,
            waiting: VecDeque::new(),
            bursts_seen: 0,
            has_yielded: false,
            timer: Box::pin(sleep(Duration::ZERO)),
            alarm: None,
            progress: false,
            silent_since: Instant::now(),
            oldest_since: None,
            round_trip: Duration::ZERO,
            retired_at: None,
        }
    }

    pub(super) async fn run(
        mut self,
        connect: impl Future<Output = Result<Wire, ErrorKind>>,
    ) -> Option<Unanswered> {
        let mut connect = pin!(connect);
        let opened = poll_fn(|cx| {
            self.poll_queue(cx)?;
            self.poll_timer(cx)?;
            connect.as_mut().poll(cx)
        });
        let mut wire = opened.await.map_err(|reason| self.reason = reason).ok()?;
        (self.connected, self.progress, self.retired_at) = (true, true, None);
        self.round_trip = wire.round_trip;
        *lock(&self.shared.login) = wire.login.take();
        self.shared.health.set_status(Status::Busy);
        self.shared.environment.counters.connections_opened.add(1);
        self.reason = poll_fn(|cx| self.poll(&mut wire, cx).err().map_or(Poll::Pending, Poll::Ready)).await;
        wire.report_end(&self.reason);
        let mut holds = Vec::new();
        for waiter in &mut self.waiting {
            let may_run = self.written >= waiter.runs_from;
            holds.extend(waiter.hold.take().filter(|hold| may_run && hold.changes_data));
        }
        (!holds.is_empty()).then_some(Unanswered { wire, holds })
    }

    /// Does all that can be done without waiting.
    fn poll(&mut self, wire: &mut Wire, cx: &mut Context<'_>) -> Result<(), ErrorKind> {
        let waiting_before = self.waiting.len();
        while let Poll::Ready(frame) = wire.poll_frame(cx) {
            self.deliver(frame.inspect_err(|_| wire.is_broken = true)?)?;
        }
        if take(&mut wire.received) {
            (self.progress, self.retired_at) = (true, None);
        }
        // Callers that were just answered tend to send again, on any connection. Tokio would run this task right after the
        // first of them; going to the back of the run queue once lets one write carry all their requests.
        let bursts = &self.shared.environment.bursts;
        if waiting_before - self.waiting.len() > 1 {
            bursts.fetch_add(1, Ordering::Relaxed);
        }
        let bursts = bursts.load(Ordering::Relaxed);
        if bursts != self.bursts_seen && !self.has_yielded && !lock(&self.shared.queue).envelopes.is_empty() {
            self.bursts_seen = bursts;
            self.has_yielded = true;
            cx.waker().wake_by_ref();
            return Ok(());
        }
        self.has_yielded = false;
        loop {
            let more = self.poll_queue(cx)?;
            self.poll_write(wire, cx).inspect_err(|_| wire.is_broken = true)?;
            if !more || self.output.len() >= OUTPUT_HIGH {
                return self.poll_timer(cx);
            }
        }
    }

    fn deliver(&mut self, frame: Frame) -> Result<(), ErrorKind> {
        if let Frame::Push(push) = &frame {
            if let (Some(observer), [kind, keys]) = (&self.observer, &push[..])
                && kind.as_text() == Some("invalidate")
            {
                observer.invalidate(keys);
            }
            return Ok(());
        }
        let first = self.waiting.front_mut().ok_or(ErrorKind::Unsolicited)?;
        first.missing -= 1;
        if first.missing > 0 {
            first.started = None;
            first.earlier.push(frame);
        } else {
            if self.oldest_since.take().is_some() {
                self.shared.health.set_status(Status::Busy);
            }
            if let Some(hold) = first.hold.take() {
                hold.answered(first.earlier.iter().chain([&frame]).any(|reply| reply.as_error().is_some()));
            }
            first.finish(Ok(frame));
            self.waiting.pop_front();
        }
        Ok(())
    }

    /// Moves requests from the queue to the output. Returns whether some are left.
    fn poll_queue(&mut self, cx: &Context<'_>) -> Result<bool, ErrorKind> {
        let mut queue = lock(&self.shared.queue);
        if let Some(reason) = &queue.closed {
            return Err(reason.clone());
        }
        queue.session.get_or_insert_with(|| cx.waker().clone());
        let mut commands = 0;
        while self.connected
            && self.output.len() < OUTPUT_HIGH
            && let Some(Envelope { mut payload, lent, deadline, answer }) = queue.envelopes.pop_front()
        {
            queue.bytes -= payload.bytes.len();
            match lent.map(|bytes| bytes.upgrade()) {
                Some(Some(bytes)) => payload.bytes = Bytes::clone(&bytes),
                Some(None) => continue,
                None if answer.is_closed() => continue,
                None => {}
            }
            let begin = self.written + self.output.len() as u64;
            self.output.extend_from_slice(&payload.bytes);
            self.waiting.push_back(Waiter {
                missing: payload.replies,
                earlier: Vec::new(),
                answer: Some(answer),
                runs_from: begin + if payload.replies == 1 { payload.bytes.len() as u64 } else { 1 },
                blocks: payload.blocks,
                refreshes: payload.refreshes,
                outlasts_stall: payload.outlasts_stall,
                is_movable: payload.is_movable,
                caller: payload.caller,
                hold: payload.hold,
                started: payload.started,
                deadline,
            });
            commands += payload.replies;
        }
        let (earliest, retired) = (queue.earliest.take(), take(&mut queue.retired));
        let more = !queue.envelopes.is_empty();
        if self.connected && !more && self.waiting.is_empty() {
            self.shared.health.set_status(Status::Idle);
        }
        drop(queue);
        if commands > 0 {
            self.shared.environment.counters.commands.add(commands);
        }
        if let Some(deadline) = earliest {
            self.arm(deadline);
        }
        if retired && self.alarm.is_some() {
            let since = *self.retired_at.get_or_insert_with(Instant::now);
            self.arm(since + SILENCE);
        }
        Ok(more)
    }

    fn poll_write(&mut self, wire: &mut Wire, cx: &mut Context<'_>) -> Result<(), ErrorKind> {
        while !self.output.is_empty() {
            let Poll::Ready(wrote) = Pin::new(&mut wire.socket).poll_write(cx, &self.output) else { break };
            let wrote = ended(wrote)?;
            // A large request takes time to upload, during which the server has nothing to say.
            self.progress |= self.waiting.front().is_some_and(|first| first.runs_from > self.written);
            self.output.advance(wrote);
            self.written += wrote as u64;
            self.unflushed = true;
            if self.output.is_empty() && self.output.try_reclaim(BUFFER_KEPT) {
                self.output = BytesMut::new();
            }
        }
        if self.unflushed
            && let Poll::Ready(flushed) = Pin::new(&mut wire.socket).poll_flush(cx)
        {
            flushed.map_err(|error| lost(&error))?;
            self.unflushed = false;
        }
        Ok(())
    }

    /// Makes the timer fire at `deadline` or before.
    fn arm(&mut self, deadline: Instant) {
        let at = match self.alarm {
            Some(alarm) if alarm <= deadline => return,
            Some(_) => deadline,
            None => {
                self.silent_since = Instant::now();
                deadline.min(self.silent_since + TICK)
            }
        };
        self.alarm = Some(at);
        self.timer.as_mut().reset(at);
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Result<(), ErrorKind> {
        while self.alarm.is_some() && self.timer.as_mut().poll(cx).is_ready() {
            self.alarm = self.tick(Instant::now())?;
            match self.alarm {
                Some(at) => self.timer.as_mut().reset(at),
                None => self.retired_at = None,
            }
        }
        Ok(())
    }

    /// Fails overdue requests and reacts to silence. Returns when to look again.
    fn tick(&mut self, now: Instant) -> Result<Option<Instant>, ErrorKind> {
        let earliest = self.expire(now);
        if earliest.is_none() && self.waiting.is_empty() {
            return Ok(None);
        }
        if !self.waiting.is_empty() {
            let waited = now - *self.oldest_since.get_or_insert(now);
            if waited >= TICK / 2 + 2 * self.round_trip {
                self.shared.health.set_status(Status::Blocked);
                self.move_reads();
            }
        }
        let blocked = self.waiting.front().is_some_and(|first| first.blocks);
        if take(&mut self.progress) || blocked {
            self.silent_since = now;
        }
        let (environment, silence) = (&self.shared.environment, now - self.silent_since);
        if self.connected && silence >= environment.options.stall_timeout {
            // The server may only be slow. New calls get another connection, and this one stays for those that wait.
            self.shared.health.set_closed();
            if !self.waiting.iter().any(|waiter| waiter.outlasts_stall && waiter.is_awaited()) {
                return Err(stalled());
            }
            for waiter in
                self.waiting.iter_mut().filter(|waiter| !waiter.outlasts_stall && waiter.is_awaited())
            {
                waiter.finish(Err(Failure { kind: stalled(), unsent: false }));
            }
        }
        let dropped_at = self.retired_at.map(|at| at + SILENCE);
        if dropped_at.is_some_and(|at| at <= now) {
            return Err(ErrorKind::Lost("the node has left the cluster and is not responding".into()));
        }
        if silence >= SILENCE && environment.clustered.load(Ordering::Relaxed) && self.has_callers() {
            environment.hint.notify_one();
        }
        Ok([earliest, dropped_at, Some(now + if blocked { BLOCKED_TICK } else { TICK })]
            .into_iter()
            .flatten()
            .min())
    }

    /// Fails the reads that wait behind the oldest request, except those whose callers need their order.
    fn move_reads(&mut self) {
        let mut queue = lock(&self.shared.queue);
        let sent = self.waiting.iter().map(|waiter| (waiter.is_movable, waiter.caller));
        let queued =
            queue.envelopes.iter().map(|envelope| (envelope.payload.is_movable, envelope.payload.caller));
        let ordered: HashSet<Caller> =
            sent.chain(queued).filter_map(|(is_movable, caller)| caller.filter(|_| !is_movable)).collect();
        let is_free = |caller: Option<Caller>| caller.is_none_or(|caller| !ordered.contains(&caller));
        for waiter in self.waiting.iter_mut().skip(1) {
            if waiter.is_movable && is_free(waiter.caller) {
                waiter.finish(Err(Failure { kind: held_up(), unsent: false }));
            }
        }
        for envelope in take(&mut queue.envelopes) {
            if envelope.payload.is_movable && is_free(envelope.payload.caller) {
                queue.bytes -= envelope.payload.bytes.len();
                envelope.refuse(held_up());
            } else {
                queue.envelopes.push_back(envelope);
            }
        }
    }

    /// Later calls may be waiting for a hold.
    fn has_callers(&self) -> bool {
        self.waiting.iter().any(|waiter| waiter.hold.is_some() || (waiter.is_awaited() && !waiter.refreshes))
            || lock(&self.shared.queue).envelopes.iter().any(|envelope| !envelope.payload.refreshes)
    }

    /// Fails overdue requests and drops abandoned ones. Returns the earliest deadline of the callers that still wait.
    fn expire(&mut self, now: Instant) -> Option<Instant> {
        for waiter in self.waiting.iter_mut().filter(|waiter| waiter.deadline <= now) {
            waiter.finish(Err(Failure { kind: ErrorKind::Deadline, unsent: false }));
        }
        let mut queue = lock(&self.shared.queue);
        let Queue { envelopes, bytes, .. } = &mut *queue;
        for _ in 0..envelopes.len() {
            let Some(envelope) = envelopes.pop_front() else { break };
            if envelope.deadline > now && !envelope.answer.is_closed() {
                envelopes.push_back(envelope);
            } else {
                *bytes -= envelope.payload.bytes.len();
                envelope.refuse(ErrorKind::Deadline);
            }
        }
        let sent = self.waiting.iter().filter(|waiter| waiter.is_awaited()).map(|waiter| waiter.deadline);
        sent.chain(envelopes.iter().map(|envelope| envelope.deadline)).min()
    }
}

/// Also runs when the runtime drops the task.
impl Drop for Session {
    fn drop(&mut self) {
        self.shared.health.set_closed();
        let mut queue = lock(&self.shared.queue);
        (queue.closed, queue.bytes) = (Some(self.reason.clone()), 0);
        let envelopes = take(&mut queue.envelopes);
        drop(queue);
        self.shared.environment.counters.connections_closed.add(usize::from(self.connected));
        self.observer.iter().for_each(|observer| observer.closed());
        for waiter in &mut self.waiting {
            waiter
                .finish(Err(Failure { kind: self.reason.clone(), unsent: self.written < waiter.runs_from }));
        }
        envelopes.into_iter().for_each(|envelope| envelope.refuse(self.reason.clone()));
    }
}

#[cfg(feature = "_paused-clock")]
#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use nuthatch_proto::resp::FrameError;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::task::{JoinHandle, yield_now};

    use super::super::{Connection, Environment, Payload};
    use super::*;
    use crate::backoff::after;
    use crate::options::Options;

    const HOUR: Duration = Duration::from_secs(3600);

    /// A connection whose server is the other end of a pipe that holds so many bytes.
    struct Pipe {
        server: DuplexStream,
        connection: Arc<Connection>,
    }

    impl Pipe {
        fn new(capacity: usize) -> Self {
            let (client, server) = duplex(capacity);
            let environment = Environment::new(Options { queue_bytes: 100, ..Options::new(Vec::new()) });
            let (connection, session) =
                Connection::new(environment, async { Ok(Wire::new(Box::new(client))) }, None);
            tokio::spawn(session.map(drop));
            Self { server, connection: Arc::new(connection) }
        }

        async fn send(&self, text: &str, replies: usize, timeout: Duration) -> JoinHandle<Exchange> {
            let (connection, payload) =
                (Arc::clone(&self.connection), Payload::new(text.to_owned().into(), replies));
            let call = tokio::spawn(async move { connection.call(payload, after(timeout)).await });
            yield_now().await;
            call
        }

        async fn read(&mut self, text: &str) {
            let mut buffer = vec![0; text.len()];
            self.server.read_exact(&mut buffer).await.expect("the session writes");
            assert_eq!(String::from_utf8_lossy(&buffer), text);
        }

        async fn write(&mut self, text: &str) {
            self.server.write_all(text.as_bytes()).await.expect("the session reads");
        }
    }

    async fn failure(call: JoinHandle<Exchange>) -> Failure {
        call.await.unwrap().last.unwrap_err()
    }

    fn simple(text: &str) -> Frame {
        Frame::Simple(text.into())
    }

    #[tokio::test(start_paused = true)]
    async fn replies_go_to_those_who_wait_in_order() {
        let mut pipe = Pipe::new(64);
        let (first, second) = (pipe.send("one", 1, HOUR).await, pipe.send("two", 2, HOUR).await);
        pipe.read("onetwo").await;
        pipe.write("+1\r\n>1\r\n+push\r\n+2\r\n+3\r\n").await;
        assert_eq!(first.await.unwrap().last, Ok(simple("1")));
        let second = second.await.unwrap();
        assert_eq!((second.earlier, second.last), (vec![simple("2")], Ok(simple("3"))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_reply_does_not_go_to_the_next_caller() {
        let mut pipe = Pipe::new(64);
        let late = pipe.send("late", 1, Duration::from_millis(10)).await;
        assert_eq!(failure(late).await, Failure { kind: ErrorKind::Deadline, unsent: false });
        let next = pipe.send("next", 1, HOUR).await;
        pipe.read("latenext").await;
        pipe.write("+1\r\n+2\r\n").await;
        assert_eq!(next.await.unwrap().last, Ok(simple("2")));
    }

    #[tokio::test(start_paused = true)]
    async fn the_queue_is_bounded_in_bytes_and_abandoned_requests_are_not_sent() {
        let mut pipe = Pipe::new(64);
        let (large, queued) = ("x".repeat(2 * OUTPUT_HIGH), "y".repeat(60));
        let _in_the_output = pipe.send(&large, 1, HOUR).await;
        pipe.read("x").await;
        let overdue = pipe.send(&queued, 1, Duration::from_secs(1)).await;
        let cancelled = pipe.send(&queued, 1, HOUR).await;
        let kept_out = pipe.send(&queued, 1, Duration::from_millis(1)).await;
        let _wanted = pipe.send("wanted", 1, HOUR).await;
        assert_eq!(pipe.connection.queued_bytes(), 120);
        for call in [kept_out, overdue] {
            assert_eq!(failure(call).await, Failure { kind: ErrorKind::Deadline, unsent: true });
        }
        cancelled.abort();
        pipe.read(&format!("{}wanted", &large[1..])).await;
    }

    #[tokio::test(start_paused = true)]
    async fn only_what_was_written_in_full_may_have_run() {
        let mut pipe = Pipe::new(10);
        let whole = pipe.send("whole", 1, HOUR).await;
        pipe.read("whole").await;
        let cut = pipe.send("cut in the middle", 1, HOUR).await;
        let pipelined = pipe.send("behind it", 2, HOUR).await;
        pipe.read("cut").await;
        drop(pipe.server);
        let failures = [failure(whole).await, failure(cut).await, failure(pipelined).await];
        assert_eq!(failures.map(|failure| failure.unsent), [false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn part_of_a_pipeline_may_have_run() {
        let mut pipe = Pipe::new(10);
        let cut = pipe.send("two commands, and the second is cut", 2, HOUR).await;
        pipe.read("two commands").await;
        pipe.write("+1\r\n").await;
        drop(pipe.server);
        let exchange = cut.await.unwrap();
        assert_eq!((exchange.earlier, exchange.last.unwrap_err().unsent), (vec![simple("1")], false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_breaks_the_protocol_is_left() {
        for (words, kind) in [
            ("+nobody asked\r\n", ErrorKind::Unsolicited),
            ("x", ErrorKind::Protocol(FrameError::UnknownKind(b'x'))),
        ] {
            let mut pipe = Pipe::new(64);
            pipe.write(words).await;
            assert_eq!(pipe.server.read(&mut [0]).await.unwrap(), 0);
            assert_eq!(failure(pipe.send("after", 1, HOUR).await).await, Failure { kind, unsent: true });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_does_not_answer_is_left() {
        let pipe = Pipe::new(64);
        let waiting = pipe.send("hello?", 1, HOUR).await;
        assert_eq!(failure(waiting).await, Failure { kind: stalled(), unsent: false });
    }

    #[tokio::test(start_paused = true)]
    async fn silence_asks_for_a_refresh_unless_only_a_refresh_waits() {
        let pipe = Pipe::new(64);
        let environment = &pipe.connection.shared.environment;
        environment.clustered.store(true, Ordering::Relaxed);
        let refresh = Payload { refreshes: true, ..Payload::new("slots".into(), 1) };
        pipe.connection.call(refresh, after(5 * SILENCE)).await.last.unwrap_err();
        assert_eq!(environment.hint.notified().now_or_never(), None);
        let _waiting = pipe.send("get", 1, HOUR).await;
        sleep(2 * SILENCE).await;
        assert_eq!(environment.hint.notified().now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_retired_connection_is_closed_only_if_it_is_silent() {
        let mut pipe = Pipe::new(64);
        let (answered, next) = (pipe.send("a", 1, HOUR).await, pipe.send("b", 1, HOUR).await);
        pipe.connection.retire();
        sleep(SILENCE / 2).await;
        pipe.write("+1\r\n").await;
        assert_eq!(answered.await.unwrap().last, Ok(simple("1")));
        sleep(2 * SILENCE).await;
        assert!(pipe.connection.is_open());
        pipe.connection.retire();
        sleep(2 * SILENCE).await;
        assert!(!failure(next).now_or_never().expect("it has failed").unsent);
    }
}
