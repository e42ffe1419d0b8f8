//! The CLUSTER commands: from a client's words to a reading of the topology or a proposal to the metadata group.
//!
//! Readings are answered at once from the newest view ([`read`]). Changes are proposed and answered when they are applied
//! on this node ([`change`]), so that whoever reads here, or asks another node next, finds them made. What is already so
//! is answered OK without a proposal, because tools repeat themselves.
//!
//! What it is not: it decides nothing about the cluster (the topology does) and draws no view of it (`views` does).
//! Words and order of the errors are Redis's.

mod membership;
mod metadata;
mod migrations;
mod node;
mod recover;
pub(crate) mod settings;
mod shares;
mod slot_stats;
mod slots;
mod standby;
mod together;
mod words;

use nuthatch_cluster::topology::TopologyChange;
use nuthatch_cluster::views;
use nuthatch_engine::Report;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

pub(super) use self::together::exec;
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::proxy_only;
use crate::state::Node;

/// What a CLUSTER command is run with.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) handle: &'a MetadataHandle,
    pub(crate) node: &'a Node,
    /// The whole request.
    pub(crate) args: Args<'a>,
    /// The selected database.
    pub(crate) db: usize,
    pub(crate) report: &'a Report<'a>,
}

impl Call<'_> {
    /// The keys of a slot in all databases.
    fn count_keys(&self, slot: Slot) -> usize {
        self.node.engine.count_slot(slot, || ()).0
    }
}

/// The error's text for the client, its code first.
pub(crate) type Refusal = String;

/// A command that is answered from what this node has; each is the CLUSTER command of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Query {
    BumpEpoch,
    CountFailureReports,
    CountKeysInSlot,
    GetKeysInSlot,
    GetSlotMigrations,
    Info,
    KeySlot,
    Links,
    MyId,
    MyShardId,
    Nodes,
    Replicas,
    SaveConfig,
    SetConfigEpoch,
    Shards,
    SlotStats,
    Slots,
}

/// A command that changes the cluster, or waits for a change; each is the CLUSTER command of its name, but CONFIG SET and DEBUG
/// METADATA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    AcceptCopy,
    AddSlots,
    AddSlotsRange,
    CancelSlotMigrations,
    ConfigSet,
    DebugMetadata,
    DelSlots,
    DelSlotsRange,
    Failover,
    FlushSlots,
    ForceEmpty,
    Forget,
    /// Of a slot that is moving.
    GetKeysInSlot,
    Meet,
    MigrateSlots,
    Node,
    Rebalance,
    Recover,
    Replicate,
    Reset,
    SetSlot,
    Standby,
    Unset,
}

/// Answers at once.
pub(crate) fn read(query: Query, call: Call<'_>, is_tls: bool, reply: &mut ReplyWriter<'_>) {
    let view = call.handle.view();
    let (topology, args) = (&view.topology, call.args);
    if matches!(
        query,
        Query::Nodes | Query::Shards | Query::Replicas | Query::Links | Query::CountFailureReports
    ) {
        call.handle.shared.members.probes.refresh();
    }
    let observed = || call.handle.observed(&view);
    let shown = || topology.with_client_ports(is_tls);
    let endpoint_type = || call.node.config.settings().cluster.endpoint_type;
    let answer = match query {
        Query::BumpEpoch => membership::bump_epoch(&view, reply),
        Query::CountFailureReports => membership::failure_reports(&call, &view, reply),
        Query::CountKeysInSlot => slots::count_keys(&call, reply),
        Query::GetKeysInSlot => slots::get_keys(&call, reply),
        Query::GetSlotMigrations => return migrations::show(&call, reply),
        Query::SlotStats => slot_stats::show(&call, reply),
        Query::SetConfigEpoch => membership::set_config_epoch(args, &view, reply),
        Query::Info => return views::info(topology, &observed(), reply),
        Query::KeySlot => return reply.integer(Slot::of_key(args.at(2)).number().into()),
        Query::Links => return views::links(topology, &observed(), reply),
        Query::MyId => return views::my_id(&observed(), reply),
        Query::MyShardId => return views::my_shard_id(topology, &observed(), reply),
        Query::Nodes => return views::nodes(&shown(), &observed(), reply),
        Query::Replicas => return views::replicas(&shown(), &observed(), args.at(2), reply),
        // What was agreed is on the disk before anybody hears of it.
        Query::SaveConfig => return reply.ok(),
        Query::Shards => return views::shards_with(topology, &observed(), endpoint_type(), reply),
        Query::Slots => return views::slots_with(&shown(), endpoint_type(), reply),
    };
    if let Err(refusal) = answer {
        reply.error(&refusal);
    }
}

/// Changes the cluster, and answers when the change is applied here.
pub(crate) async fn change(change: Change, call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let words = call.args.skip(2);
    let answer = match change {
        Change::AddSlots
        | Change::AddSlotsRange
        | Change::Meet
        | Change::Recover
        | Change::Replicate
        | Change::Reset
            if call.handle.is_proxy_only() =>
        {
            Err(proxy_only::REFUSAL.to_owned())
        }
        Change::AddSlots => slots::add(&call, words::slots(words)).await,
        Change::AddSlotsRange => slots::add(&call, words::slot_ranges(words, "addslotsrange")).await,
        Change::CancelSlotMigrations => migrations::cancel(&call).await,
        Change::ConfigSet => settings::set(&call).await,
        Change::DelSlots => slots::remove(&call, words::slots(words)).await,
        Change::DelSlotsRange => slots::remove(&call, words::slot_ranges(words, "delslotsrange")).await,
        Change::FlushSlots => slots::flush(&call).await,
        Change::AcceptCopy => membership::accept_copy(&call).await,
        Change::Failover => membership::failover(&call).await,
        Change::ForceEmpty => membership::force_empty(&call).await,
        Change::Forget => membership::forget(&call).await,
        // These say more than that it is done.
        Change::DebugMetadata => return say(metadata::register(&call, reply).await, reply),
        Change::GetKeysInSlot => return say(slots::get_keys_left(&call, reply).await, reply),
        Change::Node => return say(node::run(&call, reply).await, reply),
        Change::Rebalance => return say(shares::rebalance(&call, reply).await, reply),
        Change::Standby => return say(standby::run(&call, reply).await, reply),
        Change::Recover => return say(recover::recover(&call, reply).await, reply),
        Change::Meet => membership::meet(&call).await,
        Change::MigrateSlots => migrations::migrate(&call).await,
        Change::Replicate => membership::replicate(&call).await,
        Change::Reset => membership::reset(&call).await,
        Change::SetSlot => slots::set_slot(&call).await,
        Change::Unset => settings::unset(&call).await,
    };
    match answer {
        Ok(()) => reply.ok(),
        Err(refusal) => reply.error(&refusal),
    }
}

/// Says why nothing was said.
fn say(said: Result<(), Refusal>, reply: &mut ReplyWriter<'_>) {
    if let Err(refusal) = said {
        reply.error(&refusal);
    }
}

/// Whether the keys of that slot are on their way to another node, so that who asks for them has to wait.
pub(crate) fn is_leaving(call: Call<'_>) -> bool {
    slots::is_leaving(&call)
}

/// Makes the change, also where it seems to be made: what this node knows may be old.
async fn make(call: &Call<'_>, change: TopologyChange) -> Result<(), Refusal> {
    call.handle.commit(vec![change]).await.map(|_| ()).map_err(|error| error.to_string())
}
