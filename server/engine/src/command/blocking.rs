//! The commands that wait for an element: BLPOP, BRPOP, BLMOVE, BLMOVEM, BRPOPLPUSH, BLMPOP, BZPOPMIN, BZPOPMAX and BZMPOP; and
//! XREAD and XREADGROUP, which know what they wait for only when they have looked (`stream/read`).
//!
//! Each is a [`Demand`], keys it may be met from, and how long the client waits. A demand is tried at once; if no key
//! meets it, the engine keeps it ([`crate::execute::waiting`]) and tries again when one of the keys changes. Inside a transaction
//! nothing waits: then the reply is that of a wait that was in vain.
//!
//! What is popped, and how it is replied, is the families' business (`list/transfer`, `sorted_set/pop`).

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::args::MultiPop;
use super::list::batch::{move_batch, parse_batch};
use super::list::transfer;
use super::long_double::LongDouble;
use super::sorted_set::parse_multi_pop;
use super::stream::read;
use super::{CommandError, Handled};
use crate::base::End;
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::store::waiter::{Demand, MoveBatch, Pop, PopShape, Shape};
use crate::value::Extreme;

/// A demand, where it may be met from, and until when.
pub(crate) struct Request<'a> {
    pub(crate) demand: Demand,
    pub(crate) keys: Args<'a>,
    /// None: for ever.
    pub(crate) deadline: Option<Timestamp>,
}

impl Demand {
    /// Takes what it wants from the first of the keys that has it, and replies; whether one has.
    pub(crate) fn take<'k>(
        &self,
        cx: &mut Context<'_>,
        slots: &mut LockedSlots<'_>,
        mut keys: impl Iterator<Item = &'k [u8]>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<bool, CommandError> {
        match self {
            Self::List { end, shape } => transfer::pop_first(cx, slots, keys, *end, *shape, reply),
            Self::Move { from, destination, to, batch } => {
                keys.next().map_or(Ok(false), |source| match batch {
                    None => transfer::move_element(cx, slots, (source, *from), (destination, *to), reply),
                    Some(batch) => move_batch(cx, slots, (source, *from), (destination, *to), *batch, reply),
                })
            }
            Self::SortedSet(pop) => pop.run(cx, slots, keys, reply),
            Self::Stream(reader) => reader.read(cx, slots, keys, reply),
        }
    }

    /// The reply if it is not met at once, where nothing may wait. One that is not met in time has a null array for an
    /// answer whatever it wanted.
    fn reply_in_vain(&self, reply: &mut ReplyWriter<'_>) {
        match self {
            Self::Move { batch: None, .. } => reply.null(),
            Self::Move { .. } | Self::List { .. } | Self::SortedSet(_) | Self::Stream(_) => {
                reply.null_array()
            }
        }
    }
}

/// Reads the arguments of one command.
type Parser = for<'a> fn(Args<'a>, Timestamp) -> Result<Request<'a>, CommandError>;

/// The commands that wait. A parser judges arguments in the order in which Redis does.
const PARSERS: [(DataCommand, Parser); 9] = [
    (DataCommand::BLPop, |args, now| pop(list(End::Left, PopShape::Pair), args, now)),
    (DataCommand::BRPop, |args, now| pop(list(End::Right, PopShape::Pair), args, now)),
    (DataCommand::BZPopMin, |args, now| pop(member(Extreme::Lowest), args, now)),
    (DataCommand::BZPopMax, |args, now| pop(member(Extreme::Highest), args, now)),
    (DataCommand::BLMove, |args, now| {
        let (from, to) = (transfer::end(args.at(3))?, transfer::end(args.at(4))?);
        move_to(args, from, to, None, args.at(5), now)
    }),
    (DataCommand::BLMoveM, |args, now| {
        let from = transfer::end(args.at(3))?;
        let to = transfer::end(args.at(4))?;
        move_to(args, from, to, Some(parse_batch(args.skip(6))?), args.at(5), now)
    }),
    (DataCommand::BRPopLPush, |args, now| move_to(args, End::Right, End::Left, None, args.at(3), now)),
    (DataCommand::BLMPop, |args, now| {
        let MultiPop { keys, last, count } = MultiPop::parse(args, 2, ["LEFT", "RIGHT"])?;
        let end = if last { End::Right } else { End::Left };
        Ok(Request { demand: list(end, PopShape::UpTo(count)), keys, deadline: deadline(args.at(1), now)? })
    }),
    (DataCommand::BZMPop, |args, now| {
        let (pop, keys) = parse_multi_pop(args, 2)?;
        Ok(Request { demand: Demand::SortedSet(pop), keys, deadline: deadline(args.at(1), now)? })
    }),
];

fn list(end: End, shape: PopShape) -> Demand {
    Demand::List { end, shape }
}

fn member(from: Extreme) -> Demand {
    Demand::SortedSet(Pop { from, count: 1, shape: Shape::KeyAndMember })
}

/// `key [key ...] timeout`
fn pop(demand: Demand, args: Args<'_>, now: Timestamp) -> Result<Request<'_>, CommandError> {
    let last = args.len() - 1;
    Ok(Request { demand, keys: args.take(last).skip(1), deadline: deadline(args.at(last), now)? })
}

/// `source destination ... timeout`
fn move_to<'a>(
    args: Args<'a>,
    from: End,
    to: End,
    batch: Option<MoveBatch>,
    timeout: &[u8],
    now: Timestamp,
) -> Result<Request<'a>, CommandError> {
    let demand = Demand::Move { from, destination: args.at(2).into(), to, batch };
    Ok(Request { demand, keys: args.take(2).skip(1), deadline: deadline(timeout, now)? })
}

impl<'a> Request<'a> {
    /// Reads a command's arguments. `None` if it is none that waits.
    pub(crate) fn parse(
        command: DataCommand,
        args: Args<'a>,
        now: Timestamp,
    ) -> Result<Option<Self>, CommandError> {
        let parser = PARSERS.iter().find(|(waits, _)| *waits == command);
        parser.map(|(_, parse)| parse(args, now)).transpose()
    }
}

/// Tries a command; what it waits for, if it has not replied. One that `was_blocked` ignores keys of other types, as it did then.
pub(crate) fn attempt<'a>(
    command: DataCommand,
    was_blocked: bool,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'a>,
    reply: &mut ReplyWriter<'_>,
) -> Result<Option<Request<'a>>, CommandError> {
    if matches!(command, DataCommand::XRead | DataCommand::XReadGroup) {
        return read::attempt(command == DataCommand::XReadGroup, was_blocked, cx, slots, args, reply);
    }
    match Request::parse(command, args, cx.now)? {
        Some(request) if was_blocked => {
            let kind = Some(request.demand.kind());
            let key =
                request.keys.iter().find(|key| slots.entry(cx, key).and_then(|entry| entry.kind()) == kind);
            Ok((!request.demand.take(cx, slots, key.into_iter(), reply)?).then_some(request))
        }
        Some(request) if request.demand.take(cx, slots, request.keys.iter(), reply)? => Ok(None),
        Some(request) => Ok(Some(request)),
        None => super::run(command, cx, slots, args, reply).map(|()| None),
    }
}

/// Until when a client waits that gives this timeout in seconds; 0 is for ever.
fn deadline(text: &[u8], now: Timestamp) -> Result<Option<Timestamp>, CommandError> {
    let seconds = LongDouble::parse(text)
        .ok_or(CommandError::Other("ERR timeout is not a float or out of range"))?
        .to_f64();
    deadline_in((seconds * 1000.0).ceil() as i64, now)
}

/// The same for milliseconds.
pub(super) fn deadline_in(milliseconds: i64, now: Timestamp) -> Result<Option<Timestamp>, CommandError> {
    let milliseconds =
        u64::try_from(milliseconds).map_err(|_| CommandError::Other("ERR timeout is negative"))?;
    let deadline = now.0.saturating_add(milliseconds);
    if deadline >= i64::MAX as u64 {
        return Err(CommandError::Other("ERR timeout is out of range"));
    }
    Ok((milliseconds > 0).then_some(Timestamp(deadline)))
}

/// One of the commands where nothing may wait: inside a transaction.
pub(super) fn at_once(
    command: DataCommand,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    if let Some(request) = attempt(command, false, cx, slots, args, reply)? {
        request.demand.reply_in_vain(reply);
    }
    Ok(())
}

/// The demand tried on keys that have just changed; `reply` has the answer.
pub(crate) fn meet(
    demand: &Demand,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    keys: &[&[u8]],
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    if !demand.take(cx, slots, keys.iter().copied(), reply)? {
        demand.reply_in_vain(reply);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_is_judged_last() {
        use nuthatch_proto::resp::args::OwnedArgs;
        for (command, line, error) in [
            (DataCommand::BLMPop, "BLMPOP x 2 k LEFT", "ERR syntax error"),
            (DataCommand::BZMPop, "BZMPOP -1 0 k MIN", "ERR numkeys should be greater than 0"),
            (DataCommand::BZMPop, "BZMPOP -1 1 k MIN", "ERR timeout is negative"),
        ] {
            let args: OwnedArgs = line.split(' ').collect();
            let refused = Request::parse(command, args.as_args(), Timestamp(1)).err();
            assert_eq!(refused.map(|refused| refused.to_string()).as_deref(), Some(error), "{line}");
        }
    }

    #[test]
    fn timeouts_are_read_as_redis_reads_them() {
        let (bad, far) = ("ERR timeout is not a float or out of range", "ERR timeout is out of range");
        for (text, expected) in [
            ("0", Ok(None)),
            ("-0", Ok(None)),
            ("0.5", Ok(Some(1_500))),
            ("1e-400", Ok(Some(1_001))),
            ("9223372036854", Ok(Some(9_223_372_036_855_000))),
            ("9223372036854776", Err(far)),
            ("1e300", Err(far)),
            ("1e400", Err(far)),
            ("inf", Err(far)),
            ("1e5000", Err(bad)),
            ("nan", Err(bad)),
            ("", Err(bad)),
            ("x", Err(bad)),
            ("-1", Err("ERR timeout is negative")),
            ("-1e400", Err("ERR timeout is negative")),
        ] {
            let read = deadline(text.as_bytes(), Timestamp(1_000));
            let read = read.map(|deadline| deadline.map(|at| at.0)).map_err(|error| error.to_string());
            assert_eq!(read, expected.map_err(str::to_owned), "{text}");
        }
    }
}
