//! Commands that describe values. As in Redis, each has its own reply for a missing key and a missing legacy path.

use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::{Call, NO_KEY, no_match, trial, wrong_type};
use crate::command::Handled;
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::json::{Budget, Document, Path, Value};
use crate::value::module::ModuleType;

/// The reply to a legacy path that matches nothing.
#[derive(Clone, Copy)]
pub(super) enum Missing {
    Null,
    Error,
}

/// Replies for each match. `describe` returns `None` unless the value has the `expected` type.
pub(super) fn each_match(
    document: Option<&Document>,
    path: &Path<'_>,
    (expected, missing): (&str, Missing),
    budget: &Budget,
    reply: &mut ReplyWriter<'_>,
    mut describe: impl FnMut(Value<'_>, &mut ReplyWriter<'_>) -> Option<Handled>,
) -> Handled {
    trial::run(reply, budget, |reply| {
        if path.is_legacy() {
            return match (document.map(|document| path.first(document.root(), budget)).transpose()?, missing)
            {
                (Some(Some(value)), _) => {
                    describe(value, reply).ok_or_else(|| wrong_type(expected, value.type_name()))?
                }
                (Some(None), Missing::Error) => Err(no_match(path, "")),
                (Some(None), Missing::Null) | (None, _) => null(reply),
            };
        }
        let (mark, mut count) = (reply.deferred_array(), 0);
        path.values(document.ok_or(NO_KEY)?.root(), budget, |value| {
            count += 1;
            describe(value, reply).unwrap_or_else(|| null(reply))
        })?;
        reply.finish_array(mark, count);
        Ok(())
    })
}

fn null(reply: &mut ReplyWriter<'_>) -> Handled {
    reply.null();
    Ok(())
}

fn length(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
    expected: &str,
    missing: Missing,
) -> Handled {
    let (path, document) = (call.last_path(2)?, slots.read_module(cx, call.key())?);
    each_match(document, &path, (expected, missing), &call.budget, reply, |value, reply| {
        reply.count(match (value, value.type_name() == expected) {
            (Value::String(text), true) => text.len(),
            (Value::Array(container) | Value::Object(container), true) => container.len(),
            _ => return None,
        });
        Some(Ok(()))
    })
}

pub(crate) fn strlen(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    length(cx, slots, call, reply, "string", Missing::Error)
}

pub(crate) fn arrlen(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    length(cx, slots, call, reply, "array", Missing::Error)
}

pub(crate) fn objlen(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    length(cx, slots, call, reply, "object", Missing::Null)
}

pub(crate) fn objkeys(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (path, document) = (call.last_path(2)?, slots.read_module(cx, call.key())?);
    each_match(document, &path, ("object", Missing::Null), &call.budget, reply, |value, reply| {
        let Value::Object(object) = value else { return None };
        reply.array(object.len());
        Some(object.members().try_for_each(|(name, _)| as_resp(Value::String(name), &call.budget, reply)))
    })
}

pub(crate) fn type_name(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let path = call.last_path(2)?;
    if reply.protocol() == Protocol::Resp3 {
        reply.array(1);
    }
    let document @ Some(_) = slots.read_module(cx, call.key())? else { return null(reply) };
    each_match(document, &path, ("", Missing::Null), &call.budget, reply, |value, reply| {
        reply.bulk(value.type_name().as_bytes());
        Some(Ok(()))
    })
}

pub(crate) fn resp(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (path, budget) = (call.last_path(2)?, &call.budget);
    let document @ Some(_) = slots.read_module(cx, call.key())? else { return null(reply) };
    each_match(document, &path, ("", Missing::Error), budget, reply, |value, reply| {
        Some(as_resp(value, budget, reply))
    })
}

pub(super) fn as_resp(value: Value<'_>, budget: &Budget, reply: &mut ReplyWriter<'_>) -> Handled {
    budget.spend(1, 0)?;
    match value {
        Value::Null => reply.null(),
        Value::Bool(value) => reply.simple(if value { "true" } else { "false" }),
        Value::Integer(number) => match i64::try_from(number) {
            Ok(number) => reply.integer(number),
            Err(_) => reply.double(number as f64),
        },
        Value::Float(number) => reply.double(number),
        Value::String(text) => {
            budget.spend(0, text.len())?;
            reply.bulk(text);
        }
        Value::Array(array) => {
            reply.array(1 + array.len());
            reply.simple("[");
            array.elements().try_for_each(|element| as_resp(element, budget, reply))?;
        }
        Value::Object(object) => {
            reply.array(1 + 2 * object.len());
            reply.simple("{");
            for (name, member) in object.members() {
                as_resp(Value::String(name), budget, reply)?;
                as_resp(member, budget, reply)?;
            }
        }
    }
    Ok(())
}

/// JSON.DEBUG MEMORY.
pub(crate) fn memory(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let path = call.last_path(3)?;
    let Some(document) = slots.read_module::<Document>(cx, call.args.at(2))? else {
        if path.is_legacy() {
            reply.count(0)
        } else {
            reply.array(0)
        }
        return Ok(());
    };
    each_match(Some(document), &path, ("", Missing::Error), &call.budget, reply, |value, reply| {
        if path.is_root() {
            reply.count(size_of::<Document>() + document.memory_bytes());
            return Some(Ok(()));
        }
        let bytes = size_of::<u32>() + value.memory_bytes();
        reply.count(bytes);
        Some(call.budget.spend(0, bytes))
    })
}
