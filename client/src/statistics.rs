//! Counters of what a client has done, and a snapshot of them.

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: usize) {
        self.0.fetch_add(amount as u64, Ordering::Relaxed);
    }
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: Counter,)*
        }

        /// What a client and its clones have done since it connected; see [`Client::statistics`](crate::Client::statistics).
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct Statistics {
            $($(#[$doc])* pub $name: u64,)*
            /// Bytes of requests that wait to be written now.
            pub queued_bytes: u64,
            /// Bytes in the near cache now.
            pub cache_bytes: u64,
        }

        impl Counters {
            pub(crate) fn snapshot(&self) -> Statistics {
                Statistics { $($name: self.$name.0.load(Ordering::Relaxed),)* queued_bytes: 0, cache_bytes: 0 }
            }
        }
    };
}

counters! {
    /// Commands sent, including retries and the client's own.
    commands,
    /// Commands that ended in an error.
    errors,
    /// Those of the errors that were timeouts.
    timeouts,
    /// Commands sent again after a failure or a temporary refusal.
    retries,
    /// `MOVED` and `ASK` redirections followed.
    redirections,
    /// Connections established, except those of subscriptions and snapshots.
    connections_opened,
    /// Those of the connections that have ended.
    connections_closed,
    /// Changes of the slot map.
    topology_changes,
    /// Reads that the near cache answered.
    cache_hits,
    /// Cacheable reads that waited for a server.
    cache_misses,
    /// Keys that servers invalidated.
    cache_invalidations,
    /// Calls of the loaders of `get_or_load` and its variants.
    loads,
}
