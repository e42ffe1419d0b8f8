//! The system's limits on the process: how many descriptors it may have open, and so how many clients there may be.
//!
//! Each client needs a descriptor, and the node needs some of its own, which clients must not take: without them it could
//! neither save nor reach other nodes. So the limit is raised to what `maxclients` asks for, with ample room for the node;
//! where the system does not give that, the node keeps what it cannot do without, and `maxclients` is what is left.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use nuthatch_config::Settings;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors beside those of clients that are asked for: files, listeners, other nodes, the threads' own.
const OTHER_DESCRIPTORS: u64 = 512;

/// What of them is kept back in any case: files, listeners, replicas.
const KEPT_BACK: u64 = 32;

/// What the runtime of a thread has open.
const PER_THREAD: u64 = 4;

/// What a node of a cluster keeps back for links to and from others.
const FOR_NODES: u64 = 64;

/// What it asks for in addition: the connections of its cluster port, its own to other nodes, and the forwarding links.
const FOR_LARGE_CLUSTER: u64 = 8192;

/// So many forwarding links fit in what is kept back. Further ones compete with the clients.
const LINKS_KEPT_BACK: usize = FOR_NODES as usize / 2;

/// The descriptors that are not kept back, and how many forwarding links are open.
static SHARED: AtomicUsize = AtomicUsize::new(usize::MAX);
static LINKS: AtomicUsize = AtomicUsize::new(0);

/// Counts a forwarding link while it lives.
pub(crate) struct LinkDescriptor(());

impl LinkDescriptor {
    /// None if the link would take a descriptor that Raft, replication or a save needs.
    pub(crate) fn take(clients: usize) -> Option<Self> {
        let links = LINKS.fetch_add(1, Relaxed) + 1;
        let taken = Self(());
        (links <= LINKS_KEPT_BACK || clients + links - LINKS_KEPT_BACK <= SHARED.load(Relaxed))
            .then_some(taken)
    }
}

impl Drop for LinkDescriptor {
    fn drop(&mut self) {
        LINKS.fetch_sub(1, Relaxed);
    }
}

/// Whether the forwarding links leave a descriptor for one more than so many clients.
pub(crate) fn has_descriptor(clients: usize) -> bool {
    clients + LINKS.load(Relaxed).saturating_sub(LINKS_KEPT_BACK) < SHARED.load(Relaxed)
}

/// The connections that each listener of the HTTP port keeps open.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 64;

/// The descriptors that clients never get.
fn kept_back(settings: &Settings) -> u64 {
    let threads = (settings.io_threads as u64).saturating_mul(PER_THREAD);
    let http = if settings.http_port == 0 { 0 } else { HTTP_CONNECTIONS_MAX * settings.http_bind.len() };
    KEPT_BACK + threads + http as u64 + if settings.cluster.enabled { FOR_NODES } else { 0 }
}

/// How many clients may come where that many descriptors may be open; none limits them if nothing limits those.
fn clients_within(descriptors: Option<u64>, kept_back: u64) -> usize {
    let clients = descriptors.map_or(u64::MAX, |descriptors| descriptors.saturating_sub(kept_back));
    usize::try_from(clients).unwrap_or(usize::MAX)
}

/// Allows as many open descriptors as `maxclients` needs, or as many as the system lets us. Returns how many clients there
/// may be: `maxclients`, or fewer.
pub(crate) fn room_for_clients(settings: &Settings) -> usize {
    let others = OTHER_DESCRIPTORS
        + kept_back(settings)
        + if settings.cluster.enabled { FOR_LARGE_CLUSTER } else { 0 };
    let wanted = (settings.maxclients as u64).saturating_add(others);
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_some_and(|current| current < wanted) {
        // A process with the right to may go beyond its maximum; any other may go up to it.
        let beyond = Rlimit { current: Some(wanted), maximum: maximum.map(|maximum| maximum.max(wanted)) };
        let within = maximum.map_or(wanted, |maximum| maximum.min(wanted));
        if setrlimit(Resource::Nofile, beyond).is_err() {
            // What it did is read below.
            let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(within), maximum });
        }
    }
    let possible = clients_within(getrlimit(Resource::Nofile).current, kept_back(settings));
    SHARED.store(possible, Relaxed);
    settings.maxclients.min(possible)
}

/// Whether there may be as many clients as these settings say. The error is Redis's.
pub(crate) fn check_clients(settings: &Settings) -> Result<(), String> {
    match room_for_clients(settings) {
        possible if possible == settings.maxclients => Ok(()),
        possible => Err(format!(
            "The operating system is not able to handle the specified number of clients, try with {possible}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_what_the_node_does_not_keep_back() {
        assert_eq!(clients_within(Some(100), 40), 60);
        assert_eq!(clients_within(Some(40), 40), 0);
        assert_eq!(clients_within(Some(10), 40), 0);
        assert_eq!(clients_within(None, 40), usize::MAX);
    }
}
