//! Nuthatch's data files: RDB snapshots, and an append log of the effect records that follow a snapshot.
//!
//! [`SnapshotWriter`] and [`AppendLog`] write them; [`Loader`] reads them back into an engine on several threads.
//! The crate knows no sockets, runtime or cluster: the caller decides when to take a snapshot, and describes its
//! shard in an opaque label. `docs/internals/FORMATS.md` specifies the formats.

mod clock;
mod directory;
mod error;
mod files;
pub mod frame;
mod history;
mod load;
mod lock;
mod log;
mod owner;
mod quota;
mod snapshot;
mod workers;

pub use clock::ClockReading;
pub use directory::Directory;
pub use error::{Error, Problem};
pub use files::{TempFile, follow_links, remove_unfinished, remove_unfinished_of, set_aside};
pub use load::{LoadProgress, Loader, Recovered};
pub use lock::SnapshotLock;
pub use log::{AppendLog, Durability, Event, Fsync, Rewrite, Status, Ticket};
pub use owner::Owner;
pub use quota::{charge_append, set_quota};
pub use snapshot::{Batch, Spool};
pub use snapshot::{Block, HISTORY_FIELD, Origin, SnapshotReader, SnapshotWriter};
pub use workers::Workers;

/// Where stored data stands in the history of its shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    /// The shard, incarnation and epochs, as the cluster encodes them. Empty on a standalone node.
    pub label: Vec<u8>,
    /// The replication offset after the last record that the data includes.
    pub offset: u64,
    /// The data includes every write that its process acknowledged.
    pub complete: bool,
}
