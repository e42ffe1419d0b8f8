//! What all who take part in a run share: the time, and the record of what happened.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use super::agreed::Agreement;
use super::cached::Access;
use super::history::{Action, Effect, History, Holding, Measure, Micros, Operation, Sight};
use super::keys::Pools;
use super::messages::{Hearing, Publication};
use super::replica_reads::Probe;
use super::tally::Tally;
use super::transaction::Transaction;

/// See the module.
#[derive(Debug)]
pub struct Journal {
    begun: Instant,
    /// How many shards there are.
    pub shards: usize,
    /// The keys that are in use.
    pub keys: Pools,
    operations: Mutex<Vec<Operation>>,
    transactions: Mutex<Vec<Transaction>>,
    sights: Mutex<Vec<Sight>>,
    holdings: Mutex<Vec<Holding>>,
    measures: Mutex<Vec<Measure>>,
    publications: Mutex<Vec<Publication>>,
    hearings: Mutex<Vec<Hearing>>,
    agreements: Mutex<Vec<Agreement>>,
    accesses: Mutex<Vec<Access>>,
    probes: Mutex<Vec<Probe>>,
    tally: Mutex<Tally>,
    /// The terms of the metadata group, and when somebody first told of each.
    terms: Mutex<Vec<(u64, Micros)>>,
    /// By shard: when the latest write was asked for that was acknowledged.
    written: Vec<AtomicU64>,
    /// The longest time by which a client woke too late.
    stall: AtomicU64,
}

impl Journal {
    /// An empty one, whose time begins now.
    pub fn new(shards: usize) -> Arc<Self> {
        Self::with_keys(shards, Pools::default())
    }

    pub(super) fn with_keys(shards: usize, keys: Pools) -> Arc<Self> {
        let written = (0..shards).map(|_| AtomicU64::new(0)).collect();
        let (operations, transactions, sights, stall) = Default::default();
        let (publications, hearings, agreements, tally, holdings, measures) = Default::default();
        let begun = Instant::now();
        Arc::new(Self {
            begun,
            shards,
            keys,
            operations,
            transactions,
            sights,
            holdings,
            measures,
            publications,
            hearings,
            agreements,
            tally,
            accesses: Mutex::default(),
            probes: Mutex::default(),
            terms: Mutex::default(),
            written,
            stall,
        })
    }

    /// The time.
    pub fn now(&self) -> Micros {
        u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// For how long the clients themselves stood still at most.
    pub fn stall(&self) -> Micros {
        self.stall.load(Ordering::Relaxed)
    }

    /// A client that should have gone on by then does so only now.
    pub fn woke_late(&self, due: Instant) {
        let late = u64::try_from(due.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.stall.fetch_max(late, Ordering::Relaxed);
    }

    /// Notes what a client heard.
    pub fn note(&self, operation: Operation) {
        let is_write = operation.action == Action::Write && operation.answer.effect() == Effect::Happened;
        if is_write {
            self.written[operation.key.shard(self.shards)].fetch_max(operation.from, Ordering::Relaxed);
        }
        self.operations.lock().push(operation);
    }

    /// The same of a transaction.
    pub fn note_transaction(&self, transaction: Transaction) {
        self.transactions.lock().push(transaction);
    }

    /// Notes what became of a message.
    pub fn note_publication(&self, publication: Publication) {
        self.publications.lock().push(publication);
    }

    /// Notes what was heard on a connection that has ended.
    pub fn note_hearing(&self, hearing: Hearing) {
        self.hearings.lock().push(hearing);
    }

    /// Notes what was asked of the metadata group's register.
    pub fn note_agreement(&self, agreement: Agreement) {
        self.agreements.lock().push(agreement);
    }

    /// Notes an event of the `freshness` workload.
    pub fn note_probe(&self, probe: Probe) {
        self.probes.lock().push(probe);
    }

    /// Notes an increment or a cache hit.
    pub fn note_access(&self, access: Access) {
        self.accesses.lock().push(access);
    }

    /// Counts what a node has done between two looks.
    pub fn count(&self, before: &Tally, now: &Tally) {
        self.tally.lock().add(before, now);
    }

    /// Notes the metadata group's term, as a node tells it.
    pub fn see_term(&self, term: u64) {
        let mut terms = self.terms.lock();
        if terms.last().is_none_or(|(last, _)| *last < term) {
            terms.push((term, self.now()));
        }
    }

    /// When the first term began that nobody had told of before.
    pub fn new_term_since(&self, then: Micros) -> Option<Micros> {
        self.terms.lock().iter().map(|(_, at)| *at).find(|at| *at > then)
    }

    /// What all of them did.
    pub fn tally(&self) -> Tally {
        *self.tally.lock()
    }

    /// Notes who owned a shard, or its slots that move, in an epoch, if nobody has seen that.
    pub fn see(&self, group: usize, owner: usize, epoch: u64) {
        let mut sights = self.sights.lock();
        let seen = |sight: &Sight| (sight.group, sight.owner, sight.epoch) == (group, owner, epoch);
        if !sights.iter().any(seen) {
            sights.push(Sight { at: self.now(), group, owner, epoch });
        }
    }

    /// Whether somebody has seen a new owner of a shard since then, or the same one anew.
    pub fn has_new_owner_since(&self, then: Micros) -> bool {
        self.sights.lock().iter().any(|sight| sight.at > then)
    }

    /// Notes what a node owned in an epoch, if nobody has seen that.
    pub fn see_holding(&self, holding: Holding) {
        let mut holdings = self.holdings.lock();
        if !holdings.iter().any(|seen| (seen.owner, seen.epoch) == (holding.owner, holding.epoch)) {
            holdings.push(holding);
        }
    }

    /// Notes something that was measured.
    pub fn measure(&self, figure: &str, amount: u64) {
        self.measures.lock().push(Measure { figure: figure.to_owned(), amount });
    }

    /// Whether a write was asked for after that time, and acknowledged.
    pub fn has_written_since(&self, shard: usize, then: Micros) -> bool {
        self.written[shard].load(Ordering::Relaxed) > then
    }

    /// The operations that were noted from that number on.
    pub fn since(&self, first: usize) -> Vec<Operation> {
        self.operations.lock()[first..].to_vec()
    }

    /// All transactions so far.
    pub fn transactions(&self) -> Vec<Transaction> {
        self.transactions.lock().clone()
    }

    /// Puts all of it into a history; nothing is left.
    pub fn empty_into(&self, history: &mut History) {
        history.operations = std::mem::take(&mut *self.operations.lock());
        history.transactions = std::mem::take(&mut *self.transactions.lock());
        history.epochs = std::mem::take(&mut *self.sights.lock());
        history.holdings = std::mem::take(&mut *self.holdings.lock());
        history.measures = std::mem::take(&mut *self.measures.lock());
        history.publications = std::mem::take(&mut *self.publications.lock());
        history.hearings = std::mem::take(&mut *self.hearings.lock());
        history.agreements = std::mem::take(&mut *self.agreements.lock());
        history.probes = std::mem::take(&mut *self.probes.lock());
        history.accesses = std::mem::take(&mut *self.accesses.lock());
    }
}
