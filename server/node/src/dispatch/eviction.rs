//! Room for more data where memory is short: who evicts keys, and how many.
//!
//! Whoever is about to write pays, before his command runs: he evicts until no more is used than may be, but no more keys
//! than his share ([`share`]), which grows with what he brings. So memory stays where it is however fast clients write, and
//! nobody waits for long. The rest is evicted between the commands, twenty times a second
//! (`expiry`): what a command made of data that was there already, and what a lower limit leaves over.
//!
//! Memory that large values held comes back in pieces, and what is on its way back counts as evicted: no more goes for it.
//! The same holds for what a running snapshot is about to free.
//!
//! With rules per database, a writer first keeps its own database within its limit. A full node then evicts from the database
//! that is furthest above its reservation. Unused reservations are lent only to databases that evict, which can give them back.
//!
//! Nothing is evicted or refused while [compression](crate::sys::compression) can free memory. A writer that outruns it, or finds
//! the process near `memory-limit`, [waits](must_wait) first.
//!
//! Not here: which keys go ([`nuthatch_engine::Eviction`]), and what is used ([`memory`]).

use std::mem;

use nuthatch_budget::Admission;
use nuthatch_engine::{Chart, Demand, Engine, Evicted, Eviction};
use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, NodeCommand, TransactionCommand};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::number::parse_integer;

use super::env::Env;
use super::refusal::{Full, Refusal};
use super::thread::{EngineSide, Thread};
use crate::state::Node;
use crate::state::session::Session;
use crate::sys::headroom::OnShortage;
use crate::sys::memory::{self, BUDGET};
use crate::sys::{clock, compression, headroom};

/// For how many milliseconds a database that had nothing to evict is tried last. Finding that out can lock every slot.
const RETRY_AFTER: u64 = 100;

/// How many keys any command evicts at most.
const SHARE: usize = 32;

/// The same during a snapshot, when each key may have to be copied first.
const SNAPSHOT_SHARE: usize = 2;

/// For so many bytes of its own, a command evicts one more: keys take more than that.
const BYTES_PER_KEY: usize = 32;

/// How many allocations of large values are given back in place of evicting a key.
pub(super) const FREED_AT_ONCE: usize = 64;

/// How many keys that command has to evict at most.
fn share(args: Args<'_>) -> usize {
    let least = if nuthatch_engine::snapshot_bytes() == 0 { SHARE } else { SNAPSHOT_SHARE };
    least + args.bytes() / BYTES_PER_KEY
}

/// Makes room for a request that adds data to a database.
#[inline]
pub(super) fn make_room(
    env: &Env<'_>,
    session: &Session,
    side: &mut EngineSide,
    db: usize,
    args: Args<'_>,
) -> Result<(), Full> {
    if !session.executing {
        env.thread.memory.end_exemption();
    }
    let engine = &env.thread.node.engine;
    if !side.sees_expired && !session.executing && BUDGET.refuses_writes() {
        return Err(Full::Process);
    }
    if side.is_above_limit(engine, db) || memory::is_eviction_due(&side.settings) {
        if !may_evict(env, session) {
            return check_room(&env.thread.node, side, db);
        }
        if side.is_above_limit(engine, db) && !can_compress(engine, Some(db), args) {
            side.trim_database(env.thread, env.now, db, share(args))?;
        }
        if memory::is_eviction_due(&side.settings)
            && !can_compress(engine, None, args)
            && side.trim_node(env.thread, env.now, share(args)) == Evicted::Nothing
            && BUDGET.is_full(side.settings.maxmemory)
            && !side.is_within_reservation(engine, db)
        {
            return Err(side.node_limit());
        }
    }
    if side.takes_reserved(engine, db) && !can_compress(engine, None, args) {
        return Err(Full::Reserved);
    }
    Ok(())
}

/// Takes so many bytes before a request begins. `Ok(false)` if it must wait for them.
///
/// A large request has waited while it was read, and deferring it would copy it.
#[inline]
pub(super) fn obtain(env: &Env<'_>, session: &Session, bytes: usize) -> Result<bool, Refusal> {
    if bytes < headroom::LARGE {
        return Ok(true);
    }
    session.client.spend(usize::MAX);
    let memory = &env.thread.memory;
    // During a snapshot, eviction may have to wait for the disk.
    if nuthatch_engine::snapshot_bytes() > 0
        && BUDGET.process_limit().is_some()
        && memory.request().demand() == nuthatch_budget::Demand::None
        && headroom::reserve(bytes, OnShortage::Fail).is_err()
    {
        memory.request().set_demand(nuthatch_budget::Demand::Asked(bytes), clock::since_epoch());
        return Ok(false);
    }
    let may_evict = env.guard.is_some() && !env.thread.node.pause.is_on(env.now);
    if headroom::reserve(bytes, OnShortage::Fail).is_ok()
        || (may_evict && memory.reserve(bytes, OnShortage::Evict).is_ok())
    {
        Ok(true)
    } else if session.client.must_wait_for(&mut memory.request(), bytes) {
        Ok(false)
    } else {
        Err(Refusal::ProcessMemory)
    }
}

/// Whether a write may exceed the limit of a database or the node, because compression is about to free memory.
fn can_compress(engine: &Engine, db: Option<usize>, args: Args<'_>) -> bool {
    if !engine.compresses() {
        return false;
    }
    let restores =
        args.get(0).and_then(|name| name.get(..7)).is_some_and(|name| name.eq_ignore_ascii_case(b"RESTORE"));
    engine.can_compress(db, if restores { Demand::Load } else { compression::write_demand() })
}

/// Whether a write to a database must wait for the memory controller before it [makes room](make_room).
#[inline]
pub(super) fn must_wait(thread: &Thread, side: &EngineSide, db: usize, args: Args<'_>) -> bool {
    let engine = &*thread.node.engine;
    if BUDGET.admit(true) == Admission::Wait {
        return true;
    }
    if !engine.compresses() {
        return false;
    }
    let is_node_short = memory::is_over_limit(&side.settings) || side.takes_reserved(engine, db);
    let is_compressing = is_node_short && can_compress(engine, None, args)
        || side.is_above_limit(engine, db) && can_compress(engine, Some(db), args);
    let admission = || BUDGET.data_state().admit(BUDGET.data(), thread.memory.request().has_waited());
    is_compressing && (compression::is_training() || admission() == Admission::Wait)
}

/// What a replica has is its primary's to decide; and nothing else may change beside a script or within a transaction.
fn may_evict(env: &Env<'_>, session: &Session) -> bool {
    !env.busy && !session.executing && owns_data(&env.thread.node)
}

pub(super) fn owns_data(node: &Node) -> bool {
    !(node.role.is_loading() || node.role.is_replica() || node.engine.is_frozen() || node.engine.is_passive())
}

/// Whether there is room in a database, or eviction can make it later.
pub(super) fn check_room(node: &Node, side: &EngineSide, db: usize) -> Result<(), Full> {
    let engine = &node.engine;
    let can_compress = |db| engine.compresses() && engine.can_compress(db, compression::write_demand());
    let may_grow = match side.settings.memory.databases.get(db) {
        None => side.settings.memory.policy(None).is_some(),
        Some(_) if side.sees_expired || engine.is_passive() || engine.is_frozen() => return Ok(()),
        Some(_)
            if side.settings.memory.policy(Some(db)).is_none()
                && side.is_above_limit(engine, db)
                && !can_compress(Some(db)) =>
        {
            return Err(Full::Database(db));
        }
        Some(_) => {
            side.is_within_reservation(engine, db)
                || memory::borrowers(&side.settings.memory, engine).next().is_some()
        }
    };
    if !may_grow && BUDGET.is_full(side.settings.maxmemory) && !can_compress(None) {
        return Err(side.node_limit());
    }
    if side.takes_reserved(engine, db) && !can_compress(None) { Err(Full::Reserved) } else { Ok(()) }
}

/// Whether a command that runs in `db` may add data: by its flag, or by the value that it finds.
#[inline]
pub(super) fn adds_data(node: &Node, db: usize, spec: &CommandSpec, args: Args<'_>) -> bool {
    spec.flags.contains(Flags::DENYOOM)
        || matches!(spec.handler, Handler::Data(command) if node.engine.would_decompress(db, command, args))
}

/// The flags by which a request is admitted. EXEC has those of its commands, and whatever adds data has `DENYOOM`.
#[inline]
pub(super) fn effective_flags(node: &Node, session: &Session, spec: &CommandSpec, args: Args<'_>) -> Flags {
    let (flags, adds_data) = match (spec.handler, session.multi.queue.as_deref()) {
        (Handler::Transaction(TransactionCommand::Exec), Some(queue)) => {
            (queue.flags(), queue_adds_data(node, session))
        }
        _ => (spec.flags, adds_data(node, session.db, spec, args)),
    };
    if adds_data { flags | Flags::DENYOOM } else { flags }
}

#[cold]
fn queue_adds_data(node: &Node, session: &Session) -> bool {
    queued_requests(node, session).any(|(db, spec, args)| adds_data(node, db, spec, args))
}

/// The commands of a client's transaction, each with the database that it would run in.
fn queued_requests<'a>(
    node: &'a Node,
    session: &'a Session,
) -> impl Iterator<Item = (usize, &'static CommandSpec, Args<'a>)> {
    let mut db = session.db;
    session.multi.queue.iter().flat_map(|queue| queue.requests()).map(move |(spec, args)| {
        if spec.handler == Handler::Node(NodeCommand::Select) {
            let named = parse_integer(args.at(1)).and_then(|db| usize::try_from(db).ok());
            db = named.filter(|&db| db < node.engine.usable_databases()).unwrap_or(db);
        }
        (db, spec, args)
    })
}

/// The database to which a command that runs in `db` may add data.
#[inline]
pub(super) fn target(node: &Node, db: usize, spec: &CommandSpec, args: Args<'_>) -> Option<usize> {
    let own = adds_data(node, db, spec, args).then_some(db);
    let Handler::Data(command) = spec.handler else { return own };
    node.engine.destination_database(command, args).or(own)
}

/// With rules per database: makes room where a command that runs in `db` adds data.
#[inline]
pub(super) fn make_room_for(
    env: &Env<'_>,
    session: &Session,
    side: &mut EngineSide,
    db: usize,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Result<(), Full> {
    target(&env.thread.node, db, spec, args).map_or(Ok(()), |db| make_room(env, session, side, db, args))
}

/// The same for each command of a transaction.
pub(super) fn make_room_for_exec(
    env: &Env<'_>,
    session: &Session,
    side: &mut EngineSide,
) -> Result<(), Full> {
    queued_requests(&env.thread.node, session).try_for_each(|(db, spec, args)| {
        if matches!(spec.handler, Handler::Script(_)) {
            // It may only read or delete, so it is refused when it writes.
            let _ = make_room(env, session, side, db, args);
        }
        make_room_for(env, session, side, db, spec, args)
    })
}

impl EngineSide {
    #[inline]
    pub(super) fn has_database_rules(&self) -> bool {
        !self.settings.memory.databases.is_empty()
    }

    /// The lower of the node's two limits.
    fn node_limit(&self) -> Full {
        if BUDGET.data_limit(self.settings.maxmemory) == self.settings.maxmemory {
            Full::Node
        } else {
            Full::Process
        }
    }

    #[inline]
    fn is_above_limit(&self, engine: &Engine, db: usize) -> bool {
        let limit = self.settings.memory.databases.get(db).map_or(0, |rules| rules.limit);
        limit > 0 && engine.estimate_memory(db) > limit && engine.memory_exceeds(db, limit)
    }

    fn is_within_reservation(&self, engine: &Engine, db: usize) -> bool {
        self.settings
            .memory
            .databases
            .get(db)
            .is_some_and(|rules| rules.reserved > 0 && !engine.memory_exceeds(db, rules.reserved))
    }

    /// Whether a database that evicts nothing would grow into the others' unused reservations.
    #[inline]
    fn takes_reserved(&self, engine: &Engine, db: usize) -> bool {
        let rules = &self.settings.memory;
        let maxmemory = self.settings.maxmemory;
        rules.reserved > 0
            && !self.sees_expired
            && BUDGET.data() > BUDGET.data_limit(maxmemory).saturating_sub(rules.reserved)
            && memory::unreserved_usage(rules, maxmemory, engine, db)
                .is_some_and(|(used, limit)| used > limit)
    }

    /// Evicts up to `share` keys of a database that is above its limit. The thread holds its execution guard.
    pub(super) fn trim_database(
        &mut self,
        thread: &Thread,
        now: Timestamp,
        db: usize,
        share: usize,
    ) -> Result<(), Full> {
        for _ in 0..share {
            if !self.is_above_limit(&thread.node.engine, db) {
                break;
            }
            match self.evict_from(thread, now, db) {
                Evicted::Key => {}
                Evicted::Later => break,
                Evicted::Nothing => return Err(Full::Database(db)),
            }
        }
        Ok(())
    }

    /// Evicts up to `share` keys of a node that is above its limit. Returns the last outcome. The thread holds its execution guard.
    pub(super) fn trim_node(&mut self, thread: &Thread, now: Timestamp, share: usize) -> Evicted {
        let engine = &thread.node.engine;
        for _ in 0..share {
            if !memory::is_eviction_due(&self.settings) {
                break;
            }
            if self.settings.evicts && engine.lazyfree().pending > 0 {
                engine.reclaim(FREED_AT_ONCE);
                continue;
            }
            if engine.is_followed() && thread.node.snapshots.defers_eviction(&self.settings) {
                break;
            }
            match self.evict_any(thread, now) {
                Evicted::Key => {}
                none @ (Evicted::Later | Evicted::Nothing) => return none,
            }
        }
        Evicted::Key
    }

    pub(super) fn evict_any(&mut self, thread: &Thread, now: Timestamp) -> Evicted {
        if self.has_database_rules() {
            return self.evict_from_borrower(thread, now);
        }
        let Some(eviction) = self.settings.memory.policy(None) else { return Evicted::Nothing };
        let mut chart = mem::take(&mut self.charts.all);
        let evicted = self.evict_one(thread, now, eviction, &mut chart);
        self.charts.all = chart;
        evicted
    }

    fn evict_one(
        &mut self,
        thread: &Thread,
        now: Timestamp,
        eviction: Eviction,
        chart: &mut Chart,
    ) -> Evicted {
        let Some((tap, in_use)) = self.charts.beside.clone() else {
            if thread.node.engine.free_dropped_index() {
                return Evicted::Later;
            }
            return thread.node.engine.evict(&mut self.context(thread, now), eviction, chart);
        };
        chart.spare(Some(in_use));
        let evicted = thread.node.engine.evict(&mut self.context_with(thread, &tap, now), eviction, chart);
        chart.spare(None);
        evicted
    }

    fn evict_from_borrower(&mut self, thread: &Thread, now: Timestamp) -> Evicted {
        let (mut outcome, mut tried) = (Evicted::Nothing, Vec::new());
        loop {
            let is_due = |db| self.charts.retry_at.get(&db).is_none_or(|&time| time <= now.0);
            let untried = memory::borrowers(&self.settings.memory, &thread.node.engine)
                .filter(|(db, _)| !tried.contains(db));
            let Some((db, _)) = untried.max_by_key(|&(db, bytes)| (is_due(db), bytes)) else {
                return outcome;
            };
            match self.evict_from(thread, now, db) {
                Evicted::Key => return Evicted::Key,
                Evicted::Later => outcome = Evicted::Later,
                Evicted::Nothing => {}
            }
            self.charts.retry_at.insert(db, now.0 + RETRY_AFTER);
            tried.push(db);
        }
    }

    fn evict_from(&mut self, thread: &Thread, now: Timestamp, db: usize) -> Evicted {
        let Some(eviction) = self.settings.memory.policy(Some(db)) else { return Evicted::Nothing };
        let mut charts = mem::take(&mut self.charts.databases);
        let chart = charts.entry(db).or_insert_with(|| Chart::of_database(db));
        let evicted = self.evict_one(thread, now, eviction, chart);
        self.charts.databases = charts;
        evicted
    }
}
