//! The data plane of Nuthatch: slot tables, values and the commands on them.
//!
//! Synchronous and closed: no runtime, no socket, no clock, no source of entropy, no topology. Time, randomness and the
//! receiver of effects come in with the [`Context`]; replies and effects go out. The node's threads share one
//! [`Engine`] and call it at the same time; a command locks the hash slots of its keys, runs, and unlocks them.
//!
//! The way in is [`Engine::execute`]. The modules are layers, and each uses only those before it: `base`, [`value`], `store`,
//! `format`, `engine`, `command`, `execute`, `upkeep`, `transfer`.

mod base;
mod command;
mod engine;
mod execute;
mod format;
mod store;
mod transfer;
mod upkeep;
pub mod value;

/// The simulation of other cache sizes.
pub mod insight {
    pub use crate::store::trace::{KeyId, NAME_HEAD};
    pub use crate::upkeep::insight::{
        CAUSES, Counts, FACTORS, Logged, MISSES_MIN, Memory, NameLog, Period, REAL_SIZE, Simulation,
    };
}

pub use base::charge::{codec_bytes, snapshot_bytes};
pub use base::error::CommandError;
pub use base::json_dialect::JsonDialect;
pub use base::notice::{self, Classes, Event, NoNotices, NoticeSink};
pub use base::padded::Padded;
pub use base::prefetch::value as prefetch_value;
pub use base::rng::Rng;
pub use base::time_shift::TimeShift;
pub use base::{End, switch_point};
pub use command::hyperloglog_self_test;
pub use command::keyspace::KeysProgress;
pub use engine::cursor::{Cursor, ScannedKey};
pub use engine::documents::Documents;
pub use engine::indexes::{SkippedIndexes, check_paths};
pub use engine::observer::Observer;
pub use engine::report::Report;
pub use engine::snapshot::{PartSink, SnapshotBacklog, SnapshotSink, Unsaved};
pub use engine::standstill::{Seat, Turn};
pub use engine::{DatabaseStats, Engine, EngineOptions, Lazyfree, Refused, Removed};
pub use execute::ahead::{Awaited, NewScore, Sought, Trail};
pub use execute::propagation::{Unit, write_saved_key};
pub use execute::reservation::Reservation;
pub use execute::transaction::{Places, Transaction};
pub use execute::waiting::{Attempt, Wait};
pub use execute::watch::{TouchFlag, Watching};
pub use format::foreign_search::{ForeignIndexes, ForeignSearch};
pub use format::rdb::Version as RdbVersion;
pub use format::rdb::checksum::Crc64;
pub use format::rdb::file::{
    INDEXES_FIELD, LoadError, Outline, RDB_MAGIC_LEN, RdbKey, RdbReader, RdbWriter, later_rdb_version,
};
pub use format::{libraries, record};
pub use store::codec::force_compression;
pub use store::context::{Context, Stats};
pub use store::effect::{Effect, EffectSink, Indexes, NoEffects, Running};
pub use store::journal::Moment;
pub use store::mark::{Conflict, OnBusy};
pub use store::module_tuning::ModuleTuning;
pub use store::reclaim::Debt;
pub use store::slot::Gate;
pub use store::text::{SharedRequest, orphaned_bytes};
pub use store::touched::HeldBack;
pub use store::tuning::{Counting, EncodingNames, Tuning, Uses};
pub use store::waiter::{Mailbox, Outcome, Waiter};
pub use transfer::aof;
pub use transfer::apply::partition::{Partition, Partitions};
pub use transfer::apply::{Divergence, Prepared, Unapplied};
pub use transfer::audit::{Audit, Excerpt, Sum};
pub use transfer::digest::{Digest, SlotDigest};
pub use transfer::load::{Loaded, Wanted};
pub use transfer::parcel::Parcel;
pub use transfer::piece::{BadPiece, PieceInput};
pub use transfer::walk::{Progress, Walk};
pub use upkeep::accounting::DatabaseUsage;
pub use upkeep::compaction::Compaction;
pub use upkeep::compression::{CompressionStats, Compressor, Demand, Pressure, Training};
pub use upkeep::defrag::DefragCounts;
pub use upkeep::eviction::{Among, Chart, Evicted, Eviction, First, KeysInUse};
pub use upkeep::expiry::Expired;

#[cfg(test)]
mod testing;
