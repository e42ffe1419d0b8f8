//! Keeps the data clock in line with the wall clock, and the files in line with both.
//!
//! Only a primary corrects its wall offset. Replicas hear of that from it.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_engine::TimeShift;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::state::Node;
use crate::state::shutdown::Stage;
use crate::sys::clock;
use crate::sys::data_clock::TOLERANCE_MS;

/// How often the append log notes the time. A machine that crashes and boots with its clock behind continues from there.
const STORE_PERIOD: Duration = Duration::from_secs(60);
const STORE_RETRY: Duration = Duration::from_secs(1);

/// Watches the clocks of one node.
#[derive(Default)]
pub(crate) struct Watcher {
    /// The wall offset and the error when the files were last told.
    stored: Option<(TimeShift, i64)>,
    /// On the steady clock.
    next_store: Duration,
    /// Work that may block. It returns whether it succeeded.
    job: Option<JoinHandle<bool>>,
}

impl Watcher {
    /// To be called several times a second. Never waits.
    pub(crate) async fn tick(&mut self, node: &Arc<Node>) {
        let (step_ms, now) = (clock::follow_wall_clock(), clock::since_epoch());
        if step_ms.unsigned_abs() >= TOLERANCE_MS {
            tracing::warn!(step_ms, "The wall clock jumped");
        }
        if let Some(job) = self.job.take_if(|job| job.is_finished())
            && !job.await.unwrap_or(false)
        {
            self.next_store = now + STORE_RETRY;
        }
        let (clock, disk) = (&node.effects.clock, &node.effects.disk);
        if self.job.is_some() || !disk.is_whole() {
            return;
        }
        if is_primary(node) {
            clock.slew()
        } else {
            clock.stand_in_for_primary()
        }
        let (offset, error) = (clock.wall_offset(), clock.error());
        let stored = self.stored.get_or_insert((offset, error));
        if needs_correction(node) {
            return self.start(node, correct);
        }
        if stored.0 != offset || stored.1.abs_diff(error) >= TOLERANCE_MS {
            (*stored, self.next_store) = ((offset, error), now);
            disk.request_save();
        }
        if disk.is_logging() && now >= self.next_store {
            self.next_store = now + STORE_PERIOD;
            self.start(node, store);
        }
    }

    fn start(&mut self, node: &Arc<Node>, work: fn(&Node) -> bool) {
        let node = Arc::clone(node);
        self.job = Some(spawn_blocking(move || work(&node)));
    }
}

fn is_primary(node: &Node) -> bool {
    !node.engine.is_passive()
        && (node.in_cluster() || !(node.role.is_replica() || node.effects.feed.is_replica()))
}

fn needs_correction(node: &Node) -> bool {
    node.effects.clock.error().unsigned_abs() >= TOLERANCE_MS
        && is_primary(node)
        // It would put the replicas ahead of the last snapshot.
        && node.ending.last().stage != Stage::Final
}

/// Makes absolute times follow the wall clock if they do not; whether that was so. Takes the global lock.
pub(crate) fn correct(node: &Node) -> bool {
    let expects_pauses = node.config.settings().clock_jumps_elapse;
    node.engine.stand_still(|| {
        let is_needed = needs_correction(node);
        let step_ms = node.effects.clock.error();
        if is_needed && expects_pauses && step_ms > 0 {
            node.effects.clock.advance(TimeShift::from_millis(step_ms));
            if node.effects.feed.is_on() {
                node.effects.feed.ping();
            }
            tracing::info!(step_ms, "Counting the wall clock's lead as elapsed time. TTLs shrink by it.");
        } else if is_needed {
            node.effects.feed.step_clock(TimeShift::from_millis(step_ms));
            node.effects.disk.request_save();
            tracing::info!(
                step_ms,
                "Absolute times now follow this node's wall clock. Existing keys keep their TTL."
            );
        }
        is_needed
    })
}

/// Notes the time in the append log, if that is on; `false` if the disk fails.
pub(crate) fn store(node: &Node) -> bool {
    let stored = node.effects.disk.log.store_clock(|| node.effects.clock.reading());
    stored.inspect_err(|error| tracing::debug!(%error, "Cannot note the time in the append log")).is_ok()
}
