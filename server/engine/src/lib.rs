//! The data plane of Nuthatch: slot tables, values and the commands on them.
//!
//! Synchronous and closed: no runtime, no socket, no clock, no source of entropy, no topology. Time, randomness and the
//! receiver of effects come in with the [`Context`]; replies and effects go out. The node's threads share one
//! [`Engine`] and call it at the same time; a command locks the hash slots of its keys, runs, and unlocks them.
//!
//! The way in is [`Engine::execute`]. The modules are layers, and each uses only those before it: `base`, [`value`], `store`,
//! `format`, `engine`, `command`, `execute`, `upkeep`, `transfer`. On top, `internal` exports the current types to Nuthatch's own
//! crates, and `compat` converts them to the released ones.

mod base;
mod command;
mod compat;
mod engine;
mod execute;
mod format;
#[doc(hidden)]
pub mod internal;
mod store;
mod transfer;
mod upkeep;
pub mod value;

/// What a write changed: the unit of replication and of slot migration.
pub mod effect {
    pub use crate::base::End;
    pub use crate::compat::effects::Effect;
    pub use crate::compat::effects::sink::{EffectSink, Running};
    pub use crate::store::effect::{Indexes, NoEffects};

    /// Effects as bytes. A record holds its length, a database, a slot and one effect. [`Engine::apply`](crate::Engine::apply)
    /// applies records to a copy.
    pub mod record {
        pub use crate::compat::effects::record::{Change, Record, append};
        pub use crate::format::record::{
            Group, LIBRARY_SLOT, Malformed, RECORD_MAX, TooLong, VERSION, append_library, shift_times,
        };
    }
}

pub use base::charge::snapshot_bytes;
pub use base::error::CommandError;
pub use base::notice::{self, Classes, NoNotices, NoticeSink};
pub use base::prefetch::value as prefetch_value;
pub use base::rng::Rng;
pub use base::time_shift::TimeShift;
pub use command::hyperloglog_self_test;
pub use compat::effects::unit::Unit;
pub use compat::eviction::{Eviction, First, Uses};
pub use effect::{Effect, EffectSink, NoEffects, Running};
pub use engine::observer::Observer;
pub use engine::snapshot::SnapshotSink;
pub use engine::standstill::{Seat, Turn};
pub use engine::{DatabaseStats, Engine, EngineOptions, Lazyfree, Refused, Removed};
pub use execute::ahead::{Awaited, NewScore, Sought, Trail};
pub use execute::reservation::Reservation;
pub use execute::transaction::{Places, Transaction};
pub use execute::waiting::Wait;
pub use execute::watch::{TouchFlag, Watching};
pub use format::libraries;
pub use format::rdb::file::{LoadError, Outline, RdbKey, RdbReader, RdbWriter};
pub use store::context::{Context, Stats};
pub use store::mark::Conflict;
pub use store::module_tuning::ModuleTuning;
pub use store::reclaim::Debt;
pub use store::slot::Gate;
pub use store::text::{SharedRequest, orphaned_bytes};
pub use store::touched::HeldBack;
pub use store::tuning::{Counting, EncodingNames, Tuning};
pub use store::waiter::{Mailbox, Outcome, Waiter};
pub use transfer::aof;
pub use transfer::apply::{Divergence, Prepared, Unapplied};
pub use transfer::audit::{Audit, Excerpt, Sum};
pub use transfer::digest::{Digest, SlotDigest};
pub use transfer::legacy_copy::SlotCopy;
pub use transfer::load::{Loaded, Wanted};
pub use transfer::parcel::Parcel;
pub use transfer::piece::BadPiece;
pub use transfer::walk::{Progress, Walk};
pub use upkeep::accounting::DatabaseUsage;
pub use upkeep::defrag::{Defrag, DefragCounts, DefragStep};
pub use upkeep::eviction::{Among, Chart, Evicted};

#[cfg(test)]
mod testing;
