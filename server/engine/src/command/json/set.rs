//! Commands that set, merge and remove values of any type.

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{Call, NO_KEY, write};
use crate::base::json_dialect::JsonDialect;
use crate::base::notice::Classes;
use crate::command::args::is;
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::json::{
    Budget, Document, Event, Location, Operation, Parsed, Path, Plan, Precision, Step, Vacancy, Value,
};

pub(super) const NOT_ROOT: CommandError = CommandError::Other("ERR new objects must be created at the root");

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    IfAbsent,
    IfPresent,
}

impl Condition {
    #[inline]
    fn parse(options: Args<'_>) -> Result<Self, CommandError> {
        let (mut condition, mut words) = (Self::Always, options.iter());
        while let Some(word) = words.next() {
            condition = match condition {
                Self::Always if is(word, "nx") => Self::IfAbsent,
                Self::Always if is(word, "xx") => Self::IfPresent,
                // A hint to store floats in fewer bits. They keep their full precision here.
                _ if is(word, "fpha") && words.next().and_then(Precision::parse).is_some() => condition,
                Self::Always | Self::IfAbsent | Self::IfPresent => return Err(CommandError::Syntax),
            };
        }
        Ok(condition)
    }
}

/// Plans to replace all matches or, without any, to add a member.
#[inline]
pub(super) fn plan_set<'v>(
    plan: &mut Plan<'v>,
    root: Value<'_>,
    path: &Path<'_>,
    value: Value<'v>,
    condition: Condition,
    budget: &Budget,
) -> Handled {
    let mut exists = false;
    path.select(root, budget, |location, _| {
        exists = true;
        if condition == Condition::IfAbsent {
            Ok(())
        } else {
            plan.add(location, Operation::Set(value), budget)
        }
    })?;
    if exists || condition == Condition::IfPresent {
        return Ok(());
    }
    match path.vacancy(root, budget)? {
        Vacancy::Member(location) => plan.add(&location, Operation::Set(value), budget),
        Vacancy::NoParent | Vacancy::WrongParent(_) => Ok(()),
        Vacancy::OutOfRange => Err(CommandError::Other("ERR array index out of range")),
        Vacancy::Ambiguous => Err(CommandError::Other("ERR wrong static path")),
    }
}

pub(super) fn create(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    path: &Path<'_>,
    value: Value<'_>,
    event: Event,
) -> Handled {
    if !path.is_root() {
        return Err(NOT_ROOT);
    }
    let mut plan = Plan::default();
    plan.add(&Location::default(), Operation::Set(value), &call.budget)?;
    write::create(cx, slots, call, call.key(), &plan, event)
}

pub(crate) fn set(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let condition = Condition::parse(call.args.skip(4))?;
    // Redis would round the numbers under FPHA.
    if call.args.len() > 5 {
        call.is_portable.set(false);
    }
    let path = call.path(2)?;
    let parsed = call.value(cx, 3)?;
    let value = parsed.value();
    match write::update(cx, slots, call, reply, Event::Set, |root, plan, _| {
        plan_set(plan, root, &path, value, condition, &call.budget)
    })? {
        Some(0) => reply.null(),
        Some(_) => reply.ok(),
        None if condition == Condition::IfPresent => reply.null(),
        None => {
            create(cx, slots, call, &path, value, Event::Set)?;
            reply.ok();
        }
    }
    Ok(())
}

/// Plans a merge by RFC 7396. `fresh` is what the patch makes of a target that is no object.
fn plan_merge<'v>(
    plan: &mut Plan<'v>,
    location: &Location,
    target: Option<Value<'_>>,
    patch: Value<'_>,
    fresh: Value<'v>,
    budget: &Budget,
) -> Handled {
    let (Some(target @ Value::Object(_)), Value::Object(patch)) = (target, patch) else {
        return plan.add(location, Operation::Set(fresh), budget);
    };
    for (name, patch) in patch.members() {
        let location = location.child(Step::Name(name));
        budget.spend(2, location.bytes().len())?;
        match (target.member(name), fresh.member(name)) {
            (target, Some(fresh)) => plan_merge(plan, &location, target, patch, fresh, budget)?,
            (Some(_), None) => plan.add(&location, Operation::Remove, budget)?,
            (None, None) => {}
        }
    }
    Ok(())
}

fn plan_null_removal(plan: &mut Plan<'_>, location: &Location, value: Value<'_>, budget: &Budget) -> Handled {
    let Value::Object(object) = value else { return Ok(()) };
    object.members().try_for_each(|(name, member)| {
        let location = location.child(Step::Name(name));
        budget.spend(1, location.bytes().len())?;
        if let Value::Null = member {
            plan.add(&location, Operation::Remove, budget)
        } else {
            plan_null_removal(plan, &location, member, budget)
        }
    })
}

pub(crate) fn merge(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    if call.args.len() > 4 {
        if call.args.len() != 6 || !is(call.args.at(4), "format") || !is(call.args.at(5), "json") {
            return Err(CommandError::Syntax);
        }
        // Older replicas lack the option.
        call.is_portable.set(false);
    }
    let (path, parsed, budget) = (call.path(2)?, call.value(cx, 3)?, &call.budget);
    let patch = parsed.value();
    let (mut fresh, mut nulls) = (Document::from_value(patch, call.hash_seed), Plan::default());
    plan_null_removal(&mut nulls, &Location::default(), patch, budget)?;
    nulls.check(&fresh, call.max_size, budget)?;
    nulls.apply(&mut fresh, call.max_size, |_, _| {})?;

    let mut exists = false;
    let changed = write::update(cx, slots, call, reply, Event::Merge, |root, plan, _| {
        path.select(root, budget, |location, target| {
            exists = true;
            plan_merge(plan, location, Some(target), patch, fresh.root(), budget)
        })?;
        // As in Redis, a patch for a missing path or key is stored with its nulls.
        if exists { Ok(()) } else { plan_set(plan, root, &path, patch, Condition::Always, budget) }
    })?;
    if changed.is_none() {
        create(cx, slots, call, &path, patch, Event::Merge)?;
    }
    if changed == Some(0) && !exists {
        reply.null()
    } else {
        reply.ok()
    }
    Ok(())
}

pub(crate) fn delete(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (key, path, budget) = (call.key(), call.last_path(2)?, &call.budget);
    let count = if !path.is_root() {
        let count = write::update(cx, slots, call, reply, Event::Del, |root, plan, _| {
            path.select(root, budget, |location, _| plan.add(location, Operation::Remove, budget))
        })?;
        if call.dialect == JsonDialect::Redis8
            && count > Some(0)
            && slots
                .look_module::<Document>(cx, key)?
                .is_some_and(|document| document.root().is_empty_container())
        {
            slots.delete(cx, key);
        }
        count
    } else if slots.look_module::<Document>(cx, key)?.is_some() {
        if call.is_followed && !call.is_portable.get() {
            cx.sink.replicate_as(&[b"JSON.DEL", key]);
        }
        slots.delete(cx, key);
        slots.notify(cx, Classes::MODULE, Event::Del.name(), key);
        Some(1)
    } else {
        None
    };
    reply.count(count.unwrap_or(0));
    Ok(())
}

pub(crate) fn clear(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let path = call.last_path(2)?;
    let parse = |text: &'static str| Parsed::new(text.as_bytes(), call.max_size, call.hash_seed);
    let (empty_array, empty_object) = (parse("[]")?, parse("{}")?);
    let count = write::update(cx, slots, call, reply, Event::Clear, |root, plan, _| {
        path.select(root, &call.budget, |location, value| {
            let cleared = match (value, value.as_float()) {
                (Value::Array(array), _) if array.len() > 0 => empty_array.value(),
                (Value::Object(object), _) if object.len() > 0 => empty_object.value(),
                (_, Some(number)) if number != 0.0 => Value::Integer(0),
                _ => return Ok(()),
            };
            plan.add(location, Operation::Set(cleared), &call.budget)
        })
    })?;
    reply.count(count.ok_or(NO_KEY)?);
    Ok(())
}
