//! One cluster: its metadata log, its shards, and one migration at a time.

use std::ops::Range;
use std::rc::Rc;

use nuthatch_cluster::standby::Primary;
use nuthatch_cluster::standby::checkpoint::Note;
use nuthatch_cluster::standby::frame::Map;
use nuthatch_cluster::standby::pair::Pair;
use nuthatch_cluster::topology::{
    GroupId, Migration, MigrationId, Outcome, Proposal, ProposalId, RESTART_EMPTY, Role, SlotRange, Topology,
    TopologyChange,
};
use nuthatch_proto::ids::LogIndex;
use nuthatch_proto::slot::Slot;

use super::options::Mistake;
use super::shard::Shard;
use super::slots;
use crate::shard_sim::metadata::{joiner, node_id, registration};

/// A topology, and what is slow to derive from it.
pub(super) struct View {
    pub(super) topology: Topology,
    pub(super) pair: Pair,
    pub(super) map: Map,
    pub(super) moving: Option<(MigrationId, Slot)>,
}

impl View {
    fn new(topology: Topology, same_map: Option<Map>) -> Rc<Self> {
        let moving = topology.migrations().last().filter(|last| last.is_syncing());
        let moving = moving.map(|migration| (migration.id, migration.slots[0].first()));
        Rc::new(Self {
            pair: topology.pair(),
            map: same_map.unwrap_or_else(|| Map::new(&topology, false)),
            moving,
            topology,
        })
    }
}

/// How far a migration is, and the offset that must commit before its next step.
enum Stage {
    Started,
    Copied,
    Shut(Note, u64),
    Sent(u64),
}

pub(super) struct Cluster {
    /// The topology after each entry.
    views: Vec<Rc<View>>,
    pub(super) shards: Vec<Shard>,
    first_node: usize,
    stage: Stage,
}

impl Cluster {
    pub(super) fn new(nodes: Range<usize>, mistake: Option<Mistake>) -> Self {
        let member = |node: usize| {
            let owned = slots().filter(|slot| slot.index() % nodes.len() == node - nodes.start);
            joiner(node, SlotRange::collapse(owned))
        };
        let founded = Topology::singleton(GroupId([nodes.end as u8; 16]), LogIndex(1), member(nodes.start));
        let views = vec![View::new(founded, None)];
        let mut cluster = Self { views, shards: Vec::new(), first_node: nodes.start, stage: Stage::Started };
        for node in nodes.clone().skip(1) {
            assert!(cluster.propose(TopologyChange::Join { joiner: member(node), role: Role::Watcher }));
        }
        assert!(
            cluster.propose(TopologyChange::Config { key: RESTART_EMPTY.into(), value: Some("yes".into()) })
        );
        cluster.shards = nodes
            .clone()
            .map(|node| Shard::new(member(node).shard, Rc::clone(cluster.view()), mistake))
            .collect();
        cluster
    }

    pub(super) fn view(&self) -> &Rc<View> {
        &self.views[self.views.len() - 1]
    }

    pub(super) fn owner(&self, slot: Slot) -> &Shard {
        let id = self.view().topology.owner(slot).map(|owner| owner.id);
        self.shards.iter().find(|shard| Some(shard.id) == id).expect("every slot has an owner")
    }

    /// Returns whether the change was applied.
    pub(super) fn propose(&mut self, change: TopologyChange) -> bool {
        let moves_slots =
            matches!(change, TopologyChange::Join { .. } | TopologyChange::CommitMigration { .. });
        let same_map = (!moves_slots).then(|| self.view().map.clone());
        let seq = self.views.len() as u64 + 1;
        let proposal =
            Proposal { id: ProposalId { node: node_id(self.first_node), seq }, changes: vec![change] };
        let (next, outcome) = self.view().topology.apply_proposal(LogIndex(seq), &proposal);
        self.views.push(View::new(next, same_map));
        matches!(outcome, Outcome::Applied(_))
    }

    /// A primary applies up to `count` more entries.
    pub(super) fn learn(&mut self, shard: usize, count: usize) {
        let view = &mut self.shards[shard].view;
        let applied = (view.topology.applied().0 as usize).saturating_add(count).min(self.views.len());
        *view = Rc::clone(&self.views[applied - 1]);
    }

    /// Commits a new epoch, which aborts the shard's migration. The caller decides which data survives.
    pub(super) fn replace_primary(&mut self, shard: usize) -> &mut Shard {
        assert!(self.propose(registration(self.first_node + shard, 8 + self.views.len() as u64)));
        self.learn(shard, usize::MAX);
        &mut self.shards[shard]
    }

    pub(super) fn start_migration(&mut self, slot: Slot, target: usize) {
        let from = self.view().topology.owner(slot).expect("every slot has an owner").primary.node;
        let to = node_id(self.first_node + target);
        if self.view().moving.is_none() && from != to {
            assert!(self.propose(TopologyChange::StartMigration {
                slots: vec![SlotRange::single(slot)],
                from,
                to
            }));
            self.stage = Stage::Started;
        }
    }

    /// Takes the migration's next step, and returns the slot if that was its commit. A node does not wait for its seal
    /// to commit, so a failover at that moment costs a copy; `awaits_seal` leaves that case out.
    pub(super) fn migrate(&mut self, awaits_seal: bool) -> Option<Slot> {
        let (id, slot) = self.view().moving?;
        let &Migration { from, to, from_epoch, to_epoch, .. } = self.view().topology.migration(id)?;
        let [from, to] = [from, to].map(|side| {
            self.shards.iter().position(|shard| shard.id == side && shard.view.moving == Some((id, slot)))
        });
        let [source, target] = self.shards.get_disjoint_mut([from?, to?]).ok()?;
        let mut copy = target.flushes(&[slot]);
        copy.extend(source.keys(slot).iter().map(|&number| (slot, Some(number))));
        self.stage = match &self.stage {
            Stage::Started => {
                target.append(target.live.table.removal(&[slot]), copy);
                Stage::Copied
            }
            Stage::Copied => {
                source.shut = Some(id);
                let note = source
                    .with_log(|source, log| Note::for_handover(&source.view.pair, source, &[slot], log));
                Stage::Shut(note, source.end())
            }
            Stage::Shut(note, end) if !awaits_seal || source.committed.end >= *end => {
                target.append(Note::default(), copy);
                target.append(note.clone(), Vec::new());
                Stage::Sent(target.end())
            }
            Stage::Sent(end) if target.committed.end >= *end => {
                target.stored = *end;
                return self
                    .propose(TopologyChange::CommitMigration { id, from_epoch, to_epoch })
                    .then_some(slot);
            }
            Stage::Shut(..) | Stage::Sent(_) => return None,
        };
        None
    }
}
