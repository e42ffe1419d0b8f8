//! SCAN over all shards.
//!
//! A node's cursor is a slot and a position in it, and every node scans in the order of slots. So each page asks all primaries and
//! ends where the slowest has stopped: all slots before the cursor are done, wherever they move next. A position means something
//! only to the process that gave it. The client's cursor therefore carries a tag of that process, and another one rescans the slot.

use nuthatch_proto::resp::{Args, ReplyWriter, encode_request};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::Routes;
use crate::forwarding::replies::{elements, string};

const SLOT_BITS: u32 = SLOT_COUNT.trailing_zeros();
const TAG_BITS: u32 = 10;

/// The slot of a cursor, and the bits above it.
fn parse(cursor: &[u8]) -> Option<(Slot, u64)> {
    let number: u64 = str::from_utf8(cursor).ok()?.parse().ok()?;
    Some((Slot::new((number % u64::from(SLOT_COUNT)) as u16)?, number >> SLOT_BITS))
}

fn format(slot: Slot, rest: u64) -> String {
    (rest << SLOT_BITS | u64::from(slot.number())).to_string()
}

fn tag(routes: &Routes, slot: Slot) -> u64 {
    let process = routes.owner(slot).and_then(|owner| routes.topology.node(owner)).map(|node| node.process.0);
    process.map_or(0, |id| u64::from(u16::from_be_bytes([id[0], id[1]])) % (1 << TAG_BITS))
}

/// The request for the primaries.
pub(super) fn request(routes: &Routes, args: Args<'_>) -> Vec<u8> {
    let cursor = parse(args.at(1)).map(|(slot, rest)| {
        format(slot, if rest % (1 << TAG_BITS) == tag(routes, slot) { rest >> TAG_BITS } else { 0 })
    });
    let (mut words, mut request) = (args.iter().collect::<Vec<_>>(), Vec::new());
    words[1] = cursor.as_ref().map_or(words[1], String::as_bytes);
    encode_request(&mut request, &words);
    request
}

/// The client's page, from those of all primaries.
pub fn merge(routes: &Routes, pages: &[&[u8]], out: &mut ReplyWriter<'_>) {
    if let Some(error) = pages.iter().find(|page| page.starts_with(b"-")) {
        return out.raw(error);
    }
    let cursors =
        pages.iter().filter_map(|page| elements(page).next().map(string).filter(|&cursor| cursor != b"0"));
    // Only a slot's owner can stop within it. Others stop before it, and have nothing to add.
    let next = cursors.filter_map(parse).min_by_key(|&(slot, position)| (slot, position == 0));
    let is_covered = |key: &&[u8]| next.is_none_or(|next| (Slot::of_key(string(key)), 0) < next);
    let keys: Vec<_> =
        pages.iter().filter_map(|page| elements(page).nth(1)).flat_map(elements).filter(is_covered).collect();
    let cursor = match next {
        None => "0".to_owned(),
        Some((slot, 0)) => format(slot, 0),
        Some((slot, position)) => format(slot, position << TAG_BITS | tag(routes, slot)),
    };
    out.array(2);
    out.bulk(cursor.as_bytes());
    out.array(keys.len());
    keys.iter().for_each(|key| out.raw(key));
}
