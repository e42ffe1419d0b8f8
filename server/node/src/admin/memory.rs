//! MEMORY: what takes how much memory. USAGE of a key is the engine's.
//!
//! What is allocated is known, and what the process occupies; not which part of the difference is what. So DOCTOR looks at
//! how much memory there is, how much of it the process has, and how much of that is in use.

use std::time::Duration;

use nuthatch_engine::DatabaseStats;
use nuthatch_proto::resp::ReplyWriter;
use tokio::time::{sleep, timeout};

use super::Call;
use super::info::system;
use crate::ops::inspect::insight;
use crate::state::Node;
use crate::state::deferral::{Flow, Rules};
use crate::sys::freeing::Freeing;
use crate::sys::memory::{self, BUDGET};

/// What memory is used for, in bytes, as far as it is not data.
pub(super) struct Overhead {
    /// The node itself, before it had data.
    pub(super) startup: u64,
    /// Query buffers, transactions and unsent replies.
    pub(super) clients: u64,
    /// What is kept for replicas.
    pub(super) backlog: u64,
    /// Where keys are found.
    pub(super) tables: u64,
}

impl Overhead {
    pub(super) fn of(node: &Node, databases: &[DatabaseStats]) -> Self {
        let (first, end) = node.effects.log.span();
        Self {
            startup: node.startup_memory,
            clients: node.clients.all().iter().map(|client| client.memory() as u64).sum(),
            backlog: end.0.saturating_sub(first.0) + node.effects.feed.status().len.unwrap_or(0),
            tables: databases.iter().map(|stats| stats.table_bytes as u64).sum(),
        }
    }

    pub(super) fn total(&self) -> u64 {
        self.startup + self.clients + self.backlog + self.tables
    }

    /// How many of the bytes that are used are data, and how many in a hundred of what was added since the start.
    pub(super) fn dataset(&self, used: u64) -> (u64, f64) {
        let data = used.saturating_sub(self.total());
        (data, data as f64 * 100.0 / used.saturating_sub(self.startup).max(1) as f64)
    }
}

/// Below this the server is too small for figures to mean anything.
const SMALL: u64 = 5 * 1024 * 1024;

pub(super) fn stats(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let (used, peak) = call.node.peak.sample();
    let resident = memory::resident();
    let databases = call.report.listed_stats(call.node.time());
    let overhead = Overhead::of(call.node, &databases);
    let (dataset, dataset_share) = overhead.dataset(used);
    let databases: Vec<_> = databases.into_iter().enumerate().filter(|(_, stats)| stats.keys > 0).collect();
    let keys: u64 = databases.iter().map(|(_, stats)| stats.keys as u64).sum();
    let numbers = [
        ("peak.allocated", peak),
        ("total.allocated", used),
        ("startup.allocated", overhead.startup),
        ("replication.backlog", overhead.backlog),
        ("clients.slaves", 0),
        ("clients.normal", overhead.clients),
        ("cluster.links", 0),
        ("aof.buffer", 0),
        ("lua.caches", 0),
        ("functions.caches", 0),
    ];
    let more = [
        ("overhead.total", overhead.total()),
        ("keys.count", keys),
        ("keys.bytes-per-key", used.saturating_sub(overhead.startup).checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", dataset),
        ("allocator.allocated", used),
        ("allocator.active", resident),
        ("allocator.resident", resident),
        ("allocator-fragmentation.bytes", resident.saturating_sub(used)),
        ("allocator-rss.bytes", 0),
        ("rss-overhead.bytes", 0),
        ("fragmentation.bytes", resident.saturating_sub(used)),
    ];
    let ratios = [
        ("dataset.percentage", dataset_share),
        ("peak.percentage", used as f64 * 100.0 / peak.max(1) as f64),
        ("allocator-fragmentation.ratio", resident as f64 / used.max(1) as f64),
        ("allocator-rss.ratio", 1.0),
        ("rss-overhead.ratio", 1.0),
        ("fragmentation", resident as f64 / used.max(1) as f64),
    ];
    let number = |reply: &mut ReplyWriter<'_>, name: &str, value: u64| {
        reply.bulk(name.as_bytes());
        reply.integer(i64::try_from(value).unwrap_or(i64::MAX));
    };
    reply.map(numbers.len() + databases.len() + more.len() + ratios.len());
    numbers.into_iter().for_each(|(name, value)| number(reply, name, value));
    for (db, stats) in databases {
        reply.bulk(format!("db.{db}").as_bytes());
        reply.map(3);
        number(reply, "overhead.hashtable.main", stats.table_bytes as u64);
        // A key's deadline is kept with the key, and keys are kept by their slots.
        number(reply, "overhead.hashtable.expires", 0);
        number(reply, "overhead.hashtable.slot-to-keys", 0);
    }
    more.into_iter().for_each(|(name, value)| number(reply, name, value));
    for (name, value) in ratios {
        reply.bulk(name.as_bytes());
        reply.double(value);
    }
}

/// How long MEMORY PURGE waits for its cycle, which takes longer than clients wait if there is much data.
const PURGE_WAIT: Duration = Duration::from_secs(1);

pub(super) fn purge(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    call.node.freeing.purge();
    if call.session.executing {
        reply.ok();
        return Flow::Done;
    }
    call.session.finish(Rules::Untimed, async |call| {
        purged(&call.node.freeing, call.reply).await;
        Flow::Done
    })
}

async fn purged(freeing: &Freeing, reply: &mut ReplyWriter<'_>) {
    let is_done = freeing.control.defrag.purged();
    let done = async {
        while !is_done() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let _ = timeout(PURGE_WAIT, done).await;
    reply.ok();
}

pub(super) fn insight(call: &Call<'_>) -> Flow {
    let with_groups = call.session.auth.restrictions().is_none_or(|login| login.user.may_read_all_keys());
    call.session.finish(Rules::Untimed, async move |call| {
        let report = insight::gather(call.node, with_groups).await;
        call.reply.bulk(report.to_string().as_bytes());
        Flow::Done
    })
}

pub(super) fn doctor(reply: &mut ReplyWriter<'_>) {
    let (used, resident) = (memory::used(), memory::anonymous());
    // Under `memory-limit`, a full machine is as intended.
    let total = if BUDGET.process_limit().is_some() { 0 } else { system::total_memory() };
    reply.verbatim("txt", diagnosis(used, resident, total).as_bytes());
}

fn diagnosis(used: u64, resident: u64, total: u64) -> &'static str {
    if resident < SMALL {
        "The server holds too little data for a memory diagnosis.\n"
    } else if total > 0 && resident > total / 10 * 9 {
        "The server uses nearly all of the machine's memory. Lower maxmemory or add memory.\n"
    } else if resident > used.max(SMALL) / 2 * 3 {
        "Resident memory is at least 1.5 times used memory. Run MEMORY PURGE or set \
         activedefrag to return memory to the system.\n"
    } else {
        "No memory problems found.\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_diagnosis_looks_at_what_there_is() {
        const MB: u64 = 1 << 20;
        assert!(diagnosis(MB, MB, 100 * MB).contains("too little data"));
        assert!(diagnosis(95 * MB, 95 * MB, 100 * MB).contains("maxmemory"));
        assert!(diagnosis(10 * MB, 20 * MB, 100 * MB).contains("1.5 times"));
        assert!(diagnosis(10 * MB, 12 * MB, 100 * MB).contains("No memory problems"));
        assert!(diagnosis(0, 7 * MB, 100 * MB).contains("No memory problems"));
    }
}
