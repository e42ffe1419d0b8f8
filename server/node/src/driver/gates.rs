//! The engine's gates, kept in step with the topology.
//!
//! Routing may be stale, a gate may not. So a slot that moves away is shut before the topology that says so is
//! published, and one that arrives is opened after: whoever routes by the new topology finds the gate as it says, and
//! whoever still routes by the old one is refused and routes again.
//!
//! A slot that is about to move to another shard with its keys is shut, and stays so until the topology says whose it is
//! ([`Gates::part_with`]).
//!
//! A slot that became another shard's takes its keys with it, in the cluster's eyes: what lies here is removed, so that
//! it can never come back as stale data; after a migration only when the new owner is safe. They are out of the slot before the topology that says so is published, which
//! takes no time; freeing them does, and is left to `reclaim`. The keys of a slot without an owner stay, as in Redis, and so
//! do those of a primary that becomes a replica: they are the copy that it goes on with.
//!
//! A primary of a shard that has replicas opens its gates when it serves, which is later than when it is granted the
//! shard; a replica opens them for those who read, when its engine is a copy ([`Replication::is_ready`]).
//!
//! Invariants: a gate is open only while this life of this node is granted the slot or copies it, and nobody holds it;
//! shutting returns when no command runs on the slot any more.

use std::io;
use std::sync::Arc;

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::routing::Standing;
use nuthatch_cluster::topology::{
    Holding, Migration, MigrationId, MigrationState, Shard, SlotRange, Topology,
};
use nuthatch_engine::{Context, EffectSink, Engine, Gate, Removed, Rng, Seat, Stats};
use nuthatch_proto::ids::{Epoch, NodeId, ShardId};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::reclaim::Reclaimer;
use crate::clock;
use crate::feed::{Departures, Feed};
use crate::mutation::is_broken;
use crate::replication::Replication;

/// One slot's gate.
#[derive(Debug, Default, Clone, Copy)]
struct State {
    open: bool,
    /// Shut although it is ours, because a proposal counts on the slot's being empty.
    held: bool,
    /// It has been open since it was last swept, so there may be keys.
    used: bool,
    /// It was shut, and clients may still wait for elements in it.
    deserted: bool,
    /// Shut although it is ours, because it is about to move.
    leaving: bool,
    /// It has moved away from this primary: what lies here is old, even if the next topology that is seen shows no owner, or this one again.
    ceded: bool,
}

/// Which gates are open.
pub(crate) struct Gates {
    engine: Arc<Engine>,
    feed: Arc<Feed>,
    departures: Departures,
    reclaimer: Reclaimer<Removed>,
    replication: Arc<Replication>,
    /// The shard and the epoch in which gates are open, if any was opened in it.
    opened: Option<(ShardId, Epoch)>,
    /// Whether this node served keys at all in the last topology.
    serves: bool,
    states: Box<[State]>,
    /// Migrations that wait for the metadata group's word behind shut gates, with their slots.
    leaving: Vec<(MigrationId, Vec<SlotRange>)>,
    /// What the gates were last compared with.
    seen: Option<Seen>,
    /// Slots that are to be looked at since then.
    due: Vec<Slot>,
    seat: Seat,
}

/// What decides about all gates, besides what was done to a single one.
struct Seen {
    topology: Arc<Topology>,
    standing: Standing,
    ready: bool,
    passive: bool,
}

impl Gates {
    /// Shuts all gates: a process that has just started owns nothing. `feed` hears of keys that come and go with their
    /// slot. An error is the system's refusal of a thread.
    pub(crate) fn new(
        engine: Arc<Engine>,
        feed: Arc<Feed>,
        replication: Arc<Replication>,
    ) -> io::Result<Self> {
        Slot::all().for_each(|slot| engine.set_gate(slot, Gate::Shut));
        let states = vec![State::default(); usize::from(SLOT_COUNT)].into();
        let seat = engine.seat();
        Ok(Self {
            engine,
            departures: Departures::new(Arc::clone(&feed)),
            feed,
            reclaimer: Reclaimer::start()?,
            replication,
            opened: None,
            serves: false,
            seat,
            states,
            leaving: Vec::new(),
            seen: None,
            due: Vec::new(),
        })
    }

    /// Whether this node may run commands on a slot: those of everybody, or those of who reads from a copy.
    /// `ready`: it has taken its part in its shard.
    fn may_open(&self, topology: &Topology, standing: &Standing, slot: Slot, ready: bool) -> bool {
        let (Some(grant), Some(shard)) = (standing.grant(), topology.owner(slot)) else { return false };
        match shard.is_served_by(grant) {
            true => ready || (shard.replicas.is_empty() && !self.engine.is_passive()),
            false => ready && shard.has_replica(grant.node),
        }
    }

    /// Whether this node has taken its part in its shard. Asked once for all slots, for it may be so in a moment.
    fn is_ready(&self, topology: &Topology, standing: &Standing) -> bool {
        topology.shard_of(standing.me()).is_some_and(|shard| {
            self.opened == Some((shard.id, shard.epoch)) || self.replication.is_ready(shard.epoch)
        })
    }

    /// Whether gates are open that may have to be shut in that topology.
    pub(crate) fn are_concerned(&self, topology: &Topology) -> bool {
        let stays = |(id, epoch)| topology.shard(id).is_some_and(|shard| shard.epoch == epoch);
        !self.opened.is_none_or(stays)
    }

    /// Whether this node is the primary of a shard with slots, and has not opened their gates yet.
    pub(crate) fn is_awaited(&self, topology: &Topology, standing: &Standing) -> bool {
        let shard = standing.grant().and_then(|grant| {
            topology.shard_of(grant.node).filter(|shard| shard.is_served_by(grant) && !shard.is_offline())
        });
        shard.is_some_and(|shard| {
            let opened = self.opened == Some((shard.id, shard.epoch));
            !opened && !shard.replicas.is_empty() && topology.has_slots(shard.id)
        })
    }

    /// Notes which slots are to be looked at: those that a change of the topology was about, as long as nothing else has
    /// changed. Whether this node has taken its part in its shard.
    fn look(&mut self, topology: &Arc<Topology>, standing: &Standing) -> bool {
        let (ready, passive) = (self.is_ready(topology, standing), self.engine.is_passive());
        if !passive && self.seen.as_ref().is_some_and(|seen| seen.passive) {
            self.note_inherited(topology, standing);
        }
        let seen = self
            .seen
            .as_ref()
            .filter(|seen| (seen.standing, seen.ready, seen.passive) == (*standing, ready, passive));
        match seen.and_then(|seen| topology.slots_changed_since(&seen.topology)) {
            Some(changed) => self.due.extend(changed),
            None => self.due = Slot::all().collect(),
        }
        self.seen = Some(Seen { topology: Arc::clone(topology), standing: *standing, ready, passive });
        ready
    }

    /// Shuts the gates of slots that are not this node's in that topology: before it is published.
    pub(crate) fn shut_lost(&mut self, topology: &Arc<Topology>, standing: &Standing) {
        let ready = self.look(topology, standing);
        let mine = topology.node(standing.me()).map(|node| node.shard);
        let mut holdings = None;
        self.note_ceded(topology);
        for &slot in &self.due {
            let stays = self.may_open(topology, standing, slot, ready);
            // Whatever came back with its keys was seen arriving, by one who has been the primary all the time.
            let is_stale = self.has_reigned(topology, slot) && self.states[slot.index()].ceded;
            let state = &mut self.states[slot.index()];
            if (state.open || state.used) && (!stays || is_stale) {
                let _turn = self.seat.turn();
                self.engine.set_gate(slot, Gate::Shut);
                state.open = false;
                state.deserted = true;
                let of_shard = || mine.map(|shard| topology.holdings(shard)).unwrap_or_default();
                let holdings = holdings.get_or_insert_with(of_shard);
                state.ceded &= !self.engine.is_passive();
                let told = holdings.get(slot.index()).copied().unwrap_or(Holding::Unowned);
                let is_old = is_stale || (told == Holding::Unowned && state.ceded);
                let holding = if is_old { Holding::Nothing } else { told };
                if holding != Holding::Own {
                    self.replication.usage.reset([slot]);
                }
                state.used &= match holding {
                    Holding::Own | Holding::Unowned | Holding::Kept => true,
                    // What is there from now on is the migration's, which sees to it.
                    Holding::Arriving => false,
                    // A copy changes only as its primary says.
                    Holding::Nothing if self.engine.is_passive() => true,
                    Holding::Nothing => {
                        sweep(&self.engine, &self.departures, &self.reclaimer, slot);
                        false
                    }
                };
            }
        }
    }

    /// Whether the slot is that of the shard in which this node has opened gates as the primary, and of the same epoch.
    fn has_reigned(&self, topology: &Topology, slot: Slot) -> bool {
        let is_the_same = |shard: &Shard| self.opened == Some((shard.id, shard.epoch));
        topology.owner(slot).is_some_and(is_the_same) && !self.engine.is_passive()
    }

    /// Marks the slots that were given up here, if that topology says that they have arrived.
    fn note_ceded(&mut self, topology: &Topology) {
        let has_arrived =
            |one: &Migration| matches!(one.state, MigrationState::Committed | MigrationState::Done);
        let arrived = self.leaving.iter().filter(|(id, _)| topology.migration(*id).is_some_and(has_arrived));
        for slot in arrived.flat_map(|(_, slots)| slots).flat_map(|range| range.slots()) {
            self.states[slot.index()].ceded = true;
        }
    }

    /// Marks the slots that the primary before this one gave up, and of which the shard keeps a copy.
    fn note_inherited(&mut self, topology: &Topology, standing: &Standing) {
        let Some(shard) = topology.shard_of(standing.me()) else { return };
        for (state, holding) in self.states.iter_mut().zip(topology.holdings(shard.id)) {
            state.ceded = holding == Holding::Kept;
        }
    }

    /// Opens the gates of slots that are this node's in that topology, and sends away the clients that wait in slots
    /// which are not, or in any if no keys are served at all now: after it was published.
    pub(crate) fn open_gained(&mut self, topology: &Arc<Topology>, standing: &Standing) {
        let ready = self.look(topology, standing);
        self.forget_decided(topology);
        let ceased = std::mem::replace(&mut self.serves, standing.serves()) && !standing.serves();
        // Replicas of Redis are sent commands, and none brings or takes a slot.
        let mut misleads = false;
        for slot in std::mem::take(&mut self.due) {
            let may_open = self.may_open(topology, standing, slot, ready);
            let is_followed = |slot| self.feed.is_on() && self.engine.count_slot(slot, || ()).0 > 0;
            let state = &mut self.states[slot.index()];
            if !state.open && !state.held && !state.leaving && may_open {
                self.opened = topology.owner(slot).map(|shard| (shard.id, shard.epoch));
                misleads |= !state.used && is_followed(slot);
                *state = State { open: true, used: true, ceded: false, ..*state };
                let _turn = self.seat.turn();
                self.engine.set_gate(slot, Gate::Open);
            }
            let deserted = std::mem::take(&mut state.deserted) && !state.open;
            misleads |= deserted && topology.owner(slot).is_some() && is_followed(slot);
            if deserted || (ceased && state.open) {
                self.engine.dismiss(slot);
            }
        }
        if misleads {
            self.feed.dismiss();
        }
    }

    /// Shuts the gates of a migration's slots until the topology says what became of it; whether it was undecided. None while a
    /// thread has all others stand still, or a slow command has one of the slots: then not all are shut yet.
    pub(crate) fn part_with(&mut self, topology: &Topology, migration: MigrationId) -> Option<bool> {
        let Some(migration) = topology.migration(migration).filter(|known| known.is_syncing()) else {
            return Some(false);
        };
        let _turn = self.seat.try_turn()?;
        if self.leaving.iter().all(|(id, _)| *id != migration.id) {
            self.leaving.push((migration.id, migration.slots.clone()));
        }
        for slot in migration.slots.iter().flat_map(|range| range.slots()) {
            let state = &mut self.states[slot.index()];
            if !is_broken(Mutation::OpenGates) {
                self.engine.try_shut(slot).then_some(())?;
                *state = State { open: false, leaving: true, ..*state };
            }
        }
        Some(true)
    }

    /// The slots of that migration are served again although it is not decided: what a source must never do.
    pub(crate) fn take_back(
        &mut self,
        migration: MigrationId,
        topology: &Arc<Topology>,
        standing: &Standing,
    ) {
        self.forget(|id| id != migration);
        self.open_gained(topology, standing);
    }

    fn forget_decided(&mut self, topology: &Topology) {
        self.forget(|id| topology.migration(id).is_some_and(Migration::is_syncing));
    }

    fn forget(&mut self, is_undecided: impl Fn(MigrationId) -> bool) {
        for (_, slots) in self.leaving.extract_if(.., |(id, _)| !is_undecided(*id)) {
            for slot in slots.iter().flat_map(|range| range.slots()) {
                self.states[slot.index()].leaving = false;
                self.due.push(slot);
            }
        }
    }

    /// This node leaves its cluster: what lies here of slots that others own is nobody's copy any more.
    pub(crate) fn leave(&mut self, topology: &Topology, me: NodeId) {
        let mine = topology.node(me).map(|node| node.shard);
        self.seen = None;
        if self.engine.is_passive() {
            return;
        }
        for slot in Slot::all() {
            if topology.owner(slot).is_some_and(|shard| Some(shard.id) != mine) {
                let _turn = self.seat.turn();
                self.engine.set_gate(slot, Gate::Shut);
                self.states[slot.index()] = State::default();
                sweep(&self.engine, &self.departures, &self.reclaimer, slot);
            }
        }
    }

    /// Whether what lies in a slot may have been served here: its gate has been open since it was last another shard's.
    pub(crate) fn has_served(&self, slot: Slot) -> bool {
        self.states[slot.index()].used
    }

    /// Shuts a gate for as long as it is held; `true` if the slot has no keys.
    pub(crate) fn hold(&mut self, slot: Slot) -> bool {
        let state = &mut self.states[slot.index()];
        *state = State { open: false, held: true, ..*state };
        let _turn = self.seat.turn();
        self.engine.set_gate(slot, Gate::Shut);
        (0..self.engine.databases()).all(|db| self.engine.count_keys_in_slot(db, slot) == 0)
    }

    /// The proposal has an outcome: the gate follows the topology again, with [`Gates::open_gained`].
    pub(crate) fn release(&mut self, slot: Slot) {
        self.states[slot.index()].held = false;
        self.due.push(slot);
    }
}

/// Removes the keys of a slot whose gate is shut.
fn sweep(engine: &Engine, departures: &dyn EffectSink, reclaimer: &Reclaimer<Removed>, slot: Slot) {
    let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
    let mut context = Context::new(clock::now(), departures, &mut stats, &mut rng);
    for db in 0..engine.databases() {
        if let Some(removed) = engine.flush_slot(&mut context, db, slot) {
            tracing::debug!(
                "slot {slot} is another node's now: {} keys that were left in it are removed",
                removed.keys()
            );
            reclaimer.free(removed);
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::topology::{
        AbortReason, Address, Grant, GroupId, Joiner, ProcessId, Role, StorageId, TopologyChange,
    };
    use nuthatch_engine::{EngineOptions, NoEffects};
    use nuthatch_proto::command_table::DataCommand;
    use nuthatch_proto::ids::LogIndex;
    use nuthatch_proto::resp::args::OwnedArgs;
    use nuthatch_proto::resp::{Protocol, ReplyWriter};

    use super::*;

    const KEYS: usize = 100;

    fn joiner(number: u8, slots: Vec<SlotRange>) -> Joiner {
        Joiner {
            id: NodeId([number; 20]),
            shard: ShardId([number; 20]),
            storage: StorageId([number; 16]),
            process: ProcessId([number; 16]),
            address: Address { host: "h".to_owned(), port: 1, bus_port: 2, hostname: String::new() },
            slots,
        }
    }

    /// Node 1 with all slots, and node 2 with none.
    fn two_nodes() -> Topology {
        let one = Topology::singleton(GroupId([1; 16]), LogIndex(1), joiner(1, vec![SlotRange::ALL]));
        let join = TopologyChange::Join { joiner: joiner(2, Vec::new()), role: Role::Watcher };
        one.apply(LogIndex(2), &join).expect("it is new")
    }

    fn after(topology: &Topology, change: TopologyChange) -> Topology {
        topology.apply(LogIndex(topology.applied().0 + 1), &change).expect("it is legal")
    }

    /// What the driver does when that topology comes.
    fn publish(gates: &mut Gates, topology: &Topology) {
        let standing = Standing::new(topology, NodeId([1; 20]), ProcessId([1; 16]), false);
        let topology = Arc::new(topology.clone());
        gates.shut_lost(&topology, &standing);
        gates.open_gained(&topology, &standing);
    }

    fn fill(engine: &Engine) {
        let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
        let mut context = Context::new(clock::now(), &NoEffects, &mut stats, &mut rng);
        for number in 0..KEYS {
            let key = format!("{{t}}{number}");
            let args = OwnedArgs::from_iter([&b"SET"[..], key.as_bytes(), b"v"]);
            let mut out = Vec::new();
            let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
            let slot = Slot::of_key(key.as_bytes());
            let done = engine.execute(&mut context, 0, DataCommand::Set, args.as_args(), slot, &mut reply);
            assert_eq!((done, &out[..]), (Ok(()), &b"+OK\r\n"[..]));
        }
    }

    #[test]
    fn the_keys_of_a_slot_that_moved_are_gone_at_once_and_do_not_come_back_with_it() {
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let mut gates = Gates::new(Arc::clone(&engine), Arc::default(), Arc::new(Replication::new().0))
            .expect("a thread");
        let mut topology = two_nodes();
        publish(&mut gates, &topology);
        fill(&engine);
        let slot = Slot::of_key(b"{t}");
        let count = || engine.count_keys_in_slot(0, slot);
        let (one, two) = (NodeId([1; 20]), NodeId([2; 20]));
        let give = |node, from| TopologyChange::SetSlotNode { slot, node, expected: Some(ShardId(from)) };

        // Nobody's for a while: the keys are still what they were.
        let ranges = vec![SlotRange::single(slot)];
        let nobodys = after(&topology, TopologyChange::DelSlots { node: one, ranges: ranges.clone() });
        publish(&mut gates, &nobodys);
        assert_eq!((count(), gates.has_served(slot)), (KEYS, true));
        topology = after(&nobodys, TopologyChange::AddSlots { node: one, ranges });
        publish(&mut gates, &topology);
        assert_eq!(count(), KEYS);

        topology = after(&topology, give(two, [1; 20]));
        publish(&mut gates, &topology);
        assert_eq!((count(), gates.has_served(slot)), (0, false));
        topology = after(&topology, give(one, [2; 20]));
        publish(&mut gates, &topology);
        assert_eq!(count(), 0, "what another node may have changed meanwhile");
    }

    #[test]
    fn a_slot_that_moves_is_shut_until_it_is_decided_and_kept_until_it_is_safe() {
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let mut gates = Gates::new(Arc::clone(&engine), Arc::default(), Arc::new(Replication::new().0))
            .expect("a thread");
        let start = |topology: &Topology, from, to| {
            let slots = vec![SlotRange::single(Slot::of_key(b"{t}"))];
            after(topology, TopologyChange::StartMigration { slots, from, to })
        };
        let (one, two) = (NodeId([1; 20]), NodeId([2; 20]));
        let last = |topology: &Topology| topology.migrations().last().expect("there is one").clone();
        publish(&mut gates, &two_nodes());
        fill(&engine);
        let (slot, count) = (Slot::of_key(b"{t}"), || engine.count_keys_in_slot(0, Slot::of_key(b"{t}")));

        let begun = start(&two_nodes(), one, two);
        let id = last(&begun).id;
        assert_eq!(gates.part_with(&begun, id), Some(true));
        publish(&mut gates, &begun);
        assert!(!engine.serves(slot), "it is not decided");
        let aborted = after(&begun, TopologyChange::AbortMigration { id, reason: AbortReason::Cancelled });
        publish(&mut gates, &aborted);
        assert!(engine.serves(slot) && gates.part_with(&aborted, id) == Some(false) && count() == KEYS);

        let begun = start(&aborted, one, two);
        let Migration { id, from_epoch, to_epoch, .. } = last(&begun);
        assert_eq!(gates.part_with(&begun, id), Some(true));
        let committed = after(&begun, TopologyChange::CommitMigration { id, from_epoch, to_epoch });
        publish(&mut gates, &committed);
        assert_eq!((engine.serves(slot), count()), (false, KEYS));
        publish(&mut gates, &after(&committed, TopologyChange::FinishMigration { id }));
        assert_eq!((engine.serves(slot), count()), (false, 0));
    }

    #[test]
    fn a_primary_that_becomes_a_replica_keeps_its_copy_behind_shut_gates() {
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let replication = Arc::new(Replication::new().0);
        let mut gates =
            Gates::new(Arc::clone(&engine), Arc::default(), Arc::clone(&replication)).expect("a thread");
        let (one, two) = (NodeId([1; 20]), NodeId([2; 20]));
        let topology = after(&two_nodes(), TopologyChange::Replicate { node: two, primary: one });
        let slot = Slot::of_key(b"{t}");
        publish(&mut gates, &topology);
        assert!(!gates.states[slot.index()].open, "it is granted the slot and does not serve yet");
        replication.set_ready(topology.owner(slot).map(|shard| shard.epoch));
        publish(&mut gates, &topology);
        fill(&engine);

        let shard = topology.owner(slot).expect("it has one").clone();
        let (id, epoch, isr_version, by) = (shard.id, shard.epoch, shard.isr_version, shard.primary);
        let member = Grant { node: two, incarnation: topology.node(two).expect("a member").incarnation };
        let grown = after(&topology, TopologyChange::GrowIsr { shard: id, epoch, isr_version, by, member });
        let promote = TopologyChange::Promote { shard: id, epoch, primary: member, fenced: vec![by] };
        let promoted = after(&grown, promote);
        publish(&mut gates, &promoted);
        assert_eq!(engine.count_keys_in_slot(0, slot), KEYS);
        assert!(!gates.states[slot.index()].open);
        replication.set_ready(promoted.owner(slot).map(|shard| shard.epoch));
        publish(&mut gates, &promoted);
        assert!(gates.states[slot.index()].open, "its readers are let in when it is a copy");
        assert_eq!(engine.count_keys_in_slot(0, slot), KEYS);
    }

    /// Gates that have served keys of the slot of `{t}`, and the topology in which it is about to move to node 2.
    fn about_to_move() -> (Arc<Engine>, Gates, Topology) {
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let mut gates = Gates::new(Arc::clone(&engine), Arc::default(), Arc::new(Replication::new().0))
            .expect("a thread");
        publish(&mut gates, &two_nodes());
        fill(&engine);
        let begun = start(&two_nodes(), 1, 2);
        publish(&mut gates, &begun);
        (engine, gates, begun)
    }

    fn start(topology: &Topology, from: u8, to: u8) -> Topology {
        let (slots, from, to) =
            (vec![SlotRange::single(Slot::of_key(b"{t}"))], NodeId([from; 20]), NodeId([to; 20]));
        after(topology, TopologyChange::StartMigration { slots, from, to })
    }

    fn last(topology: &Topology) -> &Migration {
        topology.migrations().last().expect("one has begun")
    }

    fn commit(begun: &Topology) -> Topology {
        let &Migration { id, from_epoch, to_epoch, .. } = last(begun);
        after(begun, TopologyChange::CommitMigration { id, from_epoch, to_epoch })
    }

    #[test]
    fn a_kept_copy_is_dropped_by_who_next_sees_its_slot_without_an_owner_or_as_its_own() {
        // Who has not parted with it is the successor of the one who has.
        let sights = [(true, true), (true, false), (false, true)];
        for ((parts, sees_commit), comes_back) in
            sights.into_iter().flat_map(|one| [(one, false), (one, true)])
        {
            let (engine, mut gates, begun) = about_to_move();
            let (slot, id, committed) = (Slot::of_key(b"{t}"), last(&begun).id, commit(&begun));
            if parts {
                assert_eq!(gates.part_with(&begun, id), Some(true));
            }
            if sees_commit {
                engine.set_passive(!parts);
                publish(&mut gates, &committed);
                // Who takes over sees no new topology for it.
                engine.set_passive(false);
                let standing = Standing::new(&committed, NodeId([1; 20]), ProcessId([1; 16]), false);
                gates.open_gained(&Arc::new(committed.clone()), &standing);
            }
            assert_eq!(engine.count_keys_in_slot(0, slot), KEYS);
            let ranges = vec![SlotRange::single(slot)];
            let finished = after(&committed, TopologyChange::FinishMigration { id });
            let mut next =
                after(&finished, TopologyChange::DelSlots { node: NodeId([2; 20]), ranges: ranges.clone() });
            if comes_back {
                next = after(&next, TopologyChange::AddSlots { node: NodeId([1; 20]), ranges });
            }
            publish(&mut gates, &next);
            let found = (engine.count_keys_in_slot(0, slot), engine.serves(slot));
            assert_eq!(found, (0, comes_back), "{parts} {sees_commit} {comes_back}");
        }
    }

    #[test]
    fn what_moves_back_is_not_taken_for_the_kept_copy() {
        let (engine, mut gates, begun) = about_to_move();
        assert_eq!(gates.part_with(&begun, last(&begun).id), Some(true));
        let committed = commit(&begun);
        let back = start(&committed, 2, 1);
        // What lies in the slot stands for what the migration has brought.
        for topology in [&committed, &back, &commit(&back)] {
            publish(&mut gates, topology);
        }
        let slot = Slot::of_key(b"{t}");
        assert_eq!((engine.count_keys_in_slot(0, slot), engine.serves(slot)), (KEYS, true));
    }
}
