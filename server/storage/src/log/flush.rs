//! Moves queued records to the file and the file to the disk.
//!
//! Clients that wait for a sync tend to split into two groups that take turns, which halves throughput. So the background
//! thread delays a sync until as many replies wait as did during the last one, for at most as long as that one took. A
//! single client is never delayed.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::state::Phase;
use super::{AppendLog, Fsync, Segment};

/// How often records that no reply waits for are written, and a failed write is retried.
const TICK: Duration = Duration::from_millis(20);
const SYNC_PERIOD: Duration = Duration::from_secs(1);
const SLOW_SYNC: Duration = Duration::from_secs(2);
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(2);
/// How long [`AppendLog::try_write`] waits for another thread's write.
const WRITE_LOCK_TIMEOUT: Duration = Duration::from_micros(200);

impl AppendLog {
    /// Writes what is queued on the calling thread. Returns `false` if another thread keeps the file busy.
    pub fn try_write(&self) -> bool {
        let Some(mut segment) = self.segment.try_lock_for(WRITE_LOCK_TIMEOUT) else { return false };
        // `durability` reports a failure.
        segment.as_mut().map(|segment| self.write(segment)).is_some()
    }

    /// Asks the background thread to sync, whatever the policy.
    pub fn request_sync(&self) {
        self.state.lock().sync_requested = true;
        self.work.notify_one();
    }

    /// The same on behalf of one reply, which may wait briefly for others to share the sync.
    pub fn request_commit(&self) {
        let mut state = self.state.lock();
        state.waiters += 1;
        if state.waiters == 1 || state.waiters == state.expected_waiters {
            self.work.notify_one();
        }
    }

    /// The background thread. Returns once the log is closed.
    pub fn run(&self) {
        let (mut last_sync, mut took) = (Instant::now(), Duration::ZERO);
        loop {
            let mut state = self.state.lock();
            self.work.wait_while(&mut state, |state| state.phase == Phase::Off && !state.closed);
            self.work.wait_while_for(&mut state, |state| !state.sync_requested && state.waiters == 0, TICK);
            let delay = took.min(COMMIT_DELAY_MAX);
            self.work.wait_while_for(
                &mut state,
                |state| (1..state.expected_waiters).contains(&state.waiters),
                delay,
            );
            if state.closed {
                return;
            }
            let waiters = std::mem::take(&mut state.waiters);
            let is_requested = std::mem::take(&mut state.sync_requested) || waiters > 0;
            let is_due = state.fsync == Fsync::EverySecond && last_sync.elapsed() + TICK >= SYNC_PERIOD;
            let syncs = is_requested || is_due || state.is_strict() || state.error.is_some();
            drop(state);
            if !syncs {
                self.try_write();
                continue;
            }
            last_sync = Instant::now();
            // Failures are logged and published where they happen.
            let _ = self.sync_for(waiters);
            took = last_sync.elapsed();
            self.state.lock().slow_syncs += u64::from(took > SLOW_SYNC);
        }
    }

    /// Writes and syncs what is queued on the calling thread.
    pub fn sync(&self) -> io::Result<()> {
        self.sync_for(0)
    }

    fn sync_for(&self, waiters: usize) -> io::Result<()> {
        let _syncing = self.syncing.lock();
        let mut guard = self.segment.lock();
        let Some(segment) = guard.as_mut() else { return Ok(()) };
        // On a full disk the earlier frames are still synced.
        let written = self.write(segment);
        let (file, len, mark) = (Arc::clone(&segment.file), segment.len, segment.written);
        let is_dirty = len > segment.synced_len;
        drop(guard);
        if is_dirty {
            file.sync_data().inspect_err(|error| self.abandon(&mut self.segment.lock(), error))?;
            self.segment.lock().iter_mut().for_each(|segment| segment.synced_len = len);
        }
        let mut state = self.state.lock();
        state.expected_waiters = waiters + state.waiters;
        if state.phase == Phase::Live && mark.ticket > state.synced.ticket {
            state.synced = mark;
            state.claims_complete = mark.complete || state.taken.complete;
            self.publish(&state);
        }
        written
    }

    pub(super) fn write(&self, segment: &mut Segment) -> io::Result<()> {
        let before = segment.len;
        let result = segment.write_queue(&self.state);
        let mut state = self.state.lock();
        state.log_size += segment.len - before;
        state.frame_capacity = segment.frame.capacity();
        self.report_memory(&mut state, 0);
        let is_live = state.phase == Phase::Live;
        if is_live {
            state.written = state.written.max(segment.written.ticket);
        }
        match (&result, &state.error) {
            (Err(error), None) => state.error = Some(error.to_string()),
            (Ok(()), Some(_)) if is_live => state.error = None,
            (Ok(()) | Err(_), _) => return result,
        }
        self.publish(&state);
        drop(state);
        match &result {
            Ok(()) => tracing::warn!("The append log is writable again. Accepting writes."),
            Err(error) => {
                tracing::error!(%error, "Cannot write the append log. Refusing writes until the disk recovers.")
            }
        }
        result
    }

    /// Stops using a segment whose sync has failed.
    pub(super) fn abandon(&self, segment: &mut Option<Segment>, error: &io::Error) {
        *segment = None;
        self.update(|state| {
            state.detach();
            state.discard_queue();
            state.error = Some(error.to_string());
        });
        tracing::error!(%error, "Cannot sync the append log. Refusing writes until it has been rewritten.");
    }
}
