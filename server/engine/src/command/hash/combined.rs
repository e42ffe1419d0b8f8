//! Commands that read or write fields and change their lifetime in one step: HSETEX, HGETEX and HGETDEL.
//!
//! They take the options of both peers: in any order as in Redis, and with Valkey's NX and XX. Errors and keyspace events
//! follow Redis.

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::expiry::{self, FieldClock};
use super::value_or_null;
use crate::base::notice::Classes;
use crate::command::CommandError::{self, Other, Worded};
use crate::command::Handled;
use crate::command::allocation::{announce, reply_bytes};
use crate::command::args::{at_least_one, is, repeated};
use crate::command::deadline::Form;
use crate::engine::locked::{Emitter, LockedSlots};
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::value::Hash;

/// What a command does to the lifetime of each field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Keep,
    Persist,
    /// Unix time in milliseconds.
    Until(i64),
    End,
}

impl Lifetime {
    /// Applies it to an existing field. Returns the keyspace event if anything changed.
    fn apply(self, hash: &mut Hash, emitter: &Emitter<'_, '_>, field: &[u8]) -> Option<&'static str> {
        let event = match self {
            Self::Keep => None,
            Self::Persist => expiry::persist(hash, emitter, emitter.key(), field).then_some("hpersist"),
            Self::Until(time) => {
                expiry::expire_at(hash, emitter, field, time);
                Some("hexpire")
            }
            Self::End => hash.remove(field).then(|| {
                emitter.emit(Effect::HashDelete { key: emitter.key(), field });
                "hdel"
            }),
        }?;
        emitter.note_field(field);
        Some(event)
    }
}

/// How the syntax of HSETEX and HGETEX differs.
struct Syntax {
    name: &'static str,
    /// Fields come with values, and conditions are allowed.
    sets: bool,
    /// The option that stands in place of an expiry time.
    alternative: (&'static str, Lifetime),
}

const HSETEX: Syntax = Syntax { name: "hsetex", sets: true, alternative: ("KEEPTTL", Lifetime::Keep) };
const HGETEX: Syntax = Syntax { name: "hgetex", sets: false, alternative: ("PERSIST", Lifetime::Persist) };

#[derive(Default)]
struct Options {
    lifetime: Option<Lifetime>,
    /// XX or NX.
    key_exists: Option<bool>,
    /// FXX or FNX.
    fields_exist: Option<bool>,
}

impl Syntax {
    /// Returns the arguments that `FIELDS numfields` announces, and the options around them.
    fn parse<'a>(&self, cx: &Context<'_>, args: Args<'a>) -> Result<(Args<'a>, Options), CommandError> {
        let (mut fields, mut options, mut rest) = (None, Options::default(), args.skip(2));
        while let Some(word) = rest.get(0) {
            rest = rest.skip(1);
            let form = Form::of_option(word, self.name);
            if is(word, "FIELDS") {
                if fields.is_some() {
                    return Err(Other("ERR FIELDS keyword specified multiple times"));
                }
                let count = rest.get(0).ok_or(CommandError::WrongArity(self.name))?;
                let len = at_least_one(count, "ERR invalid number of fields")?
                    .saturating_mul(1 + usize::from(self.sets));
                if len >= rest.len() {
                    return Err(Other("ERR wrong number of arguments"));
                }
                (fields, rest) = (Some(rest.skip(1).take(len)), rest.skip(1 + len));
            } else if form.is_some() || is(word, self.alternative.0) {
                let (name, mut lifetime) = self.alternative;
                // A Valkey primary accepts a repeated option and replicates it.
                if options.lifetime.is_some() && !cx.sees_expired {
                    return Err(Worded(format!(
                        "ERR Only one of EX, PX, EXAT, PXAT or {name} arguments can be specified"
                    )));
                }
                if let Some(form) = form {
                    let clock = FieldClock::of(cx);
                    let time = clock.deadline(rest.get(0).ok_or(Other("ERR missing expire time"))?, &form)?;
                    lifetime = if clock.has_passed(time) { Lifetime::End } else { Lifetime::Until(time) };
                    rest = rest.skip(1);
                }
                options.lifetime = Some(lifetime);
            } else if self.sets && (is(word, "FXX") || is(word, "FNX")) {
                if options.fields_exist.replace(is(word, "FXX")).is_some() {
                    return Err(Other("ERR Only one of FXX or FNX arguments can be specified"));
                }
            } else if self.sets && (is(word, "XX") || is(word, "NX")) {
                if options.key_exists.replace(is(word, "XX")).is_some() {
                    return Err(CommandError::Syntax);
                }
            } else {
                return Err(Worded(format!("ERR unknown argument: {}", repeated(word))));
            }
        }
        Ok((fields.ok_or(Other("ERR missing FIELDS argument"))?, options))
    }
}

pub(in crate::command) fn hsetex(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (key, (pairs, options)) = (args.at(1), HSETEX.parse(cx, args)?);
    let fields = || pairs.iter().step_by(2);
    let hash = slots.look::<Hash>(cx, key)?;
    let exists = |field| hash.is_some_and(|hash| hash.contains(field));
    let allowed = options.key_exists.is_none_or(|wanted| hash.is_some() == wanted)
        && options.fields_exist.is_none_or(|wanted| fields().all(|field| exists(field) == wanted));
    reply.integer(i64::from(allowed));
    if !allowed {
        return Ok(());
    }
    let lifetime = options.lifetime.unwrap_or(Lifetime::Persist);
    slots.modify_or_create(cx, key, |hash: &mut Hash, emitter| {
        for (field, value) in fields().zip(pairs.iter().skip(1).step_by(2)) {
            hash.set(field, value, emitter.limits());
            emitter.emit(Effect::HashSet { key, field, value });
            emitter.note_field(field);
            match lifetime {
                Lifetime::Keep => expiry::restate(hash, emitter, field),
                Lifetime::Persist => _ = expiry::persist(hash, emitter, key, field),
                Lifetime::Until(_) | Lifetime::End => {}
            }
        }
        emitter.notify(Classes::HASH, "hset");
    })?;
    // A second step, because only `modify` schedules active expiry.
    if matches!(lifetime, Lifetime::Until(_) | Lifetime::End) {
        slots.modify(cx, key, |hash: &mut Hash, emitter| {
            if let Some(event) =
                fields().fold(None, |event, field| lifetime.apply(hash, emitter, field).or(event))
            {
                emitter.notify(Classes::HASH, event);
            }
        })?;
    }
    Ok(())
}

pub(in crate::command) fn hgetex(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    slots.look::<Hash>(cx, args.at(1))?;
    let (fields, options) = HGETEX.parse(cx, args)?;
    get_and_apply(cx, slots, args.at(1), fields, options.lifetime.unwrap_or(Lifetime::Keep), reply)
}

pub(in crate::command) fn hgetdel(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    slots.look::<Hash>(cx, args.at(1))?;
    let fields = expiry::fields(args, 2, expiry::NOT_POSITIVE)?;
    get_and_apply(cx, slots, args.at(1), fields, Lifetime::End, reply)
}

fn get_and_apply(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    key: &[u8],
    fields: Args<'_>,
    lifetime: Lifetime,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    reply.array(fields.len());
    let found = slots.modify(cx, key, |hash: &mut Hash, emitter| {
        announce(emitter.context(), hash.memory_bytes(), || {
            reply_bytes(fields.iter().filter_map(|field| hash.get(field)))
        })?;
        let mut event = None;
        for field in fields.iter() {
            let value = hash.get(field);
            value_or_null(reply, value);
            if value.is_some() {
                event = lifetime.apply(hash, emitter, field).or(event);
            }
        }
        if let Some(event) = event {
            emitter.notify(Classes::HASH, event);
        }
        Ok::<_, CommandError>(())
    })?;
    if found.transpose()?.is_none() {
        fields.iter().for_each(|_| reply.null());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn hsetex_sets_all_fields_or_none() {
        Bench::new().check_all(&[
            ("HSETEX h XX FIELDS 1 a 1", ":0"),
            ("HSETEX h NX FNX EX 10 FIELDS 3 a 1 b 2 c 3", ":1"),
            ("HSETEX h FNX FIELDS 2 z 9 a 9", ":0"),
            ("HSETEX h FXX FIELDS 2 a 9 z 9", ":0"),
            ("HSETEX h FIELDS 1 b 4 FXX KEEPTTL", ":1"),
            ("HSETEX h FIELDS 1 c 5", ":1"),
            ("HMGET h a b c z", "[1 4 5 nil]"),
            ("HTTL h FIELDS 3 a b c", "[:10 :10 :-1]"),
            ("HSETEX h FIELDS 2 a 1", "-ERR wrong number of arguments"),
            ("HSETEX h PERSIST FIELDS 1 a 1", "-ERR unknown argument: PERSIST"),
            ("HSETEX h EX 0 FIELDS 4 a 1 a 1 b 1 c 1", ":1"),
            ("EXISTS h", ":0"),
        ]);
    }

    #[test]
    fn fields_of_a_new_hash_expire_without_being_read() {
        let mut bench = Bench::new();
        bench.check("HSETEX h PX 10 FIELDS 1 a 1", ":1");
        bench.now += 5_000;
        bench.expire(100);
        bench.check("DBSIZE", ":0");
    }

    #[test]
    fn reads_change_the_lifetime() {
        Bench::new().check_all(&[
            ("HGETEX h EX 1 FIELDS 1 a", "[nil]"),
            ("HSET h a 1 b 2", ":2"),
            ("HGETEX h PX 50 FIELDS 3 a b z", "[1 2 nil]"),
            ("HGETEX h FIELDS 1 a", "[1]"),
            ("HGETEX h PERSIST FIELDS 1 b", "[2]"),
            ("HPTTL h FIELDS 3 a b z", "[:50 :-1 :-2]"),
            ("HGETEX h PXAT 1 FIELDS 2 a a", "[1 nil]"),
            ("HGETDEL h FIELDS 3 a b b", "[nil 2 nil]"),
            ("EXISTS h", ":0"),
        ]);
    }

    #[test]
    fn a_late_replay_keeps_fields_whose_expiry_was_extended() {
        let mut bench = Bench::new();
        bench.sees_expired = true;
        bench.check_all(&[
            ("HSETEX h PXAT 5 FIELDS 3 a 1 b 2 c 3", ":1"),
            ("HPEXPIREAT h 6 FIELDS 1 a GT", "[:1]"),
        ]);
        // A client's read hides the fields in between.
        (bench.sees_expired, bench.keep_expired) = (false, true);
        bench.check("HGET h a", "nil");
        (bench.sees_expired, bench.keep_expired) = (true, false);
        bench.check_all(&[
            ("HINCRBY h a 1", ":2"),
            ("HPERSIST h FIELDS 1 a", "[:1]"),
            ("HPEXPIREAT h 9000000000000000000 XX GT FIELDS 1 b", "[:1]"),
        ]);
        bench.sees_expired = false;
        bench.check("HMGET h a b c", "[2 2 nil]");
    }
}
