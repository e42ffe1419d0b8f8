//! CLIENT TRACKING: which clients may have cached which keys, and the messages that invalidate them.
//!
//! No client is left with a value whose invalidation overtook it, because of this order:
//!
//! 1. A connection takes its pending pushes, registers the keys of a read, and only then runs the read.
//! 2. A writer removes the registrations and queues the messages while it holds the key's slot.
//! 3. The connection writes the reply before it takes pushes again. With REDIRECT, messages are held until the reply is sent.
//!
//! So a write is either seen by the read, or its message follows the reply.

mod table;
mod tracker;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use nuthatch_engine::Observer;
use nuthatch_proto::slot::Slot;
use parking_lot::RwLock;

use self::table::{Entry, Table};
pub(crate) use self::tracker::{Mode, Options, Tracker, invalidated_keys};
use super::Client;

/// A database, its key that has changed, and the client whose command names it, if that one has asked not to be told.
pub(crate) type Change = (usize, Box<[u8]>, Option<u64>);

/// The state of all tracking clients.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    /// How many there are.
    clients: AtomicUsize,
    /// How many prefixes there are.
    prefixes: AtomicUsize,
    registry: RwLock<Registry>,
    table: Table,
    /// A slot has left since BCAST clients were last told.
    has_lost_slot: AtomicBool,
    was_cut_off: AtomicBool,
}

#[derive(Debug, Default)]
struct Registry {
    trackers: HashMap<u64, Arc<Tracker>>,
    by_prefix: BTreeMap<Arc<[u8]>, Vec<Arc<Tracker>>>,
}

/// What INFO shows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Counts {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

impl Tracking {
    /// Whether any client tracks keys.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.clients.load(Ordering::Relaxed) > 0
    }

    /// Whether any does so in BCAST mode.
    pub(crate) fn has_prefixes(&self) -> bool {
        self.prefixes.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn counts(&self) -> Counts {
        let (keys, items) = self.table.counts();
        let (clients, prefixes) =
            (self.clients.load(Ordering::Relaxed), self.prefixes.load(Ordering::Relaxed));
        Counts { clients, keys, items, prefixes }
    }

    /// Switches tracking on, or changes its options. The keys that the client has read stay registered.
    pub(crate) fn enable(&self, client: &Arc<Client>, options: Options) -> Arc<Tracker> {
        let (mut registry, tracker) =
            (self.registry.write(), Arc::new(Tracker::new(Arc::clone(client), options)));
        client.set_tracker(Some(&tracker));
        if client.is_proxied() {
            // Its channels track the keys.
            return tracker;
        }
        registry.remove(client.id);
        for prefix in &tracker.options.prefixes {
            registry.by_prefix.entry(Arc::clone(prefix)).or_default().push(Arc::clone(&tracker));
        }
        registry.trackers.insert(client.id, Arc::clone(&tracker));
        self.publish(&registry);
        tracker
    }

    pub(crate) fn disable(&self, client: u64) {
        let mut registry = self.registry.write();
        registry.remove(client);
        self.publish(&registry);
        if registry.trackers.is_empty() {
            self.table.clear();
        }
    }

    fn publish(&self, registry: &Registry) {
        self.clients.store(registry.trackers.len(), Ordering::SeqCst);
        self.prefixes.store(registry.by_prefix.len(), Ordering::SeqCst);
    }

    /// Applies `tracking-table-max-keys`.
    pub(crate) fn set_max_keys(&self, keys: usize) {
        self.table.set_max_keys(keys);
        self.evict(&self.registry.read(), self.table.bytes_max(), None);
    }

    /// Registers keys that the client is about to read.
    pub(crate) fn remember<'k>(&self, client: u64, keys: impl Iterator<Item = &'k [u8]>) {
        let registry = self.registry.read();
        for key in keys {
            let slot = Slot::of_key(key);
            let bytes_max = self.table.bytes_max();
            self.table.insert(slot, key, client, |client| registry.trackers.contains_key(&client));
            self.evict(&registry, bytes_max, Some((slot, key)));
        }
    }

    fn evict(&self, registry: &Registry, bytes_max: usize, newest: Option<(Slot, &[u8])>) {
        while let Some(entry) = self.table.evict(bytes_max, newest) {
            registry.invalidate(&entry);
        }
    }

    /// Tells the clients that have read the key. `own`: a client that wrote it and does not want to know; it stays registered.
    pub(crate) fn invalidate(&self, slot: Slot, key: &[u8], own: Option<u64>) {
        if let Some(entry) = self.table.remove(slot, key, own) {
            self.registry.read().invalidate(&entry);
        }
    }

    /// Tells the BCAST clients, with one message for each prefix.
    pub(crate) fn broadcast(&self, changes: &[Change]) {
        for (prefix, trackers) in &self.registry.read().by_prefix {
            let matching = || changes.iter().filter(|(_, key, _)| key.starts_with(prefix));
            for tracker in trackers.iter().take_while(|_| matching().next().is_some()) {
                let others = matching().filter(|(.., own)| *own != Some(tracker.client.id));
                tracker.send_readable(others.map(|(db, key, _)| (*db, &**key)));
            }
        }
    }

    /// To be called every few tens of milliseconds. `is_cut_off`: the node may be missing writes that others have accepted.
    pub(crate) fn tick(&self, is_cut_off: bool) {
        let has_changed = self.was_cut_off.swap(is_cut_off, Ordering::Relaxed) != is_cut_off;
        if has_changed || (is_cut_off && self.table.counts().0 > 0) {
            self.all_changed();
        }
        if self.has_lost_slot.swap(false, Ordering::AcqRel) {
            let registry = self.registry.read();
            let broadcasts = |tracker: &&Arc<Tracker>| tracker.options.mode == Mode::Broadcast;
            registry.trackers.values().filter(broadcasts).for_each(|tracker| tracker.send(None));
        }
    }
}

impl Client {
    /// Its tracking, if that is on.
    pub(crate) fn tracker(&self) -> Option<Arc<Tracker>> {
        self.tracker.lock().upgrade()
    }

    pub(crate) fn set_tracker(&self, tracker: Option<&Arc<Tracker>>) {
        *self.tracker.lock() = tracker.map(Arc::downgrade).unwrap_or_default();
    }
}

impl Observer for Tracking {
    fn key_changed(&self, slot: Slot, key: &[u8]) {
        self.key_changed_in(0, slot, key);
    }

    fn key_changed_in(&self, db: usize, slot: Slot, key: &[u8]) {
        if self.is_on() {
            self.invalidate(slot, key, None);
            if self.has_prefixes() {
                self.broadcast(&[(db, key.into(), None)]);
            }
        }
    }

    fn slot_changed(&self, slot: Slot) {
        if self.is_on() {
            let entries = self.table.remove_slot(slot);
            let registry = self.registry.read();
            entries.iter().for_each(|entry| registry.invalidate(entry));
            // BCAST clients have to drop everything, so they are told once for many slots.
            self.has_lost_slot.store(!registry.by_prefix.is_empty(), Ordering::Release);
        }
    }

    fn all_changed(&self) {
        if self.is_on() {
            self.table.clear();
            self.registry.read().trackers.values().for_each(|tracker| tracker.send(None));
        }
    }
}

impl Registry {
    fn remove(&mut self, client: u64) {
        let Some(tracker) = self.trackers.remove(&client) else { return };
        tracker.release();
        for prefix in &tracker.options.prefixes {
            let Some(trackers) = self.by_prefix.get_mut(prefix) else { continue };
            trackers.retain(|other| other.client.id != client);
            if trackers.is_empty() {
                self.by_prefix.remove(prefix);
            }
        }
    }

    fn invalidate(&self, Entry { key, clients }: &Entry) {
        let trackers = clients.iter().filter_map(|client| self.trackers.get(client));
        // Such a client has read the key before it changed its mode.
        trackers
            .filter(|tracker| tracker.options.mode != Mode::Broadcast)
            .for_each(|tracker| tracker.send(Some(&[key])));
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use nuthatch_proto::ids::Timestamp;
    use nuthatch_proto::resp::Protocol;

    use super::*;
    use crate::clients::Clients;

    fn client(clients: &Clients) -> Arc<Client> {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = clients.register(address, address, 0, Timestamp(1));
        client.set_protocol(Protocol::Resp3);
        client
    }

    fn read(tracking: &Tracking, client: &Client, keys: &str) {
        tracking.remember(client.id, keys.split(' ').map(str::as_bytes));
    }

    /// The keys that the client was told of, and `_` for all.
    fn told(client: &Client) -> String {
        let mut pushes = Vec::new();
        client.take_all_pushes(&mut pushes);
        let lines = str::from_utf8(&pushes).unwrap().lines();
        let keys = lines.filter(|line| !line.starts_with(['>', '*', '$']) && *line != "invalidate");
        keys.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_key_is_invalidated_once_and_not_for_its_writer() {
        let (tracking, clients) = (Tracking::default(), Clients::default());
        let [reader, writer] = [(); 2].map(|()| client(&clients));
        for client in [&reader, &writer] {
            tracking.enable(client, Options::default());
            read(&tracking, client, "a a");
        }
        tracking.invalidate(Slot::of_key(b"a"), b"a", Some(writer.id));
        assert_eq!([told(&reader), told(&writer)], ["a", ""]);
        tracking.key_changed(Slot::of_key(b"a"), b"a");
        assert_eq!([told(&reader), told(&writer)], ["", "a"]);
        assert_eq!((tracking.counts().keys, tracking.counts().items), (0, 0));
    }

    #[test]
    fn a_full_table_invalidates_what_it_forgets() {
        let (tracking, clients) = (Tracking::default(), Clients::default());
        let reader = client(&clients);
        tracking.enable(&reader, Options::default());
        tracking.set_max_keys(1);
        read(&tracking, &reader, "a b {b}c d");
        assert_eq!((told(&reader), tracking.counts().keys), ("a b {b}c".to_owned(), 1));
    }

    #[test]
    fn clients_that_left_do_not_pile_up_under_a_key() {
        let (tracking, clients) = (Tracking::default(), Clients::default());
        tracking.enable(&client(&clients), Options::default());
        for _ in 0..1000 {
            let reader = client(&clients);
            tracking.enable(&reader, Options::default());
            read(&tracking, &reader, "a");
            tracking.disable(reader.id);
        }
        assert!(tracking.counts().items < 10, "{:?}", tracking.counts());
    }

    #[test]
    fn a_redirected_message_waits_for_the_reply() {
        let (tracking, clients) = (Tracking::default(), Clients::default());
        let [reader, listener] = [(); 2].map(|()| client(&clients));
        let tracker =
            tracking.enable(&reader, Options { redirect: Some(Arc::clone(&listener)), ..Options::default() });
        tracker.hold();
        read(&tracking, &reader, "a");
        tracking.key_changed(Slot::of_key(b"a"), b"a");
        assert_eq!(told(&listener), "");
        tracker.release();
        assert_eq!([told(&listener), told(&reader)], ["a", ""]);
    }

    #[test]
    fn a_lost_slot_and_a_lost_lease_invalidate() {
        let (tracking, clients) = (Tracking::default(), Clients::default());
        let [reader, listener] = [(); 2].map(|()| client(&clients));
        tracking.enable(&reader, Options::default());
        tracking.enable(
            &listener,
            Options { mode: Mode::Broadcast, prefixes: vec![[].into()], ..Options::default() },
        );
        read(&tracking, &reader, "a b c");
        [b"a", b"b"].iter().for_each(|key| tracking.slot_changed(Slot::of_key(*key)));
        tracking.tick(false);
        assert_eq!([told(&reader), told(&listener)], ["a b", "_"]);
        tracking.tick(true);
        tracking.tick(true);
        assert_eq!([told(&reader), told(&listener)], ["_", "_"]);
    }
}
