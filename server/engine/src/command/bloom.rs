//! The `BF.*` commands. This file has those that only read.
//!
//! Source: Redis documentation, and the replies of RedisBloom 2.8.

mod options;
pub(super) mod write;

use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};

use super::args::{is, parse_integer};
use super::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::bloom::{Filter, ItemHash, Layer};

const NOT_FOUND: CommandError = CommandError::Other("ERR not found");

/// The most that BF.SCANDUMP copies under the slot's lock.
const CHUNK_MAX: usize = 1 << 20;

/// What Redis adds to the size in BF.INFO for a filter and for each layer.
const FILTER_OVERHEAD: usize = 32;
const LAYER_OVERHEAD: usize = 64;

pub(super) fn exists(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    // As in Redis, a key of another type contains nothing.
    let filter = slots.read_module::<Filter>(cx, args.at(1)).ok().flatten();
    for item in args.skip(2).iter() {
        reply.boolean(filter.is_some_and(|filter| filter.contains(ItemHash::of(item))));
    }
    Ok(())
}

pub(super) fn mexists(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    reply.array(args.len() - 2);
    exists(cx, slots, args, reply)
}

pub(super) fn card(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    reply.integer(signed(slots.read_module(cx, args.at(1))?.map_or(0, Filter::items)));
    Ok(())
}

/// A restored filter can claim any count.
fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

pub(super) fn info(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    if args.len() > 3 {
        return Err(CommandError::WrongArity("bf.info"));
    }
    let filter: &Filter = slots.read_module(cx, args.at(1))?.ok_or(NOT_FOUND)?;
    let layers = filter.layers();
    let all = [
        (
            "CAPACITY",
            "Capacity",
            Some(layers.iter().map(|layer| layer.shape.capacity).fold(0, u64::saturating_add)),
        ),
        ("SIZE", "Size", Some((FILTER_OVERHEAD + layers.len() * LAYER_OVERHEAD + filter.bytes()) as u64)),
        ("FILTERS", "Number of filters", Some(layers.len() as u64)),
        ("ITEMS", "Number of items inserted", Some(filter.items())),
        ("EXPANSION", "Expansion rate", filter.expansion().map(u64::from)),
    ];
    let chosen = all.iter().filter(|(option, ..)| args.get(2).is_none_or(|word| is(word, option)));
    let has_labels = args.len() == 2 || reply.protocol() == Protocol::Resp3;
    match chosen.clone().count() {
        0 => return Err(CommandError::Other("Invalid information value")),
        count if has_labels => reply.map(count),
        count => reply.array(count),
    }
    for &(_, label, value) in chosen {
        if has_labels {
            reply.simple(label);
        }
        match value {
            Some(value) => reply.integer(signed(value)),
            None => reply.null(),
        }
    }
    Ok(())
}

pub(super) fn debug(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let filter: &Filter = slots.read_module(cx, args.at(1))?.ok_or(NOT_FOUND)?;
    reply.array(1 + filter.layers().len());
    reply.bulk(format!("size:{}", filter.items()).as_bytes());
    for Layer { shape, items, .. } in filter.layers() {
        let line = format!(
            "bytes:{} bits:{} hashes:{} hashwidth:64 capacity:{} size:{items} ratio:{:?}",
            shape.bytes, shape.bits, shape.hashes, shape.capacity, shape.error_rate
        );
        reply.bulk(line.as_bytes());
    }
    Ok(())
}

/// The iterator is 1 after the header, and then grows by the length of each chunk.
pub(super) fn scandump(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let filter: &Filter = slots.read_module(cx, args.at(1))?.ok_or(NOT_FOUND)?;
    let iterator = parse_integer(args.at(2)).ok_or(CommandError::Other("Second argument must be numeric"))?;
    reply.array(2);
    if iterator == 0 {
        reply.integer(1);
        reply.bulk(&filter.header());
    } else {
        let chunk = usize::try_from(iterator).ok().and_then(|next| filter.chunk(next - 1, CHUNK_MAX));
        reply.integer(chunk.map_or(0, |chunk| iterator + chunk.len() as i64));
        reply.bulk(chunk.unwrap_or_default());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
