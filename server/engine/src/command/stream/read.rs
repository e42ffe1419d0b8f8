//! XREAD and XREADGROUP: the entries of some streams that the client has not seen, or a wait for such.
//!
//! Who waits leaves a [`Reader`], in which `$` has become an ID. Unlike those who wait for a list, readers are not served strictly in turn:
//! each is asked whether the stream has something for it.

use std::cell::Cell;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, Mark, Protocol, ReplyWriter};
use smallvec::SmallVec;

use super::group::Member;
use super::{
    amount, delivered, edit, id, most_delivered, no_key_or_group, or_all, reply_entry, reply_entry_with,
    reply_id,
};
use crate::command::CommandError::{self, Other};
use crate::command::allocation::announce;
use crate::command::args::{at_least_one, is, parse_integer};
use crate::command::blocking::deadline_in;
use crate::command::{Handled, Request};
use crate::engine::locked::{Emitter, LockedSlots};
use crate::store::context::Context;
use crate::store::waiter::{Demand, ReadLimit, Reader};
use crate::value::stream::{Delivery, Stream, StreamChange, StreamId};

/// What `>` stands for, as in Redis: nothing can be pending behind this ID.
const NEW: StreamId = StreamId::MAX;

/// How streams are read.
#[derive(Debug, Clone, Copy)]
struct Manner<'a> {
    /// So many entries of each at most.
    count: usize,
    total: ReadLimit,
    member: Option<Member<'a>>,
    /// What is read is not pending afterwards.
    no_ack: bool,
    /// Entries that have been pending for so many milliseconds are claimed before new ones are read.
    claim: Option<u64>,
}

/// Applies MAXCOUNT and MAXSIZE across the streams of one reply.
struct Budget {
    limit: ReadLimit,
    start: Mark,
    entries: usize,
}

impl Budget {
    /// The first entry is exempt from MAXSIZE, or a large one could never be read.
    fn is_spent(&self, reply: &ReplyWriter<'_>) -> bool {
        self.entries >= self.limit.entries
            || (self.entries > 0 && reply.len_since(self.start) >= self.limit.bytes)
    }

    /// Writes an array of entries, and ends it when the budget is spent.
    fn reply<T>(
        &mut self,
        reply: &mut ReplyWriter<'_>,
        entries: impl Iterator<Item = T>,
        mut write: impl FnMut(&mut ReplyWriter<'_>, T),
    ) {
        let mark = reply.deferred_array();
        let before = self.entries;
        for entry in entries {
            write(reply, entry);
            self.entries += 1;
            if self.is_spent(reply) {
                break;
            }
        }
        reply.finish_array(mark, self.entries - before);
    }
}

/// The arguments.
struct Options<'a> {
    manner: Manner<'a>,
    waits: bool,
    deadline: Option<Timestamp>,
    keys: Args<'a>,
    ids: Args<'a>,
}

impl<'a> Options<'a> {
    fn parse(in_group: bool, args: Args<'a>, now: Timestamp) -> Result<Self, CommandError> {
        let mut manner =
            Manner { count: usize::MAX, total: ReadLimit::NONE, member: None, no_ack: false, claim: None };
        let (mut waits, mut deadline, mut rest) = (false, None, args.skip(1));
        let only_in_group = |option| match in_group {
            true => Ok(()),
            false => Err(CommandError::Worded(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))),
        };
        let streams = loop {
            let word = rest.get(0).ok_or(CommandError::Syntax)?;
            rest = rest.skip(match (rest.get(1), rest.get(2)) {
                (Some(_), _) if is(word, "STREAMS") => break rest.skip(1),
                (Some(time), _) if is(word, "BLOCK") => {
                    let time =
                        parse_integer(time).ok_or(Other("ERR timeout is not an integer or out of range"))?;
                    (waits, deadline) = (true, deadline_in(time, now)?);
                    2
                }
                (Some(count), _) if is(word, "COUNT") => {
                    manner.count = or_all(amount(count)?);
                    2
                }
                (Some(count), _) if is(word, "MAXCOUNT") => {
                    manner.total.entries = at_least_one(count, "ERR MAXCOUNT must be a positive integer")?;
                    2
                }
                (Some(bytes), _) if is(word, "MAXSIZE") => {
                    manner.total.bytes = at_least_one(bytes, "ERR MAXSIZE must be a positive integer")?;
                    2
                }
                (Some(time), _) if is(word, "CLAIM") => {
                    only_in_group("CLAIM")?;
                    let time = parse_integer(time)
                        .ok_or(Other("ERR min-idle-time is not an integer or out of range"))?;
                    let negative = Other("ERR min-idle-time must be a positive integer");
                    manner.claim = Some(u64::try_from(time).or(Err(negative))?);
                    2
                }
                (Some(group), Some(consumer)) if is(word, "GROUP") => {
                    only_in_group("GROUP")?;
                    manner.member = Some(Member { group, consumer });
                    3
                }
                _ if is(word, "NOACK") => {
                    only_in_group("NOACK")?;
                    manner.no_ack = true;
                    1
                }
                _ => return Err(CommandError::Syntax),
            });
        };
        if !streams.len().is_multiple_of(2) {
            let (name, sign) = if in_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return Err(CommandError::Worded(format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{sign}' must be specified."
            )));
        }
        if in_group && manner.member.is_none() {
            return Err(Other("ERR Missing GROUP option for XREADGROUP"));
        }
        if manner.count != usize::MAX && manner.total.entries < manner.count {
            return Err(Other("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        let half = streams.len() / 2;
        Ok(Self { manner, waits, deadline, keys: streams.take(half), ids: streams.skip(half) })
    }
}

impl Manner<'_> {
    /// The stream at a key, which must have the group if there is one.
    fn find<'s>(
        self,
        cx: &mut Context<'_>,
        slots: &'s mut LockedSlots<'_>,
        key: &[u8],
    ) -> Result<Option<&'s Stream>, CommandError> {
        let stream = slots.look::<Stream>(cx, key)?;
        match self.member.filter(|member| stream.and_then(|stream| stream.group(member.group)).is_none()) {
            Some(member) => Err(no_key_or_group(key, member.group, " in XREADGROUP with GROUP option")),
            None => Ok(stream),
        }
    }

    /// Behind which ID an argument says to read.
    fn begin(self, stream: Option<&Stream>, text: &[u8]) -> Result<StreamId, CommandError> {
        match (text, self.member) {
            (b"$", None) => Ok(stream.map_or(StreamId::MIN, |stream| stream.tally().last)),
            (b"+", None) => stream
                .and_then(|stream| stream.entries().last_id().previous())
                .map_or_else(|| self.begin(stream, b"$"), Ok),
            (b">", Some(_)) => Ok(NEW),
            (b"$", Some(_)) => Err(Other(
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
                 specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
            )),
            (b">", None) => Err(Other(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            _ => id(text),
        }
    }

    /// What CLAIM takes. Deleted entries stay pending, as in Redis.
    fn claimable(self, stream: &Stream, now: Timestamp) -> impl Iterator<Item = (StreamId, Delivery)> {
        let idle =
            self.claim.and_then(|min_idle| Some(stream.group(self.member?.group)?.idle(min_idle, now)));
        idle.into_iter().flatten().filter(|&(id, _)| stream.entries().get(id).is_some())
    }

    /// Whether a stream has a part in the reply. What is pending with a consumer has, even if that is nothing.
    fn has_answer(self, stream: &Stream, after: StreamId, now: Timestamp) -> bool {
        match self.member.and_then(|member| stream.group(member.group)) {
            Some(group) => {
                after != NEW
                    || stream.entries().last_id() > group.cursor.last
                    || self.claimable(stream, now).next().is_some()
            }
            None => stream.entries().last_id() > after,
        }
    }

    /// Replies what the streams have behind those IDs, unless none has anything; whether it did.
    fn read(
        self,
        cx: &mut Context<'_>,
        slots: &mut LockedSlots<'_>,
        streams: &[(&[u8], StreamId)],
        reply: &mut ReplyWriter<'_>,
    ) -> Result<bool, CommandError> {
        if let Some(member) = self.member {
            self.announce(cx, slots, member, streams)?;
        }
        let (mark, now, mut answered) = (reply.deferred_array(), cx.now, 0);
        let mut budget = Budget { limit: self.total, start: mark, entries: 0 };
        for &(key, after) in streams {
            let stream = slots.read::<Stream>(cx, key)?;
            let stream =
                stream.filter(|stream| !budget.is_spent(reply) && self.has_answer(stream, after, now));
            let answers = stream.is_some();
            if answers {
                answered += 1;
                if reply.protocol() == Protocol::Resp2 {
                    reply.array(2);
                }
                reply.bulk(key);
            }
            if let Some(member) = self.member {
                slots.modify(cx, key, |stream, emitter| {
                    member.join(stream, emitter, now);
                    if answers && after != NEW {
                        self.read_again(member, (stream, emitter), after, now, &mut budget, reply);
                    } else if answers {
                        self.read_new(member, (stream, emitter), now, &mut budget, reply);
                    }
                    member.seen(stream, emitter, now, answers && after == NEW && !self.no_ack);
                })?;
            } else if let Some(stream) = stream.filter(|_| !reply.is_cut()) {
                budget.reply(reply, stream.entries().after(after).take(self.count), reply_entry);
            }
        }
        match reply.protocol() {
            Protocol::Resp2 | Protocol::Resp3 if answered == 0 => reply.rewind(mark),
            Protocol::Resp2 => reply.finish_array(mark, answered),
            Protocol::Resp3 => reply.finish_map(mark, answered),
        }
        Ok(answered > 0)
    }

    /// A read in a group writes to one stream after the other, so it announces what it needs for all of them.
    fn announce(
        self,
        cx: &mut Context<'_>,
        slots: &mut LockedSlots<'_>,
        member: Member<'_>,
        streams: &[(&[u8], StreamId)],
    ) -> Handled {
        let mut needed = 0;
        for &(key, after) in streams {
            let Some(stream) = slots.look::<Stream>(cx, key)? else { continue };
            let Some(group) = stream.group(member.group) else { continue };
            let count = self.count.min(self.total.entries);
            let earlier = needed;
            let bytes = Cell::new(0);
            announce(cx, earlier + most_delivered(stream), || {
                let stored = |id| stream.entries().get(id);
                let own = if after == NEW {
                    let claimed = self.claimable(stream, cx.now).filter_map(|(id, _)| stored(id));
                    let new = stream.entries().after(group.cursor.last).map(|(_, fields)| fields);
                    delivered(claimed.chain(new).take(count), self.total.bytes)
                } else {
                    let first = after.next().unwrap_or(NEW);
                    let pending = group.pending_from(first, Some(member.consumer)).take(count);
                    delivered(pending.filter_map(|(&id, _)| stored(id)), self.total.bytes)
                };
                bytes.set(own);
                earlier + own
            })?;
            needed += bytes.get();
        }
        Ok(())
    }

    /// Gives a consumer what it claims, and then what nobody of its group was given.
    fn read_new(
        self,
        member: Member<'_>,
        (stream, emitter): (&mut Stream, &Emitter<'_, '_>),
        now: Timestamp,
        budget: &mut Budget,
        reply: &mut ReplyWriter<'_>,
    ) {
        let mut cursor = stream.group(member.group).map(|group| group.cursor).unwrap_or_default();
        let (mut given, last) = (SmallVec::<[_; 16]>::new(), cursor.last);
        let claimed = self
            .claimable(stream, now)
            .filter_map(|(id, before)| Some((id, stream.entries().get(id)?, Some(before))));
        let new = stream.entries().after(last).map(|(id, fields)| (id, fields, None));
        budget.reply(reply, claimed.chain(new).take(self.count), |reply, (id, fields, before)| {
            let Delivery { time, count } = before.unwrap_or(Delivery { time: now, count: 0 });
            let history = [now.0.saturating_sub(time.0), count];
            reply_entry_with(reply, (id, fields), if self.claim.is_some() { &history } else { &[] });
            if before.is_none() {
                cursor = stream.advanced(cursor, id);
            }
            given.extend((before.is_some() || !self.no_ack).then_some((id, Delivery::next_count(count))));
        });
        for (id, count) in given {
            member.take(stream, emitter, id, Delivery { time: now, count });
        }
        if cursor.last != last {
            edit(stream, emitter, StreamChange::GroupMove { group: member.group, cursor });
        }
    }

    /// Gives it once more what is pending with it behind an ID; of what was deleted, the ID alone.
    fn read_again(
        self,
        member: Member<'_>,
        (stream, emitter): (&mut Stream, &Emitter<'_, '_>),
        after: StreamId,
        now: Timestamp,
        budget: &mut Budget,
        reply: &mut ReplyWriter<'_>,
    ) {
        let pending = stream
            .group(member.group)
            .zip(after.next())
            .map(|(group, first)| group.pending_from(first, Some(member.consumer)));
        let pending: SmallVec<[_; 16]> = pending
            .into_iter()
            .flatten()
            .take(self.count.min(self.total.entries))
            .map(|(&id, pending)| (id, pending.delivery.count))
            .collect();
        budget.reply(reply, pending.into_iter(), |reply, (id, count)| {
            if let Some(fields) = stream.entries().get(id) {
                reply_entry(reply, (id, fields));
                member.take(stream, emitter, id, Delivery { time: now, count: Delivery::next_count(count) });
            } else {
                reply.array(2);
                reply_id(reply, id);
                reply.null_array();
            }
        });
    }
}

impl Reader {
    fn manner(&self) -> Manner<'_> {
        let member = self.member.as_ref().map(|[group, consumer]| Member { group, consumer });
        Manner { count: self.count, total: self.total, member, no_ack: self.no_ack, claim: self.claim }
    }

    fn after(&self, key: &[u8]) -> StreamId {
        self.after.get(key).copied().unwrap_or(NEW)
    }

    pub(crate) fn has_answer(&self, stream: &Stream, key: &[u8], now: Timestamp) -> bool {
        self.manner().has_answer(stream, self.after(key), now)
    }

    /// Whether its wait ends by that key: there are entries for it, or its group is gone.
    pub(crate) fn is_due(&self, cx: &mut Context<'_>, slots: &mut LockedSlots<'_>, key: &[u8]) -> bool {
        match self.manner().find(cx, slots, key) {
            Ok(stream) => stream.is_some_and(|stream| self.has_answer(stream, key, cx.now)),
            Err(_) => self.member.is_some(),
        }
    }

    /// Replies what those keys have for it; whether they have anything.
    pub(in crate::command) fn read<'k>(
        &self,
        cx: &mut Context<'_>,
        slots: &mut LockedSlots<'_>,
        keys: impl Iterator<Item = &'k [u8]>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<bool, CommandError> {
        let mut streams: SmallVec<[_; 8]> = SmallVec::new();
        for key in keys {
            self.manner().find(cx, slots, key)?;
            streams.push((key, self.after(key)));
        }
        self.manner().read(cx, slots, &streams, reply)
    }
}

/// XREAD, or XREADGROUP if `in_group`; what it waits for, if it has not replied.
pub(in crate::command) fn attempt<'a>(
    in_group: bool,
    was_blocked: bool,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'a>,
    reply: &mut ReplyWriter<'_>,
) -> Result<Option<Request<'a>>, CommandError> {
    let Options { manner, waits, deadline, keys, ids } = Options::parse(in_group, args, cx.now)?;
    let mut streams: SmallVec<[_; 8]> = SmallVec::new();
    let mut mistyped = Vec::new();
    for (key, text) in keys.iter().zip(ids.iter()) {
        match manner.find(cx, slots, key) {
            Err(_) if was_blocked && !in_group => mistyped.push((key, manner.begin(None, text)?)),
            stream => streams.push((key, manner.begin(stream?, text)?)),
        }
    }
    if manner.read(cx, slots, &streams, reply)? {
        return Ok(None);
    }
    if !waits {
        reply.null_array();
        return Ok(None);
    }
    streams.extend(mistyped);
    // Of a key that is named twice the lower ID counts.
    streams.sort_unstable_by_key(|&(_, after)| std::cmp::Reverse(after));
    let after = streams.into_iter().map(|(key, after)| (key.into(), after)).collect();
    let member = manner.member.map(|member| [member.group.into(), member.consumer.into()]);
    let Manner { count, total, no_ack, claim, .. } = manner;
    let reader = Reader { count, total, member, no_ack, claim, after };
    Ok(Some(Request { demand: Demand::Stream(reader), keys, deadline }))
}
