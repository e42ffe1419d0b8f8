//! From a file to the keys in it, one after the other.
//!
//! The file may come from anywhere and is longer than memory: it is read from the front on. A value is decoded as it
//! comes ([`streamed`]), or held for a caller that wants its bytes ([`tape`]). What a count or a length promises
//! is believed only as far as there are bytes. Checksums are compared where a file has one.
//!
//! Everything that Redis up to 8.10 and Valkey up to 9.1 write for the types that exist here is read. A key of another type or the
//! data of a module ends the loading, unless the caller wants them passed over: nobody is to find out later what is
//! missing.

mod foreign;
mod reader;
mod streamed;
mod tape;

use std::io;

pub(crate) use self::reader::Decoded;
pub use self::reader::{RDB_MAGIC_LEN, RdbKey, RdbReader, later_rdb_version};
pub(crate) use self::streamed::Purpose;
pub(super) use self::streamed::Streamed;
pub(super) use self::tape::Tape;
use super::super::format::{REDIS_NEWEST, VALKEY};

/// Why a file cannot be loaded. The keys before the place are in the engine.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// It cannot be read.
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// It does not begin as such a file does.
    #[error("it is not an RDB file")]
    NotRdb,
    /// Its version is outside the numbering of Redis and Valkey.
    #[error(
        "it has RDB version {0}; this server knows versions up to {REDIS_NEWEST} (Redis 8.10) and {VALKEY} (Valkey 9)"
    )]
    TooNew(u16),
    /// It ends before its end.
    #[error("it is cut off after {0} bytes")]
    CutOff(u64),
    /// Its bytes are no keys.
    #[error("it is damaged at byte {at}, in or after the key '{key}'")]
    Damaged {
        /// Where that was found.
        at: u64,
        /// The key that was read last.
        key: String,
    },
    /// It is not what was written.
    #[error("it is damaged: its checksum does not match")]
    Checksum,
    /// It has something in it that does not exist here.
    #[error("it contains {what} ({place}), which this server does not have; delete it on the source server")]
    Unknown {
        /// What.
        what: &'static str,
        /// Where.
        place: String,
    },
    /// It has a database that does not exist here.
    #[error(
        "it contains keys of database {0}: raise `databases` to more than that (`cluster-databases` in a sharded cluster)"
    )]
    NoDatabase(u64),
}

#[cfg(test)]
mod peer_tests;
#[cfg(test)]
mod tests;
