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

mod moving;

use std::io;
use std::sync::Arc;

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::routing::Standing;
use nuthatch_cluster::topology::{Holding, Layout, MigrationId, Shard, SlotRange, Topology};
use nuthatch_engine::{Context, Engine, Gate, Removed, Rng, Seat, Stats};
use nuthatch_proto::ids::{Epoch, NodeId, ShardId};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::reclaim::Reclaimer;
use crate::cluster::shard::Replication;
use crate::effects::{Departures, Effects};
use crate::sys::clock;
use crate::sys::mutation::is_broken;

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
    /// It has moved away from this shard: what lies here is old, even if the next topology that is seen shows no owner, or this one again.
    ceded: bool,
}

/// Which gates are open.
pub(crate) struct Gates {
    engine: Arc<Engine>,
    effects: Arc<Effects>,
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
    /// Shuts all gates: a process that has just started owns nothing. `effects` hears of keys that come and go with their
    /// slot. An error is the system's refusal of a thread.
    pub(crate) fn new(
        engine: Arc<Engine>,
        effects: Arc<Effects>,
        replication: Arc<Replication>,
    ) -> io::Result<Self> {
        Slot::all().for_each(|slot| engine.set_gate(slot, Gate::Shut));
        let states = vec![State::default(); usize::from(SLOT_COUNT)].into();
        let seat = engine.seat();
        Ok(Self {
            engine,
            departures: Departures::new(Arc::clone(&effects)),
            effects,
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
            // As of `look`: a promotion in the middle of a pass must not open only the remaining gates.
            true => {
                ready || (shard.replicas.is_empty() && self.seen.as_ref().is_some_and(|seen| !seen.passive))
            }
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

    /// Whether this node is to serve the slots of its shard, and has not opened their gates yet.
    pub(crate) fn is_awaited(&self, topology: &Topology, standing: &Standing) -> bool {
        let shard = standing.grant().and_then(|grant| {
            // In the single layout, the readers of a replica cannot be redirected meanwhile.
            let has_readers =
                |shard: &Shard| topology.layout() == Layout::Single && shard.has_replica(grant.node);
            topology
                .shard_of(grant.node)
                .filter(|shard| (shard.is_served_by(grant) || has_readers(shard)) && !shard.is_offline())
        });
        shard.is_some_and(|shard| {
            let opened = self.opened == Some((shard.id, shard.epoch));
            let is_late = !shard.replicas.is_empty() || self.opened.is_none();
            !opened && is_late && topology.has_slots(shard.id)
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
        self.note_ceded(topology, mine);
        for &slot in &self.due {
            let stays = self.may_open(topology, standing, slot, ready);
            // Whatever came back with its keys was seen arriving, by one who has been the primary all the time.
            let is_stale = self.has_reigned(topology, slot) && self.states[slot.index()].ceded;
            let state = &mut self.states[slot.index()];
            if (state.open || state.used) && (!stays || is_stale) {
                // A standby's batch checks the gates once, under this lock.
                let _staging = self.effects.is_paired().then(|| self.effects.log.staging.lock());
                let _turn = self.seat.turn();
                self.engine.set_gate(slot, Gate::Shut);
                state.open = false;
                state.deserted = true;
                let of_shard = || mine.map(|shard| topology.holdings(shard)).unwrap_or_default();
                let holdings = holdings.get_or_insert_with(of_shard);
                let told = holdings.get(slot.index()).copied().unwrap_or(Holding::Unowned);
                if self.engine.is_passive() {
                    // It may take over when the slot has no owner any more.
                    state.ceded = match told {
                        Holding::Kept | Holding::Nothing => true,
                        Holding::Unowned => state.ceded,
                        Holding::Own | Holding::Arriving => false,
                    };
                }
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
                    // Redis replicas need the names of the keys. The migrations' sweep removes them afterwards.
                    Holding::Nothing if !is_old && self.effects.feed.covers(slot) => {
                        state.ceded = true;
                        true
                    }
                    Holding::Nothing => {
                        sweep(&self.engine, &self.departures, &self.reclaimer, slot);
                        false
                    }
                };
            }
        }
        debug_assert!(
            self.are_only_own_open(topology, standing) || is_broken(Mutation::OwnTimer),
            "a gate is open only on the owner's current incarnation and its replicas"
        );
    }

    /// Whether all open gates are of slots that this incarnation serves or copies. It checks the slots that are not due, too.
    fn are_only_own_open(&self, topology: &Topology, standing: &Standing) -> bool {
        let own = standing.grant().and_then(|grant| {
            let shard = topology.shard_of(grant.node)?;
            (shard.is_served_by(grant) || shard.has_replica(grant.node)).then_some(shard.id)
        });
        let is_own = |slot| topology.owner(slot).is_some_and(|shard| Some(shard.id) == own);
        Slot::all().all(|slot| !self.states[slot.index()].open || is_own(slot))
    }

    /// Opens the gates of slots that are this node's in that topology, and sends away the clients that wait in slots
    /// which are not, or in any if no keys are served at all now: after it was published.
    pub(crate) fn open_gained(&mut self, topology: &Arc<Topology>, standing: &Standing) {
        let ready = self.look(topology, standing);
        self.forget_decided(topology);
        let ceased = std::mem::replace(&mut self.serves, standing.serves()) && !standing.serves();
        // Redis replicas must not go on following a node that has stopped serving its shard.
        let mut misleads = false;
        let mine = topology.node(standing.me()).map(|node| node.shard);
        for slot in std::mem::take(&mut self.due) {
            let may_open = self.may_open(topology, standing, slot, ready);
            let is_followed = |slot| self.effects.feed.is_on() && self.engine.count_slot(slot, || ()).0 > 0;
            let state = &mut self.states[slot.index()];
            if !state.open && !state.held && !state.leaving && may_open {
                self.opened = topology.owner(slot).map(|shard| (shard.id, shard.epoch));
                *state = State { open: true, used: true, ceded: false, ..*state };
                let _turn = self.seat.turn();
                self.engine.set_gate(slot, Gate::Open);
            }
            let deserted = std::mem::take(&mut state.deserted) && !state.open;
            misleads |= deserted
                && topology.owner(slot).is_some_and(|shard| Some(shard.id) == mine)
                && is_followed(slot);
            if deserted || (ceased && state.open) {
                self.engine.dismiss(slot);
            }
        }
        if misleads {
            self.effects.feed.dismiss();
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
        self.engine.used_databases().all(|db| self.engine.count_keys_in_slot(db, slot) == 0)
    }

    /// The proposal has an outcome: the gate follows the topology again, with [`Gates::open_gained`].
    pub(crate) fn release(&mut self, slot: Slot) {
        self.states[slot.index()].held = false;
        self.due.push(slot);
    }
}

/// Removes the keys of a slot whose gate is shut.
fn sweep(engine: &Engine, departures: &Departures, reclaimer: &Reclaimer<Removed>, slot: Slot) {
    debug_assert!(!engine.is_open(slot), "a slot is discarded only behind a shut gate");
    departures.begin(engine, slot);
    let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
    let mut context = Context::new(clock::now(), departures, &mut stats, &mut rng);
    for db in engine.used_databases() {
        if let Some(removed) = engine.flush_slot(&mut context, db, slot) {
            tracing::debug!(%slot, keys = removed.keys(), "Deleted the keys of a slot that another node now owns");
            reclaimer.free(removed);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use nuthatch_cluster::topology::{
        Address, Grant, GroupId, Joiner, ProcessId, Role, StorageId, TopologyChange,
    };
    use nuthatch_engine::{EngineOptions, NoEffects};
    use nuthatch_proto::command_table::DataCommand;
    use nuthatch_proto::ids::LogIndex;
    use nuthatch_proto::resp::args::OwnedArgs;
    use nuthatch_proto::resp::{Protocol, ReplyWriter};

    use super::*;

    pub(super) const KEYS: usize = 100;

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
    pub(crate) fn two_nodes() -> Topology {
        let one = Topology::singleton(GroupId([1; 16]), LogIndex(1), joiner(1, vec![SlotRange::ALL]));
        let join = TopologyChange::Join { joiner: joiner(2, Vec::new()), role: Role::Watcher };
        one.apply(LogIndex(2), &join).expect("it is new")
    }

    pub(crate) fn after(topology: &Topology, change: TopologyChange) -> Topology {
        topology.apply(LogIndex(topology.applied().0 + 1), &change).expect("it is legal")
    }

    /// What the driver does when that topology comes.
    pub(super) fn publish(gates: &mut Gates, topology: &Topology) {
        let standing = Standing::new(topology, NodeId([1; 20]), ProcessId([1; 16]), false);
        let topology = Arc::new(topology.clone());
        gates.shut_lost(&topology, &standing);
        gates.open_gained(&topology, &standing);
    }

    pub(super) fn fill(engine: &Engine) {
        let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
        let mut context = Context::new(clock::now(), &NoEffects, &mut stats, &mut rng);
        for number in 0..KEYS {
            let key = format!("{{t}}{number}");
            let args = OwnedArgs::from_iter([&b"SET"[..], key.as_bytes(), b"v"]);
            let mut out = Vec::new();
            let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
            let slot = Slot::of_key(key.as_bytes());
            let done = engine.execute(&mut context, 0, DataCommand::Set, args.as_args(), slot, &mut reply);
            assert_eq!((done.is_ok(), &out[..]), (true, &b"+OK\r\n"[..]));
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
    #[cfg(debug_assertions)]
    #[should_panic(expected = "a gate is open only")]
    fn an_open_gate_of_another_shards_slot_is_caught() {
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let mut gates = Gates::new(engine, Arc::default(), Arc::new(Replication::new().0)).expect("a thread");
        let slot = Slot::of_key(b"{t}");
        let give =
            TopologyChange::SetSlotNode { slot, node: NodeId([2; 20]), expected: Some(ShardId([1; 20])) };
        let topology = after(&two_nodes(), give);
        publish(&mut gates, &topology);
        // The first pass made the node ready, so the second still visits every slot.
        publish(&mut gates, &topology);
        gates.states[slot.index()].open = true;
        publish(&mut gates, &topology);
    }

    #[test]
    fn a_promotion_during_a_pass_takes_effect_with_the_next_pass() {
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let mut gates = Gates::new(Arc::clone(&engine), Arc::default(), Arc::new(Replication::new().0))
            .expect("a thread");
        let topology = Arc::new(two_nodes());
        let standing = Standing::new(&topology, NodeId([1; 20]), ProcessId([1; 16]), false);
        engine.set_passive(true);
        let ready = gates.look(&topology, &standing);
        engine.set_passive(false);
        assert!(!gates.may_open(&topology, &standing, SlotRange::ALL.last(), ready));
        gates.open_gained(&topology, &standing);
        assert!(Slot::all().all(|slot| engine.serves(slot)));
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
}
