//! Loads an RDB file into the engine.

use std::io::Read;

use nuthatch_proto::slot::{Slot, SlotSet};

use crate::base::json_dialect::JsonDialect;
use crate::engine::Engine;
use crate::engine::locked::LockedSlots;
use crate::format::libraries::Libraries;
use crate::format::rdb::Value;
use crate::format::rdb::file::{Decoded, INDEXES_FIELD, LoadError, Purpose, RdbReader};
use crate::store::context::Context;
use crate::store::slot::{Gate, Place};
use crate::transfer::pace::paced;

/// The word about a file that says which database is selected in the stream that goes on from it.
const STREAM_DB: &str = "repl-stream-db";

/// What was loaded.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Loaded {
    /// How many keys.
    pub keys: u64,
    /// How many were left out because their time had come.
    pub expired: u64,
    /// How many keys, libraries and data of modules were passed over because such do not exist here.
    pub passed_over: u64,
    /// The slots of the keys that were left out because they belong to another shard.
    pub other_slots: SlotSet,
    /// The database that is selected in the stream which goes on from here, if it says so.
    pub stream_db: Option<usize>,
    /// The function libraries, for the caller to keep.
    pub libraries: Libraries,
}

/// What of a file is loaded beside keys that live, of types that exist here.
#[derive(Debug, Default, Clone, Copy)]
pub struct Wanted {
    /// Keys whose time has come: somebody else says when they go.
    pub expired: bool,
    /// What does not exist here is passed over, and does not end the loading.
    pub known_only: bool,
}

impl Engine {
    /// Puts the keys of a file in the databases, over those of the same names, while no thread has a turn. `cx` should
    /// have nobody who hears of effects.
    pub fn load(&self, cx: &mut Context<'_>, input: impl Read) -> Result<Loaded, LoadError> {
        self.load_some(cx, input, Wanted::default())
    }

    /// The same with those that are wanted.
    pub fn load_some(
        &self,
        cx: &mut Context<'_>,
        input: impl Read,
        wanted: Wanted,
    ) -> Result<Loaded, LoadError> {
        let mut reader = RdbReader::new(input)?;
        let definitions = self.decode_definitions(reader.aux(INDEXES_FIELD).unwrap_or_default())?;
        self.preserve_all();
        reader.skip_unsupported(wanted.known_only);
        let mut loaded = Loaded::default();
        let limits = self.shared().tuned.limits();
        let pace = paced(|| self.pause_loading());
        while let Some(key) = reader.next_decoded(&limits, Purpose::Load, &pace)? {
            let module_bytes =
                if let Ok(Value::Module(module)) = &key.value { module.memory_bytes() } else { 0 };
            pace(key.key.len() + module_bytes);
            self.load_key(cx, key, wanted, &mut loaded)?;
        }
        self.shared().tuned.modules.set_source_dialect(JsonDialect::of_snapshot(|name| reader.aux(name)));
        let stream_db = reader.aux(STREAM_DB).and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
        loaded.stream_db = stream_db.filter(|&db| db < self.usable_databases());
        loaded.passed_over += reader.skipped();
        loaded.libraries.clone_from(reader.libraries());
        self.load_definitions(definitions, reader.foreign_search().clone());
        self.serve_all_anew(cx);
        Ok(loaded)
    }

    /// Fails when [`Self::load_some`] would, and changes nothing. Commands may run meanwhile.
    ///
    /// A large collection is checked about 512 KiB at a time, so a conflict between distant elements, such as a duplicate, may pass.
    pub fn verify_rdb(&self, input: impl Read, wanted: Wanted) -> Result<(), LoadError> {
        let mut reader = RdbReader::new(input)?;
        self.decode_definitions(reader.aux(INDEXES_FIELD).unwrap_or_default())?;
        reader.skip_unsupported(wanted.known_only);
        let limits = self.shared().tuned.limits();
        while let Some(key) = reader.next_decoded(&limits, Purpose::Verify, &|_| true)? {
            self.check_key(key.db, key.value, wanted)?;
        }
        Ok(())
    }

    /// `None` for a key that is skipped.
    fn check_key(
        &self,
        db: usize,
        value: Result<Value, LoadError>,
        wanted: Wanted,
    ) -> Result<Option<Value>, LoadError> {
        if db >= self.usable_databases() {
            return Err(LoadError::NoDatabase(db as u64));
        }
        match value {
            Err(LoadError::Unknown { .. }) if wanted.known_only => Ok(None),
            value => value.map(Some),
        }
    }

    /// Puts a key where it belongs.
    fn load_key(
        &self,
        cx: &mut Context<'_>,
        key: Decoded<'_>,
        wanted: Wanted,
        loaded: &mut Loaded,
    ) -> Result<(), LoadError> {
        let Some(value) = self.check_key(key.db, key.value, wanted)? else {
            loaded.passed_over += 1;
            return Ok(());
        };
        let expiry = key.expiry.map(|time| (-cx.wall_offset).apply(time));
        if !wanted.expired && expiry.is_some_and(|expiry| expiry <= cx.now) {
            loaded.expired += 1;
            return Ok(());
        }
        let (db, slot) = (key.db, Slot::of_key(key.key));
        let guard = self.slot(Place { db, slot }).force_lock();
        if guard.gate() == Gate::Shut {
            loaded.other_slots.insert(slot);
            return Ok(());
        }
        let mut slots = LockedSlots::one(self, db, slot, guard);
        slots.restore(cx, key.key, value, expiry, key.used);
        loaded.keys += 1;
        Ok(())
    }
}
