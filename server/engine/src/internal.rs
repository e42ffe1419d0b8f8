//! What only Nuthatch's own crates use. Any release may change it.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::slot::Slot;

use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::store::account::cost;
use crate::store::context::{Context, Stats};
use crate::store::slot::{Hashed, Place};

pub use crate::base::charge::codec_bytes;
pub use crate::base::json_dialect::JsonDialect;
pub use crate::base::padded::Padded;
pub use crate::base::switch_point;
pub use crate::command::keyspace::KeysProgress;
pub use crate::engine::documents::Documents;
pub use crate::engine::indexes::{SkippedIndexes, check_paths};
pub use crate::engine::report::Report;
pub use crate::engine::snapshot::{PartSink, SnapshotBacklog, Unsaved};
pub use crate::execute::propagation::{Unit, write_saved_key};
pub use crate::execute::reservation::reserve_for;
pub use crate::execute::transaction::{add_places, execute_in};
pub use crate::execute::waiting::execute_or_wait;
pub use crate::execute::{execute, execute_keyspace, wants_moment};
pub use crate::format::foreign_search::ForeignSearch;
pub use crate::format::rdb::checksum::Crc64;
pub use crate::format::rdb::file::{INDEXES_FIELD, RDB_MAGIC_LEN, later_rdb_version};
pub use crate::format::record;
pub use crate::store::codec::force_compression;
pub use crate::store::effect::{Effect, EffectSink, Running};
pub use crate::store::mark::OnBusy;
pub use crate::store::tuning::Uses;
pub use crate::transfer::apply::apply_record;
pub use crate::transfer::apply::partition::{Partition, Partitions};
pub use crate::upkeep::accounting::destination_database;
pub use crate::upkeep::compaction::Compaction;
pub use crate::upkeep::compression::{CompressionStats, Compressor, Demand, Pressure};
pub use crate::upkeep::eviction::{Eviction, First, KeysInUse, evict};
pub use crate::upkeep::expiry::Expired;

/// The simulation of other cache sizes.
pub mod insight {
    pub use crate::store::trace::{KeyId, NAME_HEAD};
    pub use crate::upkeep::insight::{
        CAUSES, Counts, FACTORS, Logged, MISSES_MIN, Memory, NameLog, Period, REAL_SIZE, ScannedKey,
        Simulation,
    };
}

#[doc(hidden)]
impl<'a> Context<'a> {
    /// A context whose effects go to a current sink. Its `effects` field is not used.
    #[inline]
    pub fn with_sink(
        now: Timestamp,
        sink: &'a dyn EffectSink,
        stats: &'a mut Stats,
        rng: &'a mut Rng,
    ) -> Self {
        let mut cx = Self::without_sink(now, stats, rng);
        cx.sink = Some(sink);
        cx
    }

    /// Has [`execute`] and [`execute_or_wait`] show the reply between [`EffectSink::join`] and [`EffectSink::part`].
    #[inline]
    pub fn on_reply(&mut self, observer: &'a dyn Fn(&ReplyWriter<'_>)) {
        self.on_reply = Some(observer);
    }

    /// Sets what a command does if a slow one has its slot.
    #[inline]
    pub fn set_on_busy(&mut self, on_busy: OnBusy) {
        self.on_busy = on_busy;
    }

    /// Sets whether the engine calls [`EffectSink::note_read`].
    #[inline]
    pub fn report_reads(&mut self, on: bool) {
        self.reports_reads = on;
    }
}

#[doc(hidden)]
impl Engine {
    /// Overrides [`crate::Tuning::uses`] for one database. All databases share one [`crate::Counting`].
    pub fn track_uses(&self, db: usize, uses: Uses) {
        self.hash().set_uses(db, Some(uses));
        self.hash().set_adaptive(db, uses == Uses::Density);
    }

    /// What is remembered of the use of a database's keys.
    pub fn uses(&self, db: usize) -> Uses {
        self.hash().uses(db)
    }

    /// The dialect of replayed commands. Loading an RDB file sets it to that of the file's writer.
    pub fn source_dialect(&self) -> JsonDialect {
        self.hash().tuned.modules.source_dialect()
    }

    pub fn set_source_dialect(&self, dialect: JsonDialect) {
        self.hash().tuned.modules.set_source_dialect(dialect);
    }

    /// When a key was last used. Unlike `now` less its idle time, it stays the same until the next use.
    pub fn last_use(&self, db: usize, key: &[u8], now: Timestamp) -> Option<Timestamp> {
        let hasher = self.hash();
        let slot = self.slot(Place { db, slot: Slot::of_key(key) }).lock();
        let entry = slot.get(Hashed { bytes: key, hash: hasher.of(key), hasher })?;
        (hasher.uses(db) == Uses::Time).then(|| hasher.usage(db, entry, Uses::Time, now).last_use(now))
    }

    /// The memory of one slot's keys in all databases, from a pass over them.
    pub fn slot_memory(&self, slot: Slot) -> u64 {
        let (slots, ()) = self.lock_everywhere(slot, || ());
        slots.iter().flat_map(|(_, keys)| keys.iter()).map(cost).sum::<i64>() as u64
    }
}
