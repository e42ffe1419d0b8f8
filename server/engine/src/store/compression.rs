//! Which values commands and records compress, and the state that they share with the background sweep.
//!
//! A new value is compressed as it is stored, so every way of loading data compresses it. A value turns plain when it is edited or
//! hot, but only within the memory that the background work has granted for that. A sweep compresses it again once it has cooled.
//!
//! Databases share one [`Group`]. One with memory rules of its own has another, because its limit decides what may stay plain.
//!
//! The counters are estimates that decide only when work is done, so relaxed updates suffice.

use std::cell::Cell;
use std::iter;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use nuthatch_proto::ids::Timestamp;
use parking_lot::RwLock;

use super::codec::{Encoder, Totals, is_forced};
use super::entry::{Entry, Heat, Streak};
use crate::value::{Kind, Object};

/// Shorter strings gain nothing, and longer ones would hold their slot's lock for milliseconds on each read.
pub(crate) const LENGTHS: RangeInclusive<usize> = 64..=1 << 20;

/// After so many values of a similar length did not shrink, only one in [`PROBE_EVERY`] is tried.
const FAILURES_MAX: u8 = 64;
const PROBE_EVERY: u64 = 127;

/// A plain string asks for memory each time that it has grown past a multiple of this.
const GROWTH_STEP: usize = 4096;

/// As [`Signals::written`], makes training due whatever the size of the group.
pub(crate) const UNKNOWN: u64 = 1 << 62;

pub(crate) struct Compression {
    pub(crate) is_on: AtomicBool,
    pub(crate) totals: Arc<Totals>,
    common: Group,
    /// For each database. Absent until one is set apart.
    apart: OnceLock<Box<[Apart]>>,
    databases: usize,
    hash_seed: u64,
}

#[derive(Default)]
struct Apart {
    is_on: AtomicBool,
    group: OnceLock<Box<Group>>,
}

/// The database that has a group to itself, or `None` for the common one.
pub(crate) type GroupId = Option<usize>;

/// The databases that share a dictionary and a sweep. Sizes are plain bytes.
pub(crate) struct Group {
    pub(crate) untrained: Arc<Encoder>,
    /// Locked after any slot.
    pub(crate) encoder: RwLock<Arc<Encoder>>,
    pub(crate) signals: Signals,
    /// A training has ended since the last reset, with or without a dictionary.
    pub(crate) has_trained: AtomicBool,
    /// By the logarithm of the length.
    failures: [AtomicU8; 32],
}

/// How far compression has got with a shortage of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Memory is not short, or the usual level can still free some.
    Working = 0,
    /// Only the slower level is left, which is not worth a client's wait.
    Recompressing = 1,
    /// Nothing is left, or a client's write has ended the wait. Eviction does not wait again until much memory is free.
    Finished = 2,
}

/// What becomes of a value after a change.
#[derive(Clone, Copy)]
enum Edit {
    /// There is no memory for its plain form.
    Recompress(Streak),
    /// It had that length, of which so much was counted as hot.
    StayPlain { len: usize, hot_len: usize },
    /// The option is off.
    Off,
}

/// What commands and the background work tell each other.
#[derive(Default)]
pub(crate) struct Signals {
    /// Rises with each [`Group::reset`], which voids training and sweeps in progress.
    pub(crate) epoch: AtomicU64,
    /// The strings written since the last training.
    pub(crate) written: AtomicU64,
    /// Plain strings that may shrink.
    pub(crate) uncompressed: AtomicU64,
    /// A slot was emptied, as a replica's flush does, so the dictionary must be replaced.
    pub(crate) is_stale: AtomicBool,
    pub(crate) has_evicted: AtomicBool,
    /// A client has stored a value since the last grant of credit.
    pub(crate) has_stored: AtomicBool,
    /// How much more may be decompressed for any edit, or for a hot value.
    pub(crate) credit: AtomicU64,
    /// Without credit, a value that is edited often stays plain while less than this is uncompressed.
    pub(crate) allowance: AtomicU64,
    phase: AtomicU8,
}

impl Signals {
    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Relaxed) {
            0 => Phase::Working,
            1 => Phase::Recompressing,
            _ => Phase::Finished,
        }
    }

    fn take_credit(&self, bytes: u64) -> bool {
        self.credit.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(bytes)).is_ok()
    }

    /// Does nothing if another thread has changed the phase meanwhile.
    pub(crate) fn change_phase(&self, from: Phase, to: Phase) {
        let _ = self.phase.compare_exchange(from as u8, to as u8, Relaxed, Relaxed);
    }
}

impl Compression {
    pub(crate) fn new(databases: usize, hash_seed: u64) -> Self {
        let totals = Arc::default();
        let common = Group::new(&totals);
        Self { is_on: AtomicBool::new(false), totals, common, apart: OnceLock::new(), databases, hash_seed }
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    #[inline]
    pub(crate) fn id_of(&self, db: usize) -> GroupId {
        self.apart.get()?[db].is_on.load(Relaxed).then_some(db)
    }

    #[inline]
    pub(crate) fn group(&self, id: GroupId) -> &Group {
        match id.zip(self.apart.get()) {
            Some((db, apart)) => apart[db].group.get_or_init(|| Box::new(Group::new(&self.totals))),
            None => &self.common,
        }
    }

    #[inline]
    fn group_of(&self, db: usize) -> &Group {
        self.group(self.id_of(db))
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = (GroupId, &Group)> {
        let apart = self.apart.get().into_iter().flatten().enumerate();
        let own = apart.filter(|(_, apart)| apart.is_on.load(Relaxed));
        iter::once((None, &self.common))
            .chain(own.filter_map(|(db, apart)| Some((Some(db), &**apart.group.get()?))))
    }

    /// Gives a database a group of its own, or returns it to the common one.
    pub(crate) fn set_apart(&self, db: usize, is_apart: bool) {
        if self.id_of(db).is_some() == is_apart {
            return;
        }
        let apart = self.apart.get_or_init(|| (0..self.databases).map(|_| Apart::default()).collect());
        apart[db].is_on.store(is_apart, Relaxed);
        self.retrain(Some(db));
        self.retrain(None);
    }

    /// Two databases have exchanged keys.
    pub(crate) fn note_swap(&self, one: usize, other: usize) {
        if self.id_of(one) != self.id_of(other) {
            self.retrain(self.id_of(one));
            self.retrain(self.id_of(other));
        }
    }

    /// For a group that has gained or lost keys. It takes over no dictionary from them, since that has fragments of another group's.
    fn retrain(&self, id: GroupId) {
        // Values keep their dictionaries while compression is off.
        if self.is_on() || self.totals.values.load(Relaxed) > 0 {
            self.group(id).reset();
            self.group(id).signals.is_stale.store(true, Relaxed);
        }
    }

    pub(super) fn note_cleared_slot(&self, db: usize) {
        if self.is_on() {
            let group = self.group_of(db);
            group.encoder.read().dictionary.is_stale.store(true, Relaxed);
            group.signals.is_stale.store(true, Relaxed);
        }
    }

    /// Records whether eviction found a key, in one database or in all.
    #[inline]
    pub(crate) fn note_eviction(&self, db: Option<usize>, has_evicted: bool) {
        if self.is_on() {
            let changed = self.signals(db).filter(|signals| signals.has_evicted.load(Relaxed) != has_evicted);
            changed.for_each(|signals| signals.has_evicted.store(has_evicted, Relaxed));
        }
    }

    /// Of one database's group, or of all.
    pub(crate) fn signals(&self, db: Option<usize>) -> impl Iterator<Item = &Signals> {
        let all = db.is_none().then(|| self.groups().map(|(_, group)| group));
        // A database that is apart has no group until it has had something to compress.
        let own = db.and_then(|db| match self.id_of(db) {
            Some(db) => self.apart.get()?[db].group.get().map(Box::as_ref),
            None => Some(&self.common),
        });
        all.into_iter().flatten().chain(own).map(|group| &group.signals)
    }

    /// Encodes the value of a new key.
    #[inline]
    pub(super) fn insert(&self, db: usize, entry: &mut Entry) {
        if self.is_on() {
            self.store(db, entry, Streak::default());
        }
    }

    pub(crate) fn store(&self, db: usize, entry: &mut Entry, streak: Streak) {
        let len = entry.compressible().len();
        if LENGTHS.contains(&len) || (is_forced() && len > 0 && entry.kind() == Some(Kind::Hash)) {
            let group = self.group_of(db);
            let values = group.compress(entry, streak);
            if values > 0 {
                group.signals.written.fetch_add(values * len as u64, Relaxed);
                group.signals.has_stored.store(true, Relaxed);
            }
        }
        self.index_plain_hash(db, entry);
    }

    /// Counts a read of a compressed string, and decompresses it if it is hot.
    #[cold]
    pub(crate) fn read(&self, db: usize, now: Timestamp, entry: &mut Entry) {
        if entry.streak_mut().is_some_and(|streak| streak.count(now)) && self.take_credit(db, entry) {
            entry.decompress();
            if self.is_on() {
                self.keep_plain(db, entry, 0);
            }
        }
    }

    /// Lets `set` store a new plain string, and compresses it unless the key is hot.
    #[inline]
    pub(super) fn overwrite<R>(
        &self,
        db: usize,
        now: Timestamp,
        entry: &mut Entry,
        set: impl FnOnce(&mut Entry) -> R,
    ) -> R {
        let before = self.is_on().then(|| (hot_len(entry), entry.streak_mut().copied()));
        let result = set(entry);
        if let Some((hot_len, streak)) = before {
            let mut streak = streak.unwrap_or_default();
            let stays_plain = if hot_len > 0 {
                self.may_grow(db, entry, hot_len)
            } else {
                streak.count(now) && self.take_credit(db, entry)
            };
            if stays_plain {
                self.keep_plain(db, entry, hot_len);
            } else {
                self.store(db, entry, streak);
            }
        }
        result
    }

    /// Before an edit: the streak of a compressed string for whose plain bytes there is no memory. The caller then changes it
    /// without [`Self::edit`], and [stores](Self::store) it again.
    #[inline]
    pub(crate) fn must_recompress(&self, db: usize, entry: &mut Entry) -> Option<Streak> {
        let streak = *entry.streak_mut()?;
        let signals = &self.group_of(db).signals;
        let is_allowed = self.is_on()
            && streak.is_hot()
            && signals.uncompressed.load(Relaxed) < signals.allowance.load(Relaxed);
        if is_allowed || self.take_credit(db, entry) { None } else { Some(streak) }
    }

    /// Lets `change` edit a string. It stays plain, because more edits tend to follow. If there is no memory for its growth, a
    /// streak is returned as by [`Self::must_recompress`].
    #[inline]
    pub(crate) fn edit<R>(
        &self,
        db: usize,
        entry: &mut Entry,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> (R, Option<Streak>) {
        let before = self.is_on().then(|| (entry.compressible().len(), hot_len(entry)));
        let result = change(entry);
        (result, before.and_then(|before| self.end_edit(db, entry, before)))
    }

    /// Lets `change` edit a value in its plain form, which it keeps if there is memory for that.
    #[inline]
    pub(crate) fn change<R>(
        &self,
        db: usize,
        now: Timestamp,
        entry: &mut Entry,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> R {
        let edit = self.concerns(entry).then(|| self.begin_change(db, now, entry));
        let result = change(entry);
        if let Some(edit) = edit {
            self.end_change(db, entry, edit);
        }
        result
    }

    /// Whether a value is compressed, or may be after a change.
    #[inline]
    pub(crate) fn concerns(&self, entry: &Entry) -> bool {
        self.is_on() || entry.encoding().is_some()
    }

    #[inline(never)]
    fn begin_change(&self, db: usize, now: Timestamp, entry: &mut Entry) -> Edit {
        if entry.encoding().is_some() {
            self.read(db, now, entry);
        }
        let edit = match self.must_recompress(db, entry) {
            Some(streak) => Edit::Recompress(streak),
            None if self.is_on() => {
                Edit::StayPlain { len: entry.compressible().len(), hot_len: hot_len(entry) }
            }
            None => Edit::Off,
        };
        entry.decompress();
        edit
    }

    #[inline(never)]
    fn end_change(&self, db: usize, entry: &mut Entry, edit: Edit) {
        let streak = match edit {
            Edit::Recompress(streak) => Some(streak),
            Edit::StayPlain { len, hot_len } => self.end_edit(db, entry, (len, hot_len)),
            Edit::Off => None,
        };
        match streak {
            Some(streak) => self.store(db, entry, streak),
            None if self.is_on() => self.index_plain_hash(db, entry),
            None => {}
        }
    }

    /// Hashes are kept compact beyond the usual limits only to be compressed. One that stays plain would be searched linearly for nothing.
    pub(crate) fn index_plain_hash(&self, db: usize, entry: &mut Entry) {
        let len = entry.compressible().len();
        let has_failed = entry.heat() == Heat::Incompressible;
        if entry.encoding().is_some() || (len > 0 && !has_failed) {
            return;
        }
        let Some(Object::Hash(hash)) = entry.object_mut() else { return };
        // Few values shrink before the first training.
        if hash.is_slow_to_search() && (len == 0 || self.group_of(db).has_trained.load(Relaxed)) {
            hash.index(self.hash_seed);
        }
    }

    /// Keeps an edited value plain, unless it has outgrown its memory. It had that length, of which so much was counted as hot.
    fn end_edit(&self, db: usize, entry: &mut Entry, (len, hot_len): (usize, usize)) -> Option<Streak> {
        if is_forced() || !self.may_grow(db, entry, len) {
            return Some(Streak::default());
        }
        self.keep_plain(db, entry, hot_len);
        None
    }

    /// Whether a string that had `before` bytes may stay plain. One SETBIT can add a megabyte, far faster than a sweep frees it.
    fn may_grow(&self, db: usize, entry: &Entry, before: usize) -> bool {
        let len = entry.compressible().len();
        let growth = ((len / GROWTH_STEP).saturating_sub(before / GROWTH_STEP) * GROWTH_STEP) as u64;
        if growth == 0 || !LENGTHS.contains(&len) {
            return true;
        }
        let signals = &self.group_of(db).signals;
        signals.take_credit(growth)
            || signals.uncompressed.load(Relaxed).saturating_add(growth) < signals.allowance.load(Relaxed)
    }

    /// `counted` bytes of the value are counted as uncompressed already.
    fn keep_plain(&self, db: usize, entry: &mut Entry, counted: usize) {
        let len = entry.compressible().len();
        entry.set_heat(if LENGTHS.contains(&len) { Heat::Hot } else { Heat::Untried });
        if len > counted && LENGTHS.contains(&len) {
            self.group_of(db).signals.uncompressed.fetch_add((len - counted) as u64, Relaxed);
        }
    }

    fn take_credit(&self, db: usize, entry: &Entry) -> bool {
        !is_forced() && self.group_of(db).signals.take_credit(entry.compressible().len() as u64)
    }
}

#[inline]
fn hot_len(entry: &Entry) -> usize {
    if matches!(entry.heat(), Heat::Hot | Heat::Cooling) { entry.compressible().len() } else { 0 }
}

impl Group {
    fn new(totals: &Arc<Totals>) -> Self {
        let untrained = Arc::new(Encoder::untrained(Arc::clone(totals)));
        let encoder = RwLock::new(Arc::clone(&untrained));
        Self {
            untrained,
            encoder,
            signals: Signals::default(),
            has_trained: false.into(),
            failures: Default::default(),
        }
    }

    pub(crate) fn reset(&self) {
        let mut encoder = self.encoder.write();
        *encoder = Arc::clone(&self.untrained);
        self.signals.epoch.fetch_add(1, Relaxed);
        self.has_trained.store(false, Relaxed);
        self.signals.written.store(UNKNOWN, Relaxed);
        self.signals.phase.store(Phase::Working as u8, Relaxed);
        self.end_backoff();
    }

    pub(crate) fn end_backoff(&self) {
        self.failures.iter().for_each(|failures| failures.store(0, Relaxed));
    }

    /// Compresses a string with the current dictionary. Returns for how many values the attempt stands, or 0 without one.
    pub(crate) fn compress(&self, entry: &mut Entry, streak: Streak) -> u64 {
        thread_local!(static SKIPPED: Cell<u64> = const { Cell::new(0) });
        let len = entry.compressible().len();
        let failures = &self.failures[len.ilog2() as usize];
        let failed = failures.load(Relaxed);
        let is_probe = failed >= FAILURES_MAX && entry.encoding().is_none();
        if is_probe && !SKIPPED.replace(SKIPPED.get() + 1).is_multiple_of(PROBE_EVERY) {
            entry.set_heat(Heat::Untried);
            return 0;
        }
        let encoder = self.encoder.read();
        if entry.is_compressed_by(&encoder) {
            return 0;
        }
        if !entry.compress(&encoder, streak) {
            entry.decompress();
            entry.set_heat(Heat::Incompressible);
            failures.store(failed.saturating_add(1), Relaxed);
        } else if failed > 0 {
            failures.store(0, Relaxed);
            // The values that were skipped last may shrink too.
            self.signals.uncompressed.fetch_add(u64::from(is_probe) * PROBE_EVERY * len as u64, Relaxed);
        }
        if is_probe { PROBE_EVERY } else { 1 }
    }
}
