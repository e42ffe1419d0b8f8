//! MIGRATESLOTS, GETSLOTMIGRATIONS and CANCELSLOTMIGRATIONS: moving slots with their keys, with the words of Valkey 9.
//!
//! Any primary may be asked to move slots: who owns them is agreed. What is asked for is cut into pieces, each a migration of its
//! own, so that a failure costs little and clients wait for few slots at a time. All begin, or none.
//!
//! Source: Valkey's documentation of these commands. The fields behind `cow_size` are ours.

use std::collections::BTreeMap;

use nuthatch_cluster::rebalance::{self, Scope, UNIT_SLOTS, Unit};
use nuthatch_cluster::topology::migration::MAX_MIGRATIONS;
use nuthatch_cluster::topology::{
    AbortReason, Migration, MigrationState, Rejected, SlotRange, Topology, TopologyChange,
};
use nuthatch_proto::ids::{NodeId, ShardId};
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::words::{self, is, text};
use super::{Call, Refusal, shares};
use crate::admin::SYNTAX_ERROR;
use crate::cluster::metadata::migration::planner;
use crate::cluster::metadata::migration::progress::Progress;
use crate::cluster::metadata::propose::ProposeError;
use crate::sys::clock;

/// Slots that should go to a node, as a client named them.
#[derive(Debug, PartialEq, Eq)]
struct Order {
    ranges: Vec<SlotRange>,
    to: NodeId,
}

/// `SLOTSRANGE start end [start end ...] NODE id`, once or several times.
fn orders(mut words: Args<'_>) -> Result<Vec<Order>, Refusal> {
    let mut orders = Vec::new();
    while !words.is_empty() {
        if !is(words.at(0), "slotsrange") {
            return Err(SYNTAX_ERROR.to_owned());
        }
        let numbers = words.skip(1).iter().take_while(|word| parse_integer(word).is_some()).count();
        if numbers == 0 {
            return Err(SYNTAX_ERROR.to_owned());
        }
        if !numbers.is_multiple_of(2) {
            return Err("ERR No end slot for final slot range".to_owned());
        }
        let ranges = words::slot_ranges(words.skip(1).take(numbers), "migrateslots")?;
        words = words.skip(1 + numbers);
        let (true, Some(id)) = (words.get(0).is_some_and(|word| is(word, "node")), words.get(1)) else {
            return Err(SYNTAX_ERROR.to_owned());
        };
        let to = text(id).parse().map_err(|_| format!("ERR Invalid node name: {}", text(id)))?;
        orders.push(Order { ranges, to });
        words = words.skip(2);
    }
    Ok(orders)
}

/// The migrations that an order comes to: by owner, and not too many slots in one.
fn units(topology: &Topology, order: &Order) -> Result<Vec<Unit>, Refusal> {
    let to = topology.shard_of(order.to).ok_or_else(|| format!("ERR Unknown node name: {}", order.to))?;
    if to.primary.node != order.to {
        return Err(Rejected::NotAPrimary(order.to).to_string());
    }
    let mut by_owner: BTreeMap<ShardId, Vec<Slot>> = BTreeMap::new();
    for slot in order.ranges.iter().flat_map(|range| range.slots()) {
        let owner =
            topology.owner(slot).ok_or_else(|| format!("ERR Slot {slot} is not assigned to any node"))?;
        by_owner.entry(owner.id).or_default().push(slot);
    }
    let cut = |(from, slots): (ShardId, Vec<Slot>)| {
        let unit =
            |slots: &[Slot]| Unit { slots: SlotRange::collapse(slots.iter().copied()), from, to: to.id };
        slots.chunks(UNIT_SLOTS).map(unit).collect::<Vec<_>>()
    };
    Ok(by_owner.into_iter().flat_map(cut).collect())
}

/// MIGRATESLOTS.
pub(super) async fn migrate(call: &Call<'_>) -> Result<(), Refusal> {
    let view = call.handle.view();
    if view.topology.shard_of(view.me).is_none_or(|shard| shard.primary.node != view.me) {
        return Err("ERR Slot migration can only be used on primary nodes.".to_owned());
    }
    let mut changes: Vec<TopologyChange> = Vec::new();
    for order in orders(call.args.skip(2))? {
        let units = call.handle.merge_units(units(&view.topology, &order)?).await;
        changes.extend(units.iter().filter_map(|unit| planner::start(&view.topology, unit)));
    }
    shares::begin_by_hand(call, changes).await
}

/// CANCELSLOTMIGRATIONS: of slots that leave this shard, or one whose primary cannot be asked.
pub(super) async fn cancel(call: &Call<'_>) -> Result<(), Refusal> {
    let view = call.handle.view();
    let mine = view.topology.shard_of(view.me).map(|shard| shard.id);
    let is_gone =
        |shard| view.topology.shard(shard).is_some_and(|shard| view.topology.has_failed(shard.primary.node));
    let leaving = |one: &&Migration| Some(one.from) == mine || is_gone(one.from);
    let abort =
        |one: &Migration| TopologyChange::AbortMigration { id: one.id, reason: AbortReason::Cancelled };
    let ends = || call.handle.topology().pending().filter(leaving).map(abort).collect::<Vec<_>>();
    Slot::all().for_each(|slot| call.handle.shared.moves.promise(slot, None));
    // Between two units of a rebalance, or while others have their turn, none may leave here.
    let is_planned = || !rebalance::goal(&view.topology, Scope::All).is_empty();
    if ends().is_empty() && !(Scope::agreed(&view.topology) == Scope::All && is_planned()) {
        return Err("ERR No migrations ongoing".to_owned());
    }
    shares::halt(call).await?;
    // Meanwhile one may be committed, which has all of it refused, or begin again under another name.
    for _ in 0..MAX_MIGRATIONS {
        let aborts = ends();
        if aborts.is_empty() {
            return Ok(());
        }
        match call.handle.commit(aborts).await {
            Ok(_) | Err(ProposeError::Rejected(_)) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    Err("ERR New migrations keep starting. Repeat the command".to_owned())
}

/// GETSLOTMIGRATIONS.
pub(super) fn show(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let view = call.handle.view();
    let mine = view.topology.shard_of(view.me).map(|shard| shard.id);
    let migrations = view.topology.migrations();
    reply.array(migrations.len());
    for migration in migrations.iter().rev() {
        describe(&view.topology, migration, mine, &call.handle.migrations().get(migration.id), reply);
    }
}

fn describe(
    topology: &Topology,
    migration: &Migration,
    mine: Option<ShardId>,
    progress: &Progress,
    reply: &mut ReplyWriter<'_>,
) {
    let operation = match mine {
        Some(shard) if shard == migration.from => "EXPORT",
        Some(shard) if shard == migration.to => "IMPORT",
        Some(_) | None => "NONE",
    };
    let ranges: Vec<_> =
        migration.slots.iter().map(|range| format!("{}-{}", range.first(), range.last())).collect();
    let primary =
        |shard| topology.shard(shard).map(|shard| shard.primary.node.to_string()).unwrap_or_default();
    let (state, message) = state(migration.state, progress);
    let words = [
        ("name", format!("{:040x}", migration.id.0)),
        ("operation", operation.to_owned()),
        ("slot_ranges", ranges.join(" ")),
        ("target_node", primary(migration.to)),
        ("source_node", primary(migration.from)),
    ];
    let times = [
        ("create_time", progress.begun),
        ("last_update_time", progress.changed),
        ("last_ack_time", progress.heard),
    ]
    .map(|(name, time)| (name, clock::to_wall(time)));
    let sizes = [
        ("cow_size", 0),
        ("keys", progress.keys),
        ("bytes_sent", progress.sent),
        ("bytes_held", progress.held),
    ];
    reply.map(words.len() + times.len() + 2 + sizes.len());
    let word = |reply: &mut ReplyWriter<'_>, name: &str, value: &str| {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    };
    for (name, value) in &words {
        word(reply, name, value);
    }
    for (name, time) in times {
        reply.bulk(name.as_bytes());
        reply.integer(i64::try_from(time.0 / 1000).unwrap_or(i64::MAX));
    }
    word(reply, "state", state);
    word(reply, "message", &message);
    for (name, size) in sizes {
        reply.bulk(name.as_bytes());
        reply.integer(i64::try_from(size).unwrap_or(i64::MAX));
    }
}

/// The state as Valkey calls it once it is over, and what there is to say of it.
fn state(state: MigrationState, progress: &Progress) -> (&'static str, String) {
    match state {
        MigrationState::Syncing => (progress.stage.word(), String::new()),
        MigrationState::Committed => ("success", "the source has not deleted its copy yet".to_owned()),
        MigrationState::Done => ("success", String::new()),
        MigrationState::Aborted(AbortReason::Cancelled) => ("cancelled", String::new()),
        MigrationState::Aborted(reason) => ("failed", reason.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;

    #[track_caller]
    fn check(line: &str, expected: Result<&[(&str, u8)], &str>) {
        let ids = [1u8, 2].map(|number| NodeId([number; 20]));
        let line = line.replace("ONE", &ids[0].to_string()).replace("TWO", &ids[1].to_string());
        let words: OwnedArgs = line.split_whitespace().map(str::as_bytes).collect();
        let shown = |order: &Order| {
            let ranges: Vec<_> = order.ranges.iter().map(ToString::to_string).collect();
            (ranges.join(" "), order.to.0[0])
        };
        let orders = orders(words.as_args()).map(|orders| orders.iter().map(shown).collect::<Vec<_>>());
        let expected = expected
            .map(|orders| orders.iter().map(|(ranges, to)| ((*ranges).to_owned(), *to)).collect())
            .map_err(str::to_owned);
        assert_eq!(orders, expected, "{line}");
    }

    #[test]
    fn orders_are_read_as_valkey_reads_them() {
        check("SLOTSRANGE 0 9 20 29 NODE ONE", Ok(&[("0-9 20-29", 1)]));
        check("slotsrange 0 9 node ONE SLOTSRANGE 5 5 NODE TWO", Ok(&[("0-9", 1), ("5", 2)]));
        check("SLOTSRANGE 0 9 20 NODE ONE", Err("ERR No end slot for final slot range"));
        check("SLOTSRANGE 9 0 NODE ONE", Err("ERR start slot number 9 is greater than end slot number 0"));
        check("SLOTSRANGE 0 16384 NODE ONE", Err("ERR Invalid or out of range slot"));
        check("SLOTSRANGE 0 9 NODE x", Err("ERR Invalid node name: x"));
        for line in [
            "SLOTS 0 9 NODE ONE",
            "SLOTSRANGE NODE ONE",
            "SLOTSRANGE 0 9 ONE",
            "SLOTSRANGE 0 9 NODE",
            "SLOTSRANGE 0 9",
        ] {
            check(line, Err(SYNTAX_ERROR));
        }
    }
}
