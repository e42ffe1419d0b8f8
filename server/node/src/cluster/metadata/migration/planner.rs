//! Has slots move as the planner says (`nuthatch_cluster::rebalance`), while this node leads the metadata group.
//!
//! Who moves slots by itself must not do so while administrators are at work: a node that has just come may be about to copy
//! another one, and slots that nobody owns may be about to be given out. So nothing is begun before the members and the shares
//! have been as they are for [`QUIET`].
//!
//! Invariant: it knows nothing that the next leader would miss; what it proposes is checked when it is applied.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nuthatch_cluster::metadata::pacing::batch_ms;
use nuthatch_cluster::placement::{REPLICAS, form_single_shard};
use nuthatch_cluster::rebalance::{self, AUTOMATIC, Order, Scope, Unit};
use nuthatch_cluster::topology::{Layout, Migration, Property, Topology, TopologyChange};
use nuthatch_proto::ids::{NodeId, ShardId};
use nuthatch_proto::slot::SLOT_COUNT;
use tokio::time::sleep;

use super::units::SlotSizes;
use crate::cluster::metadata::propose::Proposer;
use crate::cluster::metadata::{Shared, View, placement};
use crate::sys::clock;

/// How long members must have been as they are.
const QUIET: Duration = Duration::from_secs(2);

/// How long slots must have had no owner before they are given out.
const ABANDONED: Duration = Duration::from_secs(5);

/// How often to look while something waits for its time.
const PAUSE: Duration = Duration::from_millis(500);

/// How long after news to look: planning takes a millisecond of the thread that has to pass that news on, and every slot that changes
/// hands is news.
const SPACING: Duration = Duration::from_millis(50);

/// How many replicas are assigned at once, or a twelfth of the nodes. Each starts a resync, and then a change of the topology.
const RESYNCS: usize = 16;

/// Since when the cluster has been as it is.
struct Quiet {
    members: Vec<(ShardId, NodeId)>,
    assigned: usize,
    members_since: Instant,
    slots_since: Instant,
}

impl Quiet {
    fn new() -> Self {
        let now = clock::monotonic();
        Self { members: Vec::new(), assigned: 0, members_since: now, slots_since: now }
    }

    fn look(&mut self, topology: &Topology) {
        let now = clock::monotonic();
        let members = topology.shards().iter().flat_map(|shard| shard.members().map(|node| (shard.id, node)));
        if !members.clone().eq(self.members.iter().copied()) {
            self.members = members.collect();
            (self.members_since, self.slots_since) = (now, now);
        }
        if topology.assigned() != self.assigned {
            (self.assigned, self.slots_since) = (topology.assigned(), now);
        }
    }
}

/// Plans for as long as the process lives.
pub(crate) async fn plan(shared: Arc<Shared>) {
    let mut views = shared.views.subscribe();
    let mut quiet = Quiet::new();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let (missing, mut is_settled) = (shared.members.presence.missing(), false);
        if view.leads && !view.joining {
            quiet.look(&view.topology);
            if quiet.members_since.elapsed() >= QUIET || is_told_to_form(&view.topology) {
                is_settled = go_on(&shared, &view, &quiet).await;
            }
        } else {
            shared.views.until_leader().await;
            quiet = Quiet::new();
        }
        let presence_changed = async {
            while shared.members.presence.missing() == missing {
                shared.members.probes.next_turn().await;
            }
        };
        tokio::select! {
            _ = views.changed() => {}
            () = presence_changed => {}
            () = sleep(PAUSE), if !is_settled => {}
        }
        sleep(SPACING.max(Duration::from_millis(batch_ms(view.topology.nodes().len()) / 4))).await;
    }
}

/// An operator has set the number of replicas of a new cluster and asked for its slots, so there is nothing to wait for.
fn is_told_to_form(topology: &Topology) -> bool {
    topology.assigned() == 0
        && topology.setting(REPLICAS).is_some()
        && Order::agreed(topology) == Some(Order::Once)
}

/// Takes the next step. Returns whether there is none, and time alone will bring none.
async fn go_on(shared: &Shared, view: &View, quiet: &Quiet) -> bool {
    if view.topology.layout() == Layout::Single {
        let changes = form_single_shard(&view.topology, |node| !shared.members.presence.is_missing(node));
        if !changes.is_empty() && !view.is_alone() {
            propose(&shared.proposer, changes, "form the single shard").await;
            return false;
        }
        return true;
    }
    let mut replicas = placement::missing_replicas(shared, view);
    replicas.truncate(RESYNCS.max(view.topology.nodes().len() / 12));
    if !replicas.is_empty() {
        propose(&shared.proposer, replicas, "assign replicas").await;
        return false;
    }
    let topology = &view.topology;
    let automatic = topology.setting(AUTOMATIC) == Some("yes");
    let unowned = topology.assigned() < usize::from(SLOT_COUNT);
    let is_once = Order::agreed(topology) == Some(Order::Once);
    // Slots that were taken from a node may have keys there still; a cluster without any has none.
    if (automatic && unowned && quiet.slots_since.elapsed() >= ABANDONED)
        || (is_once && topology.assigned() == 0)
    {
        propose(&shared.proposer, vec![TopologyChange::AssignByRing], "assign unowned slots").await;
        return false;
    }
    let scope = Scope::agreed(topology);
    let ended = |id| shared.migrations.get(id).changed.0;
    let units = rebalance::resumed(topology, clock::now().0, ended);
    let mut will_retry = !rebalance::resumed(topology, u64::MAX, ended).is_empty();
    if !units.is_empty() {
        start_all(&shared.proposer, topology, &units).await;
        return false;
    }
    let plan =
        |topology: &Topology| rebalance::next(topology, Scope::agreed(topology), clock::now().0, ended);
    let step = plan(topology);
    will_retry |= step.again.is_some();
    if !step.begin.is_empty() {
        let sizes = SlotSizes::ask(&shared.members, &step.begin).await;
        // An operator may have stopped the rebalance meanwhile.
        let latest = Arc::clone(&shared.view().topology);
        let units = if latest.changed() == topology.changed() { step.begin } else { plan(&latest).begin };
        start_all(&shared.proposer, &latest, &sizes.merge(units)).await;
        return false;
    }
    let is_done = || {
        rebalance::goal(topology, scope).is_empty()
            && !topology.migrations().iter().any(Migration::is_syncing)
    };
    if is_once && is_done() {
        let finish = TopologyChange::Set(Property::RebalanceOrder(None));
        propose(&shared.proposer, vec![finish], "finish rebalancing").await;
    }
    !(will_retry || is_once || (automatic && unowned))
}

async fn start_all(proposer: &Proposer, topology: &Topology, units: &[Unit]) {
    let changes: Vec<_> = units.iter().filter_map(|unit| start(topology, unit)).collect();
    if !changes.is_empty() {
        propose(proposer, changes, "start migrations").await;
    }
}

/// The change that begins a unit.
pub(crate) fn start(topology: &Topology, unit: &Unit) -> Option<TopologyChange> {
    let primary = |id| topology.shard(id).map(|shard| shard.primary.node);
    let (from, to) = (primary(unit.from)?, primary(unit.to)?);
    Some(TopologyChange::StartMigration { slots: unit.slots.clone(), from, to })
}

async fn propose(proposer: &Proposer, changes: Vec<TopologyChange>, what: &str) {
    if let Err(error) = proposer.propose(changes).await {
        // It is planned anew, from what is so then.
        tracing::debug!(action = %what, %error, "Rebalancing proposal failed");
    }
}
