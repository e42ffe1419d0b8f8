//! LMOVEM: moves several elements from one list to another.
//!
//! As in LMOVE, the elements are pushed before they are popped, so a list that rotates keeps its expiry time.

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::event;
use super::transfer::end;
use crate::base::End;
use crate::base::notice::Classes;
use crate::command::allocation::admit;
use crate::command::args::{at_least_one, is};
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::waiter::MoveBatch;
use crate::value::{Item, List};

/// Parses `[<COUNT | EXACTLY> count <OBO | BULK>]`.
pub(in crate::command) fn parse_batch(options: Args<'_>) -> Result<MoveBatch, CommandError> {
    let Some(mode) = options.get(0) else { return Ok(MoveBatch { min: 1, max: 1, keeps_order: true }) };
    if options.len() != 3 || !(is(mode, "COUNT") || is(mode, "EXACTLY")) {
        return Err(CommandError::Syntax);
    }
    let max = at_least_one(options.at(1), "ERR count should be greater than 0")?;
    let keeps_order = is(options.at(2), "BULK");
    if !keeps_order && !is(options.at(2), "OBO") {
        return Err(CommandError::Syntax);
    }
    Ok(MoveBatch { min: if is(mode, "EXACTLY") { max } else { 1 }, max, keeps_order })
}

/// Moves a batch, and replies with it in the order that it has in the destination. Returns false if the source is too short.
pub(in crate::command) fn move_batch(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    (source, from): (&[u8], End),
    (destination, to): (&[u8], End),
    batch: MoveBatch,
    reply: &mut ReplyWriter<'_>,
) -> Result<bool, CommandError> {
    let Some(list) = slots.look::<List>(cx, source)?.filter(|list| list.len() >= batch.min) else {
        return Ok(false);
    };
    let count = batch.max.min(list.len());
    // The elements exist three more times until they are popped: here, in the destination and in the reply.
    admit(cx, count * (3 * (list.memory_bytes() / list.len()) + size_of::<Vec<u8>>()))?;
    let mut elements: Vec<Vec<u8>> = match from {
        End::Left => list.iter().take(count).map(Item::to_vec).collect(),
        End::Right => list.iter_back().take(count).map(Item::to_vec).collect(),
    };
    // An element that goes back to the end that it came from stays in place.
    if from == to && (batch.keeps_order || source == destination) {
        elements.reverse();
    }
    slots.modify_or_create(cx, destination, |list: &mut List, emitter| {
        for element in &elements {
            list.push(to, element, emitter.limits());
            emitter.emit(Effect::ListPush { key: destination, end: to, element });
        }
        emitter.notify(Classes::LIST, event(to, "lpush", "rpush"));
    })?;
    slots.modify(cx, source, |list: &mut List, emitter| {
        for _ in 0..count {
            list.pop(from, emitter.limits());
        }
        emitter.emit(Effect::ListPop { key: source, end: from, count });
        emitter.notify(Classes::LIST, event(from, "lpop", "rpop"));
    })?;
    if to == End::Left {
        elements.reverse();
    }
    reply.array(count);
    for element in &elements {
        reply.bulk(element);
    }
    Ok(true)
}

pub(in crate::command) fn lmovem(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let source = (args.at(1), end(args.at(3))?);
    let destination = (args.at(2), end(args.at(4))?);
    if !move_batch(cx, slots, source, destination, parse_batch(args.skip(5))?, reply)? {
        reply.null_array();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn the_reply_has_the_order_of_the_destination() {
        for (options, moved, left, destination) in [
            ("LEFT RIGHT", "[1]", "[2 3]", "[x 1]"),
            ("LEFT LEFT COUNT 2 OBO", "[2 1]", "[3]", "[2 1 x]"),
            ("LEFT LEFT COUNT 2 BULK", "[1 2]", "[3]", "[1 2 x]"),
            ("LEFT RIGHT EXACTLY 2 OBO", "[1 2]", "[3]", "[x 1 2]"),
            ("RIGHT LEFT COUNT 2 BULK", "[2 3]", "[1]", "[2 3 x]"),
            ("RIGHT RIGHT COUNT 2 OBO", "[3 2]", "[1]", "[x 3 2]"),
            ("RIGHT RIGHT COUNT 9 BULK", "[1 2 3]", "[]", "[x 1 2 3]"),
            ("LEFT RIGHT EXACTLY 4 BULK", "nil", "[1 2 3]", "[x]"),
            ("LEFT RIGHT COUNT 2", "-ERR syntax error", "[1 2 3]", "[x]"),
            ("LEFT RIGHT COUNT 0 OBO", "-ERR count should be greater than 0", "[1 2 3]", "[x]"),
        ] {
            let mut bench = Bench::new();
            bench.check_all(&[("RPUSH a 1 2 3", ":3"), ("RPUSH b x", ":1")]);
            bench.check(&format!("LMOVEM a b {options}"), moved);
            bench.check_all(&[("LRANGE a 0 -1", left), ("LRANGE b 0 -1", destination)]);
        }
    }

    #[test]
    fn a_list_that_moves_into_itself_loses_nothing() {
        Bench::new().check_all(&[
            ("RPUSH l 1 2 3", ":3"),
            ("PEXPIRE l 1000", ":1"),
            ("LMOVEM l l LEFT RIGHT COUNT 2 BULK", "[1 2]"),
            ("LMOVEM l l LEFT LEFT COUNT 9 OBO", "[3 1 2]"),
            ("LRANGE l 0 -1", "[3 1 2]"),
            ("PTTL l", ":1000"),
            ("SET s v", "+OK"),
            ("LMOVEM l s LEFT LEFT", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("LLEN l", ":3"),
        ]);
    }
}
