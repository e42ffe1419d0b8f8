//! Commands that change numbers, strings and booleans.

use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::write::{self, Outcome};
use super::{Call, NO_KEY, no_match, read, text, wrong_type};
use crate::base::json_dialect::JsonDialect;
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::json::{Event, Location, Operation, Step, Value};

pub(crate) fn toggle(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let path = call.last_path(2)?;
    write::each_match(cx, slots, call, reply, &path, (Event::Toggle, " or not a bool"), |value, reply| {
        let Value::Bool(old) = value else { return Ok(Outcome::WrongType) };
        if path.is_legacy() {
            reply.bulk(if old { b"false" } else { b"true" });
        } else {
            reply.integer(i64::from(!old));
        }
        Ok(Outcome::Changed(Operation::Set(Value::Bool(!old))))
    })
}

pub(crate) fn append(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (path, parsed) = match call.args.len() {
        3 => (call.path(3)?, call.value(cx, 2)?),
        4 => (call.path(2)?, call.value(cx, 3)?),
        _ => return Err(CommandError::Syntax),
    };
    let Value::String(suffix) = parsed.value() else {
        return Err(wrong_type("string", parsed.value().type_name()));
    };
    write::each_match(
        cx,
        slots,
        call,
        reply,
        &path,
        (Event::StrAppend, " or not a string"),
        |value, reply| {
            let Value::String(old) = value else { return Ok(Outcome::WrongType) };
            reply.count(old.len() + suffix.len());
            Ok(Outcome::Changed(Operation::Append(suffix)))
        },
    )
}

pub(crate) fn add(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    calculate(cx, slots, call, reply, Event::NumIncrBy, Arithmetic(i128::checked_add, |a, b| a + b))
}

pub(crate) fn multiply(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    calculate(cx, slots, call, reply, Event::NumMultBy, Arithmetic(i128::checked_mul, |a, b| a * b))
}

pub(crate) fn power(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    // Older replicas lack the command, and `powf` differs between machines.
    call.sends_results.set(true);
    calculate(
        cx,
        slots,
        call,
        reply,
        Event::NumPowBy,
        Arithmetic(|a, b| a.checked_pow(b.try_into().ok()?), f64::powf),
    )
}

fn is_signed(number: i128) -> bool {
    i64::try_from(number).is_ok()
}

/// Whether a calculation beyond the range of `i64` is exact. Redis 8.8 has that only in arrays of integers, whose type follows
/// from their first element.
fn allows_unsigned(dialect: JsonDialect, root: Value<'_>, location: &Location, operands: [i128; 2]) -> bool {
    let first = location.split_last().and_then(|(parent, _)| root.at(&parent.child(Step::Index(0))));
    match (dialect, first) {
        (JsonDialect::Current, _) => first.is_some() || !operands.into_iter().all(is_signed),
        (JsonDialect::Redis8, Some(Value::Integer(first))) => is_signed(operands[0]) || !is_signed(first),
        (JsonDialect::Original | JsonDialect::Redis7 | JsonDialect::Redis8, _) => false,
    }
}

/// An operator on integers and on floats.
struct Arithmetic(fn(i128, i128) -> Option<i128>, fn(f64, f64) -> f64);

impl Arithmetic {
    /// `None` unless both are numbers.
    fn apply(
        &self,
        left: Value<'_>,
        right: Value<'_>,
        allows_unsigned: impl FnOnce([i128; 2]) -> bool,
    ) -> Result<Option<Value<'static>>, CommandError> {
        if let (Value::Integer(left), Value::Integer(right)) = (left, right) {
            let are_signed = is_signed(left) && is_signed(right);
            let exact =
                (self.0)(left, right).filter(|&result| is_signed(result) || u64::try_from(result).is_ok());
            match exact.filter(|&result| (are_signed && is_signed(result)) || allows_unsigned([left, right]))
            {
                Some(result) => return Ok(Some(Value::Integer(result))),
                None if are_signed => return Err(CommandError::Other("ERR numeric overflow")),
                None => {}
            }
        }
        match left.as_float().zip(right.as_float()).map(|(left, right)| (self.1)(left, right)) {
            Some(result) if !result.is_finite() => Err(CommandError::Other("ERR result is not a number")),
            result => Ok(result.map(Value::Float)),
        }
    }
}

fn calculate(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
    event: Event,
    arithmetic: Arithmetic,
) -> Handled {
    let (path, operand, budget) = (call.path(2)?, call.value(cx, 3)?, &call.budget);
    let operand = operand.value();
    operand.as_float().ok_or(CommandError::Other("ERR bad input number"))?;
    let changed = write::update(cx, slots, call, reply, event, |root, plan, reply| {
        let (mut count, mut last) = (0, None);
        let mut each_result = |report: &mut dyn FnMut(Value<'_>) -> Handled| {
            path.select(root, budget, |location, value| {
                count += 1;
                let result = arithmetic.apply(value, operand, |operands| {
                    call.sends_results.set(true);
                    allows_unsigned(call.dialect, root, location, operands)
                })?;
                let Some(result) = result else { return report(Value::Null) };
                // Redis 8.8 would round it to the type of its array.
                if call.is_followed
                    && matches!((result, location.steps().last()), (Value::Float(_), Some(Step::Index(_))))
                {
                    call.sends_results.set(true);
                }
                last = Some(result);
                plan.add(location, Operation::Set(result), budget)?;
                report(result)
            })
        };
        if reply.protocol() == Protocol::Resp3 {
            let mark = reply.deferred_array();
            each_result(&mut |result| read::as_resp(result, budget, reply))?;
            reply.finish_array(mark, count);
            Ok(())
        } else if path.is_legacy() {
            each_result(&mut |_| Ok(()))?;
            let last = last.ok_or_else(|| no_match(&path, " or does not contains a number"))?;
            text::bulk(reply, budget, None, |printer| printer.value(last))
        } else {
            text::bulk(reply, budget, None, |printer| {
                printer.open(b'[')?;
                each_result(&mut |result| printer.element(result))?;
                printer.close(b']')
            })
        }
    });
    changed?.map(drop).ok_or(NO_KEY)
}
