//! How a request of the proxy port was split by slot, which is how its replies are put together again.

use nuthatch_proto::command_table::Merge;

#[derive(Debug)]
pub(crate) enum Split {
    /// Each piece is one part of the round.
    Command(Pieces),
    /// Each part is a transaction with all pieces of one slot.
    Transaction {
        /// `None` for a command that is a single piece.
        commands: Vec<Option<Pieces>>,
        /// The part that has each piece, in the order of the commands.
        order: Vec<usize>,
    },
}

/// A multi-key command that became one command per slot.
#[derive(Debug)]
pub(crate) struct Pieces {
    pub(crate) count: usize,
    /// The piece that has each key.
    pub(crate) order: Vec<usize>,
    pub(crate) merge: Merge,
    pub(crate) writes: bool,
}
