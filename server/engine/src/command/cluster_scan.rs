//! CLUSTERSCAN: a scan whose cursor leads a cluster client from node to node.
//!
//! A cursor is `FINGERPRINT-{TAG}-BUCKET`. The tag hashes to the slot that is next, so clients route the cursor like a
//! key. The bucket only means something under the hash function that the fingerprint names: after a failover or a
//! migration the slot is scanned from its start.

use std::sync::LazyLock;

use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::keyspace::scan_slot;
use super::scan::{Page, ScanOptions, Scanned};
use super::{CommandError, Handled};
use crate::engine::report::Report;
use crate::store::context::Context;
use crate::store::slot::Place;
use crate::store::table::CURSOR_BITS;

const INVALID_CURSOR: CommandError = CommandError::Other("ERR Invalid cursor");

/// A hash tag for each slot.
static TAGS: LazyLock<Vec<[u8; 3]>> = LazyLock::new(|| {
    let letters = || (b'0'..=b'z').filter(u8::is_ascii_alphanumeric).rev();
    let mut tags = vec![[0; 3]; usize::from(SLOT_COUNT)];
    for tag in letters().flat_map(|a| letters().flat_map(move |b| letters().map(move |c| [a, b, c]))) {
        tags[Slot::of_key(&tag).index()] = tag;
    }
    tags
});

fn format_cursor(fingerprint: u64, slot: Slot, bucket: u64) -> String {
    let fingerprint = if bucket == 0 { 0 } else { fingerprint };
    format!("{fingerprint:x}-{{{}}}-{bucket}", String::from_utf8_lossy(&TAGS[slot.index()]))
}

/// The slot of a cursor, and the bucket at which to go on.
fn parse_cursor(cursor: &[u8], fingerprint: u64) -> Option<(Slot, u64)> {
    let (theirs, rest) = str::from_utf8(cursor).ok()?.split_once("-{")?;
    let bucket: u64 = rest.rsplit_once("}-")?.1.parse().ok()?;
    let is_ours = u64::from_str_radix(theirs, 16) == Ok(fingerprint);
    Some((Slot::of_key(cursor), if is_ours { bucket & ((1 << CURSOR_BITS) - 1) } else { 0 }))
}

/// The slot of all keys that match, if the pattern has a whole hash tag before its first special character.
fn slot_of_pattern(pattern: &[u8]) -> Option<Slot> {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    let open = literal.iter().position(|&byte| byte == b'{')?;
    let len = literal[open + 1..].iter().position(|&byte| byte == b'}')?;
    (len > 0).then(|| Slot::of_key(literal))
}

pub(crate) fn cluster_scan(
    report: &Report<'_>,
    cx: &mut Context<'_>,
    db: usize,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let engine = report.engine;
    if !engine.in_cluster() {
        return Err(CommandError::Other("ERR This instance has cluster support disabled"));
    }
    let options = ScanOptions::parse(args.skip(2), Scanned::Cluster)?;
    let fingerprint = engine.hash().of(b"CLUSTERSCAN") >> 32;
    let position = match args.at(1) {
        b"0" => None,
        cursor => Some(parse_cursor(cursor, fingerprint).ok_or(INVALID_CURSOR)?),
    };
    if position.zip(options.slot).is_some_and(|((slot, _), wanted)| slot != wanted) {
        return Err(CommandError::Other("ERR Cursor slot mismatch with SLOT argument"));
    }
    let matching = options.pattern.and_then(slot_of_pattern);
    let only = options.slot.or(matching);
    let Some((mut slot, mut bucket)) = position.filter(|(slot, _)| only.is_none_or(|only| only == *slot))
    else {
        let first = only.or(Slot::new(0)).filter(|&first| matching.is_none_or(|slot| slot == first));
        let cursor = first.map_or_else(|| "0".to_owned(), |slot| format_cursor(fingerprint, slot, 0));
        Page::new(&options, reply).finish_with(cursor.as_bytes());
        return Ok(());
    };
    if !engine.serves(slot) {
        return Err(CommandError::Other("TRYAGAIN The slot of the cursor is not served by this node"));
    }
    let mut page = Page::new(&options, reply);
    while !page.is_full() {
        // The client takes a slot that is served elsewhere to its owner.
        bucket = match scan_slot(report, cx, Place { db, slot }, bucket, &mut page, &options) {
            Some(bucket) => bucket,
            None => break,
        };
        if bucket == 0 {
            let Some(next) = Slot::new(slot.number() + 1).filter(|_| only.is_none()) else {
                page.finish(0);
                return Ok(());
            };
            slot = next;
        }
    }
    page.finish_with(format_cursor(fingerprint, slot, bucket).as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_names_its_slot_and_keeps_its_bucket_on_the_same_node() {
        for slot in Slot::all() {
            let cursor = format_cursor(7, slot, 5);
            assert!(cursor.bytes().all(|byte| byte.is_ascii_graphic()), "{cursor}");
            assert_eq!(parse_cursor(cursor.as_bytes(), 7), Some((slot, 5)));
            assert_eq!(parse_cursor(cursor.as_bytes(), 8), Some((slot, 0)));
        }
        assert!(
            ["", "x", "0-{a}", "0-{a}-", "0-{a}--1"]
                .iter()
                .all(|bad| parse_cursor(bad.as_bytes(), 7).is_none())
        );
    }

    #[test]
    fn only_a_literal_tag_limits_the_slots() {
        assert_eq!(slot_of_pattern(b"x{a}*"), Some(Slot::of_key(b"a")));
        assert!(
            ["*{a}", "{a*}", "{}{a}*", "\\{a}", "a"]
                .iter()
                .all(|text| slot_of_pattern(text.as_bytes()).is_none())
        );
    }
}
