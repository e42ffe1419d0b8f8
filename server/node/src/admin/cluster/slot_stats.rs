//! SLOT-STATS: what the slots of this node's shard hold, and what their commands have cost here, with the words of Valkey 8.
//!
//! As there, only keys are counted unless `cluster-slot-stats-enabled` says otherwise: the rest costs every command something.
//! Our own two metrics are shown only when they are named, so that the usual reply keeps its shape.

use std::cmp::Reverse;

use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::words::{self, is};
use super::{Call, Refusal};
use crate::admin::{SYNTAX_ERROR, text, wrong_subcommand};
use crate::telemetry::slot_usage::Cost;
use nuthatch_engine::Cursor;

/// What is told of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Metric {
    Keys,
    Memory,
    Cost(Cost),
}

/// By name; the first is always there.
const METRICS: [(&str, Metric); 4] = [
    ("key-count", Metric::Keys),
    ("cpu-usec", Metric::Cost(Cost::Nanoseconds)),
    ("network-bytes-in", Metric::Cost(Cost::BytesIn)),
    ("network-bytes-out", Metric::Cost(Cost::BytesOut)),
];

const ON_REQUEST: [(&str, Metric); 2] =
    [("requests", Metric::Cost(Cost::Requests)), ("memory-bytes", Metric::Memory)];

/// The memory of a slot with more keys is extrapolated from so many.
const KEYS_MEASURED: usize = 8192;

fn memory(call: &Call<'_>, db: usize, slot: Slot) -> u64 {
    let count = call.report.count_keys_in_slot(db, slot);
    if count == 0 {
        return 0;
    }
    let mut cursor = Cursor::in_slot(slot, db..db + 1);
    let mut keys = 0;
    let mut bytes = 0;
    while keys < KEYS_MEASURED {
        let step = cursor.step(&call.node.engine, |key| {
            keys += 1;
            bytes += key.bytes();
        });
        if step.is_none() {
            return bytes;
        }
    }
    (bytes as f64 / keys as f64 * count as f64) as u64
}

impl Metric {
    fn of(self, call: &Call<'_>, slot: Slot) -> u64 {
        let usage = &call.handle.replication().usage;
        match self {
            Self::Keys => call.count_keys(slot) as u64,
            Self::Memory => call.node.engine.used_databases().map(|db| memory(call, db, slot)).sum(),
            Self::Cost(cost @ Cost::Nanoseconds) => usage.get(slot, cost) / 1000,
            Self::Cost(cost @ (Cost::BytesIn | Cost::BytesOut | Cost::Requests)) => usage.get(slot, cost),
        }
    }
}

/// Which slots, in which order.
#[derive(Debug, PartialEq, Eq)]
enum Wish {
    Range(Slot, Slot),
    By { metric: Metric, limit: usize, descending: bool },
}

impl Wish {
    fn read(args: Args<'_>, metrics: &[(&str, Metric)]) -> Result<Self, Refusal> {
        if args.len() == 5 && is(args.at(2), "slotsrange") {
            let (first, last) = (words::slot(args.at(3))?, words::slot(args.at(4))?);
            if first > last {
                return Err(format!("ERR Start slot number {first} is greater than end slot number {last}"));
            }
            return Ok(Self::Range(first, last));
        }
        if !is(args.at(2), "orderby") {
            return Err(text(&wrong_subcommand("CLUSTER", args)));
        }
        let named = metrics.iter().find(|(name, _)| is(args.at(3), name));
        let &(_, metric) = named.ok_or("ERR Unrecognized sort metric for ORDERBY.")?;
        let (mut limit, mut descending, mut rest) = (None, None, args.skip(4));
        while let Some(word) = rest.get(0) {
            let repeated = match (is(word, "limit"), rest.get(1)) {
                (true, Some(count)) => {
                    rest = rest.skip(1);
                    let wrong = "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).";
                    let count = usize::try_from(words::integer(count).map_err(|_| wrong)?);
                    let count = count.ok().filter(|count| (1..=usize::from(SLOT_COUNT)).contains(count));
                    limit.replace(count.ok_or(wrong)?).is_some()
                }
                _ if is(word, "asc") || is(word, "desc") => descending.replace(is(word, "desc")).is_some(),
                _ => return Err(SYNTAX_ERROR.to_owned()),
            };
            if repeated {
                return Err("ERR Multiple filters of the same type are disallowed.".to_owned());
            }
            rest = rest.skip(1);
        }
        let limit = limit.unwrap_or(usize::from(SLOT_COUNT));
        Ok(Self::By { metric, limit, descending: descending.unwrap_or(true) })
    }
}

/// SLOT-STATS.
pub(super) fn show(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    let metrics = if call.node.config.settings().slot_stats { &METRICS[..] } else { &METRICS[..1] };
    let has_extra = call.args.len() == 7 && is(call.args.at(2), "slotsrange") && is(call.args.at(5), "with");
    let (args, name) =
        if has_extra { (call.args.take(5), call.args.at(6)) } else { (call.args, call.args.at(3)) };
    let extra = ON_REQUEST.iter().find(|(known, _)| is(name, known));
    if has_extra && extra.is_none() {
        return Err("ERR WITH takes requests or memory-bytes".to_owned());
    }
    let metrics: Vec<_> = metrics.iter().chain(extra).copied().collect();
    let wish = Wish::read(args, &metrics)?;
    let view = call.handle.view();
    let mine = view.topology.shard_of(view.me).map(|shard| shard.id);
    let is_mine = |slot: &Slot| mine.is_some() && view.topology.owner(*slot).map(|shard| shard.id) == mine;
    let mut slots: Vec<Slot> = Vec::new();
    match wish {
        Wish::Range(first, last) => {
            slots.extend((first.number()..=last.number()).filter_map(Slot::new).filter(is_mine))
        }
        Wish::By { metric, limit, descending } => {
            slots.extend(Slot::all().filter(is_mine));
            // Each is read once, for they change meanwhile; equal ones stay in the order of their numbers.
            match descending {
                true => slots.sort_by_cached_key(|&slot| Reverse(metric.of(call, slot))),
                false => slots.sort_by_cached_key(|&slot| metric.of(call, slot)),
            }
            slots.truncate(limit);
        }
    }
    reply.array(slots.len());
    for slot in slots {
        reply.array(2);
        reply.integer(slot.number().into());
        reply.map(metrics.len());
        for (name, metric) in &metrics {
            reply.bulk(name.as_bytes());
            reply.integer(i64::try_from(metric.of(call, slot)).unwrap_or(i64::MAX));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;

    #[track_caller]
    fn check(line: &str, expected: &str) {
        let words: OwnedArgs =
            ["CLUSTER", "SLOT-STATS"].into_iter().chain(line.split_whitespace()).map(str::as_bytes).collect();
        let shown = match Wish::read(words.as_args(), &METRICS[..2]) {
            Ok(wish) => format!("{wish:?}"),
            Err(refusal) => refusal,
        };
        assert_eq!(shown, expected, "{line}");
    }

    #[test]
    fn wishes_are_read_as_valkey_reads_them() {
        check("SLOTSRANGE 0 5", "Range(Slot(0), Slot(5))");
        check("SLOTSRANGE 5 0", "ERR Start slot number 5 is greater than end slot number 0");
        check("ORDERBY key-count", "By { metric: Keys, limit: 16384, descending: true }");
        check("orderby KEY-COUNT limit 3 asc", "By { metric: Keys, limit: 3, descending: false }");
        check("ORDERBY key-count ASC DESC", "ERR Multiple filters of the same type are disallowed.");
        check("ORDERBY key-count LIMIT", SYNTAX_ERROR);
        let wrong = "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).";
        check("ORDERBY key-count LIMIT 0", wrong);
        check("ORDERBY cpu-usec LIMIT 1", "By { metric: Cost(Nanoseconds), limit: 1, descending: true }");
        check("ORDERBY network-bytes-in", "ERR Unrecognized sort metric for ORDERBY.");
        let wrong = "ERR unknown subcommand or wrong number of arguments for 'SLOT-STATS'. Try CLUSTER HELP.";
        check("SLOTSRANGE 0", wrong);
    }
}
