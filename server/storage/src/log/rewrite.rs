//! Replaces the base and the segments so far by a new snapshot, while appends continue.
//!
//! The steps are: start a new segment, note the snapshot's offset, write the snapshot, replace the manifest. A crash
//! between any two of them leaves files that load. Only the second step runs while commands are stopped, and it does no IO.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use super::state::{Phase, State};
use super::{AppendLog, Segment};
use crate::directory::{Directory, Manifest};
use crate::files::TempFile;
use crate::{Owner, Position};

/// A rewrite in progress.
#[derive(Debug)]
pub struct Rewrite<'a> {
    log: &'a AppendLog,
    generation: u64,
}

impl Rewrite<'_> {
    /// To be called at the moment of the snapshot, when all records up to `offset` and no others have been appended.
    /// Returns the position for the snapshot's header.
    pub fn mark(&self, offset: u64) -> io::Result<Position> {
        self.update(|state| if state.phase == Phase::Live { state.touch() } else { state.attach(offset) })?;
        Ok(Position { complete: false, ..self.log.position(offset, false) })
    }

    /// Fails with [`io::ErrorKind::Interrupted`] if the log has detached or was switched off since the rewrite began.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.check_in(&self.log.state.lock())
    }

    fn check_in(&self, state: &State) -> io::Result<()> {
        let is_current = state.generation == self.generation && state.phase != Phase::Off;
        if is_current { Ok(()) } else { Err(io::ErrorKind::Interrupted.into()) }
    }

    fn update<R>(&self, change: impl FnOnce(&mut State) -> R) -> io::Result<R> {
        self.log.update(|state| self.check_in(state).map(|()| change(state)))
    }

    /// Returns the number of the new segment.
    fn start_segment(&self, path: &Path) -> io::Result<u32> {
        let log = self.log;
        let mut guard = log.directory.lock();
        self.check()?;
        let directory = claim(&mut guard, path, log.owner().as_ref())?;
        log.temporary.store(Directory::is_temporary(path), Ordering::Release);
        let manifest = directory.manifest().map_err(io::Error::other)?;
        let number = manifest.last.checked_add(1).ok_or_else(|| io::Error::other("too many segments"))?;
        let mut next = Segment::create(directory, number)?;
        // Syncs the bulk of the old segment before writers are blocked.
        let synced = log.sync();
        let continues = log.state.lock().phase == Phase::Live;
        if continues {
            synced?;
            directory.commit(Manifest { last: number, ..manifest })?;
        }
        let (_syncing, mut segment) = (log.syncing.lock(), log.segment.lock());
        if let Some(old) = segment.as_mut().filter(|_| continues) {
            log.write(old)?;
            next.written = old.written;
            old.file.sync_data().inspect_err(|error| log.abandon(&mut segment, error))?;
        } else {
            self.update(State::discard_queue)?;
        }
        *segment = Some(next);
        Ok(number)
    }

    fn commit(&self, number: u32, base: TempFile) -> io::Result<()> {
        let log = self.log;
        base.file().sync_all()?;
        let base_size = base.file().metadata()?.len();
        let guard = log.directory.lock();
        self.check()?;
        let directory = guard.as_ref().ok_or(io::ErrorKind::Interrupted)?;
        base.persist(&directory.base(number))?;
        // From here on replies wait as `appendfsync` says, so this sync covers all that did not.
        self.update(|state| {
            state.established = true;
            state.touch();
        })?;
        log.sync()?;
        self.check()?;
        directory.commit(Manifest { base: number, last: number })?;
        let segment = log.segment.lock();
        let log_size = segment.as_ref().map_or(0, |segment| segment.len);
        self.update(|state| {
            if std::mem::replace(&mut state.phase, Phase::Live) != Phase::Live {
                // Offsets may have restarted. The sync below reports the new one.
                state.synced.end = 0;
            }
            (state.base_size, state.log_size) = (base_size, log_size);
        })?;
        drop(segment);
        log.sync()
    }
}

/// Locks the directory on first use. A log in it was not loaded by this process, so it is kept under another name.
fn claim<'a>(
    current: &'a mut Option<Directory>,
    path: &Path,
    owner: Option<&Owner>,
) -> io::Result<&'a Directory> {
    let claimed = match current.take() {
        Some(claimed) => claimed,
        None => {
            let mut directory = Directory::open(path)?;
            if Directory::has_log(path) {
                owner.map_or(Ok(()), |owner| owner.check(path))?;
                directory.set_aside()?;
                directory = Directory::open(path)?;
            }
            directory.commit(Manifest::default())?;
            directory
        }
    };
    let claimed = current.insert(claimed);
    owner.map_or(Ok(()), |owner| owner.mark(claimed))?;
    Ok(claimed)
}

impl AppendLog {
    /// Rewrites the log in the directory `path`. `snapshot` calls [`Rewrite::mark`] and returns the finished snapshot, a
    /// file in that directory. Only one rewrite may run at a time.
    pub fn rewrite(
        &self,
        path: &Path,
        snapshot: impl FnOnce(&Rewrite<'_>) -> io::Result<TempFile>,
    ) -> io::Result<()> {
        // `dir` has changed, or the directory was deleted: its segments cannot be continued.
        if self.directory.lock().take_if(|current| current.path() != path || !path.exists()).is_some() {
            self.detach();
        }
        let rewrite = Rewrite { log: self, generation: self.state.lock().generation };
        let result =
            rewrite.start_segment(path).and_then(|number| rewrite.commit(number, snapshot(&rewrite)?));
        if let Err(error) = &result {
            // A live log goes on with its old base. Any other has nothing to append to.
            let _ = rewrite.update(|state| {
                if state.phase != Phase::Live {
                    state.detach();
                    if error.kind() != io::ErrorKind::Interrupted {
                        state.error = Some(error.to_string());
                    }
                }
            });
        }
        if let Some(directory) = &*self.directory.lock() {
            directory.remove_garbage();
        }
        result
    }
}
