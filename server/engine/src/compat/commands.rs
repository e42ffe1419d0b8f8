//! The released methods that take the released command types.

use std::sync::Arc;

use nuthatch_proto::command_table::{DataCommand, KeyspaceCommand};
use nuthatch_proto::internal::released_commands::{current_data, current_keyspace};
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use crate::engine::{Engine, Refused};
use crate::execute::reservation::{Reservation, reserve_for};
use crate::execute::transaction::{Places, Transaction, add_places, execute_in};
use crate::execute::waiting::{Wait, execute_or_wait};
use crate::execute::{execute, execute_keyspace, wants_moment};
use crate::store::context::Context;
use crate::store::mark::Conflict;
use crate::store::waiter::Mailbox;
use crate::upkeep::accounting::destination_database;

impl Engine {
    /// Runs a command on keys. `slot` is that of its first key; the caller has checked the number of arguments against
    /// the table, and `db` against [`Self::databases`].
    pub fn execute(
        &self,
        cx: &mut Context<'_>,
        db: usize,
        command: DataCommand,
        args: Args<'_>,
        slot: Slot,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), Refused> {
        execute(self, cx, db, current_data(command, args), args, slot, reply)
    }

    /// Whether a command on a whole database is to see or change all of it at one moment: one that empties it, one that a
    /// follower must see at its place among the others, and one that counts or lists so few keys that nobody waits long.
    pub fn wants_moment(&self, db: usize, command: KeyspaceCommand) -> bool {
        wants_moment(&self.report(crate::store::mark::OnBusy::Wait), db, current_keyspace(command))
    }

    /// Runs a command on a whole database, slot after slot. Slots whose gate is shut are passed over. One that
    /// [wants a moment](Self::wants_moment) is to be run while no other thread has a turn.
    pub fn execute_keyspace(
        &self,
        cx: &mut Context<'_>,
        db: usize,
        command: KeyspaceCommand,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) {
        execute_keyspace(self, cx, db, current_keyspace(command), args, reply);
    }

    /// Runs a command that may have to wait. `None` if it did not: then its reply is written. Otherwise nothing is
    /// written, and the mailbox hears of the end.
    pub fn execute_or_wait(
        &self,
        cx: &mut Context<'_>,
        db: usize,
        (command, args, slot): (DataCommand, Args<'_>, Slot),
        mailbox: Arc<dyn Mailbox>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Option<Wait>, Refused> {
        execute_or_wait(self, cx, db, (current_data(command, args), args, slot), mailbox, reply)
    }

    /// Reserves the slots that a command needs, or none; `slot` is that of its first key. A shut gate is the command's to report.
    #[inline]
    pub fn reserve_for(
        &self,
        reservation: &mut Reservation,
        db: usize,
        (command, args, slot): (DataCommand, Args<'_>, Slot),
    ) -> Result<(), Conflict> {
        reserve_for(self, reservation, db, (current_data(command, args), args, slot))
    }

    /// Adds the slots that a command needs; `slot` is that of its first key.
    pub fn add_places(
        &self,
        places: &mut Places,
        db: usize,
        command: DataCommand,
        args: Args<'_>,
        slot: Slot,
    ) {
        add_places(self, places, db, current_data(command, args), args, slot);
    }

    /// The database that MOVE or COPY names as its destination.
    #[inline]
    pub fn destination_database(&self, command: DataCommand, args: Args<'_>) -> Option<usize> {
        destination_database(self, current_data(command, args), args)
    }
}

impl Transaction<'_> {
    /// Runs one command in a database. Its places must be among those that were given at the beginning.
    pub fn run(
        &mut self,
        cx: &mut Context<'_>,
        db: usize,
        command: DataCommand,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) {
        execute_in(self, cx, db, current_data(command, args), args, reply);
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::Protocol;
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;
    use crate::testing::{Bench, printed};

    #[test]
    fn the_name_selects_among_commands_that_share_a_released_handler() {
        let mut released = Bench::new();
        let mut current = Bench::new();
        for (command, text) in [
            (DataCommand::MODULE, "JSON.MSET k $ 1 j $ 2"),
            (DataCommand::MODULE, "JSON.MGET k j $"),
            (DataCommand::MODULE, "BF.ADD b x"),
            (DataCommand::IncrByFloat, "INCREX n"),
            (DataCommand::IncrByFloat, "INCRBYFLOAT n 1.5"),
            (DataCommand::XAdd, "XADD s 1 f v"),
            (DataCommand::XSetId, "XSETID s 5"),
        ] {
            let words: OwnedArgs = text.split(' ').collect();
            let args = words.as_args();
            let mut out = Vec::new();
            let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
            let (engine, mut cx) = released.parts();
            engine.execute(&mut cx, 0, command, args, Slot::of_key(args.at(1)), &mut reply).unwrap();
            assert!(!out.starts_with(b"-"), "{text}");
            assert_eq!(printed(&out), current.run(text), "{text}");
        }
    }
}
