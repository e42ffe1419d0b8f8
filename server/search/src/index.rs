//! An index: its parts with their locks, and the refresh that makes them follow the keys.
//!
//! The lock order is a part's rows, then a slot, then a part's marks. So a writer only marks its key, and refreshes after it has
//! unlocked the slot.

pub(crate) mod together;

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use foldhash::fast::FixedState;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use crate::document::{Growth, Store};
use crate::error::Error;
use crate::marks::{Change, Keys, Marks, SLOTS_PER_PART, Slots};
use crate::part::Part;
use crate::schema::Schema;
use crate::timer::{Halt, Timer};

pub(crate) const PARTS: usize = SLOT_COUNT as usize / SLOTS_PER_PART;

/// A query yields its thread if another one keeps a part locked for so long.
const LOCK_TIMEOUT: Duration = Duration::from_millis(1);

/// A refresh reads keys as of this time. A replica's key may have expired and yet get a later expiry time from its primary.
const NOTHING_EXPIRED: u64 = 0;

/// A document of more bytes is indexed only while the process has memory to spare.
const LARGE_DOCUMENT: usize = 256 * 1024;

/// How many rows are queued or freed at a time. With one hash tag, a part has all rows of its index.
const ROWS_PER_STEP: usize = 1024;

/// The rows of one schema in one database.
pub struct Index {
    schema: Arc<Schema>,
    parts: Box<[Shared]>,
    /// A bit for each part that needs a refresh. It changes under the lock of the part's marks.
    dirty: AtomicU64,
    is_dropped: AtomicBool,
    /// Counted only for a temporary index.
    queries: AtomicUsize,
    /// The memory of all indexes of the database.
    account: Arc<AtomicUsize>,
}

struct Shared {
    marks: Mutex<Marks>,
    /// How many marks it has got.
    marked: AtomicU64,
    /// How many of those the rows reflect for certain.
    applied: AtomicU64,
    state: RwLock<State>,
}

pub(crate) struct State {
    pub(crate) part: Part,
    backlog: Backlog,
    growth: Growth,
    /// What the account has for it.
    bytes: usize,
}

/// The marks that a refresh has taken over and not yet applied.
#[derive(Default)]
struct Backlog {
    keys: Keys,
    slots: Slots,
    /// The rows below this number are still to be checked for keys that went with a marked slot.
    unchecked_rows: usize,
    /// The slot that is being read, and the cursor.
    scan: Option<(Slot, u64)>,
    /// [`Shared::marked`] when they were taken.
    through: u64,
}

/// Which marks a refresh applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// Those of single keys. A writer does not build indexes.
    Keys,
    /// Also those of slots.
    All,
}

/// The number of each part's marks at one moment.
pub(crate) struct Version([u64; PARTS]);

impl State {
    /// How many slots are still to be read.
    pub(crate) fn unread_slots(&self) -> usize {
        self.backlog.slots.len() + usize::from(self.backlog.scan.is_some())
    }
}

impl Index {
    /// An index whose slots are all marked. `seed` keeps clients from choosing terms that collide.
    pub fn new(schema: Arc<Schema>, seed: u64, growth: Growth, account: Arc<AtomicUsize>) -> Self {
        let shared = |_| Shared {
            marks: Mutex::default(),
            marked: 1.into(),
            applied: 0.into(),
            state: RwLock::new(State {
                part: Part::new(&schema, FixedState::with_seed(seed)),
                backlog: Backlog { slots: Slots::ALL, ..Backlog::default() },
                growth,
                bytes: 0,
            }),
        };
        let parts = (0..PARTS).map(shared).collect();
        Self { schema, parts, dirty: u64::MAX.into(), is_dropped: false.into(), queries: 0.into(), account }
    }

    /// Its definition.
    #[inline]
    pub fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    /// A count that rises with every change to its keys, and for a temporary index with every query.
    pub fn uses(&self) -> usize {
        let marks: u64 = self.parts.iter().map(|part| part.marked.load(Relaxed)).sum();
        self.queries.load(Relaxed).wrapping_add(marks as usize)
    }

    pub(crate) fn note_query(&self) {
        if self.schema.idle_timeout().is_some() {
            self.queries.fetch_add(1, Relaxed);
        }
    }

    /// Notes a change to a key. The caller holds the slot's lock.
    pub fn mark(&self, slot: Slot, key: &[u8], change: Change) {
        self.add_mark(slot, |marks| marks.add(slot, key, change));
    }

    /// Notes that any key of the slot may have changed.
    pub fn mark_slot(&self, slot: Slot) {
        self.add_mark(slot, |marks| marks.slots.insert(slot));
    }

    fn add_mark(&self, slot: Slot, add: impl FnOnce(&mut Marks)) {
        let number = slot.index() / SLOTS_PER_PART;
        let mut marks = self.parts[number].marks.lock();
        add(&mut marks);
        self.parts[number].marked.fetch_add(1, Release);
        self.dirty.fetch_or(1 << number, Relaxed);
    }

    /// Whether it needs a refresh.
    #[inline]
    pub fn is_dirty(&self) -> bool {
        self.dirty.load(Relaxed) != 0
    }

    /// Why it still has whole slots to read, if it has any.
    pub fn build(&self) -> Option<Growth> {
        let dirty = self.dirty.load(Relaxed);
        (0..PARTS).filter(|number| dirty >> number & 1 == 1).find_map(|number| {
            let Ok((state, _)) = self.read(number) else { return Some(Growth::Following) };
            (state.unread_slots() + self.parts[number].marks.lock().slots.len() > 0).then_some(state.growth)
        })
    }

    /// Refreshes the parts whose lock is free. `proceed` follows each key, and its error ends the refresh.
    pub fn refresh(
        &self,
        extent: Extent,
        store: &dyn Store,
        proceed: &mut dyn FnMut() -> Result<(), Halt>,
    ) -> Result<(), Halt> {
        let mut dirty = self.dirty.load(Relaxed);
        while dirty != 0 {
            let number = dirty.trailing_zeros() as usize;
            dirty &= dirty - 1;
            if let Some(mut state) = self.parts[number].state.try_write() {
                self.check_live()?;
                match self.refresh_part(number, &mut state, extent, store, proceed) {
                    Ok(()) | Err(Halt::Reserved | Halt::Full) => {}
                    Err(halt @ (Halt::Yield | Halt::Outdated | Halt::Failed(_))) => return Err(halt),
                }
            }
        }
        Ok(())
    }

    pub(crate) fn version(&self) -> Version {
        Version(std::array::from_fn(|number| self.parts[number].marked.load(Acquire)))
    }

    /// Refreshes a part until it reflects the changes before `version`.
    pub(crate) fn catch_up(
        &self,
        number: usize,
        version: &Version,
        store: &dyn Store,
        timer: &Timer<'_>,
    ) -> Result<(), Halt> {
        let shared = &self.parts[number];
        while shared.applied.load(Acquire) < version.0[number] {
            let mut state = shared.state.try_write_for(LOCK_TIMEOUT).ok_or(Halt::Yield)?;
            self.check_live()?;
            match self.refresh_part(number, &mut state, Extent::All, store, &mut || timer.check()) {
                Err(Halt::Failed(Error::Timeout)) if state.unread_slots() > 0 => {
                    Err(Error::TimeoutInBuild.into())
                }
                outcome => outcome,
            }?;
        }
        Ok(())
    }

    /// Like [`Self::read`], but first indexes the documents that need a query's memory.
    pub(crate) fn read_whole(
        &self,
        number: usize,
        store: &dyn Store,
        timer: &Timer<'_>,
    ) -> Result<(RwLockReadGuard<'_, State>, u64), Halt> {
        loop {
            let (state, marks) = self.read(number)?;
            let Some(key) = state.part.next_deferred(store) else { return Ok((state, marks)) };
            drop(state);
            let mut state = self.parts[number].state.try_write_for(LOCK_TIMEOUT).ok_or(Halt::Yield)?;
            self.check_live()?;
            let mut outcome = None;
            store.read(self.schema.key_type(), &key, NOTHING_EXPIRED, &mut |document| {
                outcome = Some(state.part.put_deferred(&self.schema, &key, document, timer));
            })?;
            match outcome {
                Some(outcome) => outcome?,
                None => state.part.remove(&self.schema, &key),
            }
            self.book(&mut state);
            timer.check()?;
        }
    }

    /// A part's rows, and the number of marks that they reflect.
    pub(crate) fn read(&self, number: usize) -> Result<(RwLockReadGuard<'_, State>, u64), Halt> {
        let state = self.parts[number].state.try_read_for(LOCK_TIMEOUT).ok_or(Halt::Yield)?;
        self.check_live()?;
        Ok((state, self.parts[number].applied.load(Acquire)))
    }

    /// Whether a part has got no more than so many marks. Under a slot's lock, that proves that the slot's keys are as their rows say.
    pub(crate) fn is_unchanged(&self, number: usize, marks: u64) -> bool {
        self.parts[number].marked.load(Acquire) == marks
    }

    fn check_live(&self) -> Result<(), Halt> {
        if self.is_dropped.load(Acquire) { Err(Halt::Outdated) } else { Ok(()) }
    }

    fn refresh_part(
        &self,
        number: usize,
        state: &mut State,
        extent: Extent,
        store: &dyn Store,
        proceed: &mut dyn FnMut() -> Result<(), Halt>,
    ) -> Result<(), Halt> {
        let shared = &self.parts[number];
        if state.backlog.keys.is_empty() && state.backlog.unchecked_rows == 0 {
            take_marks(shared, state);
        }
        let mut outcome = self.read_keys(state, store, proceed);
        while outcome.is_ok() && state.backlog.unchecked_rows > 0 {
            queue_rows(state);
            outcome = proceed().and_then(|()| self.read_keys(state, store, proceed));
        }
        if outcome.is_ok() && extent == Extent::All {
            outcome = self.read_slots(number, state, store, proceed);
        }
        self.note_progress(number, state);
        outcome
    }

    /// Accounts for a part's memory, and publishes that its backlog is done if it is.
    fn note_progress(&self, number: usize, state: &mut State) {
        let shared = &self.parts[number];
        self.book(state);
        if state.backlog.keys.is_empty() && state.unread_slots() == 0 {
            state.growth = Growth::Following;
            shared.applied.store(state.backlog.through, Release);
            let _marks = shared.marks.lock();
            if shared.marked.load(Relaxed) == state.backlog.through {
                self.dirty.fetch_and(!(1 << number), Relaxed);
            }
        }
    }

    fn read_keys(
        &self,
        State { part, backlog, .. }: &mut State,
        store: &dyn Store,
        proceed: &mut dyn FnMut() -> Result<(), Halt>,
    ) -> Result<(), Halt> {
        let schema = &*self.schema;
        while let Some((key, change)) = backlog.keys.front() {
            let mut outcome = None;
            store.read(schema.key_type(), key, NOTHING_EXPIRED, &mut |document| {
                outcome = Some(Ok(()));
                if let Some(row) = part.find(key).filter(|_| change == Change::Expiry) {
                    part.rows[row as usize].expiry = document.expiry();
                } else if document.bytes() < LARGE_DOCUMENT || store.has_capacity(Growth::Following) {
                    part.put(schema, key, document);
                } else {
                    outcome = Some(Err(Halt::Full));
                }
            })?;
            match outcome {
                Some(outcome) => outcome?,
                None => part.remove(schema, key),
            }
            backlog.keys.pop_front();
            proceed()?;
        }
        Ok(())
    }

    fn read_slots(
        &self,
        number: usize,
        State { part, backlog, growth, .. }: &mut State,
        store: &dyn Store,
        proceed: &mut dyn FnMut() -> Result<(), Halt>,
    ) -> Result<(), Halt> {
        let schema = &*self.schema;
        read_slots(number, &mut backlog.slots, &mut backlog.scan, proceed, |(slot, cursor)| {
            let mut is_full = false;
            let covers = |key: &[u8]| schema.covers(key);
            let next = store.scan(
                schema.key_type(),
                &covers,
                (slot, cursor),
                NOTHING_EXPIRED,
                &mut |key, document| {
                    is_full = is_full || (part.find(key).is_none() && !store.has_capacity(*growth));
                    if !is_full {
                        part.put(schema, key, document);
                    }
                },
            )?;
            if is_full { Err(Halt::Full) } else { Ok(next) }
        })
    }

    fn book(&self, state: &mut State) {
        let bytes = state.part.bytes();
        self.account.fetch_add(bytes.wrapping_sub(std::mem::replace(&mut state.bytes, bytes)), Relaxed);
    }

    /// Ends running queries. [`Self::free_part`] gives the memory back.
    pub fn close(&self) {
        self.is_dropped.store(true, Release);
    }

    /// Frees some of a closed index. Returns `false` if nothing is left.
    pub fn free_part(&self) -> bool {
        for shared in &self.parts {
            let Some(mut state) = shared.state.try_write() else { return true };
            if state.part.free_some(ROWS_PER_STEP) {
                return true;
            }
            if !state.part.rows.is_empty() {
                state.part = Part::new(&self.schema, state.part.hasher.clone());
                self.book(&mut state);
                return true;
            }
        }
        false
    }
}

/// Empties `slots` of part `number`. `step` reads some keys at the position in `scan`, and returns the next cursor.
fn read_slots(
    number: usize,
    slots: &mut Slots,
    scan: &mut Option<(Slot, u64)>,
    proceed: &mut dyn FnMut() -> Result<(), Halt>,
    mut step: impl FnMut((Slot, u64)) -> Result<u64, Halt>,
) -> Result<(), Halt> {
    loop {
        if scan.is_none() {
            *scan = slots.pop(number).map(|slot| (slot, 0));
        }
        let Some((slot, cursor)) = *scan else { return Ok(()) };
        let next = step((slot, cursor))?;
        *scan = (next != 0).then_some((slot, next));
        proceed()?;
    }
}

/// Moves a part's marks to its backlog, whose keys are done.
fn take_marks(shared: &Shared, State { part, backlog, .. }: &mut State) {
    let mut marks = shared.marks.lock();
    std::mem::swap(&mut marks.keys, &mut backlog.keys);
    let slots = std::mem::take(&mut marks.slots);
    backlog.through = shared.marked.load(Relaxed);
    drop(marks);
    if slots != Slots::default() {
        backlog.unchecked_rows = part.rows.len();
        backlog.slots.extend(slots);
    }
}

/// A scan does not find the keys that are gone. Their rows stay until then, because a query may be between two steps.
/// This goes downwards, since a removal moves the last row down.
fn queue_rows(State { part, backlog, .. }: &mut State) {
    let end = backlog.unchecked_rows.min(part.rows.len());
    backlog.unchecked_rows = end.saturating_sub(ROWS_PER_STEP);
    for row in part.rows[backlog.unchecked_rows..end].iter().filter(|row| backlog.slots.contains(row.slot)) {
        backlog.keys.push(&row.key, Change::Expiry);
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        for shared in &mut self.parts {
            self.account.fetch_sub(shared.state.get_mut().bytes, Relaxed);
        }
    }
}
