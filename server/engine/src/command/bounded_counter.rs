//! INCREX: a counter with bounds and an expiry time, as rate limiters need it.
//!
//! Integers are computed as [`LongDouble`] too, whose 64 bits of mantissa hold every sum of two exactly.

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::CommandError::{self, Other, Worded};
use super::Handled;
use super::args::{integer, is};
use super::deadline::{expire_key, expire_now, has_passed, persist_key};
use super::long_double::LongDouble;
use super::string_set::{Expiry, deadline_after};
use crate::base::notice::Classes;
use crate::engine::locked::{LockedSlots, NewDeadline};
use crate::store::context::Context;

#[derive(Default)]
struct Options<'a> {
    increment: Option<&'a [u8]>,
    is_float: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    expiry: Option<Expiry<'a>>,
    persists: bool,
    /// ENX.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let (mut options, mut words) = (Self::default(), args.iter());
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(CommandError::Syntax);
            options.is_float |= is(word, "BYFLOAT");
            let is_repeated = match () {
                () if is(word, "BYINT") || is(word, "BYFLOAT") => {
                    options.increment.replace(value()?).is_some()
                }
                () if is(word, "LBOUND") => options.lower.replace(value()?).is_some(),
                () if is(word, "UBOUND") => options.upper.replace(value()?).is_some(),
                () if is(word, "SATURATE") => std::mem::replace(&mut options.saturates, true),
                () if is(word, "PERSIST") => std::mem::replace(&mut options.persists, true),
                () if is(word, "ENX") => std::mem::replace(&mut options.keeps_expiry, true),
                () => options
                    .expiry
                    .replace(Expiry::parse(word, &mut words)?.ok_or(CommandError::Syntax)?)
                    .is_some(),
            };
            if is_repeated || (options.persists && (options.keeps_expiry || options.expiry.is_some())) {
                return Err(CommandError::Syntax);
            }
        }
        if options.keeps_expiry && options.expiry.is_none() {
            return Err(Other("ERR ENX flag requires an expiration"));
        }
        Ok(options)
    }

    fn number(&self, name: &str, text: &[u8]) -> Result<LongDouble, CommandError> {
        let (number, expected) = match self.is_float {
            true => (LongDouble::parse(text), "a valid float"),
            false => (integer(text).ok().map(LongDouble::of_integer), "an integer or out of range"),
        };
        number.ok_or_else(|| Worded(format!("ERR {name} is not {expected}")))
    }

    /// The range of the type.
    fn limits(&self) -> [LongDouble; 2] {
        match self.is_float {
            true => [LongDouble::MAX.negated(), LongDouble::MAX],
            false => [i64::MIN, i64::MAX].map(LongDouble::of_integer),
        }
    }

    /// The new value and by how much it differs; `None` if the bounds refuse it.
    fn add_to(&self, old: LongDouble) -> Result<Option<[LongDouble; 2]>, CommandError> {
        let (increment, [least, most]) =
            (self.number("Increment", self.increment.unwrap_or(b"1"))?, self.limits());
        let lower = self.lower.map_or(Ok(least), |text| self.number("LBOUND", text))?;
        let upper = self.upper.map_or(Ok(most), |text| self.number("UBOUND", text))?;
        let fits = |number: &LongDouble| (least.rank()..=most.rank()).contains(&number.rank());
        let sum =
            old.checked_add(increment).unwrap_or(LongDouble::Infinite { negative: increment.rank() < 0 });
        let new = match sum.rank() {
            _ if !fits(&increment) => return Err(Other("ERR BYFLOAT increment cannot be Infinity")),
            _ if lower.rank() > upper.rank() => return Err(Other("ERR LBOUND can't be greater than UBOUND")),
            _ if !fits(&old) => return Err(Other("ERR value cannot be Infinity")),
            rank if (lower.rank()..=upper.rank()).contains(&rank) => sum,
            _ if !self.saturates => return Ok(None),
            rank if rank < lower.rank() => lower,
            _ => upper,
        };
        let applied = new.checked_add(old.negated()).filter(fits);
        Ok(Some([new, applied.ok_or(Other("ERR applied increment would overflow"))?]))
    }
}

pub(super) fn increx(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (key, options, zero) = (args.at(1), Options::parse(args.skip(2))?, LongDouble::of_integer(0));
    let expiry = options.expiry.map(|expiry| deadline_after(expiry, cx, "increx")).transpose()?;
    let old =
        slots.string_mut(cx, key)?.map_or(Ok(zero), |string| options.number("value", string.bytes()))?;
    let outcome = options.add_to(old)?;
    let texts = outcome.unwrap_or([old, zero]).map(LongDouble::text);
    let has_expiry = slots.entry(cx, key).is_some_and(|entry| entry.deadline().is_some());
    let expiry = expiry.filter(|_| !(options.keeps_expiry && has_expiry));
    if outcome.is_some() && expiry.is_some_and(|time| has_passed(cx, time)) {
        expire_now(cx, slots, key);
    } else if outcome.is_some() {
        slots.set_string(cx, key, texts[0].as_bytes(), NewDeadline::Keep);
        slots.notify(cx, Classes::STRING, if options.is_float { "incrbyfloat" } else { "incrby" }, key);
        if options.persists {
            persist_key(cx, slots, key);
        } else if expiry.is_some() {
            expire_key(cx, slots, key, expiry);
        }
    }
    reply.array(2);
    for text in texts {
        match text.parse() {
            Ok(number) if !options.is_float => reply.integer(number),
            Ok(_) | Err(_) => reply.double_text(&text),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn bounds_refuse_or_saturate() {
        Bench::new().check_all(&[
            ("INCREX n UBOUND 0", "[:0 :0]"),
            ("EXISTS n", ":0"),
            ("INCREX n EX 100 ENX", "[:1 :1]"),
            ("INCREX n BYINT 5 UBOUND 3 PERSIST", "[:1 :0]"),
            ("INCREX n BYINT 5 UBOUND 3 SATURATE EX 5 ENX", "[:3 :2]"),
            ("TTL n", ":100"),
            ("INCREX n BYINT 9223372036854775807 SATURATE", "[:9223372036854775807 :9223372036854775804]"),
            ("INCREX n UBOUND -9 SATURATE", "-ERR applied increment would overflow"),
            ("INCREX f BYFLOAT -0.75 LBOUND -0.5 SATURATE", "[-0.5 -0.5]"),
        ]);
    }
}
