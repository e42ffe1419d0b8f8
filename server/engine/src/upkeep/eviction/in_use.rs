//! The keys that eviction must leave alone while it runs in the middle of a request.
//!
//! Such an eviction is logged before the request's own writes. That order is true only for keys that the request has not used.

use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashSet;

use crate::engine::Engine;
use crate::engine::locked::Guard;
use crate::store::mark::{Backoff, Holder, Respect};
use crate::store::slot::{SlotCell, SlotData};
use crate::store::touched::HeldBack;

/// A set of up to so many keys keeps its memory.
const KEPT: usize = 1024;

/// The keys that a script or transaction has named or listed.
#[derive(Debug, Default)]
pub struct KeysInUse {
    /// The other keys of its reserved slots stay open to eviction.
    holder: Holder,
    /// Their hashes, in any database. A collision only spares another key.
    hashes: HashSet<u32, FixedState>,
    has_all: bool,
}

impl KeysInUse {
    /// Names the request's reservation.
    #[inline]
    pub fn set_holder(&mut self, held: &HeldBack) {
        self.holder = held.holder;
    }

    /// Adds a key.
    pub fn add(&mut self, engine: &Engine, key: &[u8]) {
        self.hashes.insert(engine.hash().of(key) as u32);
    }

    /// Adds the keys of another set.
    pub fn merge(&mut self, other: Self) {
        self.hashes.extend(other.hashes);
    }

    /// Adds every key.
    #[inline]
    pub fn add_all(&mut self) {
        self.has_all = true;
    }

    /// Ends the request.
    #[inline]
    pub fn clear(&mut self) {
        self.holder = Holder::NONE;
        self.has_all = false;
        if !self.hashes.is_empty() {
            self.hashes.clear();
            self.hashes.shrink_to(KEPT);
        }
    }

    /// A watched key may be the transaction's own, and serving a blocked client could lock more slots.
    pub(super) fn contains(&self, slot: &SlotData, key: &[u8], hash: u64) -> bool {
        self.hashes.contains(&(hash as u32)) || slot.attention().is_some_and(|attention| attention.has(key))
    }

    /// Locks a slot in which keys may be evicted. It never waits, because the thread may hold any other lock.
    pub(super) fn try_lock<'e>(&self, cell: &'e SlotCell) -> Option<Guard<'e>> {
        if self.has_all {
            return None;
        }
        cell.lock(Duration::ZERO, Respect::AllBut(self.holder, Backoff::NONE))
    }
}
