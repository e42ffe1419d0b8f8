//! The keys that one database has in one slot, and their counts.

use nuthatch_proto::ids::Timestamp;
use smallvec::SmallVec;

use super::Hashed;
use crate::base::prefetch;
use crate::store::entry::{Entry, ValueRef};
use crate::store::key_hash::KeyHash;
use crate::store::table::{self, Table};
use crate::value::Object;

/// How many buckets [`Keys::next_entries`] reads.
const BUCKETS_AT_ONCE: usize = 16;

/// Deadlines beyond this, in the year 2527, count as this in sums, so that a slot's sum does not overflow.
const DEADLINE_CUT: u64 = 1 << 44;

#[derive(Default)]
pub(crate) struct Keys {
    pub(super) table: Table,
    /// How many entries have a deadline, and the sum of those deadlines, each cut off at [`DEADLINE_CUT`].
    expiring: u32,
    deadlines: u64,
    /// How many entries are hashes of which fields have deadlines.
    with_field_deadlines: u32,
}

impl Keys {
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// The heap memory that its keys are found by, in bytes.
    pub(crate) fn table_bytes(&self) -> usize {
        self.table.memory_bytes()
    }

    pub(crate) fn expiring(&self) -> usize {
        self.expiring as usize
    }

    /// Whether a hash in it has fields with deadlines.
    pub(crate) fn has_field_deadlines(&self) -> bool {
        self.with_field_deadlines > 0
    }

    /// How many entries there are about which somebody may have to come: because they expire, or a field of theirs does.
    pub(crate) fn timed(&self) -> usize {
        self.expiring as usize + self.with_field_deadlines as usize
    }

    /// Prefetches the bucket a key would be in.
    #[inline]
    pub(crate) fn prefetch_bucket(&self, hash: u64) {
        self.table.prefetch_bucket(hash);
    }

    /// The address of the entry a key probably has.
    #[inline]
    pub(crate) fn entry_address(&self, hash: u64) -> Option<*const u8> {
        self.table.entry_address(hash)
    }

    /// Where a key's entry is, whether or not its deadline has passed.
    #[inline]
    pub(crate) fn locate(&self, hash: u64, key: &[u8]) -> Option<table::Place> {
        self.table.locate(hash, key)
    }

    /// The collection of the entry at a place, if it is one.
    #[inline]
    pub(crate) fn collection(&self, place: table::Place) -> Option<&Object> {
        match self.table.get(place)?.value() {
            ValueRef::Object(object) => Some(object),
            ValueRef::String(_) | ValueRef::Module(_) | ValueRef::CompressedHash(_) => None,
        }
    }

    #[inline]
    pub(super) fn count_field_deadlines(&mut self, before: bool, after: bool) {
        if before != after {
            self.with_field_deadlines = self.with_field_deadlines + u32::from(after) - u32::from(before);
        }
    }

    /// Keeps the counts when an entry's deadline becomes another one.
    #[inline]
    pub(super) fn count_deadline(&mut self, before: Option<Timestamp>, after: Option<Timestamp>) {
        if before != after {
            let cut = |deadline: Option<Timestamp>| deadline.map_or(0, |d| d.0.min(DEADLINE_CUT));
            self.expiring = self.expiring + u32::from(after.is_some()) - u32::from(before.is_some());
            self.deadlines = self.deadlines.wrapping_add(cut(after)).wrapping_sub(cut(before));
        }
    }

    /// How long the entries with a deadline have left, in milliseconds, all together.
    pub(crate) fn time_left(&self, now: Timestamp) -> u64 {
        self.deadlines.saturating_sub(now.0.saturating_mul(u64::from(self.expiring)))
    }

    /// Shows the entries that [`super::SlotData::expire_near`] looks at.
    pub(crate) fn near<'a>(&'a self, leading: u32, bits: u32, visit: impl FnMut(&'a Entry)) {
        self.table.near(u64::from(leading), bits, visit);
    }

    /// The entry of a key, expired or not.
    pub(crate) fn get(&self, key: Hashed<'_>) -> Option<&Entry> {
        self.table.get(self.table.locate(key.hash, key.bytes)?)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.table.iter()
    }

    /// Prefetches the first entries for a pass over the slot, so that their cache misses overlap.
    pub(crate) fn prefetch_entries(&self) {
        const KEYS: usize = 256;
        const BYTES: usize = 128 * 1024;
        self.iter().take(KEYS).for_each(|entry| prefetch::line(entry.address()));
        let _ = self.iter().take(KEYS).try_fold(BYTES, |left, entry| left.checked_sub(entry.prefetch_body()));
    }

    /// Shows the entries of the cursor's bucket; the next cursor, 0 after the last bucket.
    pub(crate) fn scan<'a>(&'a self, cursor: u64, visit: impl FnMut(&'a Entry)) -> u64 {
        self.table.scan(cursor, visit)
    }

    /// The entries of the next few buckets, prefetched. The cursor is 0 again after the last. Unlike [`Self::scan`], it repeats no key.
    pub(crate) fn next_entries(&self, hasher: &KeyHash, cursor: &mut u64) -> SmallVec<[&Entry; 256]> {
        let first = *cursor;
        let mut entries = SmallVec::new();
        for bucket in 0..BUCKETS_AT_ONCE {
            *cursor = self.scan(*cursor, |entry| {
                // After a resize, the cursor may point into the middle of a bucket.
                if bucket > 0 || first == 0 || Table::point(hasher.of(entry.key())) >= first {
                    prefetch::line(entry.address());
                    entries.push(entry);
                }
            });
            if *cursor == 0 {
                break;
            }
        }
        entries
    }

    /// An entry that is `wanted`, chosen by the dice, if there is one.
    pub(crate) fn random(&self, dice: u64, wanted: impl Fn(&Entry) -> bool) -> Option<&Entry> {
        self.table.random(dice, wanted)
    }

    /// Shows those of about `count` entries, chosen by the dice, that are `wanted`, and one at least if there is one.
    pub(crate) fn sample<'a>(
        &'a self,
        dice: u64,
        count: usize,
        wanted: impl Fn(&Entry) -> bool,
        visit: impl FnMut(&'a Entry),
    ) {
        self.table.sample(dice, count, wanted, visit);
    }
}
