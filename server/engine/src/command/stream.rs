//! The commands on streams. Here are XRANGE and XREVRANGE, and what all share: IDs as arguments, entries as replies.
//!
//! `write` adds and removes entries, `read` has the two commands that may wait, `group` makes groups and consumers, `pending` is about
//! what was not acknowledged, `info` is XINFO. None changes a stream but through [`edit`], so that a copy does the same by the same code.
//!
//! Source: the Redis 7.2 command documentation. Arguments are judged in the order in which Redis does.

pub(super) mod delete;
pub(super) mod group;
pub(super) mod idempotent;
pub(super) mod info;
pub(super) mod nack;
pub(super) mod pending;
pub(super) mod read;
pub(super) mod write;

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::args::{integer, is, repeated};
use super::{CommandError, Handled, elements};
use crate::command::allocation::{PER_ELEMENT, reply_bytes};
use crate::engine::locked::{Emitter, LockedSlots};
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::value::stream::{Fields, Stream, StreamChange, StreamId};

const BAD_ID: CommandError =
    CommandError::Other("ERR Invalid stream ID specified as stream command argument");

/// No ID is written with more bytes.
const ID_MAX: usize = 127;

/// Makes a change and tells of it, if it fits; whether it does.
fn edit(stream: &mut Stream, emitter: &Emitter<'_, '_>, change: StreamChange<'_>) -> bool {
    let fits = stream.apply(change, emitter.limits());
    if fits {
        emitter.emit(Effect::Stream { key: emitter.key(), change });
    }
    fits
}

/// One of the two numbers of an ID, as C reads it.
fn number(text: &[u8]) -> Result<u64, CommandError> {
    std::str::from_utf8(text.trim_ascii_start()).ok().and_then(|text| text.parse().ok()).ok_or(BAD_ID)
}

/// `ms-seq`, or `ms` alone with that number.
fn id_or(text: &[u8], seq: u64) -> Result<StreamId, CommandError> {
    match text.iter().position(|&byte| byte == b'-') {
        _ if text.len() > ID_MAX => Err(BAD_ID),
        Some(dash) => Ok(StreamId { ms: number(&text[..dash])?, seq: number(&text[dash + 1..])? }),
        None => Ok(StreamId { ms: number(text)?, seq }),
    }
}

fn id(text: &[u8]) -> Result<StreamId, CommandError> {
    id_or(text, 0)
}

/// Arguments that must all be IDs.
fn ids(args: Args<'_>) -> Result<impl Iterator<Item = StreamId>, CommandError> {
    args.iter().try_for_each(|text| id(text).map(drop))?;
    Ok(args.iter().filter_map(|text| id(text).ok()))
}

/// An ID, or `-` or `+` for the lowest and the highest.
fn bound(text: &[u8], seq: u64) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => id_or(text, seq),
    }
}

/// The first ID of an interval.
fn start(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(open) = text.strip_prefix(b"(") else { return bound(text, 0) };
    id(open)?.next().ok_or(CommandError::Other("ERR invalid start ID for the interval"))
}

/// The last one.
fn end(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(open) = text.strip_prefix(b"(") else { return bound(text, u64::MAX) };
    id_or(open, u64::MAX)?.previous().ok_or(CommandError::Other("ERR invalid end ID for the interval"))
}

/// A count, of which a negative one is 0.
fn amount(text: &[u8]) -> Result<usize, CommandError> {
    Ok(usize::try_from(integer(text)?).unwrap_or(0))
}

/// A limit, of which 0 is none.
fn or_all(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

/// The error of a subcommand on `key group` whose stream has no such group.
fn no_group_of(args: Args<'_>) -> CommandError {
    let (key, group) = (repeated(args.at(2)), repeated(args.at(3)));
    CommandError::Worded(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

fn no_key_or_group(key: &[u8], group: &[u8], ending: &str) -> CommandError {
    let (key, group) = (repeated(key), repeated(group));
    CommandError::Worded(format!("NOGROUP No such key '{key}' or consumer group '{group}'{ending}"))
}

fn wrong_subcommand(args: Args<'_>) -> CommandError {
    let (container, name) = (repeated(args.at(0)).to_uppercase(), repeated(args.at(1)));
    CommandError::Worded(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
    ))
}

/// An array of as many as there are.
fn reply_all<T>(
    reply: &mut ReplyWriter<'_>,
    all: impl Iterator<Item = T>,
    mut one: impl FnMut(&mut ReplyWriter<'_>, T),
) {
    let (mark, mut count) = (reply.deferred_array(), 0);
    for next in all {
        one(reply, next);
        count += 1;
    }
    reply.finish_array(mark, count);
}

fn reply_id(reply: &mut ReplyWriter<'_>, id: StreamId) {
    reply.bulk(&id.text());
}

/// What an entry takes in a reply and in the pending list, beside its fields.
const PER_DELIVERY: usize = 3 * PER_ELEMENT;

/// The memory that a consumer's read of these entries needs, if its reply ends after `max_size` bytes.
fn delivered<'s>(entries: impl Iterator<Item = Fields<'s>>, max_size: usize) -> usize {
    let mut bytes = 0;
    for fields in entries {
        bytes += PER_DELIVERY + reply_bytes(fields.iter());
        if bytes / 4 > max_size {
            break;
        }
    }
    bytes
}

/// A quick bound for that. Entries share the names of their fields, which a reply repeats.
fn most_delivered(stream: &Stream) -> usize {
    4 * stream.entries().memory_bytes() + PER_DELIVERY * stream.entries().len()
}

fn reply_entry(reply: &mut ReplyWriter<'_>, entry: (StreamId, Fields<'_>)) {
    reply_entry_with(reply, entry, &[]);
}

#[inline]
fn reply_entry_with(reply: &mut ReplyWriter<'_>, (id, fields): (StreamId, Fields<'_>), numbers: &[u64]) {
    reply.array(2 + numbers.len());
    reply_id(reply, id);
    reply.array(fields.iter().count());
    fields.iter().for_each(|item| elements::bulk(reply, item));
    numbers.iter().for_each(|&number| reply.integer(i64::try_from(number).unwrap_or(i64::MAX)));
}

/// XRANGE, or XREVRANGE if `reversed`.
pub(super) fn xrange(
    reversed: bool,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (first, last) = if reversed { (args.at(3), args.at(2)) } else { (args.at(2), args.at(3)) };
    let (first, last, mut count) = (start(first)?, end(last)?, usize::MAX);
    let mut words = args.skip(4).iter();
    while let Some(word) = words.next() {
        count = amount(words.next().filter(|_| is(word, "COUNT")).ok_or(CommandError::Syntax)?)?;
    }
    match slots.read::<Stream>(cx, args.at(1))?.map(Stream::entries) {
        None => reply.array(0),
        Some(_) if count == 0 => reply.null_array(),
        Some(entries) if reversed => reply_all(
            reply,
            entries.down_from(last).take_while(|(id, _)| *id >= first).take(count),
            reply_entry,
        ),
        Some(entries) => reply_all(
            reply,
            entries.up_from(first).take_while(|(id, _)| *id <= last).take(count),
            reply_entry,
        ),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
