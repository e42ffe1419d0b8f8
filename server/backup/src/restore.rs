//! `nuthatch restore`: verifies every file, then sends each key to the node that owns it now.
//!
//! The files are read twice, so that a damaged or unsuitable backup is refused before the target is changed.

mod batch;
mod preflight;
mod source;
mod target;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::runtime::Handle;

use nuthatch_engine::libraries::Libraries;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use nuthatch_search::Definitions;
use parking_lot::Mutex;

use crate::error::{Error, printable};
use crate::options::Options;
use crate::store::Location;
use crate::{progress, workers};
use batch::Batch;
use source::SourceFile;
use target::Target;

/// Restore a backup or plain RDB files into a server or a cluster of any size
#[derive(Debug, Clone, clap::Args)]
pub struct Restore {
    #[command(flatten)]
    options: Options,
    /// A backup, an RDB file or a directory of RDB files; local or `s3://BUCKET/PREFIX`
    #[arg(value_name = "SOURCE", required = true)]
    sources: Vec<String>,
    /// Delete all keys of the target first
    #[arg(long, conflicts_with = "merge")]
    flush: bool,
    /// Keep the target's keys, and overwrite those of the same name
    #[arg(long)]
    merge: bool,
    /// Restore the keys although the files have search indexes of Redis or Valkey, which cannot be imported
    #[arg(long)]
    skip_foreign_indexes: bool,
    /// Check the files and the target, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// What a restore did. `Display` is the summary for the operator.
#[derive(Debug)]
pub struct RestoreReport {
    keys: u64,
    expired: u64,
    libraries: Libraries,
    indexes: Definitions,
    /// The search definitions of Redis or Valkey in the files.
    foreign: BTreeSet<String>,
    /// The RDB versions of the files that this release does not know.
    later_versions: BTreeSet<u16>,
    /// How many keys the target has afterwards; none after a dry run.
    held: Option<u64>,
}

impl fmt::Display for RestoreReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keys, expired, held, ref libraries, ref indexes, ref foreign, ref later_versions } = *self;
        let verb = if held.is_some() { "Restored" } else { "The files are intact. Would restore" };
        write!(f, "{verb} {keys} keys")?;
        if expired > 0 {
            write!(f, " ({expired} more had expired)")?;
        }
        if !libraries.is_empty() {
            write!(f, "; function libraries: {}", libraries.iter().len())?;
        }
        if !indexes.is_empty() {
            write!(f, "; search indexes: {}", indexes.iter().len())?;
        }
        for (_, schema) in indexes.iter().filter(|(_, schema)| schema.skips_initial_scan()) {
            let name = printable(schema.name());
            write!(f, "\nThe index {name} loses SKIPINITIALSCAN, so FT.DROPINDEX DD deletes all its keys")?;
        }
        for version in later_versions {
            write!(
                f,
                "\nRDB version {version} is later than this release knows, but all that its files hold is known"
            )?;
        }
        for definition in foreign {
            write!(f, "\nThis search definition is not imported, so create it again: {definition}")?;
        }
        if let Some(held) = held.filter(|&held| held < keys) {
            write!(
                f,
                "\nThe target now has only {held} keys. Unless the others expired, were deleted or were in several \
                 files, run the restore again with --merge"
            )?;
        }
        Ok(())
    }
}

impl Restore {
    /// Runs the restore. Blocks, and must not be called from an async runtime.
    pub fn run(&self) -> Result<RestoreReport, Error> {
        let runtime = workers::runtime()?;
        self.run_on(runtime.handle()).map_err(|error| self.options.explain(error, runtime.handle()))
    }

    fn run_on(&self, runtime: &Handle) -> Result<RestoreReport, Error> {
        let mut files = Vec::new();
        for source in &self.sources {
            files.extend(source::find(Location::open(source, &self.options, runtime)?)?);
        }
        let target = Target::connect(&self.options, runtime)?;
        self.check_empty(&target)?;
        let mut report = self.verify(&files, &target)?;
        if !report.foreign.is_empty() && !self.skip_foreign_indexes {
            return Err(Error::ForeignIndexes(Vec::from_iter(report.foreign).join(", ")));
        }
        if !self.dry_run {
            // Verifying can take long, and clients may have written meanwhile.
            self.check_empty(&target)?;
            if self.flush {
                target.check_flushable()?;
            }
            if !report.libraries.is_empty() {
                target.restore_libraries(&report.libraries, self.flush)?;
            }
            let held = self
                .write(&files, &report.indexes, &target)
                .map_err(|error| Error::PartlyRestored(Box::new(error)))?;
            report.held = Some(held);
        }
        Ok(report)
    }

    fn check_empty(&self, target: &Target<'_>) -> Result<(), Error> {
        match target.counters()?.keys {
            keys if keys > 0 && !self.flush && !self.merge => Err(Error::TargetHasKeys(keys)),
            _ => Ok(()),
        }
    }

    fn verify(&self, files: &[SourceFile], target: &Target<'_>) -> Result<RestoreReport, Error> {
        let bar = progress::bar("Verifying", files.iter().map(|file| file.size).sum());
        let (keys, expired) = (AtomicU64::new(0), AtomicU64::new(0));
        let libraries = Mutex::new(Libraries::default());
        let indexes = Mutex::new(Definitions::default());
        let foreign = Mutex::new(BTreeSet::new());
        let later_versions = Mutex::new(BTreeSet::new());
        // A named user may be limited to some keys.
        let is_restricted = target.check_writable()? || self.options.names_user();
        let compresses = target.compressing_slots()?;
        let slot_bytes = Vec::from_iter(Slot::all().map(|_| AtomicU64::new(0)));
        workers::try_for_each(self.options.jobs, files, |file| {
            let (mut probe, mut types) = (Batch::probe(target), BTreeSet::new());
            let mut bytes = vec![0; usize::from(SLOT_COUNT)];
            let extras = file.for_each_key(&bar, |key| {
                if target.has_expired(key) {
                    expired.fetch_add(1, Ordering::Relaxed);
                    return Ok(());
                }
                keys.fetch_add(1, Ordering::Relaxed);
                let memory = key.validate().map_err(|error| file.unreadable(error))?;
                let slot = Slot::of_key(key.key).index();
                bytes[slot] += if compresses[slot] { key.least_compressed(memory) } else { memory } as u64;
                target.check_fits(key)?;
                if is_restricted {
                    probe.push(key)?;
                }
                if types.insert(key.type_code()) { target.check_readable(key) } else { Ok(()) }
            })?;
            // Not the sum, because several files may hold the same keys.
            for (most, bytes) in slot_bytes.iter().zip(bytes) {
                most.fetch_max(bytes, Ordering::Relaxed);
            }
            libraries.lock().merge(&extras.libraries);
            for (db, _) in extras.indexes.iter() {
                target.client(db)?;
            }
            indexes.lock().merge(extras.indexes);
            foreign.lock().extend(extras.foreign.descriptions().map(str::to_owned));
            later_versions.lock().extend(extras.later_version);
            probe.send()
        })?;
        target.check_capacity(&Vec::from_iter(slot_bytes.into_iter().map(AtomicU64::into_inner)))?;
        if !self.flush {
            target.check_aliases(&indexes.lock())?;
        }
        Ok(RestoreReport {
            keys: keys.into_inner(),
            expired: expired.into_inner(),
            libraries: libraries.into_inner(),
            indexes: indexes.into_inner(),
            foreign: foreign.into_inner(),
            later_versions: later_versions.into_inner(),
            held: None,
        })
    }

    /// Returns how many keys the target has afterwards.
    fn write(&self, files: &[SourceFile], indexes: &Definitions, target: &Target<'_>) -> Result<u64, Error> {
        let bar = progress::bar("Restoring", files.iter().map(|file| file.size).sum());
        if self.flush {
            target.flush()?;
        }
        let before = target.counters()?;
        workers::try_for_each(self.options.jobs, files, |file| {
            let mut batch = Batch::new(target);
            file.for_each_key(&bar, |key| if target.has_expired(key) { Ok(()) } else { batch.push(key) })?;
            batch.send()
        })?;
        // Last, so that a target without search still gets the keys.
        target.restore_indexes(indexes)?;
        let after = target.counters()?;
        match after.evicted_since(&before) {
            0 => Ok(after.keys),
            evicted => Err(Error::Evicted(evicted)),
        }
    }
}
