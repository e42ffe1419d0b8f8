//! Every connection as the others see it: what CLIENT LIST prints and CLIENT KILL ends.
//!
//! A connection's own task owns its session; what others may read of it is kept here, in atomics that the task writes
//! once per batch and in a few strings behind a lock that hardly ever change. Ending a connection is asking its task to
//! end: the flag is set and the task is woken. What others have to say to a client they [`Client::push`]; its task is
//! woken for that too. Both are told by one byte of signals, which costs the task one test.

pub(crate) mod annotations;
mod budget;
pub(crate) mod channel_state;
mod listener;
pub(crate) mod maintenance;
pub(crate) mod message;
pub(crate) mod monitors;
pub(crate) mod pause;
pub(crate) mod pubsub;
pub(crate) mod pushes;
mod pushing;
mod registry;
mod reservation;
pub(crate) mod tracking;
pub(crate) mod users;

use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;

use nuthatch_engine::{Outcome, TouchFlag, Waiter};
use nuthatch_proto::ids::{ReplicationOffset, Timestamp};
use nuthatch_proto::resp::Protocol;
use parking_lot::Mutex;

use self::budget::{Account, Buffer};
pub(crate) use self::budget::{Limit, registration_cost};
pub(crate) use self::listener::{Forwarded, ListenerKind};
use self::pubsub::Subscriptions;
use self::pushes::{Class, OutputLimits, Pushes};
pub(crate) use self::registry::Clients;
use crate::sys::memory::BUDGET;
use crate::sys::{clock, headroom};
use crate::telemetry::counters::Counter;
use crate::transport::stream::Address;
use crate::transport::stream::shared::SharedStream;

/// What a client calls itself.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Labels {
    /// `CLIENT SETNAME`.
    pub(crate) name: String,
    /// `CLIENT SETINFO LIB-NAME`.
    pub(crate) lib_name: String,
    /// `CLIENT SETINFO LIB-VER`.
    pub(crate) lib_version: String,
    /// `CLIENT CAPA redirect`.
    pub(crate) redirects: bool,
}

/// What a connection has sent and received. Only its own task counts.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) bytes_in: Counter,
    pub(crate) bytes_out: Counter,
    pub(crate) commands: Counter,
}

/// One connection as the others see it.
#[derive(Debug)]
pub(crate) struct Client {
    /// Its number, never given twice.
    pub(crate) id: u64,
    /// The peer's address.
    pub(crate) addr: Address,
    /// Our end's address.
    pub(crate) laddr: Address,
    pub(crate) listener: ListenerKind,
    pub(crate) forwarded: Option<Box<Forwarded>>,
    annotations: OnceLock<Box<Mutex<annotations::Pending>>>,
    inbox: OnceLock<Box<Mutex<pubsub::inbox::Inbox>>>,
    uncommitted: OnceLock<Box<Mutex<Option<pubsub::commit::Uncommitted>>>>,
    /// When it connected.
    pub(crate) created: Timestamp,
    /// Its descriptor's number, for the eye.
    pub(crate) fd: i32,
    /// The number of its FLUSHALL whose reply waits for a snapshot, or 0.
    pub(crate) unsaved_flush: AtomicU64,
    pub(crate) traffic: Traffic,
    last_active: AtomicU64,
    db: AtomicUsize,
    /// The place of the last command among the counters; [`NO_COMMAND`] before the first.
    last_command: AtomicU16,
    protocol: AtomicU8,
    no_evict: AtomicBool,
    no_touch: AtomicBool,
    identity: Mutex<users::Identity>,
    account: Mutex<Account>,
    reserved: reservation::Reserved,
    /// The limit that it is disconnected for.
    exceeded: OnceLock<Limit>,
    /// Whether a command of it waits.
    waits: AtomicBool,
    /// Whether its replies wait for replicas or the disk.
    is_held: AtomicBool,
    readonly: AtomicBool,
    is_invalidation_target: AtomicBool,
    /// `CLIENT CAPA cluster`.
    pub(crate) is_cluster_aware: AtomicBool,
    /// In which reign of this node over its shard it last wrote; 0 if in none.
    wrote_in: AtomicU64,
    /// Where the log ended behind that.
    wrote_to: AtomicU64,
    signals: AtomicU8,
    transaction: Mutex<TransactionState>,
    blocked: Mutex<Option<Arc<Waiter>>>,
    /// Whether it waits for replicas: one of the numbers below.
    replica_wait: AtomicU8,
    /// Whether its latest wait for keys or replicas has a timeout.
    pub(crate) has_timeout: AtomicBool,
    waker: Mutex<Option<Waker>>,
    labels: Mutex<Option<Box<Labels>>>,
    pushes: Pushes,
    /// For a Redis replica: its pushes go only there, by whichever thread takes them.
    sender: OnceLock<std::sync::Weak<SharedStream>>,
    notices: Mutex<Option<Box<maintenance::Subscription>>>,
    /// Whether a maintenance notification may be due.
    has_notices: AtomicBool,
    subscriptions: Mutex<Option<Box<Subscriptions>>>,
    tracker: Mutex<std::sync::Weak<tracking::Tracker>>,
    limits: Arc<OutputLimits>,
}

/// The client waits for no replica.
const NO_WAIT: u8 = 0;
/// It does, by WAIT or WAITAOF.
const WAITS: u8 = 1;
/// It is to wait no longer, as if its time were over.
const WAITED: u8 = 2;
/// It is to wait no longer, and to be told that it is an error.
const UNBLOCKED: u8 = 3;

/// The client is to end.
const KILLED: u8 = 1;
/// Its channel may get multicast messages.
const IDLE: u8 = 1 << 1;
/// Something was pushed and not taken yet.
const PUSHED: u8 = 1 << 2;
/// It is subscribed to something.
const SUBSCRIBED: u8 = 1 << 3;
/// It is shown every command.
const MONITOR: u8 = 1 << 4;

/// It is a replica.
const FOLLOWER: u8 = 1 << 5;
/// A command of it waits until a pause is over.
const PAUSED: u8 = 1 << 6;
/// It is the server that this one follows.
const PRIMARY: u8 = 1 << 7;

/// The last command of a connection that has not sent one.
pub(crate) const NO_COMMAND: u16 = u16::MAX;

/// What a connection's task tells the others once per batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) now: Timestamp,
    pub(crate) db: usize,
    pub(crate) last_command: u16,
}

/// How far a connection's transaction is.
#[derive(Debug, Default, Clone)]
pub(crate) struct TransactionState {
    /// How many commands wait for EXEC, after MULTI.
    pub(crate) queued: Option<usize>,
    /// How many bytes they and the watched keys hold.
    pub(crate) bytes: usize,
    /// How many keys are watched.
    pub(crate) watched: usize,
    /// Their part of `bytes`.
    pub(crate) watched_bytes: usize,
    /// Whether one of them has changed.
    pub(crate) touched: Option<TouchFlag>,
}

/// What a client has the server hold, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Held {
    /// Of requests that have not run.
    pub(crate) input: usize,
    /// Room behind them.
    pub(crate) input_room: usize,
    /// Of a command that waits.
    pub(crate) arguments: usize,
    /// Of replies and pushes that it has not taken.
    pub(crate) output: usize,
}

impl Client {
    fn new(clients: &Clients, id: u64, addr: Address, laddr: Address, fd: i32, now: Timestamp) -> Self {
        Self {
            id,
            addr,
            listener: clients.listener_at(&laddr),
            forwarded: None,
            annotations: OnceLock::new(),
            inbox: OnceLock::new(),
            uncommitted: OnceLock::new(),
            laddr,
            created: now,
            fd,
            unsaved_flush: AtomicU64::new(0),
            traffic: Traffic::default(),
            last_active: AtomicU64::new(now.0),
            db: AtomicUsize::new(0),
            last_command: AtomicU16::new(NO_COMMAND),
            protocol: AtomicU8::new(2),
            no_evict: AtomicBool::new(false),
            no_touch: AtomicBool::new(false),
            identity: Mutex::default(),
            reserved: reservation::Reserved::default(),
            account: Mutex::new(Account::new(Arc::clone(&clients.budget))),
            exceeded: OnceLock::new(),
            waits: AtomicBool::new(false),
            is_held: AtomicBool::new(false),
            readonly: AtomicBool::new(false),
            is_invalidation_target: AtomicBool::new(false),
            is_cluster_aware: AtomicBool::new(false),
            wrote_in: AtomicU64::new(0),
            wrote_to: AtomicU64::new(0),
            signals: AtomicU8::new(0),
            transaction: Mutex::default(),
            blocked: Mutex::new(None),
            replica_wait: AtomicU8::new(NO_WAIT),
            has_timeout: AtomicBool::new(false),
            waker: Mutex::new(None),
            labels: Mutex::new(None),
            pushes: Pushes::default(),
            sender: OnceLock::new(),
            notices: Mutex::new(None),
            has_notices: AtomicBool::new(false),
            subscriptions: Mutex::new(None),
            tracker: Mutex::default(),
            limits: Arc::clone(&clients.limits),
        }
    }

    /// Whether it is connected to a Sentinel port.
    #[inline]
    pub(crate) fn is_sentinel(&self) -> bool {
        self.listener == ListenerKind::Sentinel
    }

    /// How far its transaction is.
    pub(crate) fn transaction(&self) -> TransactionState {
        self.transaction.lock().clone()
    }

    /// Notes how far its transaction is.
    pub(crate) fn set_transaction(&self, state: TransactionState) {
        let queued = state.bytes - state.watched_bytes;
        self.account.lock().set([(Buffer::Transaction, queued), (Buffer::Watched, state.watched_bytes)]);
        *self.transaction.lock() = state;
    }

    /// What it waits for, if it is blocked.
    pub(crate) fn blocked(&self) -> Option<Arc<Waiter>> {
        self.blocked.lock().clone()
    }

    /// Notes what it waits for.
    pub(crate) fn set_blocked(&self, waiter: Option<Arc<Waiter>>) {
        *self.blocked.lock() = waiter;
    }

    /// Whether a command has run, or a blocked one was served, and its reply is not sent yet.
    pub(crate) fn has_unsent_reply(&self) -> bool {
        self.blocked.lock().as_ref().is_some_and(|waiter| !waiter.is_waiting())
            || !self.is_follower() && self.account.lock().get(Buffer::Output) > 0
    }

    /// Charges the registrations of a blocked command.
    pub(crate) fn set_awaited_keys(&self, bytes: usize) {
        self.charge(Buffer::AwaitedKeys, bytes);
    }

    /// Whether it waits for keys or for replicas.
    pub(crate) fn is_blocked(&self) -> bool {
        self.replica_wait.load(Ordering::Relaxed) != NO_WAIT || self.blocked.lock().is_some()
    }

    /// Whether a command of it waits until a pause is over.
    pub(crate) fn is_paused(&self) -> bool {
        self.signals.load(Ordering::Relaxed) & PAUSED != 0
    }

    pub(crate) fn set_paused(&self, paused: bool) {
        if paused {
            self.signals.fetch_or(PAUSED, Ordering::Relaxed);
        } else {
            self.signals.fetch_and(!PAUSED, Ordering::Relaxed);
        }
    }

    /// It has written in that reign.
    #[inline]
    pub(crate) fn note_write(&self, reign: u64) {
        self.wrote_in.store(reign, Ordering::Relaxed);
    }

    /// All that it has written is in the log before that offset.
    #[inline]
    pub(crate) fn note_written(&self, end: ReplicationOffset) {
        self.wrote_to.store(end.0, Ordering::Relaxed);
    }

    /// Where its writes end in the log, but for those of a batch that still runs; none if that is not known.
    pub(crate) fn written(&self) -> Option<ReplicationOffset> {
        (self.wrote_in.load(Ordering::Relaxed) != 0)
            .then(|| ReplicationOffset(self.wrote_to.load(Ordering::Relaxed)))
    }

    /// Whether what it wrote last was in that reign, if it was in any: what is known of one says nothing of another.
    pub(crate) fn has_written_only_in(&self, reign: u64) -> bool {
        [0, reign].contains(&self.wrote_in.load(Ordering::Relaxed))
    }

    /// It begins to wait for replicas.
    pub(crate) fn begin_replica_wait(&self, has_timeout: bool) {
        self.has_timeout.store(has_timeout, Ordering::Relaxed);
        self.replica_wait.store(WAITS, Ordering::Relaxed);
    }

    /// Whether it is still to wait for replicas.
    pub(crate) fn waits_for_replicas(&self) -> bool {
        self.replica_wait.load(Ordering::Relaxed) == WAITS
    }

    /// It waits for replicas no longer; whether somebody ended that with an error.
    pub(crate) fn end_replica_wait(&self) -> bool {
        self.replica_wait.swap(NO_WAIT, Ordering::Relaxed) == UNBLOCKED
    }

    /// Tells the others how far the connection is.
    #[inline]
    pub(crate) fn report(&self, progress: Progress) {
        self.last_active.store(progress.now.0, Ordering::Relaxed);
        self.db.store(progress.db, Ordering::Relaxed);
        self.last_command.store(progress.last_command, Ordering::Relaxed);
    }

    /// Notes how many bytes it holds of requests that have not run, and how much room there is behind them.
    pub(crate) fn set_pending_input(&self, bytes: usize, room: usize) {
        self.account.lock().set([(Buffer::Input, bytes), (Buffer::InputSpare, room)]);
    }

    /// Notes what the translation for a Memcached client holds.
    pub(crate) fn set_translation(&self, bytes: usize) {
        self.charge(Buffer::Translation, bytes);
    }

    fn charge(&self, buffer: Buffer, bytes: usize) {
        self.account.lock().set([(buffer, bytes)]);
    }

    /// The bytes that count towards `maxmemory-clients`.
    pub(crate) fn memory(&self) -> usize {
        self.account.lock().total()
    }

    /// The bytes that count towards `client-query-buffer-limit`.
    pub(crate) fn query_bytes(&self) -> usize {
        let account = self.account.lock();
        account.get(Buffer::Input) + account.get(Buffer::Transaction) + account.get(Buffer::Watched)
    }

    /// Notes that a command waits, and how long its arguments are.
    pub(crate) fn begin_wait(&self, bytes: usize) {
        self.charge(Buffer::Arguments, bytes);
        self.waits.store(true, Ordering::Relaxed);
    }

    /// Notes that it waits no longer; from now on it may be idle.
    pub(crate) fn end_wait(&self, now: Timestamp) {
        self.set_active(now);
        self.waits.store(false, Ordering::Release);
        self.charge(Buffer::Arguments, 0);
    }

    /// Notes how many bytes it holds of replies that its socket has not taken.
    pub(crate) fn set_pending_output(&self, bytes: usize) {
        self.charge(Buffer::Output, bytes);
    }

    /// The same for the strings that those replies have on loan from the store.
    pub(crate) fn set_borrowed_output(&self, bytes: usize) {
        self.charge(Buffer::Borrowed, bytes);
    }

    pub(crate) fn borrowed_output(&self) -> usize {
        self.account.lock().borrowed()
    }

    /// Notes that it does something: it takes a reply.
    pub(crate) fn set_active(&self, now: Timestamp) {
        self.last_active.store(now.0, Ordering::Relaxed);
    }

    /// Whether it may be silent: it waits for a reply, is subscribed, a monitor, or a replica, or has a time limit of its own.
    fn listens(&self) -> bool {
        self.is_restricted()
            || self.is_primary()
            || self.forwarded.is_some()
            || self.waits.load(Ordering::Acquire)
            || self.is_held.load(Ordering::Acquire)
            || self.blocked.lock().is_some()
    }

    /// While the node holds its replies, a client is neither idle nor stalled.
    pub(crate) fn set_held(&self, is_held: bool) {
        if !is_held {
            self.set_active(clock::now());
        }
        self.is_held.store(is_held, Ordering::Release);
    }

    /// When it last sent or took something.
    pub(crate) fn last_active(&self) -> Timestamp {
        Timestamp(self.last_active.load(Ordering::Relaxed))
    }

    /// The database it has selected.
    pub(crate) fn db(&self) -> usize {
        self.db.load(Ordering::Relaxed)
    }

    /// The place of its last command among the counters.
    pub(crate) fn last_command(&self) -> u16 {
        self.last_command.load(Ordering::Relaxed)
    }

    /// What it has the server hold.
    pub(crate) fn held(&self) -> Held {
        let account = self.account.lock();
        Held {
            input: account.get(Buffer::Input) + account.get(Buffer::Translation),
            input_room: account.get(Buffer::InputSpare),
            arguments: account.get(Buffer::Arguments),
            output: account.get(Buffer::Output) + account.get(Buffer::Pushes) + account.borrowed(),
        }
    }

    /// The class whose output limits it has.
    pub(crate) fn class(&self) -> Class {
        if self.is_follower() {
            Class::Replica
        } else if self.is_subscribed() {
            Class::Pubsub
        } else {
            Class::Normal
        }
    }

    /// Whether it is subscribed to anything.
    #[inline]
    pub(crate) fn is_subscribed(&self) -> bool {
        self.signals.load(Ordering::Relaxed) & SUBSCRIBED != 0
    }

    /// Whether there are commands that it may not say now.
    #[inline]
    pub(crate) fn is_restricted(&self) -> bool {
        self.signals.load(Ordering::Relaxed) & (SUBSCRIBED | MONITOR | FOLLOWER) != 0
    }

    /// Whether it is shown every command.
    pub(crate) fn is_monitor(&self) -> bool {
        self.signals.load(Ordering::Relaxed) & MONITOR != 0
    }

    /// Notes whether it is shown every command; the list of those who are is in `monitors`.
    pub(crate) fn set_monitor(&self, yes: bool) {
        if yes {
            self.signals.fetch_or(MONITOR, Ordering::Relaxed);
        } else {
            self.signals.fetch_and(!MONITOR, Ordering::Relaxed);
        }
    }

    /// Whether it is a replica.
    pub(crate) fn is_follower(&self) -> bool {
        self.signals.load(Ordering::Relaxed) & FOLLOWER != 0
    }

    /// Notes that it is a replica, for good.
    pub(crate) fn set_follower(&self) {
        self.signals.fetch_or(FOLLOWER, Ordering::Relaxed);
        self.account.lock().exclude_from_shares();
    }

    /// Whether it is the server that this one follows.
    pub(crate) fn is_primary(&self) -> bool {
        self.signals.load(Ordering::Relaxed) & PRIMARY != 0
    }

    /// Notes that it is the server that this one follows, for good.
    pub(crate) fn set_primary(&self) {
        self.signals.fetch_or(PRIMARY, Ordering::Relaxed);
    }

    /// How many channels, patterns and channels of shards it is subscribed to.
    pub(crate) fn subscription_counts(&self) -> [usize; 3] {
        self.subscriptions.lock().as_deref().map(Subscriptions::lens).unwrap_or_default()
    }

    pub(crate) fn is_subscribed_to(&self, kind: pubsub::Kind, name: &[u8]) -> bool {
        self.subscriptions.lock().as_deref().is_some_and(|own| own.contains(kind, name))
    }

    /// Looks at its subscriptions, or changes them together with the tables of `pubsub`.
    pub(crate) fn subscriptions<T>(&self, look: impl FnOnce(&mut Subscriptions) -> T) -> T {
        let mut own = self.subscriptions.lock();
        let result = look(own.get_or_insert_default());
        self.charge(Buffer::Subscriptions, own.as_deref().map_or(0, Subscriptions::cost));
        if own.as_deref().is_none_or(Subscriptions::is_empty) {
            *own = None;
            self.signals.fetch_and(!SUBSCRIBED, Ordering::Relaxed);
        } else {
            self.signals.fetch_or(SUBSCRIBED, Ordering::Relaxed);
        }
        result
    }

    /// Whether nothing may be added to so many bytes of replies: the hard limit of its class is passed.
    pub(crate) fn may_not_hold(&self, bytes: usize) -> bool {
        self.pushes.is_over(bytes, self.class(), &self.limits, clock::now())
    }

    /// The lowest limit for its output.
    pub(crate) fn output_limit(&self) -> usize {
        self.limits.lowest(self.class())
    }

    /// Ends it if it holds more output than its class may, or has for too long.
    pub(crate) fn end_if_over_limit(&self) {
        self.end_if_holds(self.held().output);
    }

    /// Ends it if so many bytes are more than its class may hold.
    pub(crate) fn end_if_holds(&self, bytes: usize) {
        if self.may_not_hold(bytes) {
            self.disconnect(Limit::OutputBuffer);
        } else if bytes > headroom::LARGE
            && (headroom::available_in_system() == 0
                || (!self.has_reservation()
                    && BUDGET.is_excessive(bytes.saturating_sub(self.borrowed_output()))))
        {
            self.disconnect(Limit::ProcessMemory);
        }
    }

    /// Closes the connection at once because it exceeded `limit`.
    pub(crate) fn disconnect(&self, limit: Limit) {
        self.note_exceeded(limit);
        self.close();
        self.wake();
    }

    /// Records why the connection is about to close, for the log and INFO. The first cause wins.
    pub(crate) fn note_exceeded(&self, limit: Limit) {
        let _ = self.exceeded.set(limit);
    }

    /// The protocol it speaks.
    pub(crate) fn protocol(&self) -> Protocol {
        if self.protocol.load(Ordering::Relaxed) == 3 { Protocol::Resp3 } else { Protocol::Resp2 }
    }

    /// Notes the protocol it speaks.
    pub(crate) fn set_protocol(&self, protocol: Protocol) {
        let number = match protocol {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        };
        self.protocol.store(number, Ordering::Relaxed);
    }

    /// Whether it is spared when clients have to go to free memory.
    pub(crate) fn no_evict(&self) -> bool {
        self.no_evict.load(Ordering::Relaxed)
    }

    /// `CLIENT NO-EVICT`.
    pub(crate) fn set_no_evict(&self, on: bool) {
        self.no_evict.store(on, Ordering::Relaxed);
    }

    /// Whether it uses keys without a trace.
    pub(crate) fn no_touch(&self) -> bool {
        self.no_touch.load(Ordering::Relaxed)
    }

    /// `CLIENT NO-TOUCH`.
    pub(crate) fn set_no_touch(&self, on: bool) {
        self.no_touch.store(on, Ordering::Relaxed);
    }

    /// Whether it uses the data port and has not said `CLIENT CAPA cluster`.
    pub(crate) fn is_plain(&self) -> bool {
        self.listener == ListenerKind::Data && !self.is_cluster_aware.load(Ordering::Relaxed)
    }

    /// Whether it said READONLY.
    pub(crate) fn readonly(&self) -> bool {
        self.readonly.load(Ordering::Relaxed)
    }

    /// `READONLY` and `READWRITE`.
    pub(crate) fn set_readonly(&self, on: bool) {
        self.readonly.store(on, Ordering::Relaxed);
    }

    /// Ends its waiting, by an error or as if its time were over (`CLIENT UNBLOCK`); whether it waited for keys or replicas.
    pub(crate) fn unblock(&self, with_error: bool) -> bool {
        let outcome = if with_error { Outcome::Unblocked } else { Outcome::TimedOut };
        if let Some(waiter) = self.blocked() {
            return waiter.end(outcome);
        }
        let ended = if with_error { UNBLOCKED } else { WAITED };
        self.replica_wait.compare_exchange(WAITS, ended, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// What it calls itself.
    pub(crate) fn labels(&self) -> Labels {
        self.labels.lock().as_deref().cloned().unwrap_or_default()
    }

    /// Changes what it calls itself.
    pub(crate) fn relabel(&self, change: impl FnOnce(&mut Labels)) {
        change(self.labels.lock().get_or_insert_default());
    }

    /// Forgets what it called itself (`RESET`). The library stays: a pool does not send it again.
    pub(crate) fn unlabel(&self) {
        if let Some(labels) = self.labels.lock().as_mut() {
            labels.name = String::new();
            labels.redirects = false;
        }
    }

    /// Ends it: its task closes the connection when it next runs, which is at once.
    pub(crate) fn kill(&self) {
        self.signals.fetch_or(KILLED, Ordering::Release);
        self.wake();
    }

    /// Its task has ended: what is pushed from now on goes nowhere.
    pub(crate) fn close(&self) {
        self.signals.fetch_or(KILLED, Ordering::Release);
        self.pushes.discard();
        self.charge_pushes(pushes::Len::default());
    }

    /// Ends its task's wait for requests, as a push does.
    pub(crate) fn interrupt(&self) {
        self.push_with(|_, _| {});
    }

    /// Has its task look around.
    pub(crate) fn wake(&self) {
        if let Some(waker) = &*self.waker.lock() {
            waker.wake_by_ref();
        }
    }

    /// Whether it was told to end.
    #[inline]
    pub(crate) fn is_killed(&self) -> bool {
        self.signals.load(Ordering::Acquire) & KILLED != 0
    }

    /// Keeps the task's waker, so that kills and pushes reach it wherever it waits. A task's waker stays the same.
    pub(crate) fn set_waker(&self, waker: &Waker) {
        *self.waker.lock() = Some(waker.clone());
    }
}

#[cfg(test)]
mod tests;
