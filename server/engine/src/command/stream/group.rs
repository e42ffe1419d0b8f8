//! XGROUP, which makes and removes groups and consumers; and [`Member`], as which the other commands take entries.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{bound, edit, id, no_group_of, wrong_subcommand};
use crate::base::notice::Classes;
use crate::command::args::{integer, is};
use crate::command::{CommandError, Handled};
use crate::engine::locked::{Emitter, LockedSlots};
use crate::store::context::Context;
use crate::value::stream::{
    Activity, Cursor, Delivery, Group, Stream, StreamChange, StreamId, UNOWNED, producers,
};

const NO_KEY: CommandError = CommandError::Other(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to \
     create an empty stream automatically.",
);

/// A standalone replica receives the hidden group as XGROUP commands.
fn notify(emitter: &Emitter<'_, '_>, group: &[u8], event: &'static str) {
    if group != producers::GROUP {
        emitter.notify(Classes::STREAM, event);
    }
}

/// A consumer of a group, by their names.
#[derive(Debug, Clone, Copy)]
pub(super) struct Member<'a> {
    pub(super) group: &'a [u8],
    pub(super) consumer: &'a [u8],
}

impl Member<'_> {
    /// Has it be there; whether it is new.
    pub(super) fn join(self, stream: &mut Stream, emitter: &Emitter<'_, '_>, now: Timestamp) -> bool {
        let (Self { group, consumer }, activity) = (self, Activity { seen: now, active: None });
        let change = if consumer == UNOWNED && stream.group(group).is_some_and(Group::has_placeholder) {
            StreamChange::ConsumerSeen { group, consumer, activity }
        } else {
            StreamChange::ConsumerCreate { group, consumer, activity }
        };
        let is_new = edit(stream, emitter, change);
        if is_new {
            notify(emitter, group, "xgroup-createconsumer");
        }
        is_new
    }

    /// Removes the consumer with the pending entries that it owns, and returns their number.
    fn leave(self, stream: &mut Stream, emitter: &Emitter<'_, '_>) -> usize {
        let Self { group, consumer } = self;
        let Some(state) = stream.group(group) else { return 0 };
        let Some(known) = state.consumers.get(consumer).filter(|known| !known.is_placeholder()) else {
            return 0;
        };
        let owned = state.owned_count(known);
        if owned == known.pending.len() {
            edit(stream, emitter, StreamChange::ConsumerDelete { group, consumer });
        } else {
            // The consumer also stores released entries, so it stays as their placeholder.
            let ids = Vec::from_iter(state.pending_from(StreamId::MIN, Some(consumer)).map(|(&id, _)| id));
            for id in ids {
                edit(stream, emitter, StreamChange::Acknowledge { group, id });
            }
            edit(stream, emitter, StreamChange::ConsumerSeen { group, consumer, activity: Activity::NEVER });
        }
        notify(emitter, group, "xgroup-delconsumer");
        owned
    }

    /// Notes that it has asked for entries, and whether it got any.
    pub(super) fn seen(
        self,
        stream: &mut Stream,
        emitter: &Emitter<'_, '_>,
        now: Timestamp,
        is_active: bool,
    ) {
        let Self { group, consumer } = self;
        let Some(known) = stream.group(group).and_then(|group| group.consumers.get(consumer)) else { return };
        let activity = Activity { seen: now, active: is_active.then_some(now).or(known.activity.active) };
        if activity != known.activity {
            edit(stream, emitter, StreamChange::ConsumerSeen { group, consumer, activity });
        }
    }

    /// Has an entry be pending with it.
    pub(super) fn take(
        self,
        stream: &mut Stream,
        emitter: &Emitter<'_, '_>,
        id: StreamId,
        delivery: Delivery,
    ) {
        edit(
            stream,
            emitter,
            StreamChange::Deliver { group: self.group, consumer: self.consumer, id, delivery },
        );
    }
}

/// `[MKSTREAM] [ENTRIESREAD count]`, the first only where it is allowed.
fn options(args: Args<'_>, may_create: bool) -> Result<(bool, Option<u64>), CommandError> {
    let (mut creates, mut read, mut words) = (false, None, args.skip(5).iter());
    while let Some(word) = words.next() {
        if may_create && is(word, "MKSTREAM") {
            creates = true;
            continue;
        }
        read = match integer(
            words.next().filter(|_| is(word, "ENTRIESREAD")).ok_or_else(|| wrong_subcommand(args))?,
        )? {
            ..-1 => return Err(CommandError::Other("ERR value for ENTRIESREAD must be positive or -1")),
            count => u64::try_from(count).ok(),
        };
    }
    Ok((creates, read))
}

/// Limits ENTRIESREAD to the entries that were added. A replayed command keeps its number, and so does the hidden group.
fn entries_read(stream: &Stream, group: &[u8], read: Option<u64>, is_replayed: bool) -> Option<u64> {
    read.map(
        |read| if is_replayed || group == producers::GROUP { read } else { read.min(stream.tally().added) },
    )
}

/// Changes the stream of a subcommand, which must have its group.
fn with_group<R>(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    change: impl FnOnce(&mut Stream, &Emitter<'_, '_>) -> Result<R, CommandError>,
) -> Result<R, CommandError> {
    let changed = slots.modify(cx, args.at(2), |stream: &mut Stream, emitter| {
        stream.group(args.at(3)).ok_or_else(|| no_group_of(args))?;
        change(stream, emitter)
    });
    changed?.ok_or(NO_KEY)?
}

pub(in crate::command) fn create(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (key, group, (creates, read)) = (args.at(2), args.at(3), options(args, true)?);
    let newest = slots.look::<Stream>(cx, key)?.map(|stream| stream.tally().last);
    let last = match args.at(4) {
        _ if newest.is_none() && !creates => return Err(NO_KEY),
        _ if args.len() > 8 => return Err(wrong_subcommand(args)),
        b"$" => newest.unwrap_or_default(),
        text => id(text)?,
    };
    let is_replayed = cx.sees_expired;
    slots.modify_or_create(cx, key, |stream, emitter| {
        let read = entries_read(stream, group, read, is_replayed);
        if !edit(stream, emitter, StreamChange::GroupCreate { group, cursor: Cursor { last, read } }) {
            return Err(CommandError::Other("BUSYGROUP Consumer Group name already exists"));
        }
        if newest.is_none() {
            emitter.touch();
        }
        notify(emitter, group, "xgroup-create");
        reply.ok();
        Ok(())
    })?
}

pub(in crate::command) fn setid(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (_, read) = options(args, false)?;
    let is_replayed = cx.sees_expired;
    with_group(cx, slots, args, |stream, emitter| {
        let read = entries_read(stream, args.at(3), read, is_replayed);
        let last = match args.at(4) {
            _ if args.len() > 7 => return Err(wrong_subcommand(args)),
            b"$" => stream.tally().last,
            text => bound(text, 0)?,
        };
        edit(stream, emitter, StreamChange::GroupMove { group: args.at(3), cursor: Cursor { last, read } });
        notify(emitter, args.at(3), "xgroup-setid");
        reply.ok();
        Ok(())
    })
}

pub(in crate::command) fn destroy(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (key, group) = (args.at(2), args.at(3));
    let destroyed = slots
        .modify(cx, key, |stream, emitter| edit(stream, emitter, StreamChange::GroupDestroy { group }))?
        .ok_or(NO_KEY)?;
    if destroyed && group != producers::GROUP {
        slots.notify(cx, Classes::STREAM, "xgroup-destroy", key);
    }
    reply.integer(destroyed.into());
    Ok(())
}

pub(in crate::command) fn createconsumer(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (member, now) = (Member { group: args.at(3), consumer: args.at(4) }, cx.now);
    reply.integer(
        with_group(cx, slots, args, |stream, emitter| Ok(member.join(stream, emitter, now)))?.into(),
    );
    Ok(())
}

pub(in crate::command) fn delconsumer(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (group, consumer) = (args.at(3), args.at(4));
    with_group(cx, slots, args, |stream, emitter| {
        reply.count(Member { group, consumer }.leave(stream, emitter));
        Ok(())
    })
}
