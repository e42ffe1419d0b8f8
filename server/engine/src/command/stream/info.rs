//! XINFO: a stream, its groups and their consumers in numbers.
//!
//! There is no radix tree here. Its keys are given as the nodes of the stream, which is what they count in Redis, and its nodes as one more.

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::pending::{delivery_count, idle};
use super::{no_group_of, or_all, reply_all, reply_entry, reply_id, wrong_subcommand};
use crate::base::time_shift::TimeShift;
use crate::command::args::{integer, is};
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::stream::{Cursor, Group, Stream, StreamId};

/// How many entries FULL shows unless it is told, and as many of what is pending.
const SHOWN: usize = 10;

/// Writes the name of what is written next.
fn named<'r, 'w>(reply: &'r mut ReplyWriter<'w>, name: &str) -> &'r mut ReplyWriter<'w> {
    reply.bulk(name.as_bytes());
    reply
}

pub(in crate::command) fn stream(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let window = slots.tuned().window();
    let stream = slots.read::<Stream>(cx, args.at(2))?.ok_or(CommandError::NoSuchKey)?;
    let shown = match args.len() {
        3 => None,
        4 if is(args.at(3), "FULL") => Some(SHOWN),
        6 if is(args.at(3), "FULL") && is(args.at(4), "COUNT") => {
            Some(usize::try_from(integer(args.at(5))?).map_or(SHOWN, or_all))
        }
        _ => return Err(wrong_subcommand(args)),
    };
    let (entries, tally) = (stream.entries(), stream.tally());
    // Only streams that use the feature show its fields, because some clients refuse unknown ones.
    let counts = stream.message_counts();
    reply.map(9 + usize::from(shown.is_none()) + counts.map_or(0, |_| 6));
    named(reply, "length").count(entries.len());
    named(reply, "radix-tree-keys").count(entries.nodes());
    named(reply, "radix-tree-nodes").count(entries.nodes() + 1);
    reply_id(named(reply, "last-generated-id"), tally.last);
    reply_id(named(reply, "max-deleted-entry-id"), tally.max_deleted);
    named(reply, "entries-added").integer(tally.added as i64);
    reply_id(named(reply, "recorded-first-entry-id"), entries.first_id());
    if let Some(counts) = counts {
        let window = stream.window().unwrap_or(window);
        let (producers, messages) = stream.tracked(window, cx.now);
        named(reply, "idmp-duration").integer(window.seconds.into());
        named(reply, "idmp-maxsize").integer(window.messages.into());
        named(reply, "pids-tracked").count(producers);
        named(reply, "iids-tracked").count(messages);
        named(reply, "iids-added").integer(counts.added as i64);
        named(reply, "iids-duplicates").integer(counts.duplicates as i64);
    }
    if let Some(shown) = shown {
        reply_all(named(reply, "entries"), entries.up_from(StreamId::MIN).take(shown), reply_entry);
        reply_all(named(reply, "groups"), stream.groups(), |reply, group| {
            full_group(reply, stream, group, shown, cx.wall_offset)
        });
        return Ok(());
    }
    named(reply, "groups").count(stream.groups().count());
    for (name, id) in [("first-entry", entries.first_id()), ("last-entry", entries.last_id())] {
        match entries.get(id) {
            Some(fields) => reply_entry(named(reply, name), (id, fields)),
            None => named(reply, name).null(),
        }
    }
    Ok(())
}

fn full_group(
    reply: &mut ReplyWriter<'_>,
    stream: &Stream,
    (name, group): (&[u8], &Group),
    shown: usize,
    wall_offset: TimeShift,
) {
    let wall = |time| wall_offset.apply(time).0 as i64;
    let pending = |reply: &mut ReplyWriter<'_>, consumer: Option<&[u8]>| {
        reply_all(
            named(reply, "pending"),
            group.pending_from(StreamId::MIN, consumer).take(shown),
            |reply, (&id, pending)| {
                reply.array(if consumer.is_none() { 4 } else { 3 });
                reply_id(reply, id);
                if consumer.is_none() {
                    reply.bulk(&pending.consumer);
                }
                reply.integer(wall(pending.delivery.time));
                reply.integer(delivery_count(pending));
            },
        );
    };
    reply.map(7);
    named(reply, "name").bulk(name);
    progress(reply, stream, group.cursor);
    named(reply, "pel-count").count(group.pending.len());
    pending(reply, None);
    reply_all(named(reply, "consumers"), group.members(), |reply, consumer| {
        reply.map(5);
        named(reply, "name").bulk(&consumer.name);
        named(reply, "seen-time").integer(wall(consumer.activity.seen));
        named(reply, "active-time").integer(consumer.activity.active.map_or(-1, wall));
        named(reply, "pel-count").count(group.owned_count(consumer));
        pending(reply, Some(&consumer.name));
    });
}

/// Three pairs that say how far a group has read.
fn progress(reply: &mut ReplyWriter<'_>, stream: &Stream, cursor: Cursor) {
    reply_id(named(reply, "last-delivered-id"), cursor.last);
    for (name, number) in [("entries-read", cursor.read.map(|read| read as i64)), ("lag", stream.lag(cursor))]
    {
        match number {
            Some(number) => named(reply, name).integer(number),
            None => named(reply, name).null(),
        }
    }
}

pub(in crate::command) fn groups(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let stream = slots.read::<Stream>(cx, args.at(2))?.ok_or(CommandError::NoSuchKey)?;
    reply_all(reply, stream.groups(), |reply, (name, group)| {
        reply.map(6);
        named(reply, "name").bulk(name);
        named(reply, "consumers").count(group.member_count());
        named(reply, "pending").count(group.pending.len());
        progress(reply, stream, group.cursor);
    });
    Ok(())
}

pub(in crate::command) fn consumers(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let stream = slots.read::<Stream>(cx, args.at(2))?.ok_or(CommandError::NoSuchKey)?;
    let group = stream.group(args.at(3)).ok_or_else(|| no_group_of(args))?;
    reply_all(reply, group.members(), |reply, consumer| {
        reply.map(4);
        named(reply, "name").bulk(&consumer.name);
        named(reply, "pending").count(group.owned_count(consumer));
        named(reply, "idle").integer(idle(consumer.activity.seen, cx.now));
        named(reply, "inactive").integer(consumer.activity.active.map_or(-1, |time| idle(time, cx.now)));
    });
    Ok(())
}
