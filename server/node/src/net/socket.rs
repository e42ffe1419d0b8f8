//! A client's socket with its buffers and their limits.
//!
//! Many clients write a whole pipeline before they read a reply, so a server that stops reading would deadlock with them.
//! Every wait of a connection therefore goes through [`Socket::wait`], which keeps reading and writing. While replies are unsent,
//! further requests run only if they are longer than those replies, so the node keeps whichever is smaller.
//!
//! Of a client that must wait for memory only a little is read, to notice that it has gone.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use nuthatch_budget::{Admission, Share};
use nuthatch_cluster::forwarding::control::{CANCEL, FINISH};
use nuthatch_cluster::replication::answer::{Stake, Verdict};
use nuthatch_proto::resp::{Attachments, Decoder};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::{sleep, timeout};

use super::input::{Input, RESERVES_FROM};
use super::output::{Output, Size};
use super::wire::{DetachedWire, Wire};
use crate::clients::pubsub::commit::Uncommitted;
use crate::clients::{Client, Limit};
use crate::dispatch::copies_of;
use crate::dispatch::thread::{READ_LEN, SHORT_READ, Thread};
use crate::sys::memory::BUDGET;
use crate::sys::{clock, headroom};
use crate::telemetry::totals::Total;
use crate::transport::pipe::End;
use crate::transport::stream::Stream;

/// Beyond this backlog, a connection reads ahead only after it has waited for [`READ_AHEAD_DELAY`]. Short waits thus still
/// push back on a bulk loader that writes faster than the node executes, instead of driving it into the limit.
const READ_AHEAD_AT_ONCE: usize = 1024 * 1024;
const READ_AHEAD_DELAY: Duration = Duration::from_millis(50);

/// A commit usually comes sooner. One read then gets all that has arrived meanwhile, and the requests run where they were read.
const COMMIT_READ_DELAY: Duration = Duration::from_millis(10);

/// Replies up to this length are sent before anybody asks whether the client may hold so much.
const LIMIT_CHECKED: usize = 16 * 1024;

/// A client that closes its connection sooner after a request never meant to read the reply, or has only half-closed.
const CLIENT_TIMEOUT_MIN_MS: u64 = 80;

/// Replies are [corked](Socket::cork) up to this length, and for so much input.
const CORKED_MAX: usize = 8 * 1024;
const CORKED_INPUT_MAX: usize = 512 * 1024;

const LINGER: Duration = Duration::from_millis(200);

/// The connection is over. If a limit was the cause, its [`Client`] has recorded that.
#[derive(Debug)]
pub(super) struct Closed;

impl From<io::Error> for Closed {
    fn from(_: io::Error) -> Self {
        Self
    }
}

/// What a wait does when the client closes its sending side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnEof {
    /// The client may still be reading its replies.
    Continue,
    /// The wait could last for ever, or hand an element to a client that is gone.
    Close,
    /// The wait is for memory, so nothing is read.
    Unnoticed,
    /// The wait ends if the client has timed out with a request that has not run. That could undo what the client has done since.
    /// One that closes its sending side at once keeps its pipeline.
    CloseIfTimedOut(Awaited),
}

/// What such a wait is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaited {
    /// The commit of requests that have run. Only further input has not.
    Commit,
    /// A request's turn.
    Turn,
    /// A request's memory. Only a little more is read.
    Memory,
}

pub(super) struct Socket<'a> {
    thread: &'a Thread,
    client: Arc<Client>,
    stream: Wire<'a>,
    pub(super) input: Input,
    output: Output,
    /// What that output must wait for.
    uncommitted: Option<Box<Uncommitted>>,
    /// Bytes that the decoder holds for an incomplete request.
    decoded: usize,
    /// How many reads have brought bytes.
    pub(super) reads: u32,
    /// If a wait has met the end of the input, whether the client had been silent before.
    eof: Option<bool>,
}

/// A flushed socket on its way to another thread.
pub(super) struct DetachedSocket {
    stream: DetachedWire,
    input: Input,
    decoded: usize,
}

impl DetachedSocket {
    pub(super) fn attach(self, thread: &Thread, client: Arc<Client>) -> Socket<'_> {
        Socket {
            input: self.input,
            decoded: self.decoded,
            ..Socket::with_wire(thread, client, self.stream.attach(thread))
        }
    }
}

#[inline]
pub(super) fn is_short_of_memory() -> bool {
    BUDGET.admit(true) == Admission::Wait
}

/// Whether more requests should run while so many bytes of `replies` are unsent. `requests` have caused those, and `buffered` wait.
/// A long backlog pays for a trial, since its replies may be shorter. In a tie the requests wait, because they have a limit.
pub(super) fn is_worth_running(replies: usize, requests: usize, buffered: usize) -> bool {
    replies <= requests - requests / 8 + buffered / 8
}

impl<'a> Socket<'a> {
    pub(super) fn new(thread: &'a Thread, client: Arc<Client>, stream: Stream) -> Self {
        let stream = Wire::new(thread, &client, stream);
        Self::with_wire(thread, client, stream)
    }

    fn with_wire(thread: &'a Thread, client: Arc<Client>, stream: Wire<'a>) -> Self {
        Self {
            thread,
            stream,
            client,
            input: Input::default(),
            output: Output::default(),
            uncommitted: None,
            decoded: 0,
            reads: 0,
            eof: None,
        }
    }

    pub(super) fn detach(self) -> DetachedSocket {
        debug_assert!(self.is_flushed(), "a connection moves only after its replies are sent");
        DetachedSocket { stream: self.stream.detach(), input: self.input, decoded: self.decoded }
    }

    /// Waits until there may be bytes, or there are pushes.
    pub(super) async fn readable(&self) -> Result<(), Closed> {
        poll_fn(|cx| {
            self.check_open()?;
            if self.client.is_pushed() {
                Poll::Ready(Ok(()))
            } else {
                self.stream.poll_read_ready(cx).map_err(Closed::from)
            }
        })
        .await
    }

    /// Waits until a forwarded subscriber has input or pushes. Meanwhile its messages are multicast on its link.
    pub(super) async fn await_work(&self) {
        let Wire::Resp(Stream::Forwarded(pipe)) = &self.stream else { return };
        poll_fn(|cx| {
            if self.client.is_killed() || self.client.is_pushed() || pipe.poll_read(cx, 0, |_| {}).is_ready()
            {
                return Poll::Ready(());
            }
            if pipe.poll_drained(cx, 1).is_ready() {
                self.client.set_idle(true);
            }
            Poll::Pending
        })
        .await;
        self.client.set_idle(false);
    }

    /// Waits for bytes if it `may_wait`, and reads them into the thread's buffer: how many; none if there are only pushes. They are to be taken
    /// from there before the next await.
    pub(super) async fn read_fresh(&mut self, may_wait: bool) -> Result<Option<usize>, Closed> {
        poll_fn(|cx| {
            self.check_open()?;
            let mut scratch = self.thread.scratch.borrow_mut();
            let len = if is_short_of_memory() { scratch.economize() } else { READ_LEN };
            let mut read = ReadBuf::new(&mut scratch.input[..len]);
            match Pin::new(&mut self.stream).poll_read(cx, &mut read)? {
                // Others run before the next round of pushes, and more of them gather meanwhile.
                Poll::Pending if self.client.is_pushed() || !may_wait => Poll::Ready(Ok(None)),
                Poll::Pending => Poll::Pending,
                Poll::Ready(()) if read.filled().is_empty() => Poll::Ready(Err(Closed)),
                Poll::Ready(()) => {
                    self.count_read(read.filled().len());
                    Poll::Ready(Ok(Some(read.filled().len())))
                }
            }
        })
        .await
    }

    /// Waits for more bytes of an incomplete request; `false` if there are none but pushes. Writes the replies meanwhile.
    #[cold]
    pub(super) async fn read_more(&mut self) -> Result<bool, Closed> {
        let len = poll_fn(|cx| {
            self.check_open()?;
            let filled = match self.poll_reserve(cx)? {
                Poll::Ready(()) => self.poll_fill(cx)?,
                Poll::Pending => Poll::Pending,
            };
            match filled {
                Poll::Pending if self.client.is_pushed() => Poll::Ready(Ok(None)),
                Poll::Pending => {
                    if self.uncommitted.is_none() {
                        ready!(self.poll_flush(cx))?;
                    }
                    Poll::Pending
                }
                Poll::Ready(len) => Poll::Ready(Ok::<_, Closed>(Some(len))),
            }
        })
        .await?;
        if len == Some(0) {
            return Box::pin(self.flush()).await.and(Err(Closed));
        }
        Ok(len.is_some())
    }

    /// Keeps the next `len` bytes of replies until [`Self::read_more`] finds no input, if they are short and a request is incomplete.
    /// A write for each read of a long pipeline would cost as much as its commands. Its tiny packets would also overflow the receive
    /// buffer of a client that reads at the end, after which Linux 6.18 stalls the connection.
    pub(super) fn cork(&mut self, len: usize) -> bool {
        let Size { allocated, borrowed, requests } = self.output.size();
        let is_streaming = !self.input.is_ready() && requests + self.input.len() < CORKED_INPUT_MAX;
        let is_corked = is_streaming
            && (1..CORKED_MAX).contains(&(allocated + borrowed + len))
            && !self.client.is_restricted()
            && self.may_run_ahead();
        if is_corked {
            self.output.cork();
        }
        is_corked
    }

    /// An invalidation on another connection must not overtake its reply, and a channel has its own flow control.
    fn may_run_ahead(&self) -> bool {
        self.client.tracker().is_none() && self.client.forwarded.is_none()
    }

    /// Accounts for the input that a batch has left, and for the decoder's `decoded` bytes.
    #[cold]
    pub(super) fn note_input(&mut self, decoded: usize) {
        self.decoded = decoded;
        self.charge_input();
    }

    /// The same after a batch. It drops an incomplete request that is beyond the bound, before keys are evicted for it.
    #[cold]
    pub(super) fn note_rest(&mut self, decoder: &Decoder) {
        let announced = decoder.pending_argument().map_or(0, |argument| argument.end);
        let size = self.input.incomplete().max(announced);
        let name = decoder.pending_name(self.input.bytes());
        self.input.copies = copies_of(&self.thread.node, name, self.input.is_large());
        // Running the request copies its arguments and their index, and those allocations cannot fail gracefully.
        let needed = size.saturating_mul(1 + self.input.copies) + 3 * decoder.allocated();
        let is_too_large = !headroom::can_admit(size, needed, self.input.len() + self.input.spare());
        let is_dropped = is_too_large && !self.input.is_ready() && self.input.drop_request(|_| true);
        self.note_input(if is_dropped { 0 } else { decoder.allocated() });
    }

    /// For a request whose next part has no memory. Only a backlog of requests costs the connection.
    #[cold]
    fn refuse_input(&mut self) -> Result<(), Closed> {
        let buffered = self.input.len();
        if !self.input.drop_request(|size| size > buffered / 2) {
            return Err(self.disconnect(Limit::ProcessMemory));
        }
        self.note_input(0);
        self.client.settle();
        Ok(())
    }

    /// Writes as much as the socket takes, keeps the rest for [`Self::flush`], and empties `replies`.
    #[inline]
    pub(super) fn send(&mut self, replies: &mut Vec<u8>) -> Result<(), Closed> {
        if replies.is_empty() {
            return Ok(());
        }
        self.admit(replies, 0)?;
        if let Some(uncommitted) = self.client.take_uncommitted() {
            self.withhold(uncommitted, replies, Attachments::default());
            return Ok(());
        }
        Ok(self.output.send(&mut self.stream, replies)?)
    }

    /// The same for replies with attachments.
    pub(super) fn send_with(&mut self, replies: &mut Vec<u8>, attached: Attachments) -> Result<(), Closed> {
        self.admit(replies, attached.bytes())?;
        if let Some(uncommitted) = self.client.take_uncommitted() {
            self.withhold(uncommitted, replies, attached);
            return Ok(());
        }
        Ok(self.output.send_with(&mut self.stream, replies, attached)?)
    }

    #[cold]
    fn withhold(&mut self, uncommitted: Box<Uncommitted>, replies: &mut Vec<u8>, attached: Attachments) {
        self.uncommitted = Some(uncommitted);
        self.output.keep(replies, 0, attached.into_iter().collect());
    }

    /// Waits until the publishers of the withheld messages are committed.
    async fn await_commit(&mut self, mut uncommitted: Uncommitted) -> Result<(), Closed> {
        let Thread { node, waiting, .. } = self.thread;
        let reign = &node.cluster.as_ref().ok_or(Closed)?.replication().reign;
        let id = self.client.id;
        let mut verdict = pin!(async {
            uncommitted.logged().await;
            let offset = node.effects.log.end();
            let condition = Stake { reign: uncommitted.epoch_number, insync: true, wrote: false, offset };
            poll_fn(|cx| waiting.poll(reign, id, &condition, cx.waker())).await
        });
        match self.wait_with(OnEof::Continue, |_, cx| verdict.as_mut().poll(cx)).await? {
            Verdict::Send => Ok(()),
            Verdict::Wait | Verdict::Doubt => Err(self.reset()),
        }
    }

    /// Ends a forwarded client's channel as if its link had failed.
    pub(super) fn reset(&self) -> Closed {
        if let Wire::Resp(Stream::Forwarded(pipe)) = &self.stream {
            pipe.end(End::Broken);
        }
        Closed
    }

    /// Counts replies with so many bytes attached, or drops them if they may not be sent.
    #[inline]
    fn admit(&self, replies: &mut Vec<u8>, attached: usize) -> Result<(), Closed> {
        let len = replies.len() + attached;
        if self.thread.node.effects.is_closed() {
            // They may show a half of a script, or a write that was not logged.
            replies.clear();
            return Err(Closed);
        }
        self.thread.counters.writes.add(1);
        self.thread.counters.net_output.add(len as u64);
        self.client.traffic.bytes_out.add(len as u64);
        if self.client.is_follower() {
            Total::ReplicationBytesOut.add(len as u64);
        }

        // A replica's snapshot passes here in pieces, which are no backlog.
        if len > LIMIT_CHECKED && !self.client.is_follower() && self.client.may_not_hold(len) {
            replies.clear();
            return Err(self.disconnect(Limit::OutputBuffer));
        }
        Ok(())
    }

    #[inline]
    pub(super) fn is_flushed(&self) -> bool {
        self.output.is_empty() && !self.stream.has_unsent()
    }

    /// Whether nothing is to be read or written. If so, the task is woken when the client sends something.
    #[inline]
    pub(super) fn is_quiet(&self, cx: &mut Context<'_>) -> bool {
        self.is_flushed()
            && self.input.len() == 0
            && !self.client.is_killed()
            && self.stream.poll_read_ready(cx).is_pending()
    }

    /// Waits until the client has taken its replies. As long as it takes some it is not idle.
    #[cold]
    pub(super) async fn flush(&mut self) -> Result<(), Closed> {
        self.flush_until(|_| false).await
    }

    /// The same, or until requests have arrived that should run first.
    #[cold]
    pub(super) async fn flush_or_run_ahead(&mut self) -> Result<(), Closed> {
        if !self.may_run_ahead() {
            return self.flush().await;
        }
        let most = BUDGET.share(Share::Request).min(self.client.output_limit() / 2);
        self.flush_until(|socket| {
            let Size { allocated, borrowed, requests } = socket.output.size();
            let replies = allocated + borrowed;
            socket.input.is_ready()
                && replies < most
                && is_worth_running(replies, requests, socket.input.len())
        })
        .await
    }

    async fn flush_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Closed> {
        self.charge_output();
        if self.is_flushed() {
            return Ok(());
        }
        self.client.set_active(clock::now());
        self.client.settle();
        self.client.end_if_over_limit();
        if let Some(uncommitted) = self.uncommitted.take() {
            Box::pin(self.await_commit(*uncommitted)).await?;
        }
        self.wait_with(OnEof::Continue, |socket, cx| match socket.poll_flush(cx) {
            Poll::Pending if is_done(socket) => Poll::Ready(Ok(())),
            flushed @ (Poll::Ready(_) | Poll::Pending) => flushed,
        })
        .await?
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        while !self.is_flushed() {
            ready!(self.output.poll_write(&mut self.stream, cx))?;
            self.client.set_active(clock::now());
            self.charge_output();
        }
        Poll::Ready(Ok(()))
    }

    fn charge_output(&self) {
        let Size { allocated, borrowed, .. } = self.output.size();
        self.client.set_pending_output(allocated);
        self.client.set_borrowed_output(borrowed);
    }

    /// Requests of so many bytes have run from the connection's own buffer.
    pub(super) fn note_requests(&mut self, bytes: usize) {
        self.output.note_requests(bytes);
    }

    /// Waits until `poll` is ready. Meanwhile it buffers what the client sends, and writes its earlier replies.
    pub(super) async fn wait<T>(
        &mut self,
        on_eof: OnEof,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Result<T, Closed> {
        self.wait_with(on_eof, |socket, cx| {
            // A client that has gone does not cancel a command halfway.
            if socket.uncommitted.is_none() && matches!(socket.poll_flush(cx), Poll::Ready(Err(Closed))) {
                socket.output = Output::default();
            }
            poll(cx)
        })
        .await
    }

    async fn wait_with<T>(
        &mut self,
        on_eof: OnEof,
        mut poll: impl FnMut(&mut Self, &mut Context<'_>) -> Poll<T>,
    ) -> Result<T, Closed> {
        self.thread.node.clients.enforce_memory_limit();
        let mut delay = None;
        let mut commit_delay = None;
        let mut silence = None;
        let mut is_timeout_possible = false;
        poll_fn(|cx| {
            self.check_open()?;
            if let Poll::Ready(done) = poll(self, cx) {
                return Poll::Ready(Ok(done));
            }
            if on_eof == OnEof::Close && self.client.forwarded.is_some() && self.is_cancelled() {
                return Poll::Ready(Err(Closed));
            }
            // Keys are evicted to read ahead only if the wait could deadlock, or must notice that the client has gone.
            let must_read = on_eof == OnEof::Close || !self.is_flushed();
            let size = self.input.len() + self.input.growth();
            let has_read_enough =
                on_eof == OnEof::CloseIfTimedOut(Awaited::Memory) && self.input.len() >= SHORT_READ;
            if on_eof == OnEof::Unnoticed
                || has_read_enough
                || (!must_read
                    && size >= RESERVES_FROM
                    && size as u64 > BUDGET.spare().saturating_sub(BUDGET.buffers()))
            {
                return Poll::Pending;
            }
            if self.input.len() >= READ_AHEAD_AT_ONCE && self.input.is_ready() {
                ready!(delay.get_or_insert_with(|| Box::pin(sleep(READ_AHEAD_DELAY))).as_mut().poll(cx));
            }
            if must_read {
                ready!(self.poll_reserve(cx))?;
            } else if on_eof == OnEof::CloseIfTimedOut(Awaited::Commit) && self.input.len() == 0 {
                ready!(self.stream.poll_read_ready(cx))?;
                ready!(
                    commit_delay.get_or_insert_with(|| Box::pin(sleep(COMMIT_READ_DELAY))).as_mut().poll(cx)
                );
            }
            let Poll::Ready(len) = self.poll_fill(cx)? else {
                if self.has_request_to_drop(on_eof) {
                    // A timer, because the clock would also count a stall of this thread, in which the end may have come at once.
                    let timer = silence.get_or_insert_with(|| {
                        Box::pin(sleep(Duration::from_millis(
                            CLIENT_TIMEOUT_MIN_MS.saturating_sub(self.silence_ms()),
                        )))
                    });
                    is_timeout_possible = timer.as_mut().poll(cx).is_ready();
                }
                return Poll::Pending;
            };
            if len > 0 {
                silence = None;
                is_timeout_possible = false;
                self.client.set_active(clock::now());
                // One read at a time, so that other connections run in between.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.eof = self.eof.or(Some(self.silence_ms() >= CLIENT_TIMEOUT_MIN_MS));
            if (on_eof == OnEof::Close || is_timeout_possible) && self.output.is_empty() {
                Poll::Ready(Err(Closed))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    fn silence_ms(&self) -> u64 {
        clock::now().0.saturating_sub(self.client.last_active().0)
    }

    fn has_request_to_drop(&self, on_eof: OnEof) -> bool {
        match on_eof {
            OnEof::CloseIfTimedOut(Awaited::Commit) => self.input.len() > 0,
            OnEof::CloseIfTimedOut(Awaited::Turn | Awaited::Memory) => true,
            OnEof::Continue | OnEof::Close | OnEof::Unnoticed => false,
        }
    }

    /// Whether the client wants no more of a blocking command.
    pub(super) fn has_left(&self) -> bool {
        self.has_eof() || (self.client.forwarded.is_some() && self.is_cancelled())
    }

    /// Lets every thread send a Redis replica its pushes.
    pub(super) fn share(&mut self) {
        if let Wire::Resp(stream @ (Stream::Tcp(_) | Stream::Tls(_) | Stream::Unix(_))) = &mut self.stream {
            self.client.set_sender(&stream.share());
        }
    }

    /// Whether the entry node of a forwarded client has ended the wait.
    fn is_cancelled(&self) -> bool {
        let is_delayed = || self.client.is_paused() && !self.thread.node.pause.is_requested(clock::now());
        self.input.starts_with(CANCEL) || (self.input.starts_with(FINISH) && !is_delayed())
    }

    /// Has the translation for a Memcached client accept only a login.
    pub(super) fn require_login(&mut self) {
        if let Wire::Memcached(translator, _) = &mut self.stream {
            translator.require_login();
        }
    }

    /// Whether every request that was read has run.
    pub(super) fn is_between_requests(&self) -> bool {
        self.input.len() == 0
            && !matches!(&self.stream, Wire::Memcached(translator, _) if !translator.is_idle())
    }

    pub(super) fn has_eof(&self) -> bool {
        self.eof.is_some()
    }

    /// Whether the client has waited for a reply and then closed the connection.
    pub(super) fn has_timed_out(&self) -> bool {
        self.eof == Some(true)
    }

    pub(super) fn reset_on_close(&mut self) {
        self.stream.untranslated().set_reset_on_close(true);
    }

    /// Ends the output, and discards the input until that ends or pauses. Closing with unread input would reset the connection,
    /// and the client could lose its last replies.
    pub(super) async fn linger(&mut self) {
        let mut discarded = vec![0; 4096];
        let stream = self.stream.untranslated();
        if let Ok(Ok(())) = timeout(LINGER, stream.shutdown()).await {
            while let Ok(Ok(1..)) = timeout(LINGER, stream.read(&mut discarded)).await {}
        }
    }

    /// Waits until there is input, and `memory-limit` admits the buffer for it.
    fn poll_reserve(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        let growth = self.input.growth();
        let size = self.input.len() + growth;
        let held = size + self.output.size().allocated;
        let is_small = held <= 2 * SHORT_READ || (held < RESERVES_FROM && !is_short_of_memory());
        if growth == 0 || is_small {
            return Poll::Ready(Ok(()));
        }
        ready!(self.stream.poll_read_ready(cx))?;
        // The decoder does not see a request behind one that waits.
        let is_unseen = self.input.is_ready() && !self.client.is_waiting_for_memory();
        if is_unseen
            && BUDGET.process_limit().is_some()
            && self.input.drop_request(|size| !headroom::can_admit(size, size, held))
        {
            self.note_input(0);
            return self.poll_reserve(cx);
        }
        // A request that is still arriving is going to be copied into the store and the logs.
        let copies = if self.input.is_ready() { 0 } else { self.input.copies };
        let is_free = if growth > BUDGET.share(Share::Request) {
            growth as u64 <= BUDGET.unreserved()
        } else {
            ready!(self.client.poll_reserve(cx.waker(), growth, copies * size))
        };
        if !is_free && growth >= headroom::LARGE {
            return Poll::Ready(self.refuse_input());
        }
        self.client.spend_on_input(growth);
        if self.client.has_reservation() && self.client.is_proxied() {
            // A forwarded reply may have been waiting with the same reservation.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    /// Ends the reservation of a request that has run.
    #[inline]
    pub(super) fn settle(&self) {
        if self.client.has_reservation() && !self.input.is_arriving {
            self.client.settle();
        }
    }

    /// Reads once into the query buffer: how many bytes. A read error counts as the end of the input, so that it does not
    /// cancel a command halfway.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Closed>> {
        ready!(self.stream.poll_read_ready(cx))?;
        let growth = self.input.reserve();
        if growth.is_none() {
            self.refuse_input()?;
            return self.poll_fill(cx);
        }
        let read = self.input.poll_read(&mut self.stream, cx);
        self.charge_input();
        drop(growth);
        let len = ready!(read).unwrap_or(0);
        self.count_read(len);
        // What follows a broken header may be a value, which must not run as commands.
        self.input.skip(len).map_err(|_| Closed)?;
        let node = &self.thread.node;
        if self.client.query_bytes() as u64 > node.config.settings().query_buffer_limit {
            self.client.disconnect(Limit::QueryBuffer);
        }
        node.clients.enforce_memory_limit();
        Poll::Ready(self.check_open().map(|()| len))
    }

    fn charge_input(&self) {
        self.client.set_pending_input(self.input.len(), self.input.spare() + self.decoded);
    }

    #[inline]
    fn count_read(&mut self, len: usize) {
        self.reads = self.reads.wrapping_add((len > 0).into());
        self.thread.counters.reads.add(1);
        self.thread.counters.net_input.add(len as u64);
        self.client.traffic.bytes_in.add(len as u64);
    }

    #[inline]
    pub(super) fn check_open(&self) -> Result<(), Closed> {
        if self.client.is_killed() { Err(Closed) } else { Ok(()) }
    }

    #[cold]
    pub(super) fn disconnect(&self, limit: Limit) -> Closed {
        self.client.disconnect(limit);
        Closed
    }
}
