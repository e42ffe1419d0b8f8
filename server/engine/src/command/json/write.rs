//! What all writes share: plan, check, apply, replicate and notify.

use nuthatch_proto::resp::ReplyWriter;
use smallvec::SmallVec;

use super::{Call, NO_KEY, no_match, resolved, trial};
use crate::base::notice::Classes;
use crate::command::{CommandError, Handled, allocation};
use crate::engine::locked::{Emitter, LockedSlots};
use crate::store::context::Context;
use crate::value::json::{Change, Document, Event, Operation, Path, Plan, Value};

type Record = SmallVec<[u8; 256]>;

#[inline]
fn encode(cx: &Context<'_>, change: &Change<'_>, event: Option<Event>, record: &mut Record) {
    if cx.sink.reads_values() {
        change.encode(event, |bytes| record.extend_from_slice(bytes));
    }
}

/// Applies a finished plan to a stored document.
#[inline]
pub(super) fn commit(
    document: &mut Document,
    emitter: &Emitter<'_, '_>,
    call: &Call<'_>,
    key: &[u8],
    plan: &Plan<'_>,
    event: Event,
) -> Handled {
    // Replicas publish the event once, with the first change.
    let mut unsent = Some(event);
    let sends_whole =
        call.is_followed && !call.is_portable.get() && !plan.locations().all(resolved::has_path);
    plan.apply(document, call.max_size, |change, document| {
        if call.is_followed && !sends_whole {
            resolved::send(emitter.context(), call, key, change, document, event);
        }
        let mut record = Record::new();
        encode(emitter.context(), change, unsent.take(), &mut record);
        emitter.emit_module::<Document>(&record);
    })?;
    if sends_whole {
        resolved::send_value(emitter.context(), key, b"$", document.root(), event);
    }
    if unsent.is_none() {
        emitter.notify(Classes::MODULE, event.name());
    }
    Ok(())
}

/// Applies a plan that sets the root to a missing key.
pub(super) fn create(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    key: &[u8],
    plan: &Plan<'_>,
    event: Event,
) -> Handled {
    let (mut document, mut record) = (Document::new(call.hash_seed), Record::new());
    plan.apply(&mut document, call.max_size, |change, _| encode(cx, change, Some(event), &mut record))?;
    if call.is_followed && !call.is_portable.get() {
        resolved::send_value(cx, key, b"$", document.root(), event);
    }
    slots.create_module(cx, key, document, &record);
    slots.notify(cx, Classes::MODULE, event.name(), key);
    Ok(())
}

/// Makes the changes that `fill` plans from the root. Returns how many values changed, or `None` if the key is missing.
#[inline]
pub(super) fn update<'v>(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
    event: Event,
    mut fill: impl FnMut(Value<'_>, &mut Plan<'v>, &mut ReplyWriter<'_>) -> Handled,
) -> Result<Option<usize>, CommandError> {
    let changed = slots.modify_module(cx, call.key(), |document: &mut Document, emitter| {
        let mut plan = Plan::default();
        trial::run(reply, &call.budget, |reply| {
            plan.clear();
            fill(document.root(), &mut plan, reply)
        })?;
        let count = plan.finish();
        if plan.len() > 1 {
            allocation::admit(emitter.context(), plan.check(document, call.max_size, &call.budget)?)?;
        }
        commit(document, emitter, call, call.key(), &plan, event).map(|()| count)
    });
    changed?.transpose()
}

/// What a command does with one match.
pub(super) enum Outcome<'v> {
    /// It has not replied.
    WrongType,
    Unchanged,
    Changed(Operation<'v>),
}

/// Has `decide` reply for each match, and makes the changes. `mismatch` ends the error for a legacy path without any.
pub(super) fn each_match<'v>(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
    path: &Path<'_>,
    (event, mismatch): (Event, &str),
    mut decide: impl FnMut(Value<'_>, &mut ReplyWriter<'_>) -> Result<Outcome<'v>, CommandError>,
) -> Handled {
    let changed = update(cx, slots, call, reply, event, |root, plan, reply| {
        let (mark, mut count, mut last) = (reply.deferred_array(), 0, None);
        path.select(root, &call.budget, |location, value| {
            count += 1;
            match decide(value, reply)? {
                Outcome::WrongType => {
                    reply.null();
                    return Ok(());
                }
                Outcome::Unchanged => {}
                Outcome::Changed(operation) => plan.add(location, operation, &call.budget)?,
            }
            last = Some(value);
            Ok(())
        })?;
        match last {
            _ if !path.is_legacy() => reply.finish_array(mark, count),
            None => return Err(no_match(path, mismatch)),
            Some(_) if count == 1 => {}
            Some(last) => {
                reply.rewind(mark);
                decide(last, reply)?;
            }
        }
        Ok(())
    });
    changed?.map(drop).ok_or(NO_KEY)
}
