//! Which keys are used, and whose they are.
//!
//! A key is a number; its text, `k` and the number, decides the slot, and the slot the shard: shards share the slots evenly
//! and in order, and where a run moves slots, a key still counts for the shard that had it at first. A *register* is written
//! again and again by several clients. A *record* is written by one attempt only, so that a lost write is a missing key. Keys of
//! other kinds have numbers of their own, above these, and belong together by fours: those are in one slot, so that one
//! transaction may use them.
//!
//! Of each kind a shard's clients use a few keys at a time, and give each up after [`LIFE`] operations ([`Pools`]).

use std::collections::BTreeMap;

use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::transaction::Kind;
use crate::sim::random::Random;

/// Above how many bits a key's kind stands; registers and records have none.
const KIND_SHIFT: u32 = 56;

/// The two highest bits of the single layout's keys. They have no hash tag, and those that are swapped hold JSON.
const SINGLE: u64 = 1 << 62;

/// After how many operations a key is given up: what is known of it stays small enough to be judged.
pub const LIFE: usize = 128;

/// How many registers clients use at a time.
const REGISTERS: usize = 8;

/// How many keys of another kind, or groups of them. There are fewer transactions, and they are to meet.
const GROUPS: usize = 3;

/// How many slots of each shard change hands where slots move: its last ones.
pub const MOVING: usize = 64;

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Key(pub u64);

impl Key {
    /// What it is called.
    pub fn text(self) -> String {
        if self.0 < 1 << KIND_SHIFT || self.is_single() {
            format!("k{}", self.0)
        } else {
            format!("{{k{}}}.{}", self.0 >> 2, self.0 & 3)
        }
    }

    pub(super) fn is_single(self) -> bool {
        (SINGLE..2 * SINGLE).contains(&self.0)
    }

    /// A member of a group of keys of that kind.
    pub fn grouped(kind: Kind, group: u64, member: u64) -> Self {
        Self((kind as u64 + 1) << KIND_SHIFT | group << 2 | member)
    }

    /// Another member of its group.
    pub fn sibling(self, member: u64) -> Self {
        Self(self.0 & !3 | member)
    }

    /// The first of those that it is used together with; itself if there are none.
    pub fn first(self) -> Self {
        if self.0 < 1 << KIND_SHIFT { self } else { self.sibling(0) }
    }

    /// Its slot.
    pub fn slot(self) -> Slot {
        Slot::of_key(self.text().as_bytes())
    }

    /// Whose it is, of so many shards.
    pub fn shard(self, shards: usize) -> usize {
        shard_of(self.slot(), shards)
    }

    /// Whose slots are judged together: a shard's, or where slots move, the last ones of it apart, above all shards.
    pub fn group(self, shards: usize, moves: bool) -> usize {
        let slot = self.slot();
        shard_of(slot, shards) + if moves && is_moving(slot, shards) { shards } else { 0 }
    }

    /// The record of a client's attempt of that number. It cannot be a register.
    pub fn record(client: u32, attempt: u32) -> Self {
        Self(unique(client, attempt))
    }

    /// Whether it is a record, and no register.
    pub fn is_record(self) -> bool {
        self.0 >> 32 > 0
    }
}

/// A value, or a record's key, that belongs to that attempt alone. `client` is not 0.
pub fn unique(client: u32, attempt: u32) -> u64 {
    u64::from(client) << 32 | u64::from(attempt)
}

/// Whose a slot is, of so many shards.
pub fn shard_of(slot: Slot, shards: usize) -> usize {
    slot.index() * shards / usize::from(SLOT_COUNT)
}

/// Whether a slot is one that moves, where any do.
fn is_moving(slot: Slot, shards: usize) -> bool {
    slot.index() + MOVING > slots_of(shard_of(slot, shards), shards).1
}

/// Which keys a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Share {
    /// Whose they are.
    pub shard: usize,
    /// Of so many.
    pub shards: usize,
    /// Only those in slots that move, or only the others; any if none.
    pub moves: Option<bool>,
}

impl Share {
    /// Whether that key is one of them.
    pub fn has(&self, key: Key) -> bool {
        self.has_slot(key.slot())
    }

    /// Whether keys in that slot are.
    pub fn has_slot(&self, slot: Slot) -> bool {
        let fits = |moves: bool| moves == is_moving(slot, self.shards);
        shard_of(slot, self.shards) == self.shard && self.moves.is_none_or(fits)
    }
}

/// The slots of a shard, first and last.
pub fn slots_of(shard: usize, shards: usize) -> (usize, usize) {
    let first = |shard: usize| (shard * usize::from(SLOT_COUNT)).div_ceil(shards);
    (first(shard), first(shard + 1) - 1)
}

/// A slot of each group ([`Key::group`]), in their order.
pub fn slots_of_groups(shards: usize, moves: bool) -> Vec<usize> {
    let (firsts, lasts): (Vec<_>, Vec<_>) = (0..shards).map(|shard| slots_of(shard, shards)).unzip();
    if moves { [firsts, lasts].concat() } else { firsts }
}

/// The keys that are in use, by kind and by whose they are. Registers have no kind.
///
/// The first of them is used by every other operation, the next one by half of the others, and so on. So some are fought for
/// and gone within a second, and others are there before a fault and long after it.
#[derive(Debug, Default)]
pub struct Pools {
    pools: Mutex<BTreeMap<(Option<Kind>, Share), Pool>>,
    /// Whether they are for the single layout.
    pub(super) is_single: bool,
}

#[derive(Debug, Default)]
struct Pool {
    /// The number that is tried next when a key is given up.
    next: u64,
    /// The keys, and how often each was drawn.
    keys: Vec<(Key, usize)>,
}

impl Pools {
    pub(super) fn new(is_single: bool) -> Self {
        Self { is_single, ..Self::default() }
    }

    /// One of that share, or the first of a group.
    pub fn draw(&self, kind: Option<Kind>, share: &Share, random: &mut Random) -> Key {
        let size = if kind.is_none() { REGISTERS } else { GROUPS };
        let place = (random.bits().trailing_zeros() as usize).min(size - 1);
        let mut pools = self.pools.lock();
        let mark = if self.is_single { SINGLE } else { 0 };
        let Pool { next, keys } = pools.entry((kind, *share)).or_default();
        let mut fresh = || loop {
            let key = kind.map_or(Key(*next), |kind| Key(Key::grouped(kind, *next, 0).0 | mark));
            *next += 1;
            // Neighbouring numbers are in unrelated slots: one of a few is the shard's, one of some hundred in a slot that moves.
            if share.has(key) {
                return (key, 0);
            }
        };
        while keys.len() < size {
            keys.push(fresh());
        }
        if keys[place].1 == LIFE {
            keys[place] = fresh();
        }
        keys[place].1 += 1;
        keys[place].0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_share_all_slots() {
        for shards in 1..8 {
            for slot in Slot::all() {
                let shard = shard_of(slot, shards);
                let (first, last) = slots_of(shard, shards);
                assert!((first..=last).contains(&slot.index()), "slot {slot} of {shards} shards");
            }
            assert_eq!(slots_of(shards - 1, shards).1, usize::from(SLOT_COUNT) - 1);
        }
    }

    #[test]
    fn keys_of_a_group_are_in_one_slot() {
        let key = Key::grouped(Kind::Append, 7, 1);
        assert_eq!(key.sibling(3), Key::grouped(Kind::Append, 7, 3));
        assert_ne!(key.text(), key.sibling(3).text());
        assert_eq!(Slot::of_key(key.text().as_bytes()), Slot::of_key(key.sibling(3).text().as_bytes()));
        assert_ne!(key.text(), Key::grouped(Kind::Set, 7, 1).text());
    }

    #[test]
    fn keys_are_of_the_share_and_are_given_up() {
        let (pools, mut random) = (Pools::default(), Random::new(1));
        for kind in [None, Some(Kind::Queue)] {
            for moves in [None, Some(true)] {
                let share = Share { shard: 1, shards: 3, moves };
                let drawn: Vec<_> = (0..5_000).map(|_| pools.draw(kind, &share, &mut random)).collect();
                let group = if moves.is_some() { 4 } else { 1 };
                assert!(drawn.iter().all(|key| key.group(3, moves.is_some()) == group));
                let mut times: BTreeMap<Key, Vec<usize>> = BTreeMap::new();
                drawn.iter().enumerate().for_each(|(time, key)| times.entry(*key).or_default().push(time));
                assert!(times.values().all(|times| times.len() <= LIFE));
                let lives = |least: usize| {
                    let lasts = |times: &&Vec<usize>| times[times.len() - 1] - times[0] > least;
                    times.values().filter(lasts).count()
                };
                assert!(lives(3 * LIFE) > 0 && lives(3 * LIFE) < times.len(), "some live longer than others");
            }
        }
    }
}
