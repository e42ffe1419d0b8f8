//! Loads a snapshot or an append log into an empty engine.
//!
//! The calling thread reads the files while workers insert keys. Blocks of a snapshot are independent, so
//! they are dealt out in turn. Records only need their order within a slot, so each worker replays its own slots.

mod blocks;
mod replay;
mod rounds;

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use nuthatch_engine::{Context, Engine, INDEXES_FIELD, LoadError, Loaded, NoEffects, RdbReader, Rng, Stats};
use nuthatch_proto::ids::Timestamp;

use self::rounds::Task;
use crate::directory::Directory;
use crate::error::{Error, InFile, Problem};
use crate::frame::{FILE_HEADER_LEN, FrameReader};
use crate::history::HISTORY;
use crate::log::Segment;
use crate::{ClockReading, Origin, Position, SnapshotReader, Workers};

/// Well below the length of a block, most of which then bypasses the buffer.
const READ_BUFFER: usize = 64 * 1024;
const CLOCK_MAX: u64 = 4096;

/// The progress of a load, shared with other threads.
#[derive(Debug, Default)]
pub struct LoadProgress {
    /// The size of the files.
    pub total: AtomicU64,
    /// How many bytes have been read.
    pub read: AtomicU64,
    /// Set this to make the load fail promptly.
    pub cancelled: AtomicBool,
}

impl LoadProgress {
    /// How many bytes have been read, and how many there are.
    pub fn bytes(&self) -> (u64, u64) {
        let total = self.total.load(Relaxed);
        (self.read.load(Relaxed).min(total), total)
    }

    /// Opens a buffered file whose reads are counted and can be cancelled.
    pub fn open(&self, path: &Path) -> io::Result<impl io::BufRead + Seek + use<'_>> {
        Ok(BufReader::with_capacity(
            READ_BUFFER,
            Counted { file: File::open(path)?, read: &self.read, cancelled: &self.cancelled },
        ))
    }
}

struct Counted<'a> {
    file: File,
    read: &'a AtomicU64,
    cancelled: &'a AtomicBool,
}

impl Read for Counted<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.cancelled.load(Relaxed) {
            return Err(io::Error::other("the server is shutting down"));
        }
        self.file.read(out).inspect(|&len| _ = self.read.fetch_add(len as u64, Relaxed))
    }
}

impl Seek for Counted<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

/// An append log that has been loaded; [`crate::AppendLog::resume`] continues it.
#[derive(Debug)]
pub struct Recovered {
    /// Where the data stands.
    pub position: Position,
    /// The keys that the base held, and the libraries at the end of the log.
    pub loaded: Loaded,
    pub(crate) directory: Directory,
    pub(crate) segment: Segment,
    pub(crate) base_size: u64,
    pub(crate) log_size: u64,
}

/// Loads files into an engine on which nothing else runs, not even expiry.
pub struct Loader<'a> {
    /// Where the keys go.
    pub engine: &'a Engine,
    /// The current time.
    pub now: Timestamp,
    /// The pool whose threads insert keys.
    pub workers: &'a Workers,
    /// How many of them do at once.
    pub threads: usize,
    /// Counts the bytes that are read.
    pub progress: &'a LoadProgress,
}

/// A frame of the eviction history, with its offset.
type HistoryFrame = Option<(u64, Vec<u8>)>;

impl Task for HistoryFrame {
    fn is_empty(&self) -> bool {
        self.is_none()
    }
}

/// Replaces the search indexes with those that are stored at that offset.
fn set_definitions(engine: &Engine, bytes: &[u8], at: u64) -> Result<(), Problem> {
    match engine.decode_definitions(bytes) {
        Ok(definitions) => {
            engine.change_stored_definitions(|all| *all = definitions);
            Ok(())
        }
        Err(LoadError::NoDatabase(db)) => Err(Problem::Database(db as usize)),
        Err(error) => Err(Problem::damaged(at, error)),
    }
}

impl Loader<'_> {
    /// Finds out what wrote an RDB file.
    pub fn origin(path: &Path) -> Result<Origin, Error> {
        SnapshotReader::new(BufReader::new(File::open(path).in_file(path)?)).origin().in_file(path)
    }

    /// The clocks when a snapshot was taken, if it says so. Loading the snapshot verifies its checksum.
    pub fn snapshot_clock(path: &Path) -> Option<ClockReading> {
        ClockReading::parse(str::from_utf8(&Self::snapshot_field(path, ClockReading::FIELD)?).ok()?)
    }

    /// A field of a snapshot's header. Loading the snapshot verifies its checksum.
    pub fn snapshot_field(path: &Path, name: &str) -> Option<Vec<u8>> {
        RdbReader::new(BufReader::new(File::open(path).ok()?)).ok()?.aux(name).map(Vec::from)
    }

    /// The same for the base of the append log in `path`.
    pub fn log_field(path: &Path, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let directory = Directory::open(path).in_file(path)?;
        Ok(Self::snapshot_field(&directory.base(directory.manifest()?.base), name))
    }

    /// The last reading of the clocks in the append log in `path`.
    pub fn log_clock(path: &Path) -> Result<Option<ClockReading>, Error> {
        let directory = Directory::open(path).in_file(path)?;
        let base = directory.manifest()?.base;
        let (path, mut text) = (directory.clock(base), String::new());
        match File::open(&path).and_then(|file| file.take(CLOCK_MAX).read_to_string(&mut text)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Self::snapshot_clock(&directory.base(base)));
            }
            read => read.in_file(&path)?,
        };
        let lines =
            text.split_once('\n').filter(|(line, sum)| sum.parse() == Ok(crc32fast::hash(line.as_bytes())));
        let damaged = || Problem::damaged(0, "invalid clock reading (the log also loads without this file)");
        lines.and_then(|(line, _)| ClockReading::parse(line)).map(Some).ok_or_else(damaged).in_file(&path)
    }

    /// Loads a snapshot that has a position. `exact` keeps expired and hidden keys, to which later records may refer.
    pub fn snapshot(&self, path: &Path, exact: bool) -> Result<(Position, Loaded), Error> {
        let mut reader = SnapshotReader::new(self.progress.open(path).in_file(path)?);
        let Origin::Positioned(position) = reader.origin().in_file(path)? else {
            return Err(Problem::damaged(0, "the header has no position")).in_file(path);
        };
        let loaded = self.blocks(&mut reader, path, exact).in_file(path)?;
        if let Some(bytes) = Self::snapshot_field(path, INDEXES_FIELD) {
            set_definitions(self.engine, &bytes, 0).in_file(path)?;
        }
        Ok((position, Loaded { libraries: reader.into_libraries(), ..loaded }))
    }

    /// Loads the append log in `path`. `replayed` sees the records behind the base in order, with their replication
    /// offset. A torn tail is cut off if `cut_torn` allows it; no file is changed if loading fails.
    pub fn log(
        &self,
        path: &Path,
        cut_torn: bool,
        mut replayed: impl FnMut(u64, &[u8]),
    ) -> Result<Recovered, Error> {
        let directory = Directory::open(path).in_file(path)?;
        let manifest = directory.manifest()?;
        let size = |path: &Path| fs::metadata(path).map(|metadata| metadata.len()).in_file(path);
        let base_size = size(&directory.base(manifest.base))?;
        let sizes = manifest.segments().map(|number| size(&directory.segment(number)));
        let sizes = sizes.collect::<Result<Vec<_>, _>>()?;
        let log_size = sizes.iter().sum();
        self.progress.total.store(base_size + log_size, Relaxed);
        let (mut position, mut loaded) = self.snapshot(&directory.base(manifest.base), true)?;
        let base_offset = position.offset;
        for (index, number) in manifest.segments().enumerate() {
            let path = directory.segment(number);
            // A segment is synced before the next one gets its first frame.
            let is_tail = sizes[index + 1..].iter().all(|&size| size == FILE_HEADER_LEN);
            let reader =
                FrameReader::new(self.progress.open(&path).in_file(&path)?, number).in_file(&path)?;
            match self.replay(reader, base_offset, &mut position, &mut loaded.libraries, &mut replayed) {
                Err(Problem::Torn(at)) if !is_tail => Err(Problem::damaged(at, "the file is cut off")),
                Err(Problem::Torn(at)) if cut_torn => cut(&path, at, sizes[index]).map_err(Problem::Io),
                result => result,
            }
            .in_file(&path)?;
            // After a crash of the process alone, what was just read may only be in the page cache.
            File::open(&path).and_then(|file| file.sync_all()).in_file(&path)?;
        }
        let history = path.join(HISTORY);
        if history.exists()
            && let Err(error) = self.history(&history, manifest.base)
        {
            tracing::warn!(file = %history.display(), %error, "Ignoring the eviction history");
        }
        directory.remove_garbage();
        let last = directory.segment(manifest.last);
        let segment = Segment::open(&last).in_file(&last)?;
        Ok(Recovered { position, loaded, directory, segment, base_size, log_size })
    }

    fn history(&self, path: &Path, base: u32) -> Result<(), Problem> {
        let mut reader = FrameReader::new(self.progress.open(path)?, base)?;
        let read = |tasks: &mut [HistoryFrame], _| {
            for task in tasks {
                let Some(frame) = reader.next_frame()? else { return Ok(false) };
                *task = Some((frame.at, frame.records.to_vec()));
            }
            Ok(true)
        };
        let import = |task: &mut HistoryFrame| {
            let Some((at, piece)) = task else { return Ok(()) };
            self.engine.import_history(self.now, piece).map_err(|error| Problem::damaged(*at, error))
        };
        rounds::run(self.workers, self.threads, read, import, |task| *task = None)
    }

    fn with_context<R>(&self, work: impl FnOnce(&mut Context<'_>) -> R) -> R {
        work(&mut Context::new(self.now, &NoEffects, &mut Stats::default(), &mut Rng::new(0)))
    }
}

fn cut(path: &Path, offset: u64, len: u64) -> io::Result<()> {
    tracing::warn!(
        file = %path.display(),
        offset,
        bytes = len - offset,
        "Truncating a torn write at the end of the append log"
    );
    File::options().write(true).open(path)?.set_len(offset)
}
