//! A command on its way through the phases, and where it comes from.

use nuthatch_engine::{HeldBack, Reservation, Transaction};
use nuthatch_lua::Progress;
use nuthatch_proto::command_table::{CommandSpec, Handler, NodeCommand, TransactionCommand, keys};
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;

use super::runner::{Isolation, Rules, Runner};
use super::thread::Thread;
use crate::clients::monitors::Sender;
use crate::state::queue::Queued;

/// A resolved request.
#[derive(Clone, Copy)]
pub(super) struct Command<'r> {
    pub(super) spec: &'static CommandSpec,
    pub(super) args: Args<'r>,
    /// The slot of its first key.
    pub(super) slot: Slot,
}

/// Where a command comes from, with the locks that it runs under.
pub(super) enum Origin<'s, 'e> {
    Client,
    /// The Redis primary that this node follows.
    Primary,
    /// EXEC. The command was admitted and routed when it was queued.
    Transaction(Scope<'s, 'e>),
    Script(Caller<'s>),
}

impl<'e> Origin<'_, 'e> {
    /// The slots that are locked for it, or where its notifications are kept until the outer command ends.
    #[inline]
    pub(super) fn locks(&mut self) -> (Option<&mut Transaction<'e>>, Option<&HeldBack>) {
        match self {
            Self::Client | Self::Primary => (None, None),
            Self::Transaction(Scope::Locks(Locks::Held(transaction), _)) => (Some(transaction), None),
            Self::Transaction(Scope::Locks(Locks::Reserved(reservation), _)) => {
                (None, Some(reservation.held()))
            }
            Self::Transaction(Scope::Alone(held)) => (None, Some(held)),
            Self::Transaction(Scope::Scripts(runner)) => (None, Some(runner.reservation.held())),
            Self::Script(caller) => (None, Some(caller.reservation.held())),
        }
    }

    /// Whether the command runs within another one. It cannot wait then, because others wait for its slots.
    pub(super) fn is_nested(&self) -> bool {
        matches!(self, Self::Transaction(_) | Self::Script(_))
    }

    pub(super) fn sender(&self) -> Sender {
        if let Self::Script(_) = self { Sender::Script } else { Sender::Client }
    }
}

/// What the commands of a transaction run under.
pub(super) enum Scope<'s, 'e> {
    /// The slots of those commands.
    Locks(&'s mut Locks<'e>, &'s [Queued]),
    /// The global lock.
    Alone(&'s HeldBack),
    /// The same, or the reservation that has replaced it, with an interpreter.
    Scripts(&'s mut Runner),
}

/// How a transaction keeps other commands from its slots.
pub(super) enum Locks<'e> {
    Held(Transaction<'e>),
    /// It has had to free memory, for which eviction and compaction need the locks.
    Reserved(Reservation),
}

impl Locks<'_> {
    /// Returns `None` if they have been exchanged before.
    pub(super) fn exchange_for_reservation(&mut self, thread: &Thread) -> Option<&HeldBack> {
        let Self::Held(transaction) = self else { return None };
        let mut reservation = thread.reservation.take().unwrap_or_else(|| thread.node.engine.reservation());
        transaction.hand_over(&mut reservation);
        *self = Self::Reserved(reservation);
        match self {
            Self::Held(_) => None,
            Self::Reserved(reservation) => Some(reservation.held()),
        }
    }
}

/// The script that calls a command.
pub(super) struct Caller<'r> {
    pub(super) reservation: &'r mut Reservation,
    pub(super) progress: &'r Progress,
    pub(super) rules: &'r mut Rules,
    /// Whether that command names a key.
    pub(super) has_keys: bool,
    pub(super) isolation: Isolation,
}

/// The slot of a command's first key.
pub(super) fn first_slot(spec: &CommandSpec, args: Args<'_>) -> Option<Slot> {
    let index = spec.first_key().or_else(|| keys(spec, args).ok()?.next())?;
    args.get(index).map(Slot::of_key)
}

/// Whether the command waits for EXEC if a transaction has begun.
pub(super) fn waits_for_exec(spec: &CommandSpec) -> bool {
    !matches!(
        spec.handler,
        Handler::Transaction(
            TransactionCommand::Multi
                | TransactionCommand::Exec
                | TransactionCommand::Discard
                | TransactionCommand::Watch
        ) | Handler::Node(NodeCommand::Quit | NodeCommand::Reset)
    )
}
