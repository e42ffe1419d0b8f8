//! Flow control of one replication session: how much the primary may send, and how fast clients may write until the replica joins.
//!
//! A replica that is slower than the writers would fall out of the backlog, and resync for ever. So the writers get half of the
//! bytes that a joining replica takes, and the other half copies slots or shortens its lag. The result is a *write limit*: an offset
//! beyond which replies to writes are [paced](super::pacing).
//!
//! What a replica can cost the writers is bounded:
//!
//! - Bursts are free, up to a quarter of the backlog's unused capacity.
//! - Progress buys time, at [`Timings::pace_bytes`]. The limit lapses for a replica that stops or trickles.
//! - No reply waits for longer than [`DELAY_MAX_MS`], and a very large write delays the next ones for no longer.

use super::timing::{Time, Timings};
use crate::window::Window;

/// The smallest window, and the only one for a replica that does not report its progress.
const WINDOW_MIN: u64 = 256 * 1024;

/// The limit outlasts a replica's last progress by a lease, but no longer than this.
pub(super) const STALL_MAX_MS: u64 = 1_000;

/// A long lease allows for silence on a busy machine. A replica that answers and withholds acknowledgements gets no more than this.
const WITHHELD_MAX_MS: u64 = 500;

/// Clients would take a longer wait for an outage.
pub const DELAY_MAX_MS: u64 = 2_000;

/// Where a joining replica is in the primary's log.
#[derive(Debug, Clone, Copy)]
pub struct Lag {
    /// The log's end.
    pub end: u64,
    /// The offset from which the replica needs the log.
    pub needed: u64,
    /// How many bytes the backlog can keep.
    pub capacity: u64,
    /// Whether the replica has all slots.
    pub has_slots: bool,
}

#[derive(Debug, Clone, Copy)]
struct Throttle {
    limit: u64,
    /// An earlier end of the log, and when the limit reaches it at the latest.
    overdue: (u64, Time),
}

/// See the module. It counts the bytes of records and of slots, without their frames.
#[derive(Debug, Clone)]
pub struct Flow {
    window: Window,
    sent: u64,
    /// What the replica has read.
    received: Option<u64>,
    /// Whether a ping behind a full window would be answered well within the lease.
    has_time_for_window: bool,
    /// The progress that has not raised the limit yet.
    earned: u64,
    /// Without more progress, the replica counts as stuck from then on.
    stuck_at: Time,
    throttle: Option<Throttle>,
    /// What the replica has acknowledged.
    acked: u64,
    /// Since when it has read records without acknowledging any, and when it last said so.
    stalled: Option<(Time, Time)>,
}

impl Flow {
    /// For a session that begins now.
    pub fn new(now: Time) -> Self {
        let window = Window::new(now, WINDOW_MIN);
        Self {
            window,
            sent: 0,
            received: None,
            has_time_for_window: false,
            earned: 0,
            stuck_at: now,
            throttle: None,
            acked: 0,
            stalled: None,
        }
    }

    /// So many more bytes were sent.
    pub fn note_sent(&mut self, now: Time, bytes: u64) {
        self.sent += bytes;
        self.window.note_sent(now, self.sent);
    }

    /// The replica has read `received` bytes in all, but has not acknowledged the last `unacked` bytes that were sent.
    pub fn note_received(&mut self, now: Time, received: u64, unacked: u64, timings: &Timings) {
        let before = self.received.unwrap_or(0);
        let received = received.clamp(before, self.sent);
        let is_first = self.received.replace(received).is_none();
        self.window.note_acked(now, received.min(self.sent.saturating_sub(unacked)));
        self.has_time_for_window = self.window.burst_ms() <= timings.shrink_ms;
        let progress = received - before;
        self.earned += progress;
        let latest = now.after(timings.lease_ms.min(STALL_MAX_MS));
        let bought = self.stuck_at.max(now).after(progress / timings.pace_bytes);
        // Progress shows only after a round trip, in which fast writers could fill the backlog.
        self.stuck_at = if is_first { latest } else { bought.min(latest) };
    }

    /// Follows [`Self::note_received`]: the replica has acknowledged the log up to `acked`, and was sent it up to `sent`.
    pub fn note_acked(&mut self, now: Time, acked: u64, sent: u64) {
        let has_progressed = std::mem::replace(&mut self.acked, acked) < acked;
        // On a slow link the records are still on their way, which is no stall.
        let has_read_all = self.received == Some(self.sent);
        self.stalled = match self.stalled {
            _ if has_progressed || acked >= sent => None,
            Some((since, _)) => Some((since, now)),
            None => has_read_all.then_some((now, now)),
        };
    }

    /// Whether the replica has been withholding acknowledgements for too long to stay in sync.
    pub fn is_stalled(&self, timings: &Timings) -> bool {
        self.stalled.is_some_and(|(since, last)| last.since(since) >= timings.shrink_ms.min(WITHHELD_MAX_MS))
    }

    /// How many bytes an in-sync replica may lack before writers are paced, if memory allows `max`.
    pub fn window(&self, max: u64) -> u64 {
        self.window.size(max)
    }

    /// The link's shortest recent round trip.
    pub fn round_trip_ms(&self) -> u64 {
        self.window.round_trip_ms()
    }

    /// The copy has left so many bytes of its share unused, as under a rate limit. Slower writers would not speed it up.
    pub fn note_unused(&mut self, bytes: u64) {
        self.earned += bytes;
    }

    /// Whether a window of at most `max` bytes is full. `unacked` is 0 during a copy, on which no lease depends.
    pub fn is_full(&self, unacked: u64, max: u64) -> bool {
        if !self.has_time_for_window && unacked >= WINDOW_MIN {
            return true;
        }
        self.received.is_some() && self.window.in_flight() >= self.window.size(max)
    }

    /// Updates the write limit, and returns it if there is one. `lag` is `None` for a replica of the in-sync set.
    pub fn write_limit(&mut self, now: Time, lag: Option<Lag>) -> Option<u64> {
        let earned = std::mem::take(&mut self.earned);
        let previous = self.throttle.take();
        let Lag { end, needed, capacity, has_slots } = lag.filter(|_| now < self.stuck_at)?;
        let behind = end.saturating_sub(needed);
        let highest = end.saturating_add(capacity.saturating_sub(behind) / 4);
        let mut throttle = Throttle { limit: highest, overdue: (end, now.after(DELAY_MAX_MS / 2)) };
        // A replica that has caught up may still wait for its disk. Half of its rate would then be half of the writers' own.
        let has_caught_up = has_slots && behind <= self.window.size(capacity / 4);
        if let Some(Throttle { limit, overdue: (offset, due) }) = previous.filter(|_| !has_caught_up) {
            throttle.limit = limit.saturating_add(earned / 2).min(highest);
            if now < due {
                throttle.overdue = (offset, due);
            } else {
                throttle.limit = throttle.limit.max(offset);
            }
        }
        self.throttle = Some(throttle);
        Some(throttle.limit)
    }
}
