//! The state of `FT.*` commands: a client's request in progress, and the node's cursors.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{Topology, property};
use nuthatch_proto::slot::SlotSet;
use nuthatch_search::{
    Cursors, Definitions, Edit, Index, Merge, Request, Round, Scan, Schema, Survey, Sweep,
};
use parking_lot::Mutex;

use super::stepper::Stepper;
use crate::sys::clock;
use crate::sys::memory::Exempt;

/// A request that is valid and permitted.
pub(crate) enum Task {
    List,
    Edit(Edit),
    /// `FT.CREATE SKIPINITIALSCAN`. An index covers all its keys, so the option holds only if there is no document to skip.
    CreateEmpty(Arc<Schema>),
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
    Query(Box<Query>),
    Survey(Box<Survey>, Arc<Schema>),
    Sweep(Sweep),
    /// Fails at the first document.
    CheckEmpty(Sweep),
    /// It waits for other nodes.
    Remote(Task),
}

/// An `FT.SEARCH` or `FT.AGGREGATE`.
pub(crate) struct Query {
    pub(crate) index: Arc<Index>,
    pub(crate) request: Arc<Request>,
    pub(crate) reach: Reach,
    pub(crate) merge: Merge,
    pub(crate) stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// This node scans and merges.
    Local,
    /// It merges what the shards scan.
    Shards,
    /// It scans one round for another node.
    Share,
}

/// How far the current round has got.
pub(crate) enum Stage {
    Asking,
    Scanning(Box<Scan>),
    Merging,
}

/// A request between two of its steps.
pub(crate) struct Search {
    pub(crate) job: Job,
    pub(crate) stepper: Stepper,
    /// Its start by the clock of statistics.
    pub(crate) began: Duration,
    /// The engine's count when the job began. A slot that comes or goes meanwhile would be seen in part.
    pub(crate) gate_changes: u64,
    /// What the entry node has asked for.
    pub(crate) share: Option<(SlotSet, Round)>,
}

impl std::fmt::Debug for Search {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Search").field("stepper", &self.stepper).finish_non_exhaustive()
    }
}

impl Search {
    pub(crate) fn new(began: Duration) -> Self {
        Self { job: Job::Start, stepper: Stepper::new(), began, gate_changes: 0, share: None }
    }

    /// Whether it has begun, and goes on while this node's slots come and go.
    pub(crate) fn outlasts_migrations(&self) -> bool {
        match &self.job {
            _ if self.stepper.failure.is_some() => true,
            Job::Query(query) => query.reach == Reach::Shards || self.share.is_some(),
            Job::Start | Job::Survey(..) | Job::Sweep(_) | Job::CheckEmpty(_) | Job::Remote(_) => false,
        }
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
    let mut definitions = stored_in(topology);
    definitions.remove_dangling_aliases();
    definitions
}

/// Also has any alias that was added while its index was dropped. The next change removes that alias.
pub(crate) fn stored_in(topology: &Topology) -> Definitions {
    let mut definitions = Definitions::default();
    for (db, text) in property::search_indexes(topology) {
        if let Err(error) = definitions.insert_text(db, text) {
            tracing::error!(db, %error, "Cannot read a search index of the cluster");
        }
    }
    definitions
}
