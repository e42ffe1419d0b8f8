//! What is remembered of the sampled keys, and which of the simulated caches hold each.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::splitmix;

use super::history::History;
use crate::base::rng::Rng;
use crate::store::trace::{Item, KeyId};
use crate::upkeep::eviction::{Miniature, Rules};

/// The memory of a record, with its share of the index, of the caches, of their evicted keys, and of the history.
pub(super) const RECORD_BYTES: usize = size_of::<Record>() + 2 + 5 * 4 + 1 + 4 + 4 * HISTORY_PER_RECORD;
const HISTORY_PER_RECORD: usize = 4;
/// How many records each new key checks for expiry.
const EXPIRY_CHECKS: usize = 32;
/// Ends a chain of the index.
const END: u16 = u16::MAX;

/// Where a key is in the real cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    /// Stored before the simulation began, and not used since.
    Seeded,
    /// Stored, and not read since it was written.
    Unread,
    Read,
    Evicted,
    /// Evicted and then missed. The next write is no further use for a cache in which that read hit.
    Missed,
    Expired,
    Deleted,
}

impl Status {
    pub(super) fn is_stored(self) -> bool {
        matches!(self, Self::Seeded | Self::Unread | Self::Read)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) key: KeyId,
    pub(super) item: Item,
    pub(super) status: Status,
    /// The next record in the same chain of the index.
    next: u16,
}

/// Sampled keys share their first bits, so the policies and the index need a new hash.
#[inline]
pub(super) fn hash_of(key: KeyId) -> u64 {
    splitmix::next(&mut { key.0 })
}

#[derive(Debug)]
pub(super) struct Records {
    pub(super) all: Vec<Record>,
    /// The first record of each chain. There are as many chains as there may be records.
    index: Box<[u16]>,
    /// One for each of [`super::FACTORS`], or none without a policy.
    pub(super) caches: Vec<Miniature>,
    /// The keys that the real cache stores, their cost, and the cost of those that do not expire.
    pub(super) stored_keys: usize,
    pub(super) stored_bytes: u64,
    pub(super) permanent_bytes: u64,
    pub(super) history: History,
    next_to_reuse: usize,
    next_to_expire: usize,
}

impl Records {
    pub(super) fn new(capacity: usize, rules: Option<Rules>) -> Self {
        let capacity = capacity.clamp(1, END.into());
        Self {
            all: Vec::new(),
            index: vec![END; capacity].into(),
            history: History::new(capacity * HISTORY_PER_RECORD),
            caches: super::FACTORS
                .iter()
                .filter_map(|_| rules.map(|rules| Miniature::new(rules, capacity)))
                .collect(),
            stored_keys: 0,
            stored_bytes: 0,
            permanent_bytes: 0,
            next_to_reuse: 0,
            next_to_expire: 0,
        }
    }

    pub(super) fn capacity(&self) -> usize {
        self.index.len()
    }

    /// Whether too few records are left for keys that no cache holds, which tell the causes of misses.
    pub(super) fn is_crowded(&self) -> bool {
        let largest = self.caches.last().map_or(0, |cache| cache.keys);
        self.stored_keys > self.capacity() / 4 || largest > self.capacity() * 7 / 8
    }

    /// Of the stored keys; at least 1.
    pub(super) fn mean_cost(&self) -> u32 {
        (self.stored_bytes / self.stored_keys.max(1) as u64).max(1) as u32
    }

    fn chain(&self, key: KeyId) -> usize {
        ((u128::from(hash_of(key)) * self.index.len() as u128) >> 64) as usize
    }

    #[inline]
    pub(super) fn find(&self, key: KeyId) -> Option<usize> {
        let mut number = usize::from(self.index[self.chain(key)]);
        while self.all.get(number)?.key != key {
            number = self.all[number].next.into();
        }
        Some(number)
    }

    /// Adds a record, as that of a deleted key. Returns `None` if all records are in use.
    pub(super) fn add(&mut self, key: KeyId, now: Timestamp) -> Option<usize> {
        let mut record = Record { key, item: Item::default(), status: Status::Deleted, next: END };
        let number = if self.all.len() < self.capacity() { self.grow(record) } else { self.reuse(now)? };
        let chain = self.chain(key);
        record.next = std::mem::replace(&mut self.index[chain], number as u16);
        self.all[number] = record;
        Some(number)
    }

    fn grow(&mut self, record: Record) -> usize {
        let len = self.all.len();
        if len == self.all.capacity() {
            // A vector would double beyond the limit.
            let more = len.max(64).min(self.capacity() - len);
            self.all.reserve_exact(more);
            for cache in &mut self.caches {
                cache.stamps.reserve_exact(more);
            }
        }
        self.all.push(record);
        for cache in &mut self.caches {
            cache.add_number();
        }
        len
    }

    /// Takes the record of a key that no cache holds out of the index.
    fn reuse(&mut self, now: Timestamp) -> Option<usize> {
        let is_unused = |&number: &usize| {
            !self.all[number].status.is_stored() && !self.caches.iter().rev().any(|cache| cache.holds(number))
        };
        let number = (self.next_to_reuse..self.all.len()).chain(0..self.next_to_reuse).find(is_unused)?;
        self.next_to_reuse = number + 1;
        let Record { key, item, status, next } = self.all[number];
        self.history.insert(key, status, item.expiry(), now);
        let chain = self.chain(key);
        let mut before = usize::from(self.index[chain]);
        if before == number {
            self.index[chain] = next;
            return Some(number);
        }
        while usize::from(self.all[before].next) != number {
            before = self.all[before].next.into();
        }
        self.all[before].next = next;
        Some(number)
    }

    /// Changes a record, and the sums that count it.
    #[inline]
    pub(super) fn update(&mut self, number: usize, status: Status, item: Item) {
        let old = self.all[number];
        let permanent = |item: Item| if item.expiry().is_none() { u64::from(item.cost) } else { 0 };
        if old.status.is_stored() {
            self.stored_keys -= 1;
            self.stored_bytes -= u64::from(old.item.cost);
            self.permanent_bytes -= permanent(old.item);
        }
        if status.is_stored() {
            self.stored_keys += 1;
            self.stored_bytes += u64::from(item.cost);
            self.permanent_bytes += permanent(item);
        }
        if item.cost != old.item.cost {
            for cache in self.caches.iter_mut().filter(|cache| cache.holds(number)) {
                cache.bytes = cache.bytes - u64::from(old.item.cost) + u64::from(item.cost);
            }
        }
        self.all[number] = Record { status, item, ..old };
    }

    /// Removes a key from the real cache and from all simulated ones.
    pub(super) fn remove(&mut self, number: usize, status: Status) {
        let item = self.all[number].item;
        for cache in &mut self.caches {
            cache.remove(number, &item);
        }
        self.update(number, status, Item::default());
    }

    #[inline]
    pub(super) fn expire(&mut self, number: usize, now: Timestamp) {
        if self.all[number].item.expiry().is_some_and(|expiry| expiry <= now) {
            self.remove(number, Status::Expired);
        }
    }

    /// Stands in for background expiry.
    pub(super) fn expire_some(&mut self, now: Timestamp) {
        let first = if self.next_to_expire < self.all.len() { self.next_to_expire } else { 0 };
        self.next_to_expire = self.all.len().min(first + EXPIRY_CHECKS);
        for number in first..self.next_to_expire {
            self.expire(number, now);
        }
    }

    pub(super) fn insert(&mut self, cache: usize, number: usize, now: Timestamp) {
        let Record { key, item, .. } = self.all[number];
        self.caches[cache].insert(number, hash_of(key), &item, now);
    }

    /// Evicts from one cache until it is within its capacity, or no key may be evicted.
    pub(super) fn trim(&mut self, cache: usize, capacity: u64, now: Timestamp, rng: &mut Rng) {
        let all = &self.all;
        let describe = |number: usize| (hash_of(all[number].key), all[number].item);
        let cache = &mut self.caches[cache];
        while cache.bytes > capacity && cache.evict(describe, now, rng) {}
    }
}
