//! Effects as bytes: what a primary appends to its log, its replicas are sent, and a slot on the move is followed by.
//!
//! A record is one effect with its place. It says how long it is, so that a log can be cut between records and a reader
//! knows whether it has the whole of one:
//!
//! ```text
//! record   length | head | database | slot 2 | the effect's fields
//! head     version 3 bits | kind 5 bits
//! number   seven bits a byte, the lowest first, the eighth bit where more follow; never longer than it must be
//! bytes    their number | themselves
//! deadline 0, or 1 and its milliseconds
//! object   the rest of the record, as the value of an RDB payload, nothing compressed
//! ```
//!
//! Version 2 has the fields of version 1, and says that the effect's keyspace events follow as records of their own.
//!
//! Kinds are only ever added; whoever changes the fields of one raises the version. A record is written without an
//! allocation of its own, under the lock of its slot (`append`), and read where it lies ([`Record::read`]): the
//! reader borrows, believes no length beyond the bytes at hand, and says what is wrong with bytes that are no record.
//!
//! Not here: offsets, epochs and checksums, which are the log's; and what a record does to a copy, which is
//! [`crate::Engine::apply`]'s.

mod append;
mod group;
mod read;
mod shift;
mod stream;

use nuthatch_proto::slot::Slot;

pub(crate) use append::append_used;
pub use append::{TooLong, append, append_event, append_indexes, append_library, mark_announced};
pub use group::Group;
pub(crate) use read::Class;
pub use read::{Change, Malformed, Record};
pub use shift::shift_times;

/// The version of the format.
pub const VERSION: u8 = 1;

/// The version of an effect whose events are logged.
const ANNOUNCED: u8 = 2;

/// The longest record, without its length. A reader waits for the rest of no longer one.
pub const RECORD_MAX: u64 = 1 << 32;

/// The slot that the records of function libraries and search indexes name.
pub const LIBRARY_SLOT: Slot = Slot::new(0).expect("0 is a slot");

/// The subkind of a module record that holds a whole value.
pub(crate) const WHOLE_MODULE: u8 = 0;

/// How many bits of the head are the kind.
const KIND_BITS: u32 = 5;

/// The numbers of the effects.
mod kind {
    pub(super) const SET: u8 = 0;
    pub(super) const SET_RANGE: u8 = 1;
    pub(super) const SET_OBJECT: u8 = 2;
    pub(super) const DELETE: u8 = 3;
    pub(super) const EXPIRE: u8 = 4;
    pub(super) const DEADLINE: u8 = 5;
    pub(super) const HASH_SET: u8 = 6;
    pub(super) const HASH_DEADLINE: u8 = 7;
    pub(super) const HASH_DELETE: u8 = 8;
    pub(super) const HASH_EXPIRE: u8 = 9;
    pub(super) const LIST_PUSH: u8 = 10;
    pub(super) const LIST_POP: u8 = 11;
    pub(super) const LIST_INSERT: u8 = 12;
    pub(super) const LIST_SET: u8 = 13;
    // 14 said how many equal elements left a list, and not where.
    pub(super) const SET_ADD: u8 = 15;
    pub(super) const SET_REMOVE: u8 = 16;
    pub(super) const SORTED_SET_ADD: u8 = 17;
    pub(super) const SORTED_SET_REMOVE: u8 = 18;
    // 19 said how many members were popped, and not which.
    pub(super) const SWAP_SLOT: u8 = 20;
    pub(super) const FLUSH_SLOT: u8 = 21;
    pub(super) const LIST_REMOVE: u8 = 22;
    pub(super) const STREAM: u8 = 23;
    pub(super) const RENAME: u8 = 24;
    pub(super) const RESERVE: u8 = 25;
    /// No effect: a function library of a standalone node is stored or deleted.
    pub(super) const LIBRARY: u8 = 26;
    /// No effect: the next records belong together.
    pub(super) const GROUP: u8 = 27;
    /// No effect. Subkind 0, bytes: the definitions of all search indexes of a standalone node.
    pub(super) const DEFINITIONS: u8 = 28;
    /// Key, subkind, bytes: a whole value of a module type (subkind 0), or a change in the format of the type with that number.
    pub(super) const MODULE: u8 = 29;
    /// A key's eviction history (optional idle seconds, optional counter), then any effect from its head on.
    pub(super) const HISTORY: u8 = 30;
    /// A subkind byte, then its fields. All later kinds share this one.
    pub(super) const EXTENDED: u8 = 31;
}

/// Those of [`kind::EXTENDED`]. They need cluster version 9.
mod subkind {
    pub(super) const MOVE: u8 = 0;
    /// No effect: the key, class and name of a keyspace event.
    pub(super) const EVENT: u8 = 1;
}

#[cfg(test)]
mod tests;
