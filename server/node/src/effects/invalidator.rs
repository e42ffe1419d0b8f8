//! Turns the effects of one thread into invalidations for tracking clients.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};

use nuthatch_engine::Effect;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;

use crate::clients::tracking::{Change, Tracking};

/// BCAST clients are told before the batch ends when so many bytes of keys have gathered.
const GATHERED_MAX: usize = 32 * 1024;

/// Only its thread uses it.
#[derive(Debug, Default)]
pub(crate) struct Invalidator {
    state: Mutex<State>,
    has_gathered: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// The NOLOOP client whose command runs, and the hashes of that command's keys. It still hears of other keys that change
    /// meanwhile: those that are evicted, or that a blocked client moves an element to.
    writer: Option<u64>,
    own_keys: HashSet<u64>,
    /// For BCAST clients.
    gathered: Vec<Change>,
    bytes: usize,
}

impl Invalidator {
    pub(crate) fn begin_own_write<'k>(&self, client: u64, keys: impl Iterator<Item = &'k [u8]>) {
        let State { writer, own_keys, .. } = &mut *self.state.lock();
        let hasher = own_keys.hasher().clone();
        *writer = Some(client);
        own_keys.extend(keys.map(|key| hasher.hash_one(key)));
    }

    pub(crate) fn end_own_write(&self) {
        let mut state = self.state.lock();
        if state.writer.take().is_some() {
            state.own_keys.clear();
            state.own_keys.shrink_to(64);
        }
    }

    /// Called under the slot's lock.
    #[cold]
    pub(super) fn note(&self, tracking: &Tracking, db: usize, slot: Slot, effect: &Effect<'_>) {
        let mut state = self.state.lock();
        for key in effect.invalidated_keys() {
            let is_own = |_: &u64| state.own_keys.contains(&state.own_keys.hasher().hash_one(key));
            let own = state.writer.filter(is_own);
            tracking.invalidate(slot, key, own);
            let is_repeated =
                state.gathered.last().is_some_and(|(at, last, by)| *at == db && **last == *key && *by == own);
            if tracking.has_prefixes() && !is_repeated {
                state.bytes += key.len() + size_of::<Change>();
                state.gathered.push((db, key.into(), own));
                self.has_gathered.store(true, Ordering::Relaxed);
            }
        }
        if state.bytes > GATHERED_MAX {
            drop(state);
            self.flush(tracking);
        }
    }

    /// Tells BCAST clients of the keys that have changed since the last call.
    #[inline]
    pub(super) fn flush(&self, tracking: &Tracking) {
        if self.has_gathered.load(Ordering::Relaxed) {
            self.has_gathered.store(false, Ordering::Relaxed);
            let mut state = self.state.lock();
            tracking.broadcast(&state.gathered);
            state.gathered.clear();
            state.bytes = 0;
        }
    }
}
