//! Replays the writes in a log or stream of Redis with the result that they had there.
//!
//! Redis finds all matches and then changes them one after the other, so a repeated match changes twice. It also takes
//! arguments that clients cannot use here. Paths, arithmetic and JSON.DEL look at the dialect themselves. Nobody reads the replies.

use nuthatch_proto::command_table::DataCommand as C;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::set::{self, Condition, NOT_ROOT};
use super::{Call, Handler, mset, write};
use crate::command::args::{integer, is};
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::json::{Document, Event, Location, Operation, Path, Plan, Precision, Vacancy, Value};

#[expect(clippy::wildcard_enum_match_arm, reason = "the other commands behave as in Redis")]
pub(super) fn replay(
    command: C,
    handler: Handler,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let rewritten = match command {
        C::JsonMSet => return mset(cx, slots, call, reply),
        C::JsonSet | C::JsonMerge if call.args.len() > 5 => Some(without_options(cx, &call)?),
        C::JsonArrPop => Some(pop_arguments(call.args)),
        C::JsonDel | C::JsonForget => Some(call.args.iter().take(3).collect()),
        C::JsonStrAppend => Some(call.args.iter().take(4).collect()),
        _ => None,
    };
    let call = Call { args: rewritten.as_ref().map_or(call.args, OwnedArgs::as_args), ..call };
    let shifts = match command {
        C::JsonDel | C::JsonForget | C::JsonArrInsert | C::JsonArrPop | C::JsonArrTrim => true,
        C::JsonStrAppend if call.args.len() == 4 => false,
        C::JsonArrAppend
        | C::JsonMerge
        | C::JsonToggle
        | C::JsonNumIncrBy
        | C::JsonNumMultBy
        | C::JsonNumPowBy => false,
        _ => return handler(cx, slots, &call, reply),
    };
    let path = call.path(2)?;
    let mut matches = Plan::default();
    if !path.is_singular()
        && let Some(document) = slots.look_module::<Document>(cx, call.key())?
    {
        path.select(document.root(), &call.budget, |location, _| {
            matches.add(location, Operation::Remove, &call.budget)
        })?;
    }
    let mut descending = Vec::from_iter(matches.locations());
    descending.sort_unstable_by(|a, b| b.cmp(a));
    let overlaps = |pair: &[&Location]| {
        pair[0] == pair[1] || (command == C::JsonMerge && pair[0].bytes().starts_with(pair[1].bytes()))
    };
    if !descending.windows(2).any(overlaps) {
        return handler(cx, slots, &call, reply);
    }
    let mut call = call;
    let mark = reply.mark();
    for location in if shifts { descending } else { matches.locations().collect() } {
        if slots
            .look_module::<Document>(cx, call.key())?
            .is_some_and(|document| document.root().at(location).is_some())
        {
            call.target = Some(location);
            reply.rewind(mark);
            handler(cx, slots, &call, reply)?;
        }
    }
    Ok(())
}

/// JSON.SET or JSON.MERGE with FORMAT dropped and FPHA applied.
fn without_options(cx: &Context<'_>, call: &Call<'_>) -> Result<OwnedArgs, CommandError> {
    let mut rounded = Vec::new();
    let mut others = Vec::new();
    let mut options = call.args.iter().skip(4);
    while let Some(option) = options.next() {
        if is(option, "fpha") {
            rounded.clear();
            let precision = options.next().and_then(Precision::parse).ok_or(CommandError::Syntax)?;
            precision.print(call.value(cx, 3)?.value(), &mut rounded);
        } else if !is(option, "format") {
            others.push(option);
        } else if !matches!(options.next(), Some(b"JSON" | b"STRING")) {
            return Err(CommandError::Other("ERR only the formats JSON and STRING are supported"));
        }
    }
    let value = if rounded.is_empty() { call.args.at(3) } else { &rounded };
    Ok(call.args.iter().take(3).chain([value]).chain(others).collect())
}

/// JSON.ARRPOP without its reply's format, and without an index that is no integer.
fn pop_arguments(args: Args<'_>) -> OwnedArgs {
    let path = if args.len() > 3 && is(args.at(2), "format") { 4 } else { 2 };
    let index = args.get(path + 1).filter(|index| integer(index).is_ok());
    args.iter().take(2).chain(args.get(path)).chain(index).collect()
}

/// All paths see the documents as they were before the command. A location that has appeared or vanished since is skipped.
fn mset(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    mut call: Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let args = call.args;
    let missing = Document::new(call.hash_seed);
    let mut triples = Vec::new();
    for at in mset::triples(&call)? {
        let path = call.path(at + 1)?;
        let root = slots
            .look_module(cx, args.at(at))?
            .or(path.is_root().then_some(&missing))
            .ok_or(NOT_ROOT)?
            .root();
        let mut matches = Plan::default();
        set::plan_set(&mut matches, root, &path, Value::Null, Condition::Always, &call.budget)?;
        // An earlier triple may make the parent an object.
        if matches.finish() == 0
            && let Vacancy::WrongParent(location) = path.vacancy(root, &call.budget)?
        {
            matches.add(&location, Operation::Set(Value::Null), &call.budget)?;
        }
        let exist = matches.locations().all(|location| root.at(location).is_some());
        triples.push((
            at,
            matches,
            if exist { Condition::IfPresent } else { Condition::IfAbsent },
            call.value(cx, at + 2)?,
        ));
    }
    for (at, matches, condition, parsed) in triples {
        call.args = args.skip(at - 1);
        let value = parsed.value();
        let changed = write::update(cx, slots, &call, reply, Event::MSet, |root, plan, _| {
            matches.locations().try_for_each(|location| {
                set::plan_set(plan, root, &Path::at(location), value, condition, &call.budget)
            })
        })?;
        if changed.is_none() {
            set::create(cx, slots, &call, &call.path(2)?, value, Event::MSet)?;
        }
    }
    reply.ok();
    Ok(())
}
