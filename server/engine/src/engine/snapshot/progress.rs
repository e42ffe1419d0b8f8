//! A slot of which a part is in the snapshot.
//!
//! Keys are saved in scan order, a slice at a time. A key that is about to change is saved out of turn, and remembered so that
//! the scan passes over it. Large values take several slices of their own (`rdb/sliced`).
//!
//! Keys that have left their slot unsaved are [`Detached`], and are freed as they are saved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nuthatch_proto::ids::Timestamp;
use smallvec::SmallVec;

use crate::base::charge::Charge;
use crate::base::time_shift::TimeShift;
use crate::base::{prefetch, work};
use crate::format::rdb::parts::Output;
use crate::format::rdb::sliced::{Change, Sliced};
use crate::format::rdb::{Version, file};
use crate::store::entry::{Entry, ValueRef};
use crate::store::shared::{Shared, is_adoptable};
use crate::store::slot::SlotData;
use crate::store::table::Table;
use crate::value::ScanOrder;

/// How many buckets a slice looks at, of which most may be empty.
const BUCKETS: usize = 512;

/// How many detached keys a slice looks at, of which most may be saved already.
const DETACHED_KEYS: usize = 1024;

/// After so many remembered names a writer saves a short slice too, so that the names stay a small part of the data.
const NAMES_PER_SLICE: usize = 16;

/// Many large values may be begun at once, so each keeps at most this part of a slice.
const PARTS_PER_SLICE: usize = 16;

/// What a slot takes once it remembers a name, and what each name takes beside its bytes.
const SLOT_OVERHEAD: usize = 320;
const NAME_OVERHEAD: usize = 32;

/// Keys on their way to the sink.
#[derive(Debug)]
pub(super) enum Piece {
    Keys(Vec<u8>, Charge),
    /// A part of the large key with that ID.
    Part {
        id: u64,
        rank: u64,
        bytes: Vec<u8>,
        _charge: Charge,
    },
    /// The key with that ID has no more parts but those that `rest` holds.
    End {
        id: u64,
        rest: Option<Box<Sliced>>,
    },
}

impl Piece {
    fn keys(keys: Vec<u8>) -> Self {
        let charge = Charge::new(keys.capacity() + 2 * size_of::<Self>());
        Self::Keys(keys, charge)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Keys(bytes, _) | Self::Part { bytes, .. } => bytes.capacity() + size_of::<Self>(),
            Self::End { rest, .. } => rest.as_deref().map_or(0, Sliced::len),
        }
    }
}

/// What a scan does at a large value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AtLarge {
    Save,
    Stop,
}

/// A locked slot, and where its keys go.
pub(super) struct Source<'a> {
    pub(super) db: usize,
    pub(super) slot: &'a SlotData,
    pub(super) shared: &'a Shared,
    pub(super) order: &'a ScanOrder,
    pub(super) shift: TimeShift,
    /// About how many bytes are encoded at a time.
    pub(super) slice: usize,
    pub(super) version: Version,
    pub(super) history_time: Option<Timestamp>,
    /// Whether the sink takes large keys in parts.
    pub(super) takes_parts: bool,
    pub(super) next_id: &'a AtomicU64,
    pub(super) admit: &'a dyn Fn(usize) -> bool,
    /// Whether a scan stops at a value that needs so much memory.
    pub(super) lacks: &'a dyn Fn(usize) -> bool,
    pub(super) out: &'a dyn Fn(Piece),
}

impl<'a> Source<'a> {
    pub(super) fn entry(&self, key: &[u8]) -> Option<&'a Entry> {
        self.slot.get(self.shared.hashed(key))
    }

    /// Lets `work` hand out parts of the large key with that ID.
    fn with_output<R>(&self, id: u64, work: impl FnOnce(Output<'_>) -> R) -> R {
        let take = |rank, bytes: Vec<u8>| {
            (self.out)(Piece::Part { id, rank, _charge: Charge::new(bytes.capacity()), bytes });
        };
        work(Output { part_len: self.slice / PARTS_PER_SLICE, take: &take })
    }

    /// About how much memory a large value takes while it is encoded. Buffers grow by doubling.
    fn held_bytes(&self, entry: &Entry) -> usize {
        2 * match entry.value() {
            ValueRef::String(_) | ValueRef::Object(_) if self.takes_parts => self.slice_bytes(entry),
            ValueRef::String(_) | ValueRef::Object(_) | ValueRef::Module(_) | ValueRef::CompressedHash(_) => {
                entry.plain_bytes()
            }
        }
    }

    /// A slice is at least one element, however long that is.
    fn slice_bytes(&self, entry: &Entry) -> usize {
        let ValueRef::Object(object) = entry.value() else { return self.slice };
        self.slice + object.memory_bytes() / object.len().max(1)
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct Progress {
    /// Keys below it are saved, or in `large`.
    cursor: u64,
    is_scanned: bool,
    /// The same for these, unless they did not exist at the snapshot's moment.
    early: BTreeSet<Box<[u8]>>,
    /// With the ID of their parts.
    large: BTreeMap<Box<[u8]>, (u64, Sliced)>,
    /// For `early`.
    charge: Charge,
    remembered: usize,
}

impl Progress {
    pub(super) fn is_complete(&self) -> bool {
        self.is_scanned && self.large.is_empty()
    }

    /// Saves the next slice.
    pub(super) fn advance(&mut self, source: &Source<'_>) {
        match self.large.keys().next().cloned() {
            Some(key) => self.with_large(source, &key, None, |value, entry, output| {
                value.advance(entry, source.order, source.slice, output);
            }),
            None => self.scan(source, source.slice),
        }
    }

    /// Appends about so many bytes of small keys. Returns whether a large value is next, which needs [`Self::advance`].
    pub(super) fn append_small(&mut self, source: &Source<'_>, bytes: usize, keys: &mut Vec<u8>) -> bool {
        !self.large.is_empty() || self.scan_into(source, bytes.min(source.slice), AtLarge::Stop, keys)
    }

    fn is_unsaved(&self, source: &Source<'_>, key: &[u8]) -> bool {
        !self.is_scanned
            && Table::point(source.shared.hash.of(key)) >= self.cursor
            && !self.early.contains(key)
    }

    pub(super) fn memory_to_prepare(&self, source: &Source<'_>, key: &[u8]) -> usize {
        let entry = source.entry(key).filter(|entry| entry.plain_bytes() > source.slice);
        entry.filter(|_| self.is_unsaved(source, key)).map_or(0, |entry| source.held_bytes(entry))
    }

    /// Saves what a change of `key` may touch.
    pub(super) fn prepare(&mut self, source: &Source<'_>, key: &[u8], change: Change<'_>) {
        if self.is_unsaved(source, key) {
            self.charge.add(key.len() + if self.early.is_empty() { SLOT_OVERHEAD } else { NAME_OVERHEAD });
            self.early.insert(key.into());
            let mut keys = Vec::new();
            source.entry(key).into_iter().for_each(|entry| self.save(source, entry, &mut keys));
            if !keys.is_empty() {
                (source.out)(Piece::keys(keys));
            }
            if self.remember() {
                self.scan(source, source.slice / NAMES_PER_SLICE + 1);
            }
        }
        let will_be_adopted = change == Change::Removal && source.entry(key).is_some_and(is_adoptable);
        if will_be_adopted {
            return;
        }
        let mut remembered = self.remembered;
        self.with_large(source, key, None, |value, entry, output| {
            if value.prepare(entry, change, source.order, source.slice, output) {
                remembered += 1;
                if remembered.is_multiple_of(NAMES_PER_SLICE) {
                    value.advance(entry, source.order, source.slice / NAMES_PER_SLICE + 1, output);
                }
            }
        });
        self.remembered = remembered;
    }

    /// Takes a removed entry of which a part is unsaved. Any other is the error.
    pub(super) fn detach_entry(&mut self, entry: Entry) -> Result<Detached, Entry> {
        let Some(value) = self.large.remove_entry(entry.key()) else { return Err(entry) };
        let charge = Charge::new(entry.memory_bytes());
        let progress = Some(Box::new(Self { large: [value].into(), charge, ..Self::default() }));
        Ok(Detached { progress, current: Some(entry), rest: Box::new(std::iter::empty()) })
    }

    /// Frees a detached entry, or returns it if a part is unsaved.
    fn free_if_saved(&self, source: &Source<'_>, entry: Entry) -> Option<Entry> {
        if self.large.contains_key(entry.key()) {
            return Some(entry);
        }
        source.shared.reclaim.entry(entry);
        None
    }

    /// Counts a name; whether a slice is due.
    fn remember(&mut self) -> bool {
        self.remembered += 1;
        self.remembered.is_multiple_of(NAMES_PER_SLICE)
    }

    fn scan(&mut self, source: &Source<'_>, bytes: usize) {
        let mut keys = Vec::new();
        self.scan_into(source, bytes, AtLarge::Save, &mut keys);
        if !keys.is_empty() {
            (source.out)(Piece::keys(keys));
        }
    }

    /// Exceeds `bytes` by about a slice at most. Returns whether it has stopped at a large value.
    fn scan_into(
        &mut self,
        source: &Source<'_>,
        bytes: usize,
        at_large: AtLarge,
        keys: &mut Vec<u8>,
    ) -> bool {
        let begin = self.cursor;
        let full = keys.len() + bytes;
        let point = |entry: &Entry| Table::point(source.shared.hash.of(entry.key()));
        for _ in 0..BUCKETS {
            if self.is_scanned || keys.len() >= full {
                break;
            }
            let mut bucket = SmallVec::<[&Entry; 32]>::new();
            let next = source.slot.scan(self.cursor, |entry| {
                prefetch::line(entry.address());
                bucket.push(entry);
            });
            // The first bucket may have keys below the cursor.
            let may_repeat = begin > 0 && self.cursor == begin;
            bucket
                .retain(|entry| !((may_repeat && point(entry) < begin) || self.early.contains(entry.key())));
            if bucket.iter().map(|entry| entry.plain_bytes()).sum::<usize>() <= source.slice {
                for entry in bucket {
                    self.save(source, entry, keys);
                }
            } else {
                // The cursor can rest between any two points.
                bucket.sort_by_cached_key(|entry| point(entry));
                for entries in bucket.chunk_by(|entry, next| point(entry) == point(next)) {
                    let must_stop = entries.iter().any(|entry| {
                        entry.plain_bytes() > source.slice
                            && (at_large == AtLarge::Stop || (source.lacks)(source.held_bytes(entry)))
                    });
                    if must_stop || keys.len() >= full {
                        self.cursor = point(entries[0]);
                        return must_stop;
                    }
                    for entry in entries {
                        self.save(source, entry, keys);
                    }
                }
            }
            self.cursor = next;
            self.is_scanned = next == 0;
        }
        false
    }

    fn save(&mut self, source: &Source<'_>, entry: &Entry, keys: &mut Vec<u8>) {
        work::visit(1);
        let used = source.shared.history(source.db, entry, source.history_time);
        if entry.plain_bytes() <= source.slice {
            return file::entry(keys, entry, used, source.version, source.shift);
        }
        let needed = source.held_bytes(entry);
        let _charge = Charge::new(needed);
        if !(source.admit)(needed) {
            return;
        }
        let id = source.next_id.fetch_add(1, Relaxed);
        source.with_output(id, |output| {
            match Sliced::begin(entry, used, source.version, source.shift, output) {
                Some(value) => _ = self.large.insert(entry.key().into(), (id, value)),
                None => {
                    file::entry_in_parts(output, entry, used, source.version, source.shift);
                    (source.out)(Piece::End { id, rest: None });
                }
            }
        });
    }

    /// Works on a large value, if `key` is one, and hands it on when it is complete.
    fn with_large(
        &mut self,
        source: &Source<'_>,
        key: &[u8],
        detached: Option<&Entry>,
        work: impl FnOnce(&mut Sliced, &Entry, Output<'_>),
    ) {
        let Some((id, value)) = self.large.get_mut(key) else { return };
        let entry = detached.or_else(|| source.entry(key));
        debug_assert!(entry.is_some(), "the removal of a key was not announced");
        if let Some(entry) = entry {
            let _slice = Charge::new(2 * source.slice_bytes(entry));
            source.with_output(*id, |output| work(value, entry, output));
        }
        if (entry.is_none() || value.is_complete())
            && let Some((id, value)) = self.large.remove(key).filter(|(_, value)| value.is_complete())
        {
            (source.out)(Piece::End { id, rest: Some(Box::new(value)) });
        }
    }
}

/// Keys that only the snapshot still has.
pub(super) struct Detached {
    progress: Option<Box<Progress>>,
    /// The large value that is being saved.
    current: Option<Entry>,
    rest: Box<dyn Iterator<Item = Entry> + Send>,
}

impl Detached {
    /// All keys of a slot. They are not charged, because only a walk could tell their size.
    pub(super) fn table(table: Table, progress: Option<Box<Progress>>) -> Self {
        // Thousands of tables may wait, and the iterator of one takes a kilobyte.
        let rest = std::iter::once(table).flat_map(|table| Box::new(table.into_entries()));
        Self { progress, current: None, rest: Box::new(rest) }
    }

    /// Saves and frees the next slice. Returns whether more may be left.
    pub(super) fn advance(&mut self, source: &Source<'_>) -> bool {
        let progress = self.progress.get_or_insert_default();
        let mut keys = Vec::new();
        let mut is_left = true;
        for _ in 0..DETACHED_KEYS {
            if self.current.is_some() || keys.len() >= source.slice {
                break;
            }
            let Some(entry) = self.rest.next() else {
                is_left = false;
                break;
            };
            if progress.is_unsaved(source, entry.key()) {
                progress.save(source, &entry, &mut keys);
            }
            self.current = progress.free_if_saved(source, entry);
        }
        if !keys.is_empty() {
            (source.out)(Piece::keys(keys));
        } else if let Some(entry) = self.current.take() {
            progress.with_large(source, entry.key(), Some(&entry), |value, entry, output| {
                value.advance(entry, source.order, source.slice, output);
            });
            self.current = progress.free_if_saved(source, entry);
        }
        is_left
    }
}
