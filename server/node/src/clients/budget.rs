//! The memory held for clients, and the limits for which a client is disconnected.
//!
//! Query buffers, replies, transactions and pushed messages are exempt from `maxmemory`, so they never evict keys.
//! `maxmemory-clients` bounds their sum instead, by disconnecting the largest clients. `memory-limit` disconnects stalled ones, and
//! those whose pushes and registrations exceed their share: unlike a request, those cannot wait for a reservation.

use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use nuthatch_budget::{Account as Total, SHORT_REPLY, Share};
use parking_lot::Mutex;

use super::Client;
use crate::sys::clock;
use crate::sys::memory::{BUDGET, Exempt};

/// Usage is published in steps of this size, so that small requests write to no shared counter.
const STEP: usize = 1024;

/// An upper estimate of the table entries for `count` watched keys, awaited keys or channels, whose names have `bytes`.
pub(crate) fn registration_cost(count: usize, bytes: usize) -> usize {
    512 * count + 4 * bytes
}

/// Why a client is disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    QueryBuffer,
    OutputBuffer,
    ClientMemory,
    /// The operating system would not give the process more.
    ProcessMemory,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::QueryBuffer => "client-query-buffer-limit",
            Self::OutputBuffer => "client-output-buffer-limit",
            Self::ClientMemory => "maxmemory-clients",
            Self::ProcessMemory => "memory available to the process",
        })
    }
}

/// The memory of all clients of a node.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// `maxmemory-clients` in bytes; 0 for no limit.
    limit: AtomicUsize,
    used: AtomicUsize,
    /// What clients that cannot be evicted held at the last scan. Without it, they would cause a scan per request.
    unevictable: AtomicUsize,
    /// The same for `memory-limit`.
    active: AtomicUsize,
    /// Two concurrent scans would evict twice for the same excess.
    scan: Mutex<()>,
    disconnections: [AtomicU64; 4],
}

impl Budget {
    pub(super) fn set_limit(&self, bytes: u64) {
        self.limit.store(usize::try_from(bytes).unwrap_or(usize::MAX), Relaxed);
    }

    #[inline]
    pub(super) fn may_be_exceeded(&self) -> bool {
        let used = self.used.load(Relaxed);
        used > 0
            && ((1..used.saturating_sub(self.unevictable.load(Relaxed))).contains(&self.limit.load(Relaxed))
                || used.saturating_sub(self.active.load(Relaxed)) as u64 > BUDGET.client_limit()
                || BUDGET.excess_of_queues() > 0)
    }

    /// Forgets the result of the last scan.
    pub(super) fn invalidate(&self) {
        self.unevictable.store(0, Relaxed);
        self.active.store(0, Relaxed);
    }

    /// Disconnects the largest clients until the others fit.
    #[cold]
    pub(super) fn evict(&self, clients: impl Iterator<Item = Arc<Client>>) {
        let Some(_scan) = self.scan.try_lock() else { return };
        let clients = Vec::from_iter(clients);
        disconnect_for_queues(&clients);
        let (mut candidates, mut used, mut unevictable) = (Vec::new(), 0, 0);
        for client in clients {
            let bytes = client.memory();
            if client.no_evict() || client.is_follower() || client.is_primary() || client.is_killed() {
                unevictable += bytes;
            } else if bytes > 0 {
                used += bytes;
                candidates.push((bytes, client));
            }
        }
        self.unevictable.store(unevictable, Relaxed);
        self.active.store(unevictable + used, Relaxed);
        candidates.sort_unstable_by_key(|&(bytes, _)| Reverse(bytes));
        let now = clock::now();
        let share = if BUDGET.has_many_pushes() {
            // Publishers would soon slow down again.
            BUDGET.share(Share::Clients) as u64 / 2
        } else if BUDGET.has_queued_clients() {
            BUDGET.share(Share::Clients) as u64
        } else {
            BUDGET.client_limit()
        };
        let mut stalled = 0;
        for (bytes, client) in &candidates {
            if (1..used).contains(&self.limit.load(Relaxed)) {
                client.disconnect(Limit::ClientMemory);
                used -= bytes;
            }
        }
        for (bytes, client) in candidates.iter().rev() {
            if !client.is_killed() && client.is_stalled(now) {
                // The buffer of a large request has its full size from the start.
                stalled += (bytes + client.account.lock().get(Buffer::InputSpare)) as u64;
                if stalled > share {
                    client.disconnect(Limit::ProcessMemory);
                }
            }
        }
    }

    pub(super) fn count_disconnection(&self, limit: Limit) {
        self.disconnections[limit as usize].fetch_add(1, Relaxed);
    }

    /// How many clients were disconnected for exceeding `limit`.
    pub(crate) fn disconnections(&self, limit: Limit) -> u64 {
        self.disconnections[limit as usize].load(Relaxed)
    }

    pub(crate) fn reset_stats(&self) {
        self.disconnections.iter().for_each(|count| count.store(0, Relaxed));
    }
}

/// Disconnects the clients with the most pushes and registrations, until the others are within their share.
fn disconnect_for_queues(clients: &[Arc<Client>]) {
    if BUDGET.excess_of_queues() == 0 {
        return;
    }
    let mut holders = Vec::new();
    // The registrations of a disconnected client last until its task ends.
    let mut ending = 0;
    for client in clients.iter().filter(|client| !client.is_follower()) {
        let account = client.account.lock();
        let pushes = account.get(Buffer::Pushes) + account.get(Buffer::SharedPushes);
        if client.is_killed() {
            ending += account.registrations() + account.get(Buffer::Pushes);
        } else {
            holders.push((pushes + account.registrations(), account.registrations(), client));
        }
    }
    holders.sort_unstable_by_key(|&(bytes, ..)| Reverse(bytes));
    let largest = holders.first().map_or(0, |&(bytes, ..)| bytes);
    for (bytes, registrations, client) in holders {
        // Shared messages that a disconnected client is still sending are no reason to go on to small holders.
        if BUDGET.excess_of_queues() <= ending as u64 || bytes < SHORT_REPLY.max(largest / 8) {
            break;
        }
        client.disconnect(Limit::ProcessMemory);
        ending += registrations;
    }
}

/// What a client's memory is used for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Buffer {
    Input,
    /// Reserved behind the input but untouched, so not resident: exempt, and not charged.
    InputSpare,
    /// Of a command that waits.
    Arguments,
    Transaction,
    Output,
    /// Output that is shared with the store: charged, and not exempt.
    Borrowed,
    Pushes,
    /// Messages that other clients have too: charged, and exempt only once.
    SharedPushes,
    Watched,
    AwaitedKeys,
    Subscriptions,
    /// Requests and replies of a Memcached client, before and after their translation.
    Translation,
}

/// One client's share of the [`Budget`], returned when dropped.
#[derive(Debug)]
pub(super) struct Account {
    budget: Arc<Budget>,
    sizes: [usize; Buffer::Translation as usize + 1],
    charged: usize,
    exempt: Exempt,
    /// Its part of the accounts for pushes, registrations and subscriptions. A replica's queue has a share of its own.
    shares: Option<[usize; 3]>,
}

impl Account {
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        Self {
            budget,
            sizes: [0; Buffer::Translation as usize + 1],
            charged: 0,
            exempt: Exempt::default(),
            shares: Some([0; 3]),
        }
    }

    pub(super) fn get(&self, buffer: Buffer) -> usize {
        self.sizes[buffer as usize]
    }

    pub(super) fn total(&self) -> usize {
        self.sizes.iter().sum::<usize>() - self.get(Buffer::InputSpare)
    }

    pub(super) fn borrowed(&self) -> usize {
        self.get(Buffer::Borrowed) + self.get(Buffer::SharedPushes)
    }

    fn registrations(&self) -> usize {
        self.get(Buffer::Watched) + self.get(Buffer::AwaitedKeys)
    }

    pub(super) fn exclude_from_shares(&mut self) {
        self.publish_shares([0; 3]);
        self.shares = None;
    }

    fn publish_shares(&mut self, new: [usize; 3]) {
        let Some(old) = self.shares.as_mut().filter(|old| **old != new) else { return };
        for (index, total) in
            [Total::Pushes, Total::Registrations, Total::Subscriptions].into_iter().enumerate()
        {
            if old[index] != new[index] {
                BUDGET.replace(total, old[index] as u64, new[index] as u64);
            }
        }
        *old = new;
    }

    pub(super) fn set<const N: usize>(&mut self, sizes: [(Buffer, usize); N]) {
        for (buffer, bytes) in sizes {
            self.sizes[buffer as usize] = bytes;
        }
        let charged = self.total() / STEP * STEP;
        if charged != self.charged {
            self.budget.used.fetch_add(charged.wrapping_sub(self.charged), Relaxed);
            self.charged = charged;
        }
        self.exempt.resize(charged.saturating_sub(self.borrowed()) + self.get(Buffer::InputSpare));
        self.publish_shares(
            [self.get(Buffer::Pushes), self.registrations(), self.get(Buffer::Subscriptions)]
                .map(|bytes| bytes / STEP * STEP),
        );
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.charged, Relaxed);
        self.budget.invalidate();
        self.exclude_from_shares();
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use nuthatch_proto::ids::Timestamp;

    use super::*;
    use crate::clients::Clients;

    #[test]
    fn the_largest_evictable_clients_go_first() {
        let (clients, address) = (Clients::default(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let all = [900, 800, 70, 60, 50, 40].map(|steps| {
            let client = clients.register(address, address, 1, Timestamp(1));
            client.set_pending_output(steps * STEP);
            client
        });
        all[0].set_no_evict(true);
        all[1].set_follower();
        clients.enforce_memory_limit();
        assert!(all.iter().all(|client| !client.is_killed()));

        clients.budget.set_limit(100 * STEP as u64);
        clients.enforce_memory_limit();
        clients.enforce_memory_limit();
        assert_eq!(all.each_ref().map(|client| client.is_killed()), [false, false, true, true, false, false]);
        assert!(!clients.budget.may_be_exceeded());

        all.into_iter().for_each(|client| clients.remove(client.id));
        assert_eq!(clients.budget.disconnections(Limit::ClientMemory), 2);
        assert_eq!(clients.budget.used.load(Relaxed), 0);
    }
}
