//! Snapshots in files: all keys of one moment in Redis' RDB format, for a replica or for later.
//!
//! The file is written on a thread of its own, slot after slot, while commands run; whoever is about to change a slot that
//! is not in it yet adds it first ([`nuthatch_engine::Engine::begin_snapshot`]). Both write through one lock straight
//! into the file, so nothing piles up in memory: a disk that is slower than the writers holds them back.
//!
//! A snapshot is first a file of another name, and complete before it gets its own or is sent. One is taken at a time. When the
//! node is to end it is given up: nobody waits for it any more.

use std::fs::{self, DirEntry, File, Permissions};
use std::io::{self, BufWriter};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use nuthatch_engine::{Engine, Outline, RdbWriter, SnapshotSink};
use nuthatch_proto::REDIS_VERSION;
use nuthatch_proto::slot::Slot;
use parking_lot::{Mutex, MutexGuard};
use tempfile::{Builder, TempPath};
use tokio::sync::watch;

use crate::sys::clock;

/// How much is written to the file at once.
const WRITTEN_AT_ONCE: usize = 1 << 20;

/// How files are called that are not complete. Redis, which may use the same directory, has other names.
const UNFINISHED: (&str, &str) = ("nuthatch-", ".unfinished");

type Writer = RdbWriter<BufWriter<File>>;

/// The file on its way: what is written to it, or why that failed.
struct Sink(Mutex<io::Result<Writer>>);

impl SnapshotSink for Sink {
    fn take(&self, db: usize, keys: &[u8]) {
        let mut writer = self.0.lock();
        if let Err(error) = writer.as_mut().map_or(Ok(()), |writer| writer.put(db, keys)) {
            *writer = Err(error);
        }
    }
}

/// A complete snapshot under a name of its own. The file is removed unless it is taken.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) file: File,
    pub(crate) len: u64,
    path: TempPath,
}

/// Takes the snapshots of one engine, one at a time.
pub(crate) struct Snapshots {
    engine: Arc<Engine>,
    /// Aborts a snapshot when the node stops.
    stopping: watch::Receiver<bool>,
    running: Mutex<()>,
}

impl Snapshots {
    pub(crate) fn new(engine: Arc<Engine>, stopping: watch::Receiver<bool>) -> Self {
        Self { engine, stopping, running: Mutex::new(()) }
    }

    /// Waits for the running snapshot, and prevents new ones while the guard lives.
    pub(crate) fn lock(&self) -> MutexGuard<'_, ()> {
        self.running.lock()
    }

    /// Takes a snapshot into a file of that directory. `at_the_moment` runs at its moment, while no thread has a turn, and
    /// returns which slots to include. It takes long: the caller is a thread that may wait, and has no turn.
    pub(crate) fn take<F: Fn(Slot) -> bool>(
        &self,
        directory: &Path,
        at_the_moment: impl FnOnce() -> F,
    ) -> io::Result<Taken> {
        let _one = self.running.lock();
        let (path, file) = create(directory)?;
        let mut sink = None;
        self.engine.stand_still(|| {
            let includes = at_the_moment();
            self.engine.begin_snapshot(includes, |outline| {
                let begun = Arc::new(Sink(Mutex::new(begin(file, outline))));
                sink = Some(Arc::clone(&begun));
                begun
            })
        });
        let busy = || io::Error::other("another snapshot is being taken");
        let sink = sink.ok_or_else(busy)?;
        for slot in Slot::all() {
            self.engine.copy_slot(slot);
            if self.still_wanted().is_err() || sink.0.lock().is_err() {
                break;
            }
        }
        self.engine.end_snapshot();
        let sink = Arc::into_inner(sink).ok_or_else(busy)?;
        let writer = sink.0.into_inner()?;
        self.still_wanted()?;
        finish(writer, path)
    }

    /// The same of a data set without keys.
    pub(crate) fn take_without_keys(
        &self,
        directory: &Path,
        at_the_moment: impl FnOnce(),
    ) -> io::Result<Taken> {
        let (path, file) = create(directory)?;
        self.engine.stand_still(at_the_moment);
        finish(begin(file, &Outline::default())?, path)
    }

    /// Gives it that name in its directory, when it is safe on the disk.
    pub(crate) fn keep_as(&self, taken: Taken, directory: &Path, name: &str) -> io::Result<()> {
        taken.file.sync_all()?;
        self.still_wanted()?;
        taken.path.persist(directory.join(name))?;
        File::open(directory)?.sync_all()
    }

    /// An error once the node is to end.
    fn still_wanted(&self) -> io::Result<()> {
        if *self.stopping.borrow() { Err(io::Error::other("the server is shutting down")) } else { Ok(()) }
    }
}

/// Removes from a directory what servers have left there that were killed before a file was complete. Who is still at one holds it.
pub(crate) fn clear(directory: &Path) {
    let is_unfinished = |entry: &DirEntry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        name.starts_with(UNFINISHED.0) && name.ends_with(UNFINISHED.1)
    };
    for entry in fs::read_dir(directory).into_iter().flatten().flatten().filter(is_unfinished) {
        if File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok()) {
            // What stays all the same takes room, and does no other harm.
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// A file that is removed when nobody wants it. What a killed server left has another name.
fn create(directory: &Path) -> io::Result<(TempPath, File)> {
    // They stay with it when it gets its own name: those of any new file.
    let permissions = Permissions::from_mode(0o666);
    let (prefix, suffix) = UNFINISHED;
    let named =
        Builder::new().prefix(prefix).suffix(suffix).permissions(permissions).tempfile_in(directory)?;
    let (file, path) = named.into_parts();
    // Where the system has no locks nobody gets one, and nothing is removed.
    let _ = file.lock();
    Ok((path, file))
}

fn finish(writer: Writer, path: TempPath) -> io::Result<Taken> {
    let (out, len) = writer.finish()?;
    let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
    Ok(Taken { file, len, path })
}

fn begin(file: File, outline: &Outline) -> io::Result<Writer> {
    let created = clock::since_epoch().as_secs().to_string();
    let words = [("redis-ver", REDIS_VERSION), ("redis-bits", "64"), ("ctime", &created)];
    RdbWriter::new(BufWriter::with_capacity(WRITTEN_AT_ONCE, file), outline, &words)
}
