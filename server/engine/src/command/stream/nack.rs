//! XNACK: releases pending entries so that any consumer can claim them at once.
//!
//! Redis leaves a released entry without an owner. Here it belongs to the consumer [`UNOWNED`] with a delivery time of 0,
//! which existing effect records and older RDB versions can express.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{edit, ids, no_key_or_group};
use crate::command::CommandError::{self, Other, Worded};
use crate::command::Handled;
use crate::command::args::{at_least_one, integer, is, repeated};
use crate::engine::locked::{Emitter, LockedSlots};
use crate::store::context::Context;
use crate::value::stream::{Activity, Delivery, Stream, StreamChange, StreamId, UNOWNED};

/// What happens to an entry's delivery count.
#[derive(Debug, Clone, Copy)]
enum Count {
    Decrement,
    Keep,
    Set(u64),
}

struct Request<'a> {
    ids: Args<'a>,
    count: Count,
    /// Also releases entries that are not pending.
    force: bool,
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let mut count = match args.at(3) {
            mode if is(mode, "SILENT") => Count::Decrement,
            mode if is(mode, "FAIL") => Count::Keep,
            mode if is(mode, "FATAL") => Count::Set(Delivery::COUNT_MAX),
            _ => return Err(Other("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let (mut ids, mut force, mut rest) = (None, false, args.skip(4));
        while let Some(word) = rest.get(0) {
            match rest.get(1) {
                _ if is(word, "FORCE") => (force, rest) = (true, rest.skip(1)),
                Some(number) if is(word, "IDS") => {
                    let len = at_least_one(number, "ERR numids must be a positive integer")?;
                    if len > rest.len() - 2 {
                        return Err(Other("ERR number of IDs doesn't match numids"));
                    }
                    (ids, rest) = (Some(rest.skip(2).take(len)), rest.skip(2 + len));
                }
                Some(number) if is(word, "RETRYCOUNT") => {
                    let number = u64::try_from(integer(number)?)
                        .map_err(|_| Other("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                    (count, rest) = (Count::Set(number), rest.skip(2));
                }
                _ => return Err(Worded(format!("ERR Unrecognized XNACK option '{}'", repeated(word)))),
            }
        }
        Ok(Self { ids: ids.ok_or(Other("ERR syntax error, expected IDS keyword"))?, count, force })
    }
}

/// Makes an entry pending without an owner.
pub(super) fn release(
    stream: &mut Stream,
    emitter: &Emitter<'_, '_>,
    group: &[u8],
    id: StreamId,
    count: u64,
) {
    let consumer = UNOWNED;
    let delivery = Delivery { time: Timestamp(0), count };
    edit(stream, emitter, StreamChange::ConsumerCreate { group, consumer, activity: Activity::NEVER });
    edit(stream, emitter, StreamChange::Deliver { group, consumer, id, delivery });
}

pub(in crate::command) fn xnack(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (key, group) = (args.at(1), args.at(2));
    if slots.look::<Stream>(cx, key)?.and_then(|stream| stream.group(group)).is_none() {
        return Err(no_key_or_group(key, group, ""));
    }
    let request = Request::parse(args)?;
    let (ids, mut released) = (ids(request.ids)?, 0);
    slots.modify(cx, key, |stream: &mut Stream, emitter| {
        for id in ids {
            let before = match stream.group(group).and_then(|group| group.pending.get(&id)) {
                Some(pending) => pending.delivery.count,
                None if request.force && stream.entries().get(id).is_some() => 0,
                None => continue,
            };
            let count = match request.count {
                Count::Decrement => before.saturating_sub(1),
                Count::Keep => before,
                Count::Set(count) => count,
            };
            release(stream, emitter, group, id, count);
            released += 1;
        }
    })?;
    reply.count(released);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn released_entries_can_be_claimed_at_once() {
        let mut bench = Bench::new();
        for id in 1..=4 {
            bench.run(&format!("XADD s {id} f v"));
        }
        bench.run("XGROUP CREATE s g 0");
        bench.run("XREADGROUP GROUP g first COUNT 3 STREAMS s >");
        bench.check_all(&[
            ("XNACK s g SILENT IDS 2 1 4", ":1"),
            ("XNACK s g FAIL IDS 1 2", ":1"),
            ("XNACK s g FATAL IDS 2 4 5 FORCE RETRYCOUNT 7", ":1"),
            ("XNACK s g LOUD IDS 1 3", "-ERR mode must be SILENT, FAIL, or FATAL"),
            ("XAUTOCLAIM s g next 60000 0 JUSTID", "[0-0 [1-0 2-0 4-0] []]"),
            ("XPENDING s g - + 9 next", "[[1-0 next :0 :0] [2-0 next :0 :1] [4-0 next :0 :7]]"),
        ]);
    }

    fn with_released_entry(mode: &str) -> Bench {
        let mut bench = Bench::new();
        bench.run("XADD s 1 f v");
        bench.run("XADD s 2 f v");
        bench.run("XGROUP CREATE s g 0");
        bench.run("XREADGROUP GROUP g ann COUNT 1 STREAMS s >");
        bench.check(&format!("XNACK s g {mode} IDS 1 1"), ":1");
        bench
    }

    #[test]
    fn a_released_entry_has_no_consumer() {
        with_released_entry("FAIL").check_all(&[
            ("XPENDING s g", "[:1 1-0 1-0 []]"),
            ("XPENDING s g IDLE 999999999999999 - + 9", "[[1-0  :-1 :1]]"),
            ("XINFO CONSUMERS s g", "[[name ann pending :0 idle :0 inactive :0]]"),
            ("XGROUP DELCONSUMER s g \"\"", ":0"),
            ("XCLAIM s g bob 999999999999999 1 JUSTID", "[1-0]"),
        ]);
    }

    #[test]
    fn a_released_entry_has_no_consumer_after_a_reload() {
        let mut bench = with_released_entry("FAIL");
        let reply = bench.run_raw(&["DUMP", "s"]);
        let start = reply.iter().position(|&byte| byte == b'\n').expect("a length") + 1;
        let words: [&[u8]; 4] = [b"RESTORE", b"copy", b"0", &reply[start..reply.len() - 2]];
        assert_eq!(bench.run_words(&words), "+OK");
        bench.check("XINFO CONSUMERS copy g", "[[name ann pending :0 idle :0 inactive :0]]");
        bench.check("XPENDING copy g - + 9", "[[1-0  :-1 :1]]");
    }

    #[test]
    fn a_consumer_with_an_empty_name_does_not_own_released_entries() {
        with_released_entry("FAIL").check_all(&[
            ("XGROUP CREATECONSUMER s g \"\"", ":1"),
            ("XREADGROUP GROUP g \"\" STREAMS s 0", "[[s []]]"),
            ("XREADGROUP GROUP g \"\" STREAMS s >", "[[s [[2-0 [f v]]]]]"),
            ("XPENDING s g", "[:2 1-0 2-0 [[ 1]]]"),
            ("XGROUP DELCONSUMER s g \"\"", ":1"),
            ("XPENDING s g", "[:1 1-0 1-0 []]"),
        ]);
    }

    #[test]
    fn a_release_replayed_as_xclaim_creates_no_consumer() {
        with_released_entry("FAIL").check_all(&[
            ("XCLAIM s g \"\" 0 2 TIME 0 RETRYCOUNT 3 FORCE JUSTID", "[2-0]"),
            ("XPENDING s g - + 9", "[[1-0  :-1 :1] [2-0  :-1 :3]]"),
            ("XINFO CONSUMERS s g", "[[name ann pending :0 idle :0 inactive :0]]"),
        ]);
    }

    #[test]
    fn a_fatal_count_survives_every_delivery() {
        for delivery in [
            "XCLAIM s g bob 0 1",
            "XAUTOCLAIM s g bob 0 0",
            "XREADGROUP GROUP g bob COUNT 1 CLAIM 0 STREAMS s >",
        ] {
            let mut bench = with_released_entry("FATAL");
            bench.run(delivery);
            bench.run("XREADGROUP GROUP g bob STREAMS s 0");
            bench.check("XPENDING s g - + 9", &format!("[[1-0 bob :0 :{}]]", i64::MAX));
        }
    }
}
