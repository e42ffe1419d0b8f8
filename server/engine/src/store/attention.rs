//! Who attends to a slot's keys: the clients that watch some of them, and those that wait for an element of one.
//!
//! It stands beside the slot's table and under the slot's lock, so that nothing changes a key between the look at it
//! and the note that somebody attends to it. A slot that nobody attends to has none of this, and a command finds out
//! by the one test that it makes for the gate anyway.
//!
//! The maps are ordered ones, because clients choose the keys and could choose such as collide. In a queue, who came
//! earlier has the smaller number.
//!
//! Neighbours: [`crate::execute::watch`] and [`crate::execute::waiting`] say what is noted here and why; [`super::slot::SlotData`] asks
//! for what changes outside of commands, and the engine, after each command, for what the command changed
//! ([`crate::store::touched`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::slot::Place;
use crate::store::waiter::{Outcome, Waiter};
use crate::value::Kind;

/// The flag of one client that watches keys.
#[derive(Debug)]
pub(crate) struct Watcher {
    id: u64,
    touched: AtomicBool,
    /// One of its slots is served elsewhere now, where the keys may change.
    moved: AtomicBool,
}

impl Watcher {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, touched: AtomicBool::new(false), moved: AtomicBool::new(false) }
    }

    /// Raises the flag.
    pub(crate) fn touch(&self) {
        self.touched.store(true, Ordering::Release);
    }

    pub(crate) fn is_touched(&self) -> bool {
        self.has_seen_change() || self.moved.load(Ordering::Acquire)
    }

    pub(crate) fn has_seen_change(&self) -> bool {
        self.touched.load(Ordering::Acquire)
    }
}

/// Who attends to the keys of one slot.
#[derive(Debug, Default)]
pub(crate) struct Attention {
    watchers: BTreeMap<Box<[u8]>, BTreeMap<u64, Arc<Watcher>>>,
    queues: BTreeMap<Box<[u8]>, Queues>,
    /// The slots that must be locked with this one for those who wait here, and for how many.
    destinations: BTreeMap<Place, usize>,
}

/// By rank and ID.
type Queue = BTreeMap<(u64, u64), Arc<Waiter>>;

/// Those who wait for one key.
#[derive(Debug, Default)]
struct Queues {
    list: Queue,
    sorted_set: Queue,
    stream: Queue,
}

impl Queues {
    /// The queue of those who wait for a value of that type.
    fn of(&mut self, kind: Kind) -> Option<&mut Queue> {
        match kind {
            Kind::List => Some(&mut self.list),
            Kind::SortedSet => Some(&mut self.sorted_set),
            Kind::Stream => Some(&mut self.stream),
            Kind::String | Kind::Set | Kind::Hash => None,
        }
    }

    fn is_empty(&self) -> bool {
        self.list.is_empty() && self.sorted_set.is_empty() && self.stream.is_empty()
    }
}

impl Attention {
    /// Whether nobody is left.
    pub(crate) fn is_empty(&self) -> bool {
        self.watchers.is_empty() && self.queues.is_empty()
    }

    /// From now on the watcher hears of the key.
    pub(crate) fn watch(&mut self, key: &[u8], watcher: &Arc<Watcher>) {
        self.watchers.entry(key.into()).or_default().insert(watcher.id, Arc::clone(watcher));
    }

    /// The watcher hears of the key no longer.
    pub(crate) fn unwatch(&mut self, key: &[u8], watcher: &Watcher) {
        if let Some(watchers) = self.watchers.get_mut(key) {
            watchers.remove(&watcher.id);
            if watchers.is_empty() {
                self.watchers.remove(key);
            }
        }
    }

    /// The key changed: whoever watches it hears of it, once.
    pub(crate) fn touch(&mut self, key: &[u8]) {
        for watcher in self.watchers.remove(key).into_iter().flatten().map(|(_, watcher)| watcher) {
            watcher.touch();
        }
    }

    /// Touches the watched keys that `changed` says have changed.
    pub(crate) fn touch_where(&mut self, changed: impl Fn(&[u8]) -> bool) {
        self.watchers.retain(|key, watchers| {
            let changed = changed(key);
            if changed {
                watchers.values().for_each(|watcher| watcher.touch());
            }
            !changed
        });
    }

    /// From now on the client waits for the key, behind those who do so already.
    pub(crate) fn wait(&mut self, key: &[u8], waiter: &Arc<Waiter>) {
        let queues = self.queues.entry(key.into()).or_default();
        let Some(queue) = queues.of(waiter.demand.kind()) else { return };
        if queue.insert((waiter.rank, waiter.id), Arc::clone(waiter)).is_none()
            && let Some(place) = waiter.destination
        {
            *self.destinations.entry(place).or_default() += 1;
        }
    }

    /// The client waits for the key no longer.
    pub(crate) fn leave(&mut self, key: &[u8], waiter: &Waiter) {
        let Some(queues) = self.queues.get_mut(key) else { return };
        let left = queues.of(waiter.demand.kind()).and_then(|queue| queue.remove(&(waiter.rank, waiter.id)));
        self.after(key, left.as_deref());
    }

    /// Whether anybody waits for the key.
    pub(crate) fn is_awaited(&self, key: &[u8]) -> bool {
        self.queues.contains_key(key)
    }

    /// Whether a client watches the key or waits for it.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.watchers.contains_key(key) || self.is_awaited(key)
    }

    /// The keys that anybody watches.
    pub(crate) fn watched(&self) -> impl Iterator<Item = &[u8]> {
        self.watchers.keys().map(|key| &**key)
    }

    /// The keys that anybody waits for.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &[u8]> {
        self.queues.keys().map(|key| &**key)
    }

    /// Takes the first waiter out of the key's queue whom a value of that type and length satisfies.
    pub(crate) fn next_waiter(&mut self, key: &[u8], kind: Kind, len: usize) -> Option<Arc<Waiter>> {
        let queue = self.queues.get_mut(key)?.of(kind)?;
        let (&position, _) = queue.iter().find(|(_, waiter)| waiter.demand.min_len() <= len)?;
        let waiter = queue.remove(&position)?;
        self.after(key, Some(&waiter));
        Some(waiter)
    }

    /// Those who wait for entries of a stream at the key, in their order.
    pub(crate) fn readers(&self, key: &[u8]) -> impl Iterator<Item = &Arc<Waiter>> + use<'_> {
        self.queues.get(key).into_iter().flat_map(|queues| queues.stream.values())
    }

    /// Has the consumers who wait for the key in a group ask again, to be told that it is gone: keys also go outside of
    /// commands, where nobody is served.
    #[cold]
    pub(crate) fn recall(&self, key: &[u8]) {
        for reader in self.readers(key).filter(|reader| reader.writes()) {
            reader.end(Outcome::Moved);
        }
    }

    /// Takes everybody out of all queues, and fails the watchers' transactions.
    pub(crate) fn dismiss(&mut self) -> impl Iterator<Item = Arc<Waiter>> {
        self.destinations.clear();
        for watcher in self.watchers.values().flat_map(BTreeMap::values) {
            watcher.moved.store(true, Ordering::Release);
        }
        let queues = std::mem::take(&mut self.queues);
        queues
            .into_values()
            .flat_map(|Queues { list, sorted_set, stream }| [list, sorted_set, stream])
            .flat_map(BTreeMap::into_values)
    }

    /// The slots that must be locked with this one.
    pub(crate) fn destinations(&self) -> impl Iterator<Item = Place> {
        self.destinations.keys().copied()
    }

    /// Somebody has left a queue of the key.
    fn after(&mut self, key: &[u8], left: Option<&Waiter>) {
        if self.queues.get(key).is_some_and(Queues::is_empty) {
            self.queues.remove(key);
        }
        if let Some(place) = left.and_then(|waiter| waiter.destination)
            && let Some(count) = self.destinations.get_mut(&place)
        {
            *count -= 1;
            if *count == 0 {
                self.destinations.remove(&place);
            }
        }
    }
}
