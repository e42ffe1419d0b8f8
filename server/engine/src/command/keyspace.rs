//! Commands on a whole database: they go from slot to slot and lock one at a time.
//!
//! KEYS and DBSIZE describe one moment: that of the global lock where [`is_momentary`] asks for it, and otherwise a
//! [`Moment`] with its journal. SCAN keeps what Redis promises: a key that
//! is there from the first call to the last is returned at least once. Slots whose gate is shut are passed over: their
//! keys are served elsewhere.

use nuthatch_proto::command_table::KeyspaceCommand;
use nuthatch_proto::glob::{self, Case};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::SLOT_COUNT;

use super::args::is;
use super::scan::{self, Page, ScanOptions, Scanned};
use super::{CommandError, Handled};
use crate::base::rng::Rng;
use crate::base::work;
use crate::engine::Engine;
use crate::engine::cursor::Cursor;
use crate::engine::report::Report;
use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::journal::Moment;
use crate::store::mark::{Cause, Conflict, OnBusy};
use crate::store::slot::{Gate, Place};
use crate::store::table::{CURSOR_BITS, Table};

/// As many keys as are counted and listed at one moment, and so many slots.
const FEW: usize = 10_000;
const FEW_SLOTS: usize = 1000;

/// How many slots RANDOMKEY draws before it searches all of them for a live key.
const SLOT_DRAWS: usize = 16;

/// Whether a command is to see or change the whole database at one moment.
#[expect(clippy::wildcard_enum_match_arm, reason = "few commands need it")]
pub(crate) fn is_momentary(report: &Report<'_>, db: usize, command: KeyspaceCommand) -> bool {
    match command {
        KeyspaceCommand::FlushDb | KeyspaceCommand::FlushAll => true,
        KeyspaceCommand::DbSize | KeyspaceCommand::Keys => {
            report.engine.occupied(db, 0).nth(FEW_SLOTS).is_none()
                && report.slots(db).map(|(_, slot)| slot.len()).sum::<usize>() <= FEW
        }
        // SWAPDB locks all slots by itself. Of the others, one call says little of the next.
        _ => false,
    }
}

pub(crate) fn dbsize(report: &Report<'_>, db: usize, reply: &mut ReplyWriter<'_>) -> Handled {
    reply.count(report.slots(db).map(|(_, slot)| slot.len()).sum());
    Ok(())
}

pub(crate) fn flushdb(
    engine: &Engine,
    cx: &mut Context<'_>,
    db: usize,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    flush_mode(args)?;
    engine.flush(cx, db..db + 1);
    reply.ok();
    Ok(())
}

pub(crate) fn flushall(
    engine: &Engine,
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    flush_mode(args)?;
    engine.flush(cx, 0..engine.databases());
    reply.ok();
    Ok(())
}

/// SYNC and ASYNC are one here: the keys are gone at once, and their memory is given back in pieces. Who wants to hear
/// only when it is waits for that outside the engine.
fn flush_mode(args: Args<'_>) -> Handled {
    let known = match args.len() {
        1 => true,
        2 => is(args.at(1), "SYNC") || is(args.at(1), "ASYNC"),
        _ => false,
    };
    if known { Ok(()) } else { Err(CommandError::Syntax) }
}

pub(crate) fn keys(
    engine: &Engine,
    cx: &Context<'_>,
    db: usize,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let mark = reply.deferred_array();
    let mut progress = KeysProgress::new(db);
    while progress.step(engine, cx, None, args.at(1), reply) == Ok(true) {}
    reply.finish_array(mark, progress.found);
    Ok(())
}

impl Engine {
    /// Begins a moment for KEYS with this pattern, or for DBSIZE without. The caller holds the global lock. The journals of all KEYS
    /// commands together may take `bytes_max`.
    pub fn begin_moment(
        &self,
        db: usize,
        now: Timestamp,
        pattern: Option<&[u8]>,
        bytes_max: usize,
    ) -> Moment {
        Moment::begin(self.shared(), db, now, pattern, bytes_max)
    }
}

impl Report<'_> {
    /// How many keys a database had at that moment.
    pub fn count_keys(&self, db: usize, moment: &Moment) -> usize {
        let lengths = Vec::from_iter(self.slots(db).map(|(slot, data)| (slot.index(), data.len())));
        let changed = &moment.changes().lengths;
        let unchanged = lengths.iter().filter(|(slot, _)| !changed.contains_key(slot));
        unchanged.map(|(_, len)| len).chain(changed.values()).sum()
    }
}

/// A KEYS command between two steps.
#[derive(Debug, Clone, Copy)]
pub struct KeysProgress {
    cursor: Cursor,
    /// How many keys it has written.
    pub found: usize,
}

impl KeysProgress {
    /// Before the first key of a database.
    pub fn new(db: usize) -> Self {
        Self { cursor: Cursor::in_database(db, 0, 0), found: 0 }
    }

    /// Tells the moment that no step will be taken back to before here.
    pub fn commit(&self, moment: &Moment) {
        moment.finish_below(self.cursor.slot);
    }

    /// Writes the matches among the next few keys, and returns whether more are left. Only [`OnBusy::Defer`] causes conflicts.
    pub fn step(
        &mut self,
        engine: &Engine,
        cx: &Context<'_>,
        moment: Option<&Moment>,
        pattern: &[u8],
        reply: &mut ReplyWriter<'_>,
    ) -> Result<bool, Conflict> {
        let _step = work::Step::begin("KEYS");
        if reply.is_cut() {
            return Ok(false);
        }
        let from = (self.cursor.slot, self.cursor.bucket);
        let next = self.cursor.seek(engine);
        let has_more = next.is_some();
        let data = match (next, cx.on_busy) {
            (None, _) => None,
            (Some((place, cell)), OnBusy::Defer) if engine.is_open(place.slot) => Some(
                cell.lock(OnBusy::Defer, engine.all_but(cx.holder)).ok_or(Conflict(Cause::Slot(place)))?,
            ),
            (Some((place, _)), OnBusy::Defer | OnBusy::Wait) => engine.open_slot(place.db, place.slot),
        };
        let slot = self.cursor.slot;
        let now = moment.map_or(cx.now, Moment::time);
        let changes = moment.map(Moment::changes);
        let changed = changes.as_ref().map(|changes| &changes.keys).filter(|keys| !keys.is_empty());
        let has_changed = |key: &[u8]| {
            changed.is_some_and(|keys| {
                keys.contains_key(&((slot, Table::point(engine.hash().of(key))), key.into()))
            })
        };
        self.cursor.read(engine, data.as_deref().filter(|data| data.gate() == Gate::Open), |entry| {
            if entry.is_alive(now)
                && glob::matches(pattern, entry.key(), Case::Sensitive)
                && !has_changed(entry.key())
            {
                reply.key(entry.key());
                self.found += 1;
            }
        });
        let to = if has_more { (self.cursor.slot, self.cursor.bucket) } else { (usize::MAX, 0) };
        let passed =
            changed.into_iter().flat_map(|keys| keys.range((from, Box::default())..(to, Box::default())));
        for ((_, key), _) in passed.filter(|(_, existed)| **existed) {
            reply.key(key);
            self.found += 1;
        }
        Ok(has_more)
    }
}

pub(crate) fn randomkey(
    report: &Report<'_>,
    cx: &mut Context<'_>,
    db: usize,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (now, dice, mut rng) = (cx.now, cx.rng.next_u64(), Rng::new(cx.rng.next_u64()));
    let engine = report.engine;
    let drawn = (0..SLOT_DRAWS).map_while(|_| report.random_slot(db, now, &mut rng));
    for slot in drawn.chain(engine.occupied(db, 0)) {
        let Some(mut guard) = report.open_slot(db, slot) else { continue };
        if let Some(entry) = guard.random(dice, |entry| entry.is_alive(cx.now)) {
            reply.key(entry.key());
            return Ok(());
        }
        let dead: Vec<_> = guard.iter().map(|entry| entry.key().to_vec()).collect();
        engine.expire_seen(cx, Place { db, slot }, &mut guard, &dead);
    }
    reply.null();
    Ok(())
}

const SLOT_BITS: u32 = SLOT_COUNT.trailing_zeros();
const _: () = assert!(CURSOR_BITS + SLOT_BITS <= f64::MANTISSA_DIGITS);

/// A cursor as SCAN shows it.
///
/// Clients keep that number in a double, so it has at most 53 bits. The bucket is stored bit-reversed: its low bits are
/// zero unless the slot is huge, so the number also survives the 14 digits of Lua's `tostring`.
fn encode_cursor(cursor: Cursor) -> u64 {
    reversed(cursor.bucket) << SLOT_BITS | cursor.slot as u64
}

fn decode_cursor(db: usize, number: u64) -> Cursor {
    Cursor::in_database(db, (number % u64::from(SLOT_COUNT)) as usize, reversed(number >> SLOT_BITS))
}

fn reversed(bucket: u64) -> u64 {
    bucket.reverse_bits() >> (u64::BITS - CURSOR_BITS)
}

/// Goes on until it has looked at as many keys as were asked for. Empty slots are passed over without limit, as there
/// are only so many: a small database is returned whole, as by Redis.
pub(crate) fn scan(
    report: &Report<'_>,
    cx: &mut Context<'_>,
    db: usize,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let mut cursor = decode_cursor(db, scan::cursor(args.at(1))?);
    let options = ScanOptions::parse(args.skip(2), Scanned::Keys)?;
    let mut page = Page::new(&options, reply);
    while !page.is_full() {
        let Some((place, _)) = cursor.seek(report.engine) else {
            page.finish(0);
            return Ok(());
        };
        cursor.advance(scan_slot(report, cx, place, cursor.bucket, &mut page, &options).unwrap_or(0));
    }
    page.finish(if cursor.slot < SLOT_COUNT.into() { encode_cursor(cursor) } else { 0 });
    Ok(())
}

/// Fills the page from one slot. Returns the next bucket, 0 at the slot's end; `None` if the slot is not served.
pub(super) fn scan_slot(
    report: &Report<'_>,
    cx: &mut Context<'_>,
    place: Place,
    mut bucket: u64,
    page: &mut Page<'_, '_>,
    options: &ScanOptions<'_>,
) -> Option<u64> {
    if report.engine.existing_slot(place).is_none() {
        return report.engine.is_open(place.slot).then_some(0);
    }
    let mut slot = report.open_slot(place.db, place.slot)?;
    let of_kind = |entry: &Entry| options.kind.is_none_or(|kind| is(kind, entry.type_name()));
    let mut dead = Vec::new();
    loop {
        bucket = slot.scan(bucket, |entry| {
            if !entry.is_alive(cx.now) {
                dead.push(entry.key().to_vec());
            } else if page.admits(entry.key()) && of_kind(entry) {
                page.key(entry.key());
            }
        });
        report.engine.expire_seen(cx, place, &mut slot, &dead);
        dead.clear();
        if bucket == 0 || page.is_full() {
            return Some(bucket);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::testing::Bench;

    /// All keys a whole iteration returns, sorted, duplicates kept.
    fn scan_all(bench: &mut Bench, options: &str) -> Vec<String> {
        let mut keys = Vec::new();
        let mut cursor = "0".to_owned();
        loop {
            let reply = bench.run(&format!("SCAN {cursor}{options}"));
            let (next, rest) = reply[1..reply.len() - 1].split_once(' ').expect("a cursor and an array");
            keys.extend(rest[1..rest.len() - 1].split_whitespace().map(str::to_owned));
            if next == "0" {
                break;
            }
            cursor = next.to_owned();
        }
        keys.sort();
        keys
    }

    #[test]
    fn counting_listing_and_flushing() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("DBSIZE", ":0"),
            ("KEYS *", "[]"),
            ("RANDOMKEY", "nil"),
            ("MSET one 1 two 2 three 3", "+OK"),
            ("DBSIZE", ":3"),
            ("KEYS o*", "[one]"),
            ("KEYS none", "[]"),
            ("FLUSHDB SYNC", "+OK"),
            ("DBSIZE", ":0"),
            ("SET a 1", "+OK"),
            ("RANDOMKEY", "a"),
            ("FLUSHALL ASYNC", "+OK"),
            ("GET a", "nil"),
            ("FLUSHALL FOO", "-ERR syntax error"),
            ("FLUSHDB SYNC SYNC", "-ERR syntax error"),
        ]);
        bench.db = 5;
        bench.check_all(&[("SET a 1", "+OK"), ("DBSIZE", ":1")]);
        bench.db = 0;
        bench.check_all(&[("DBSIZE", ":0"), ("FLUSHDB", "+OK")]);
        bench.db = 5;
        bench.check_all(&[("DBSIZE", ":1"), ("FLUSHALL", "+OK"), ("DBSIZE", ":0")]);
    }

    #[test]
    fn databases_are_exchanged_with_their_deadlines() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("SWAPDB 3 4", "+OK"),
            ("SWAPDB x 1", "-ERR invalid first DB index"),
            ("SWAPDB 1 99999999999", "-ERR invalid second DB index"),
            ("SWAPDB 1 16", "-ERR DB index is out of range"),
            ("SWAPDB -1 1", "-ERR DB index is out of range"),
            ("MSET a 1 b 2", "+OK"),
            ("PEXPIRE a 1000", ":1"),
            ("SWAPDB 0 0", "+OK"),
            ("SWAPDB 1 0", "+OK"),
            ("DBSIZE", ":0"),
        ]);
        assert_eq!(bench.effects()[3..], ["swap 1", "swap 1"]);
        bench.db = 1;
        bench.check_all(&[("PTTL a", ":1000"), ("GET b", "2")]);
        bench.now += 1200;
        // The hint has come along.
        bench.expire(100);
        assert_eq!((bench.stats.expired_keys, bench.run("DBSIZE")), (1, ":1".to_owned()));
    }

    #[test]
    fn expired_keys_are_not_listed() {
        let mut bench = Bench::new();
        bench.check("SET a 1 PX 10", "+OK");
        bench.now += 10;
        bench.check_all(&[("KEYS *", "[]"), ("RANDOMKEY", "nil")]);
        assert!(scan_all(&mut bench, "").is_empty());
    }

    #[test]
    fn scanning_with_options() {
        let mut bench = Bench::new();
        let mut expected: Vec<String> = (0..100).map(|n| format!("key:{n}")).collect();
        expected.sort();
        for key in &expected {
            bench.run(&format!("SET {key} x"));
        }
        assert_eq!(scan_all(&mut bench, ""), expected);
        assert!(bench.run("SCAN 0 COUNT 1000").starts_with("[0 ["));
        assert_eq!(scan_all(&mut bench, " COUNT 1"), expected);
        assert_eq!(scan_all(&mut bench, " COUNT 100000"), expected);
        assert_eq!(scan_all(&mut bench, " MATCH key:1? TYPE STRING").len(), 10);
        assert!(scan_all(&mut bench, " TYPE hash").is_empty());
        bench.check_all(&[
            ("SCAN x", "-ERR invalid cursor"),
            ("SCAN 0 COUNT 0", "-ERR syntax error"),
            ("SCAN 0 COUNT x", "-ERR value is not an integer or out of range"),
            ("SCAN 0 COUNT", "-ERR syntax error"),
            ("SCAN 0 FOO 1", "-ERR syntax error"),
            ("SCAN 0 NOVALUES", "-ERR NOVALUES option can only be used in HSCAN"),
        ]);
        // A cursor that no SCAN gave is taken as it is.
        assert!(bench.run("SCAN 18446744073709551615").starts_with('['));
    }

    #[test]
    fn cursors_carry_their_slot() {
        let cursor = Cursor::in_database(2, 12_345, 77);
        assert_eq!(decode_cursor(2, encode_cursor(cursor)), cursor);
    }

    #[test]
    fn every_scan_completes_with_cursors_of_14_digits() {
        let mut bench = Bench::new();
        for n in 0..5_000 {
            for write in ["SET {t}m# 1", "HSET h m# 1", "SADD s m#", "ZADD z 1 m#"] {
                bench.run(&write.replace('#', &n.to_string()));
            }
        }
        for scan in ["SCAN", "HSCAN h", "SSCAN s", "ZSCAN z"] {
            let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
            while cursor != "0" || seen.is_empty() {
                let reply = bench.run(&format!("{scan} {cursor}"));
                let mut words = reply[1..].split(['[', ']', ' ']).map(str::to_owned);
                cursor = words.next().expect("a cursor");
                assert!(cursor.len() <= 14, "{scan}: {cursor}");
                seen.extend(words.filter(|word| word.contains('m')));
            }
            assert_eq!(seen.len(), 5_000, "{scan}");
        }
    }

    /// What happens between two calls of SCAN.
    #[derive(Debug, Clone)]
    enum Between {
        Come(u16),
        Go(u16),
        GoAll,
    }

    fn between() -> impl Strategy<Value = Between> {
        prop_oneof![
            (0..3000_u16).prop_map(Between::Come),
            (0..3000_u16).prop_map(Between::Go),
            Just(Between::GoAll),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn what_is_there_throughout_is_returned_whatever_comes_and_goes(
            // With a tag, all keys are in one slot, whose table grows and shrinks through all its forms.
            tag in prop_oneof![Just("{t}"), Just("")],
            steps in proptest::collection::vec((between(), 1..400_u16), 1..12),
        ) {
            let mut bench = Bench::new();
            let (mut come, mut gone) = (0, 0);
            let keys = |kind: &str, numbers: std::ops::Range<u32>| -> Vec<String> {
                numbers.map(|number| format!("{tag}{kind}{number}")).collect()
            };
            let constant = keys("constant", 0..300);
            constant.iter().for_each(|key| { bench.run_words(&["SET", key, ""]); });
            let mut seen = BTreeSet::new();
            let mut cursor = "0".to_owned();
            for (between, count) in steps.iter().cycle() {
                let reply = bench.run(&format!("SCAN {cursor} COUNT {count}"));
                let (next, rest) = reply[1..reply.len() - 1].split_once(' ').expect("a cursor and an array");
                seen.extend(rest[1..rest.len() - 1].split_whitespace().map(str::to_owned));
                next.clone_into(&mut cursor);
                if cursor == "0" {
                    break;
                }
                let end = match *between {
                    Between::Come(more) if come - gone < 10_000 => {
                        let more = come + u32::from(more);
                        keys("passing", come..more).iter().for_each(|key| {
                            bench.run_words(&["SET", key, ""]);
                        });
                        come = more;
                        gone
                    }
                    Between::Come(_) | Between::GoAll => come,
                    Between::Go(less) => come.min(gone + u32::from(less)),
                };
                keys("passing", gone..end).iter().for_each(|key| { bench.run_words(&["DEL", key]); });
                gone = end;
            }
            for key in &constant {
                prop_assert!(seen.contains(key), "{key}");
            }
        }
    }
}
