//! The state of `FT.*` commands: a client's request in progress, and the node's cursors.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nuthatch_cluster::internal::property;
use nuthatch_cluster::topology::Topology;
use nuthatch_search::{Cursors, Definitions, Index, Merge, Request, Scan, Schema, Survey, Sweep};
use parking_lot::Mutex;

use crate::sys::clock;
use crate::sys::memory::Exempt;

/// A request that is valid and permitted.
pub(crate) enum Task {
    List,
    Create(Arc<Schema>),
    Drop(Arc<Schema>),
    /// `FT.DROPINDEX DD`.
    DropWithDocuments(Arc<Schema>),
    Info(Arc<Index>),
    Query(Arc<Index>, Arc<Request>),
    /// With the number of rows, or 0 for as many as before.
    ReadCursor(u64, usize),
    DeleteCursor(u64),
}

pub(crate) enum Job {
    /// The request is to begin, or to begin again.
    Start,
    Scan(Scan),
    Merge(Merge),
    Survey(Survey, Arc<Schema>),
    Sweep(Sweep),
    /// It waits for other nodes.
    Remote(Task),
}

/// A request between two of its steps.
pub(crate) struct Search {
    pub(crate) job: Job,
    pub(crate) started: Instant,
    /// The same by the clock of statistics.
    pub(crate) began: Duration,
    pub(crate) timeout: Duration,
    /// The engine's count when the job began. A slot that comes or goes meanwhile would be seen in part.
    pub(crate) gate_changes: u64,
    /// A result evicts no keys.
    pub(crate) exempt: Exempt,
}

impl std::fmt::Debug for Search {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Search").field("started", &self.started).finish_non_exhaustive()
    }
}

impl Search {
    pub(crate) fn new(began: Duration) -> Self {
        let (started, exempt) = (clock::monotonic(), Exempt::default());
        Self { job: Job::Start, started, began, timeout: Duration::MAX, gate_changes: 0, exempt }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.started.elapsed())
    }
}

#[derive(Default)]
pub(crate) struct OpenCursors {
    pub(crate) all: Cursors,
    exempt: Mutex<Exempt>,
}

impl OpenCursors {
    /// Deletes idle cursors, and keeps the others from evicting keys.
    pub(crate) fn review(&self) {
        let mut exempt = self.exempt.lock();
        exempt.resize(self.all.expire(Duration::from_millis(clock::now().0)));
    }
}

/// The indexes of a cluster.
pub(crate) fn of_topology(topology: &Topology) -> Definitions {
    let mut definitions = Definitions::default();
    for (db, text) in property::search_indexes(topology) {
        match Schema::decode(text) {
            Ok(schema) => definitions.insert(db, schema.into()),
            Err(error) => tracing::error!(db, %error, "Cannot read a search index of the cluster"),
        }
    }
    definitions
}
