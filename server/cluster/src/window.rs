//! How many bytes of a stream may be unacknowledged: what the receiver takes in a round trip, and in a short queue.
//!
//! A smaller window leaves a long link idle. A larger one only fills buffers, and pings wait behind those. While the window limits
//! the rate, the share for the queue makes it grow. Once the link or the receiver does, it stays.

use crate::replication::timing::Time;

/// No window is larger. A receiver must expect so many bytes after its last acknowledgement.
pub(crate) const WINDOW_MAX: u64 = 8 * 1024 * 1024;

/// Bytes may queue for one more round trip, within these bounds.
const QUEUE_MIN_MS: u64 = 20;
const QUEUE_MAX_MS: u64 = 60;

/// A longer route looks like a queue. So when round trips have been long for this time, the window drains once to measure again.
const REMEASURE_MS: u64 = 5_000;

/// A position whose round trip is being timed.
#[derive(Debug, Clone, Copy)]
struct Probe {
    position: u64,
    sent_at: Time,
    /// The window was at its minimum then, so the probe meets the shortest queue that there can be.
    is_baseline: bool,
}

/// The window of one stream. Positions count bytes from the stream's start.
#[derive(Debug, Clone)]
pub struct Window {
    min: u64,
    sent: u64,
    acked: u64,
    probe: Option<Probe>,
    /// The shortest round trip since the window was at its minimum. Longer ones include the window's own queue.
    round_trip_ms: u64,
    /// When a probe last confirmed that; `None` while the window drains.
    confirmed_at: Option<Time>,
    /// When the current measurement of the rate began, and what was acknowledged then.
    interval: (Time, u64),
    /// The sizes that the last two intervals call for. The larger counts, so that one gap in the stream costs no rate.
    sizes: [u64; 2],
}

impl Window {
    /// A window that never falls below `min` bytes.
    pub fn new(now: Time, min: u64) -> Self {
        Self {
            min,
            sent: 0,
            acked: 0,
            probe: None,
            round_trip_ms: 0,
            confirmed_at: Some(now),
            interval: (now, 0),
            sizes: [0; 2],
        }
    }

    /// The stream was sent up to `position`.
    pub fn note_sent(&mut self, now: Time, position: u64) {
        if position <= self.sent {
            return;
        }
        // The link may have changed during a pause.
        if self.in_flight() == 0 && now.since(self.interval.0) > 4 * self.target_ms() {
            self.interval = (now, self.acked);
            self.sizes = [0; 2];
        }
        let is_baseline = self.size(WINDOW_MAX).max(self.in_flight()) == self.min;
        if self.probe.is_none() && (is_baseline || self.confirmed_at.is_some()) {
            self.probe = Some(Probe { position, sent_at: now, is_baseline });
            self.confirmed_at.get_or_insert(now);
        }
        self.sent = position;
    }

    /// The receiver has acknowledged the stream up to `position`.
    pub fn note_acked(&mut self, now: Time, position: u64) {
        self.acked = position.clamp(self.acked, self.sent);
        if let Some(probe) = self.probe.take_if(|probe| probe.position <= self.acked) {
            let sample_ms = now.since(probe.sent_at);
            if sample_ms < self.round_trip_ms || probe.is_baseline {
                self.round_trip_ms = sample_ms;
            }
            if sample_ms <= self.round_trip_ms + QUEUE_MIN_MS / 2 {
                self.confirmed_at = Some(now);
            }
            self.confirmed_at.take_if(|at| now.since(*at) >= REMEASURE_MS);
        }
        let (began, acked_before) = self.interval;
        let elapsed_ms = now.since(began);
        if elapsed_ms >= self.round_trip_ms.max(QUEUE_MIN_MS) {
            let size = (self.acked - acked_before).saturating_mul(self.target_ms()) / elapsed_ms;
            self.sizes = [self.sizes[1], size];
            self.interval = (now, self.acked);
        }
    }

    /// The size in bytes, if memory allows `max`.
    pub fn size(&self, max: u64) -> u64 {
        if self.confirmed_at.is_none() {
            return self.min;
        }
        self.sizes[0].max(self.sizes[1]).min(max).min(WINDOW_MAX).max(self.min)
    }

    pub(crate) fn round_trip_ms(&self) -> u64 {
        self.round_trip_ms
    }

    /// How many bytes are unacknowledged.
    pub(crate) fn in_flight(&self) -> u64 {
        self.sent - self.acked
    }

    /// How long the acknowledgement of a whole window takes, if that is sent at once.
    pub(crate) fn burst_ms(&self) -> u64 {
        self.round_trip_ms + self.target_ms()
    }

    /// For how long a byte is to be in flight.
    fn target_ms(&self) -> u64 {
        self.round_trip_ms + self.round_trip_ms.clamp(QUEUE_MIN_MS, QUEUE_MAX_MS)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MIN: u64 = 256 * 1024;
    const FRAME: u64 = 64 * 1024;

    /// One window meets each link in turn, for twenty seconds of which the last ten are measured.
    #[test]
    fn it_fills_a_link_that_changes_and_keeps_the_queue_short() {
        let mut window = Window::new(Time(0), MIN);
        let mut acks = VecDeque::<(u64, u64, u64)>::new();
        let mut now = 0;
        let mut busy_until_us = 0;
        for (bytes_per_ms, round_trip_ms) in
            [(1_000_000, 1), (200_000, 20), (5_000, 20), (50_000, 120), (50_000, 2), (100_000, 60)]
        {
            let mut delivered = 0;
            let mut longest_ms = 0;
            for ms in 0..20_000 {
                now += 1;
                while let Some(&(_, sent_at, position)) = acks.front().filter(|(due, ..)| *due <= now) {
                    acks.pop_front();
                    window.note_acked(Time(now), position);
                    if ms >= 10_000 {
                        delivered += FRAME;
                        longest_ms = longest_ms.max(now - sent_at);
                    }
                }
                while window.in_flight() < window.size(WINDOW_MAX) {
                    window.note_sent(Time(now), window.sent + FRAME);
                    busy_until_us = busy_until_us.max(now * 1_000) + FRAME * 1_000 / bytes_per_ms;
                    acks.push_back((busy_until_us / 1_000 + round_trip_ms, now, window.sent));
                }
            }
            let link = format!("{bytes_per_ms} bytes per ms over {round_trip_ms} ms");
            assert!(delivered >= 9_000 * bytes_per_ms, "{link}: {delivered} bytes");
            let allowed_ms = 2 * round_trip_ms + QUEUE_MAX_MS + 2 * MIN / bytes_per_ms;
            assert!(longest_ms <= allowed_ms, "{link}: {longest_ms} ms");
        }
    }

    #[test]
    fn it_keeps_to_its_bounds_and_restarts_after_a_pause() {
        let mut window = Window::new(Time(0), MIN);
        window.note_sent(Time(0), 1 << 40);
        window.note_acked(Time(1), u64::MAX);
        window.note_acked(Time(30), 0);
        assert_eq!([0, 2 * MIN, u64::MAX].map(|max| window.size(max)), [MIN, 2 * MIN, WINDOW_MAX]);
        window.note_sent(Time(1_000), (1 << 40) + 1);
        assert_eq!((window.in_flight(), window.size(u64::MAX)), (1, MIN));
    }
}
