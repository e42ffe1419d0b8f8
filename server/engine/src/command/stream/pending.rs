//! Entries that were given to a consumer: XACK ends that, XPENDING lists them, XCLAIM and XAUTOCLAIM give them to another.
//!
//! An entry that was deleted stays pending until somebody acknowledges or claims it.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::group::Member;
use super::nack::release;
use super::{amount, edit, end, id, ids, no_key_or_group, reply_all, reply_entry, reply_id, start};
use super::{delivered, most_delivered};
use crate::base::time_shift::TimeShift;
use crate::command::allocation::announce;
use crate::command::args::{at_least_one, integer, is, parse_integer, repeated};
use crate::command::{CommandError, Handled};
use crate::engine::locked::{Emitter, LockedSlots};
use crate::store::context::Context;
use crate::value::stream::{Cursor, Delivery, Group, Pending, Stream, StreamChange, StreamId, UNOWNED};

/// XAUTOCLAIM looks at so many entries for each that it is to claim.
const ATTEMPTS: usize = 10;

/// The highest COUNT that it takes.
const COUNT_MAX: usize = isize::MAX as usize / size_of::<StreamId>();

/// The group of a command on `key group`.
fn group_of<'s>(
    cx: &mut Context<'_>,
    slots: &'s mut LockedSlots<'_>,
    args: Args<'_>,
) -> Result<&'s Group, CommandError> {
    let (key, group) = (args.at(1), args.at(2));
    slots
        .read::<Stream>(cx, key)?
        .and_then(|stream| stream.group(group))
        .ok_or_else(|| no_key_or_group(key, group, ""))
}

/// How many milliseconds ago that was.
pub(super) fn idle(since: Timestamp, now: Timestamp) -> i64 {
    now.0.saturating_sub(since.0) as i64
}

/// Whether an entry has been pending for so many milliseconds. A released one always has.
fn is_idle(pending: &Pending, min_idle: i64, now: Timestamp) -> bool {
    pending.is_released() || idle(pending.delivery.time, now) >= min_idle
}

/// A delivery count for a reply. Older releases stored counts above the maximum.
pub(super) fn delivery_count(pending: &Pending) -> i64 {
    i64::try_from(pending.delivery.count).unwrap_or(i64::MAX)
}

pub(in crate::command) fn xack(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let group = args.at(2);
    let acknowledged = slots.modify(cx, args.at(1), |stream: &mut Stream, emitter| {
        if stream.group(group).is_none() {
            return Ok(0);
        }
        Ok(ids(args.skip(3))?
            .filter(|&id| edit(stream, emitter, StreamChange::Acknowledge { group, id }))
            .count())
    })?;
    reply.count(acknowledged.unwrap_or(Ok(0))?);
    Ok(())
}

pub(in crate::command) fn xpending(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (min_idle, rest) = match args.len() {
        3 => return group_of(cx, slots, args).map(|group| summary(group, reply)),
        6..=9 if is(args.at(3), "IDLE") => (integer(args.at(4))?, args.skip(5)),
        6..=9 => (0, args.skip(3)),
        _ => return Err(CommandError::Syntax),
    };
    let count = amount(rest.get(2).ok_or(CommandError::Syntax)?)?;
    let (first, last, now) = (start(rest.at(0))?, end(rest.at(1))?, cx.now);
    let pending =
        group_of(cx, slots, args)?.pending_from(first, rest.get(3)).take_while(|(id, _)| **id <= last);
    let pending = pending.filter(|(_, pending)| is_idle(pending, min_idle, now));
    reply_all(reply, pending.take(count), |reply, (&id, pending)| {
        reply.array(4);
        reply_id(reply, id);
        reply.bulk(&pending.consumer);
        reply.integer(if pending.is_released() { -1 } else { idle(pending.delivery.time, now) });
        reply.integer(delivery_count(pending));
    });
    Ok(())
}

fn summary(group: &Group, reply: &mut ReplyWriter<'_>) {
    reply.array(4);
    reply.count(group.pending.len());
    for end in [group.pending.keys().next(), group.pending.keys().next_back()] {
        reply.bulk_or_null(end.map(|id| id.text()).as_deref());
    }
    if group.pending.is_empty() {
        return reply.null_array();
    }
    let owners = group.members().map(|consumer| (consumer, group.owned_count(consumer)));
    reply_all(reply, owners.filter(|&(_, count)| count > 0), |reply, (consumer, count)| {
        reply.array(2);
        reply.bulk(&consumer.name);
        reply.bulk_integer(count as i64);
    });
}

/// Who claims entries, and how.
struct Claim<'a> {
    member: Member<'a>,
    now: Timestamp,
    /// Only what was given out so many milliseconds ago.
    min_idle: i64,
    /// Also what is not pending.
    force: bool,
    /// The entries are not shown, and so it is no delivery.
    just_id: bool,
    /// When they count as given out, and how often if that is said.
    time: Timestamp,
    count: Option<u64>,
}

/// What came of claiming an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Claimed {
    Taken,
    Left,
    Deleted,
}

fn argument(text: &[u8], name: &str, command: &str) -> Result<i64, CommandError> {
    parse_integer(text)
        .ok_or_else(|| CommandError::Worded(format!("ERR Invalid {name} argument for {command}")))
}

impl<'a> Claim<'a> {
    /// `key group consumer min-idle-time`
    fn new(command: &str, args: Args<'a>, now: Timestamp) -> Result<Self, CommandError> {
        let (member, min_idle) = (
            Member { group: args.at(2), consumer: args.at(3) },
            argument(args.at(4), "min-idle-time", command)?,
        );
        Ok(Self { member, now, min_idle, force: false, just_id: false, time: now, count: None })
    }

    /// Reads the options of XCLAIM; its LASTID.
    fn options(&mut self, args: Args<'_>, wall_offset: TimeShift) -> Result<StreamId, CommandError> {
        let (mut words, mut last, now) = (args.iter(), StreamId::MIN, self.now);
        // The client's clock may be ahead.
        let at = |time: i64| u64::try_from(time).map_or(now, |time| now.min(Timestamp(time)));
        while let Some(word) = words.next() {
            let unknown =
                || CommandError::Worded(format!("ERR Unrecognized XCLAIM option '{}'", repeated(word)));
            let mut number = |name| argument(words.next().ok_or_else(unknown)?, name, "XCLAIM");
            match () {
                () if is(word, "FORCE") => self.force = true,
                () if is(word, "JUSTID") => self.just_id = true,
                () if is(word, "IDLE") => {
                    self.time = at((now.0 as i64).saturating_sub(number("IDLE option")?))
                }
                () if is(word, "TIME") => self.time = at((-wall_offset).apply_signed(number("TIME option")?)),
                () if is(word, "RETRYCOUNT") => self.count = u64::try_from(number("RETRYCOUNT option")?).ok(),
                () if is(word, "LASTID") => last = id(words.next().ok_or_else(unknown)?)?,
                () => return Err(unknown()),
            }
        }
        Ok(last)
    }

    /// Whether this is XNACK in the form that the append log and Redis replicas get.
    fn is_release(&self) -> bool {
        self.member.consumer == UNOWNED && self.time == Timestamp(0)
    }

    fn claim(&self, stream: &mut Stream, emitter: &Emitter<'_, '_>, id: StreamId) -> Claimed {
        let group = self.member.group;
        if stream.entries().get(id).is_none() {
            edit(stream, emitter, StreamChange::Acknowledge { group, id });
            return Claimed::Deleted;
        }
        let before = match stream.group(group).and_then(|group| group.pending.get(&id)) {
            Some(pending) if is_idle(pending, self.min_idle, self.now) => pending.delivery.count,
            None if self.force => 1,
            Some(_) | None => return Claimed::Left,
        };
        let count = self.count.unwrap_or(if self.just_id { before } else { Delivery::next_count(before) });
        if self.is_release() {
            release(stream, emitter, group, id, count);
        } else {
            self.member.take(stream, emitter, id, Delivery { time: self.time, count });
        }
        Claimed::Taken
    }

    /// Replies what was taken.
    fn end(
        &self,
        stream: &mut Stream,
        emitter: &Emitter<'_, '_>,
        taken: &[StreamId],
        reply: &mut ReplyWriter<'_>,
    ) {
        if !self.is_release() {
            self.member.seen(stream, emitter, self.now, !taken.is_empty());
        }
        reply.array(taken.len());
        for &id in taken {
            match stream.entries().get(id).filter(|_| !self.just_id) {
                Some(fields) => reply_entry(reply, (id, fields)),
                None => reply_id(reply, id),
            }
        }
    }
}

pub(in crate::command) fn xclaim(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let cursor = group_of(cx, slots, args)?.cursor;
    let mut claim = Claim::new("XCLAIM", args, cx.now)?;
    let mut ids: Vec<StreamId> = args.skip(5).iter().map_while(|text| id(text).ok()).collect();
    let last = claim.options(args.skip(5 + ids.len()), cx.wall_offset)?;
    if let Some(stream) = slots.look::<Stream>(cx, args.at(1))?.filter(|_| !claim.just_id) {
        let entries = || ids.iter().filter_map(|&id| stream.entries().get(id));
        announce(cx, most_delivered(stream), || delivered(entries(), usize::MAX))?;
    }
    slots.modify(cx, args.at(1), |stream, emitter| {
        if last > cursor.last {
            edit(
                stream,
                emitter,
                StreamChange::GroupMove { group: args.at(2), cursor: Cursor { last, ..cursor } },
            );
        }
        if !claim.is_release() {
            claim.member.join(stream, emitter, claim.now);
        }
        ids.retain(|&id| claim.claim(stream, emitter, id) == Claimed::Taken);
        claim.end(stream, emitter, &ids, reply);
    })?;
    Ok(())
}

pub(in crate::command) fn xautoclaim(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    const BAD_COUNT: &str = "ERR COUNT must be > 0";
    let mut claim = Claim::new("XAUTOCLAIM", args, cx.now)?;
    let (first, mut count, mut words) = (start(args.at(5))?, 100, args.skip(6).iter());
    while let Some(word) = words.next() {
        if is(word, "JUSTID") {
            claim.just_id = true;
            continue;
        }
        count =
            at_least_one(words.next().filter(|_| is(word, "COUNT")).ok_or(CommandError::Syntax)?, BAD_COUNT)?;
        if count > COUNT_MAX {
            return Err(CommandError::Other(BAD_COUNT));
        }
    }
    group_of(cx, slots, args)?;
    if let Some(stream) = slots.look::<Stream>(cx, args.at(1))?.filter(|_| !claim.just_id) {
        announce(cx, most_delivered(stream), || {
            let pending = stream.group(args.at(2)).into_iter().flat_map(|group| group.pending.from(first));
            let idle =
                pending.take(count * ATTEMPTS).filter(|(_, entry)| is_idle(entry, claim.min_idle, claim.now));
            delivered(idle.take(count).filter_map(|(&id, _)| stream.entries().get(id)), usize::MAX)
        })?;
    }
    slots.modify(cx, args.at(1), |stream, emitter| {
        claim.member.join(stream, emitter, claim.now);
        let pending_from =
            |stream: &Stream, first| Some(*stream.group(args.at(2))?.pending.from(first).next()?.0);
        let (mut next, mut taken, mut deleted) = (pending_from(stream, first), Vec::new(), Vec::new());
        for _ in 0..count * ATTEMPTS {
            let Some(id) = next.filter(|_| taken.len() + deleted.len() < count) else { break };
            match claim.claim(stream, emitter, id) {
                Claimed::Taken => taken.push(id),
                Claimed::Deleted => deleted.push(id),
                Claimed::Left => {}
            }
            next = id.next().and_then(|first| pending_from(stream, first));
        }
        reply.array(3);
        reply_id(reply, next.unwrap_or_default());
        claim.end(stream, emitter, &taken, reply);
        reply_all(reply, deleted.into_iter(), reply_id);
    })?;
    Ok(())
}
