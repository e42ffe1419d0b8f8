//! Commands on arrays. A negative index counts from the end.

use nuthatch_proto::resp::ReplyWriter;
use smallvec::SmallVec;

use super::read::{self, Missing};
use super::write::{self, Outcome};
use super::{Call, no_match, text};
use crate::command::args::integer;
use crate::command::{CommandError, Handled, allocation};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::json::{Event, Numbers, Operation, Value};

const MISMATCH: &str = " or not an array";

fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

/// The nearest index from 0 to `len`.
fn nearest_bound(index: i64, len: usize) -> usize {
    from_start(index, len).clamp(0, len as i64) as usize
}

/// The index of the nearest element, or 0 if there is none.
fn nearest_element(index: i64, len: usize) -> usize {
    nearest_bound(index, len).min(len.saturating_sub(1))
}

pub(crate) fn append(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    insert_at(cx, slots, call, reply, None)
}

pub(crate) fn insert(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    insert_at(cx, slots, call, reply, Some(integer(call.args.at(3))?))
}

fn insert_at(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
    index: Option<i64>,
) -> Handled {
    let (event, first) = if index.is_some() { (Event::ArrInsert, 4) } else { (Event::ArrAppend, 3) };
    allocation::admit(cx, call.args.bytes() + call.args.len() * allocation::PER_ELEMENT)?;
    let items: SmallVec<[_; 2]> =
        (first..call.args.len()).map(|position| call.value(cx, position)).collect::<Result<_, _>>()?;
    write::each_match(cx, slots, call, reply, &call.path(2)?, (event, MISMATCH), |value, reply| {
        let Value::Array(array) = value else { return Ok(Outcome::WrongType) };
        let len = array.len();
        let index = index.map_or(Some(len), |index| usize::try_from(from_start(index, len)).ok());
        let index =
            index.filter(|&index| index <= len).ok_or(CommandError::Other("ERR index out of bounds"))?;
        reply.count(len + items.len());
        Ok(Outcome::Changed(Operation::Insert(index, &items[..])))
    })
}

pub(crate) fn pop(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    if call.args.len() > 4 {
        return Err(CommandError::Syntax);
    }
    let index = call.args.get(3).map_or(Ok(-1), integer)?;
    write::each_match(cx, slots, call, reply, &call.path(2)?, (Event::ArrPop, MISMATCH), |value, reply| {
        let Value::Array(array) = value else { return Ok(Outcome::WrongType) };
        if array.len() == 0 {
            reply.null();
            return Ok(Outcome::Unchanged);
        }
        let index = nearest_element(index, array.len());
        text::bulk(reply, &call.budget, None, |printer| printer.value(array.element(index)))?;
        Ok(Outcome::Changed(Operation::Cut(std::iter::once(index..index + 1).collect())))
    })
}

pub(crate) fn trim(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (start, stop) = (integer(call.args.at(3))?, integer(call.args.at(4))?);
    write::each_match(cx, slots, call, reply, &call.path(2)?, (Event::ArrTrim, MISMATCH), |value, reply| {
        let Value::Array(array) = value else { return Ok(Outcome::WrongType) };
        let len = array.len();
        let start = nearest_bound(start, len);
        let end = (nearest_element(stop, len) + 1).clamp(start, len);
        reply.count(end - start);
        Ok(Outcome::Changed(Operation::Cut([0..start, end..len].into())))
    })
}

pub(crate) fn index(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let Call { args, budget, .. } = call;
    if args.len() > 6 {
        return Err(CommandError::WrongArity("json.arrindex"));
    }
    let (path, sought) = (call.path(2)?, call.value(cx, 3)?);
    let (start, stop) = (args.get(4).map_or(Ok(0), integer)?, args.get(5).map_or(Ok(0), integer)?);
    let document = slots.read_module(cx, call.key())?.ok_or_else(|| no_match(&path, ""))?;
    read::each_match(Some(document), &path, ("array", Missing::Error), budget, reply, |value, reply| {
        let Value::Array(array) = value else { return None };
        let end = if stop == 0 { array.len() } else { nearest_bound(stop, array.len()) };
        let found = (nearest_element(start, array.len())..end).find_map(|index| {
            let equals = array.element(index).equals(sought.value(), Numbers::ByTypeAndValue, budget);
            equals.map(|equals| equals.then_some(index as i64)).transpose()
        });
        Some(found.unwrap_or(Ok(-1)).map(|index| reply.integer(index)))
    })
}
