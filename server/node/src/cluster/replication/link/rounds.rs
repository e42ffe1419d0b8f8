//! Collects the records of a resync into rounds. One round is applied while the next one arrives.
//!
//! Copied slots and the log's records for them share a round, which keeps the order within each slot. The log is ahead of the data
//! meanwhile, so the resync ends only after [`Rounds::finish`].

use std::sync::Arc;

use bytes::Bytes;
use nuthatch_engine::Unapplied;
use tokio::sync::oneshot;

use super::super::applier::parallel::{apply_hidden, round_len};
use super::super::driver::Shares;
use super::{Ended, await_step};

/// A longer round has a large value. It is applied before the next one is read, so that only one is in memory.
const LONG: usize = 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Rounds {
    next: Vec<Bytes>,
    /// The length of the frames since the last round, whose buffers `next` may keep alive.
    received: usize,
    running: Option<oneshot::Receiver<Result<(), Unapplied>>>,
}

impl Rounds {
    /// Adds whole records.
    pub(super) fn push(&mut self, records: Bytes) {
        if !records.is_empty() {
            self.next.push(records);
        }
    }

    /// Starts a round if a frame of that length has filled one. Otherwise a ping does, so that a slow copy shows its progress.
    pub(super) async fn after_frame(&mut self, core: &Shares, len: usize) -> Result<(), Ended> {
        if self.next.is_empty() {
            return Ok(());
        }
        self.received += len;
        if self.received > LONG.max(2 * round_len()) {
            self.finish(core).await
        } else if self.received >= round_len() || len == 0 {
            self.start(core).await
        } else {
            Ok(())
        }
    }

    /// Waits until all records are applied.
    pub(super) async fn finish(&mut self, core: &Shares) -> Result<(), Ended> {
        self.start(core).await?;
        self.await_running(core).await
    }

    async fn start(&mut self, core: &Shares) -> Result<(), Ended> {
        self.await_running(core).await?;
        self.received = 0;
        let batches = std::mem::take(&mut self.next);
        if !batches.is_empty() {
            let core = core.borrow();
            let effects = Arc::clone(&core.effects);
            self.running = Some(
                core.applier.resync(move |engine, _| apply_hidden(engine, &effects, &batches).map(drop)),
            );
        }
        Ok(())
    }

    async fn await_running(&mut self, core: &Shares) -> Result<(), Ended> {
        if let Some(running) = self.running.take()
            && let Err(why) = await_step(core, running).await?
        {
            tracing::warn!(reason = %why, "Restarting the resync: cannot apply copied data");
            return Err(why.into());
        }
        Ok(())
    }
}
