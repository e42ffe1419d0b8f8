//! The node's data on disk, as the rest of the node sees it: what was loaded, and how much is durable.
//!
//! Every record that enters the effect log also goes to the append log, at the same offset. Code that changes data without
//! records brackets that with [`Disk::begin_resync`] and [`Disk::end_resync`]. `ops` writes the snapshots that this asks for.

pub(crate) mod ownership;
mod rollback;
mod saves;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nuthatch_cluster::replication::disk::DiskCopy;
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_storage::{AppendLog, Durability, Event, Ticket};
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::sleep;

use self::ownership::OwnFiles;
use self::rollback::Rollback;
pub(crate) use self::saves::Moment;
use self::saves::Saves;
use super::log::Subscriber;
use crate::sys::memory::Exempt;

/// How soon a write is tried again while another thread has the file.
const WRITE_RETRY: Duration = Duration::from_millis(1);

/// See the module.
#[derive(Debug)]
pub(crate) struct Disk {
    pub(crate) log: AppendLog,
    pub(crate) files: OwnFiles,
    pub(crate) rollback: Rollback,
    /// A rewrite of the append log may be due.
    pub(crate) rewrite_wanted: Arc<Notify>,
    progress: watch::Sender<()>,
    loaded: SetOnce<Option<DiskCopy>>,
    resyncing: Mutex<bool>,
    dump: Mutex<PathBuf>,
    only_saves: AtomicBool,
    saves: Mutex<Saves>,
}

impl Default for Disk {
    fn default() -> Self {
        let (progress, rewrite_wanted) = (watch::Sender::new(()), Arc::new(Notify::new()));
        let (on_progress, on_detach) = (progress.clone(), Arc::clone(&rewrite_wanted));
        // Evicting keys for these buffers would only add records to them.
        let buffers = Mutex::new(Exempt::default());
        let log = AppendLog::new(move |event| match event {
            Event::Progress => on_progress.send_replace(()),
            Event::Memory(bytes) => buffers.lock().resize(bytes),
            Event::NeedsBase => on_detach.notify_one(),
        });
        let (files, loaded, resyncing, dump, only_saves, saves) = Default::default();
        Self {
            log,
            files,
            rollback: Rollback::default(),
            rewrite_wanted,
            progress,
            loaded,
            resyncing,
            dump,
            only_saves,
            saves,
        }
    }
}

impl Subscriber for Disk {
    fn is_active(&self) -> bool {
        self.is_logging()
    }

    fn on_written(&self, records: &[u8], end: u64) {
        self.log.append(records, end);
    }

    fn on_received(&self, records: &[u8], end: u64) {
        self.log.append(records, end);
        // No connection on this node waits for these records, so none would ask for the sync.
        if self.is_strict() {
            self.request_sync();
        }
    }

    fn on_gap(&self) {
        self.log.detach();
    }

    fn on_slot_emptied(&self) {
        self.note_emptied_slot();
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a load or full resync is in progress")]
struct Incomplete;

const RESET_POLLS: usize = 200;
const RESET_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Disk {
    /// Notes where snapshots go, and whether save points are the only persistence.
    pub(crate) fn set_dump(&self, path: PathBuf, only_saves: bool) {
        *self.dump.lock() = path;
        self.only_saves.store(only_saves, Ordering::Relaxed);
    }

    /// Ends the loading at startup.
    pub(crate) fn set_loaded(&self, copy: Option<DiskCopy>) {
        let _ = self.loaded.set(copy);
    }

    /// Whether the loading at startup has ended.
    pub(crate) fn is_loaded(&self) -> bool {
        self.loaded.initialized()
    }

    /// Whether the append log is on: for `appendonly`, or temporarily.
    #[inline]
    pub(crate) fn is_logging(&self) -> bool {
        self.log.is_on()
    }

    /// Whether it is on and not temporary, so that clients may count on it.
    pub(crate) fn is_append_only(&self) -> bool {
        self.is_logging() && !self.wants_temporary_log()
    }

    /// Whether writes must be synced before they are acknowledged (`appendfsync always`).
    #[inline]
    pub(crate) fn is_strict(&self) -> bool {
        self.log.is_strict()
    }

    /// Fires after each sync, and when the mode or health of the append log changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.progress.subscribe()
    }

    /// Has the append log synced soon, whatever `appendfsync` says.
    pub(crate) fn request_sync(&self) {
        self.log.request_sync();
    }

    /// Waits until everything in the effect log so far is synced; `false` if the disk fails. `true` at once if the log is off.
    pub(crate) async fn sync(&self) -> bool {
        let (ticket, mut progress) = (self.log.ticket(), self.subscribe());
        self.request_sync();
        while self.is_logging() && !self.log.is_synced(ticket) {
            if self.log.is_failing() || progress.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Waits until `appendfsync` allows a reply that depends on `ticket`; `false` if the disk fails first.
    pub(crate) async fn commit(&self, ticket: Ticket, is_write: bool) -> bool {
        let mut progress: Option<watch::Receiver<()>> = None;
        loop {
            match (self.log.durability(ticket, is_write), &mut progress) {
                (Durability::Reached, _) => return true,
                (Durability::Failed, _) => return false,
                (Durability::NeedsWrite, _) if self.log.try_write() => {}
                (Durability::NeedsWrite, _) => sleep(WRITE_RETRY).await,
                (Durability::NeedsSync, Some(progress)) => _ = progress.changed().await,
                (Durability::NeedsSync, None) => {
                    progress = Some(self.subscribe());
                    self.log.request_commit();
                }
            }
        }
    }

    /// Whether replies to writes are held until a snapshot becomes the append log's base.
    pub(crate) fn writes_await_base(&self) -> bool {
        self.is_logging()
            && self.log.status().needs_base
            && self.log.durability(self.log.ticket(), true) == Durability::NeedsSync
    }

    /// The data is about to change without records. The files keep the copy that they have, and nothing is saved.
    pub(crate) fn begin_resync(&self) {
        *self.resyncing.lock() = true;
        self.log.detach();
        self.saves.lock().note_resync();
    }

    /// The data is whole again, at the end of the effect log. A new snapshot replaces the files.
    pub(crate) fn end_resync(&self) {
        if std::mem::take(&mut *self.resyncing.lock()) {
            self.rewrite_wanted.notify_one();
            self.request_save();
        }
    }

    /// Whether memory holds a whole data set: no load or resync is in progress.
    pub(crate) fn is_whole(&self) -> bool {
        self.while_whole(|| Ok(())).is_ok()
    }

    /// Runs `work` if that is so, and lets no resync begin meanwhile.
    pub(crate) fn while_whole<R>(&self, work: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
        let resyncing = self.resyncing.lock();
        if *resyncing || !self.is_loaded() {
            return Err(io::Error::new(io::ErrorKind::Interrupted, Incomplete));
        }
        work()
    }

    /// Repeats a save that has found the data incomplete, if it is complete a moment later. That is so when a shard starts empty,
    /// which a cluster node does just after it has begun to answer clients.
    pub(crate) fn outlast_reset<R>(&self, mut save: impl FnMut() -> io::Result<R>) -> io::Result<R> {
        let saved = save();
        if saved.as_ref().err().and_then(io::Error::get_ref).is_some_and(|cause| cause.is::<Incomplete>()) {
            for _ in 0..RESET_POLLS {
                if self.is_whole() {
                    return save();
                }
                std::thread::sleep(RESET_POLL_INTERVAL);
            }
        }
        saved
    }

    /// Waits for the loading at startup. Never returns if that fails: the node stops instead.
    pub(crate) async fn loaded(&self) -> Option<DiskCopy> {
        self.loaded.wait().await.clone()
    }

    /// Says which shard, incarnation and epochs the data belongs to. Stored no later than any following record.
    pub(crate) fn set_label(&self, label: Vec<u8>) {
        self.log.set_label(label);
    }

    /// Up to where records would survive a power failure; `None` while the append log is off or has no current base.
    pub(crate) fn durable_offset(&self) -> Option<ReplicationOffset> {
        self.log.synced_offset().map(ReplicationOffset)
    }

    /// Renames the files so that they are neither loaded nor overwritten, and begins a resync.
    pub(crate) fn set_aside(&self) {
        self.begin_resync();
        let (log, dump) = (self.log.set_aside(), self.dump.lock());
        let snapshot = self.files.check_snapshot(&dump).and_then(|()| nuthatch_storage::set_aside(&dump));
        if let Err(error) = log.and(snapshot) {
            tracing::error!(%error, "Cannot move the unused data files aside");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_save_outlasts_a_shard_that_starts_empty() {
        let disk = Disk::default();
        disk.set_loaded(None);
        disk.begin_resync();
        disk.outlast_reset(|| disk.while_whole(|| Ok(())).inspect_err(|_| disk.end_resync()))
            .expect("it is whole again");
    }
}
