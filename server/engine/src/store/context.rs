//! What a command is given beside its arguments: the time, the receiver of effects, counters and randomness.
//!
//! The engine reads no clock and rolls no dice. Each data thread owns one set of counters and one generator and lends
//! them for the length of a batch, so that no counter is shared on the way of a command.

use std::cell::RefCell;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::memory::Memory;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::slot::Slot;

use crate::base::notice::{Classes, Event, FIELD_CHANNELS, NoNotices, NoticeSink};
use crate::base::rng::Rng;
use crate::base::time_shift::TimeShift;
use crate::store::effect::EffectSink;
use crate::store::mark::{Conflict, Holder, OnBusy};
use crate::store::text::SharedRequest;
use crate::store::touched::{HeldBack, Touched};

/// One thread's surroundings for one batch of commands.
pub struct Context<'a> {
    /// The time at which the batch runs; it does not move within it.
    pub now: Timestamp,
    /// How far the wall clock, which absolute times in requests, replies and files use, is ahead of `now`.
    pub wall_offset: TimeShift,
    /// Who hears of every change, under the lock of its slot.
    pub sink: &'a dyn EffectSink,
    /// The thread's counters.
    pub stats: &'a mut Stats,
    /// The thread's randomness.
    pub rng: &'a mut Rng,
    /// Who hears of keyspace notices, under the lock of the key's slot.
    pub notices: &'a dyn NoticeSink,
    /// The classes of notices that are wanted.
    pub classes: Classes,
    /// Those of them that go to `notices`, and those that go to the sink. Absent while none go to the sink.
    pub(crate) split: Option<(Classes, Classes)>,
    /// Whether keys keep the look of not being used (CLIENT NO-TOUCH).
    pub no_touch: bool,
    /// Whether a key whose time has come is only passed over, and stays. Only for commands that write nothing.
    pub keep_expired: bool,
    /// Whether a script asks: what has no order is then given in one, so that the script does the same every time.
    pub for_script: bool,
    /// Whether a key is there for as long as it was not deleted, whatever its deadline: the command comes from the server
    /// that is followed, for which it was there.
    pub sees_expired: bool,
    /// The request's memory. Asked before a large allocation whose size a client chooses.
    pub memory: &'a dyn Memory,
    /// The buffer that the command's arguments lie in, if the store may keep it instead of copying a value.
    pub request: Option<&'a SharedRequest>,
    /// Whether to call [`EffectSink::note_read`].
    pub(crate) reports_reads: bool,
    /// Sees a command's reply under its locks, before the sink is told that its effects are complete.
    pub(crate) on_reply: Option<&'a dyn Fn(&ReplyWriter<'_>)>,
    /// What the running command changed, while somebody attends to it.
    pub(crate) touched: Touched,
    /// The fields of the next hash event, while a channel for fields is on.
    pub(crate) changed_fields: RefCell<Option<Vec<Box<[u8]>>>>,
    /// Where `touched` goes until all commands of a transaction are done, instead of being worked off.
    pub(crate) held_back: Option<&'a HeldBack>,
    /// Whose reserved slots the commands may use.
    pub(crate) holder: Holder,
    pub(crate) conflict: Option<Conflict>,
    pub(crate) on_busy: OnBusy,
}

impl<'a> Context<'a> {
    /// Surroundings in which nobody asks for keyspace notices.
    #[inline]
    pub fn new(now: Timestamp, sink: &'a dyn EffectSink, stats: &'a mut Stats, rng: &'a mut Rng) -> Self {
        Self {
            now,
            wall_offset: TimeShift::ZERO,
            sink,
            stats,
            rng,
            notices: &NoNotices,
            classes: Classes::empty(),
            split: None,
            no_touch: false,
            keep_expired: false,
            for_script: false,
            sees_expired: false,
            memory: &|_| true,
            request: None,
            reports_reads: false,
            on_reply: None,
            touched: Touched::default(),
            changed_fields: RefCell::default(),
            held_back: None,
            holder: Holder::NONE,
            conflict: None,
            on_busy: OnBusy::Wait,
        }
    }

    /// The same, with somebody who asks for notices of these classes.
    #[inline]
    #[must_use]
    pub fn with_notices(self, notices: &'a dyn NoticeSink, classes: Classes) -> Self {
        Self { notices, classes, ..self }
    }

    /// Has what commands change kept for the end of the transaction they belong to, whose commands run one by one under
    /// a reservation or the global lock.
    pub fn hold_back(&mut self, held: Option<&'a HeldBack>) {
        self.held_back = held;
        self.holder = held.map_or(Holder::NONE, |held| held.holder);
    }

    #[inline]
    pub(crate) fn note_read(&self, slot: Option<Slot>) {
        if self.reports_reads {
            self.sink.note_read(slot);
        }
    }

    /// The time of the batch on the wall clock.
    #[inline]
    pub(crate) fn wall_time(&self) -> Timestamp {
        self.wall_offset.apply(self.now)
    }

    /// Whether anybody hears of that class of events.
    #[inline]
    pub(crate) fn wants(&self, class: Classes) -> bool {
        self.classes.intersects(class)
    }

    /// Tells of an event on a key, if its class is wanted.
    #[inline]
    pub(crate) fn notify(&self, db: usize, class: Classes, event: &str, key: &[u8]) {
        if self.wants(class) {
            self.tell(db, Event { class, name: event, key });
        }
    }

    fn tell(&self, db: usize, event: Event<'_>) {
        let (heard, logged) = self.split.unwrap_or((self.classes, Classes::empty()));
        if logged.intersects(event.class) {
            self.sink.log_event(db, &event);
        }
        if heard.intersects(event.class) {
            self.notices.notify(db, event.class, event.name, event.key);
        }
        if event.class == Classes::HASH && heard.intersects(Classes::HASH) {
            self.notify_fields(db, event.name, event.key);
        } else if event.class == Classes::HASH {
            self.changed_fields.take();
        }
    }

    /// Has the events of those classes also go to [`EffectSink::log_event`]. Call it after [`Self::with_notices`].
    #[cold]
    pub fn log_events(&mut self, logged: Classes) {
        self.split = Some((self.classes, logged));
        self.classes |= logged;
    }

    /// Adds a field to the next hash event, which the caller must then announce.
    #[inline]
    pub(crate) fn note_field(&self, field: &[u8]) {
        if self.wants(FIELD_CHANNELS) && self.wants(Classes::HASH) {
            self.changed_fields.borrow_mut().get_or_insert_default().push(field.into());
        }
    }

    /// Announces the fields that were noted, if any.
    pub(crate) fn notify_fields(&self, db: usize, event: &str, key: &[u8]) {
        let fields = self.changed_fields.take().unwrap_or_default();
        if !fields.is_empty() {
            self.notices.notify_fields(db, event, key, &fields);
        }
    }

    /// Has `Engine::execute` and `Engine::execute_or_wait` show the reply between [`EffectSink::join`] and [`EffectSink::part`].
    #[inline]
    pub fn on_reply(&mut self, observer: &'a dyn Fn(&ReplyWriter<'_>)) {
        self.on_reply = Some(observer);
    }

    /// Sets what a command does if a slow one has its slot.
    #[inline]
    pub fn set_on_busy(&mut self, on_busy: OnBusy) {
        self.on_busy = on_busy;
    }

    /// Sets whether the engine calls [`EffectSink::note_read`].
    #[inline]
    pub fn report_reads(&mut self, on: bool) {
        self.reports_reads = on;
    }
}

/// What a thread's commands did; summed over the threads by whoever reports it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Reads that found their key.
    pub keyspace_hits: u64,
    /// Reads that did not.
    pub keyspace_misses: u64,
    /// Keys removed because their deadline had passed.
    pub expired_keys: u64,
    /// Fields of hashes removed because their deadline had passed.
    pub expired_fields: u64,
    /// Keys removed to make room.
    pub evicted_keys: u64,
}
