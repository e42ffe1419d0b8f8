//! Back-pressure: while replicas lack too much of the log, replies to writes leave one by one, as room frees.
//!
//! Requests still run on arrival, so they keep their order and their deadlines. A client sends no more until it is answered, which
//! slows exactly those that write. The order is that of fair queuing: all waiting connections earn bytes at the same rate, and the one
//! that has earned its last batch goes first. So a light writer passes the heavy ones, and those take turns.
//!
//! A released connection is about to write again, so the size of its last batch is reserved until it has, or for a round trip.

use std::collections::BTreeMap;

use super::flow::DELAY_MAX_MS;
use super::timing::Time;

/// How long a client may take to send its next batch, beside a round trip.
const TURNAROUND_MS: u64 = 10;

/// How often the queue is searched for replies that have waited [`DELAY_MAX_MS`].
const SWEEP_MS: u64 = 50;

/// The offsets that the log is to stay below.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// For all replicas, including those that are joining.
    pub all: u64,
    /// For the in-sync set alone.
    pub in_sync: u64,
    /// To the slowest replica.
    pub round_trip_ms: u64,
}

impl Limit {
    /// Nothing waits.
    pub const NONE: Self = Self { all: u64::MAX, in_sync: u64::MAX, round_trip_ms: 0 };
}

/// A place in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// The virtual time at which the batch is earned.
    due: u64,
    client: u64,
}

#[derive(Debug)]
struct Waiter<T> {
    bytes: u64,
    since: Time,
    handle: T,
}

/// The replies that wait, each with a handle to wake its connection.
#[derive(Debug)]
pub struct Pacer<T> {
    queue: BTreeMap<Ticket, Waiter<T>>,
    /// How many bytes a connection would have earned that had always waited.
    virtual_time: u64,
    /// By client: how many bytes, and until when.
    reservations: BTreeMap<u64, (u64, Time)>,
    reserved: u64,
    /// No reservation ends earlier.
    next_expiry: Time,
    next_sweep: Time,
}

impl<T> Default for Pacer<T> {
    fn default() -> Self {
        Self {
            queue: BTreeMap::new(),
            virtual_time: 0,
            reservations: BTreeMap::new(),
            reserved: 0,
            next_expiry: Time::NEVER,
            next_sweep: Time(0),
        }
    }
}

impl<T> Pacer<T> {
    /// Whether no reply waits.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Queues the replies of a batch that added so many bytes to the log.
    pub fn push(&mut self, now: Time, client: u64, bytes: u64, handle: T) -> Ticket {
        let ticket = Ticket { due: self.virtual_time + bytes, client };
        self.queue.insert(ticket, Waiter { bytes, since: now, handle });
        ticket
    }

    /// Whether those replies are still queued.
    pub fn is_waiting(&self, ticket: Ticket) -> bool {
        self.queue.contains_key(&ticket)
    }

    /// The connection has ended.
    pub fn remove(&mut self, ticket: Ticket) {
        self.queue.remove(&ticket);
    }

    /// The client's next batch is in the log.
    pub fn end_reservation(&mut self, client: u64) {
        if let Some((bytes, _)) = self.reservations.remove(&client) {
            self.reserved -= bytes;
        }
    }

    /// Releases the replies for which a log that ends at `end` has room.
    pub fn release(&mut self, now: Time, end: u64, limit: Limit, mut wake: impl FnMut(T)) {
        if now >= self.next_expiry {
            self.reservations.retain(|_, (_, until)| now < *until);
            self.reserved = self.reservations.values().map(|(bytes, _)| bytes).sum();
            self.next_expiry =
                self.reservations.values().map(|(_, until)| *until).min().unwrap_or(Time::NEVER);
        }
        let until = now.after(limit.round_trip_ms + TURNAROUND_MS);
        while end.saturating_add(self.reserved) <= limit.all
            && let Some((ticket, waiter)) = self.queue.pop_first()
        {
            wake(self.reserve(ticket, waiter, until));
        }
        if limit.all < limit.in_sync && now >= self.next_sweep {
            self.next_sweep = now.after(SWEEP_MS);
            let is_overdue = |waiter: &Waiter<T>| now.since(waiter.since) + SWEEP_MS >= DELAY_MAX_MS;
            let overdue: Vec<Ticket> = self
                .queue
                .iter()
                .filter(|(_, waiter)| is_overdue(waiter))
                .map(|(ticket, _)| *ticket)
                .collect();
            for ticket in overdue {
                if end.saturating_add(self.reserved) <= limit.in_sync
                    && let Some(waiter) = self.queue.remove(&ticket)
                {
                    wake(self.reserve(ticket, waiter, until));
                }
            }
        }
    }

    fn reserve(&mut self, ticket: Ticket, waiter: Waiter<T>, until: Time) -> T {
        self.virtual_time += waiter.bytes.div_ceil(self.queue.len() as u64 + 1);
        self.end_reservation(ticket.client);
        self.reservations.insert(ticket.client, (waiter.bytes, until));
        self.reserved += waiter.bytes;
        self.next_expiry = self.next_expiry.min(until);
        waiter.handle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: u64 = 256 * 1024;

    fn limit(offset: u64) -> Limit {
        Limit { all: offset, in_sync: offset, round_trip_ms: 0 }
    }

    fn released(pacer: &mut Pacer<u64>, now: u64, end: u64, limit: Limit) -> Vec<u64> {
        let mut clients = Vec::new();
        pacer.release(Time(now), end, limit, |client| clients.push(client));
        clients
    }

    #[test]
    fn a_light_writer_passes_heavy_ones_that_take_turns() {
        // A link of 3 kB per millisecond. Each client writes again a millisecond after its reply.
        let size = |client| if client == 0 { 50 } else { 100_000 };
        let (mut pacer, mut end, mut commit) = (Pacer::default(), 0, 0);
        let (mut answered, mut wrote_at, mut counts): (Vec<u64>, _, _) = ((0..=50).collect(), 0, [0_u32; 51]);
        for now in 0..20_000 {
            for client in answered {
                end += size(client);
                counts[client as usize] += 1;
                pacer.end_reservation(client);
                pacer.push(Time(now), client, size(client), client);
                if client == 0 {
                    wrote_at = now;
                }
            }
            commit = end.min(commit + 3_000);
            answered = released(&mut pacer, now, end, limit(commit + WINDOW));
            // All began at once, and that takes its time.
            if now > 2_000 {
                assert!(now - wrote_at < 100, "the light writer waits since {wrote_at}");
                assert!((WINDOW / 2..WINDOW + 2 * size(1)).contains(&(end - commit)), "at {now}");
            }
        }
        assert!(counts[1..].iter().all(|count| count.abs_diff(counts[1]) <= 1), "{counts:?}");
    }

    #[test]
    fn a_reservation_ends_with_the_next_batch_or_after_a_round_trip() {
        let mut pacer = Pacer::default();
        for client in 1..=3 {
            pacer.push(Time(0), client, 100, client);
        }
        assert_eq!(released(&mut pacer, 0, 0, limit(50)), [1]);
        assert_eq!(released(&mut pacer, TURNAROUND_MS - 1, 0, limit(50)), []);
        assert_eq!(released(&mut pacer, TURNAROUND_MS, 0, limit(50)), [2]);
        pacer.end_reservation(2);
        assert_eq!(released(&mut pacer, TURNAROUND_MS, 0, limit(50)), [3]);
    }

    #[test]
    fn a_joining_replica_delays_a_reply_only_so_long() {
        let mut pacer = Pacer::default();
        let ticket = pacer.push(Time(0), 1, 100, 1);
        let joining = Limit { all: 0, ..limit(1_000) };
        assert_eq!(released(&mut pacer, DELAY_MAX_MS / 2, 500, joining), []);
        assert_eq!(released(&mut pacer, DELAY_MAX_MS, 1_001, joining), [], "the in-sync set is behind too");
        assert_eq!(released(&mut pacer, 2 * DELAY_MAX_MS, 500, joining), [1]);
        assert!(!pacer.is_waiting(ticket));
    }
}
