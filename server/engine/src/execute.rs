//! Runs commands: locks their slots, calls the handler, and serves the clients that wait for what it changed.
//!
//! A shut gate refuses a command before anything is written, and the caller routes it again.

pub(crate) mod ahead;
pub(crate) mod propagation;
pub(crate) mod reservation;
mod swap;
pub(crate) mod transaction;
pub(crate) mod waiting;
pub(crate) mod watch;

use nuthatch_proto::command_table::{DataCommand, KeyspaceCommand};
use nuthatch_proto::outcome::{ErrorKind, Outcome};
use nuthatch_proto::resp::{Args, Mark, ReplyWriter};
use nuthatch_proto::slot::Slot;

use crate::base::error::CommandError;
use crate::command::allocation::announce;
use crate::command::{self, Handled, cluster_scan, keyspace};
use crate::engine::locked::LockedSlots;
use crate::engine::report::Report;
use crate::engine::{Engine, Refused};
use crate::store::context::Context;
use crate::store::effect::Running;
use crate::store::mark::{Cause, Conflict, Respect};
use crate::store::slot::{Gate, Place};
use crate::store::touched::TouchedKey;

impl Engine {
    /// Runs a command where somebody attends to keys of the slots or follows all of them: what the command changes is worked
    /// off for them.
    #[cold]
    fn execute_attended(
        &self,
        cx: &mut Context<'_>,
        db: usize,
        command: DataCommand,
        args: Args<'_>,
        places: &[Place],
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Outcome, Refused> {
        let locked = self.lock_with_destinations(db, places, cx.on_busy, self.all_but(cx.holder));
        let mut slots = locked.map_err(|conflict| cx.refuse(conflict))?;
        slots.check_gates(places)?;
        if places.len() > 1 {
            slots.note_reads(cx);
        }
        cx.touched.set_noting(slots.is_attended());
        // Who waits for a key has it in the same moment.
        let outcome = together(command, cx, reply, |cx, reply| {
            let outcome = answer_followed(command, cx, &mut slots, args, reply);
            cx.touched.set_noting(false);
            self.end_unit(cx);
            work_off(cx, &mut slots);
            outcome
        });
        slots.note_reads(cx);
        Ok(outcome)
    }

    /// Runs a command on keys. `slot` is that of its first key; the caller has checked the number of arguments against
    /// the table, and `db` against [`Engine::databases`].
    pub fn execute(
        &self,
        cx: &mut Context<'_>,
        db: usize,
        command: DataCommand,
        args: Args<'_>,
        slot: Slot,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Outcome, Refused> {
        let first = Place { db, slot };
        let places = command::places(command, args, first, self);
        let mut slots = match places {
            None => {
                let Some(guard) = self.slot(first).lock(cx.on_busy, Respect::Nobody) else {
                    return Err(cx.refuse(Conflict(Cause::Slot(first))));
                };
                if guard.gate() == Gate::Shut {
                    return Err(Refused { slot });
                }
                if guard.is_attended() || guard.mark.excludes(cx.holder) || self.is_followed() {
                    drop(guard);
                    return self.execute_attended(cx, db, command, args, &[first], reply);
                }
                LockedSlots::one(self, db, slot, guard)
            }
            Some(places) => {
                let locked = self.lock(db, &places, cx.on_busy, self.all_but(cx.holder));
                let slots = locked.map_err(|conflict| cx.refuse(conflict))?;
                slots.check_gates(&places)?;
                if slots.is_attended() || self.is_followed() {
                    drop(slots);
                    return self.execute_attended(cx, db, command, args, &places, reply);
                }
                slots.note_reads(cx);
                slots
            }
        };
        let outcome = together(command, cx, reply, |cx, reply| answer(command, cx, &mut slots, args, reply));
        slots.note_reads(cx);
        Ok(outcome)
    }

    /// Runs a command on a whole database, slot after slot. Slots whose gate is shut are passed over. One that
    /// [wants a moment](Report::wants_moment) is to be run while no other thread has a turn. If the context has a conflict
    /// afterwards, the reply lacks a busy slot.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the node runs the search commands")]
    pub fn execute_keyspace(
        &self,
        cx: &mut Context<'_>,
        db: usize,
        command: KeyspaceCommand,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Outcome {
        let start = reply.mark();
        let heard = propagation::changes(command) && self.is_followed();
        if heard {
            cx.sink.begin(db, Running::Keyspace(command, args));
        }
        cx.note_read(None);
        let report = &self.report(cx.on_busy);
        let ran = match command {
            KeyspaceCommand::DbSize => keyspace::dbsize(report, db, reply),
            KeyspaceCommand::FlushAll => keyspace::flushall(self, cx, args, reply),
            KeyspaceCommand::FlushDb => keyspace::flushdb(self, cx, db, args, reply),
            KeyspaceCommand::Keys => keyspace::keys(self, cx, db, args, reply),
            KeyspaceCommand::RandomKey => keyspace::randomkey(report, cx, db, reply),
            KeyspaceCommand::ClusterScan => cluster_scan::cluster_scan(report, cx, db, args, reply),
            KeyspaceCommand::Scan => keyspace::scan(report, cx, db, args, reply),
            KeyspaceCommand::SwapDb => swap::swapdb(self, cx, args, reply),
            _ => Err(CommandError::Other("ERR Search indexes are not imported. Create them with FT.CREATE")),
        };
        cx.conflict = report.check().err();
        cx.note_read(None);
        if heard {
            cx.sink.done(ran.is_ok());
            self.end_unit(cx);
        }
        conclude(ran, start, reply)
    }
}

/// Ends a command whose reply begins at `start`. An error replaces what it has written.
#[inline]
fn conclude(result: Handled, start: Mark, reply: &mut ReplyWriter<'_>) -> Outcome {
    result.map_or_else(|error| fail(error, start, reply), |()| Outcome::Done)
}

#[cold]
fn fail(error: CommandError, start: Mark, reply: &mut ReplyWriter<'_>) -> Outcome {
    let text = error.to_string();
    reply.rewind(start);
    reply.error(&text);
    if let CommandError::NoMemory(Some(needed)) = error {
        Outcome::Short(needed)
    } else {
        Outcome::Failed(ErrorKind::of(text.as_bytes()))
    }
}

/// Does the work of a command under its locks, and says that its effects belong together if there may be several.
#[inline]
fn together<'c>(
    command: DataCommand,
    cx: &mut Context<'c>,
    reply: &mut ReplyWriter<'_>,
    work: impl FnOnce(&mut Context<'c>, &mut ReplyWriter<'_>) -> Outcome,
) -> Outcome {
    let single = command::tells_once(command) && cx.on_reply.is_none();
    if !single {
        cx.sink.join();
    }
    let outcome = work(cx, reply);
    if !single {
        cx.on_reply.inspect(|observer| observer(reply));
        cx.sink.part();
    }
    outcome
}

/// Runs a command under its locks; its error is its reply.
#[inline]
pub(crate) fn answer(
    command: DataCommand,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let start = reply.mark();
    conclude(command::run(command, cx, slots, args, reply), start, reply)
}

/// The same, heard of by who follows.
pub(crate) fn answer_followed(
    command: DataCommand,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    if !slots.is_followed() {
        return answer(command, cx, slots, args, reply);
    }
    if let Err(error) = preserve(slots, cx, command, args) {
        return fail(error, reply.mark(), reply);
    }
    cx.sink.begin(slots.db(), Running::Data(command, args));
    let outcome = answer(command, cx, slots, args, reply);
    cx.sink.done(true);
    outcome
}

/// Copies what a running snapshot still needs. Fails if the command should wait for the memory of those copies.
#[inline]
fn preserve(slots: &mut LockedSlots<'_>, cx: &Context<'_>, command: DataCommand, args: Args<'_>) -> Handled {
    slots.engine().preserve_command(slots, cx, command, args, |bytes| announce(cx, bytes, || bytes))
}

/// Works off what a command changed, or keeps it for the end of the transaction that the command belongs to.
pub(crate) fn work_off(cx: &mut Context<'_>, slots: &mut LockedSlots<'_>) {
    match cx.held_back {
        Some(held) => cx.touched.append_to(&mut held.keys.borrow_mut()),
        None => settle(cx, slots),
    }
}

/// Works off what commands changed, for those who attend to it.
pub(crate) fn settle(cx: &mut Context<'_>, slots: &mut LockedSlots<'_>) {
    // What is given to those who wait changes keys too, and others may wait for these.
    cx.touched.set_noting(true);
    while let Some(TouchedKey { place, key, serves }) = cx.touched.next() {
        if let Some(slot) = slots.slot(place) {
            slot.touch(&key);
            if serves {
                waiting::serve(cx, slots, place, &key);
            }
        }
    }
    cx.touched.set_noting(false);
}

impl Report<'_> {
    /// Whether a command on a whole database is to see or change all of it at one moment: one that empties it, one that a
    /// follower must see at its place among the others, and one that counts or lists so few keys that nobody waits long.
    pub fn wants_moment(&self, db: usize, command: KeyspaceCommand) -> bool {
        propagation::changes(command) && self.engine.is_followed()
            || keyspace::is_momentary(self, db, command)
    }
}
