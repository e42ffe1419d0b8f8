//! Runs the `FT.*` commands on this node's keys.
//!
//! A client's request runs in steps of a millisecond. Between two it is deferred, and then passes all phases again. In a
//! transaction or a script it runs in one step. What needs other nodes is left to `net/proxy/search`, which forwards the request to
//! each primary. A primary answers that with its encoded share.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_engine::internal::{Documents, execute};
use nuthatch_engine::{Conflict, Context, Engine, HeldBack};
use nuthatch_proto::internal::command_table::DataCommand;
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use nuthatch_search::{Error, Halt, Merge, Scan, Survey, Sweep, Timer};

use super::batch::Batch;
use super::command::Command;
use super::refusal::Refusal;
use super::{eviction, route};
use crate::admin::search::{self, SLICE};
use crate::admin::{Deferral, Flow};
use crate::clients::monitors::Sender;
use crate::ops::indexes::{self, Author};
use crate::state::search::{Job, Search, Task};

/// Only so many hits count as used. A request for more is a scan, which should protect no key from eviction.
const USED_MAX: usize = 1024;

/// Whether a request may wait.
#[derive(Clone, Copy)]
pub(super) enum Mode<'h> {
    InSteps,
    /// It belongs to a transaction, a script or a primary's stream.
    AtOnce(Sender, Option<&'h HeldBack>),
}

/// Why a request has not been answered.
enum Stop {
    Wait(Deferral),
    Fail(String),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Fail(error.to_string())
    }
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Fail(refusal.to_string())
    }
}

pub(super) fn run(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    mode: Mode<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let mut search =
        batch.session.search.take().unwrap_or_else(|| Box::new(Search::new(batch.tally.started)));
    match (advance(batch, &mut search, command, mode, reply), mode) {
        (Ok(()), _) => {}
        (Err(Stop::Fail(error)), _) => reply.error(&error),
        (Err(Stop::Wait(_)), Mode::AtOnce(..)) => reply.error(&Redirect::TryAgain.to_string()),
        (Err(Stop::Wait(deferral)), Mode::InSteps) => {
            batch.session.search = Some(search);
            return Flow::Defer(deferral);
        }
    }
    if let Mode::InSteps = mode {
        // The slow log gets the time of all steps.
        batch.tally.started = search.began;
    }
    Flow::Done
}

fn advance(
    batch: &mut Batch<'_>,
    search: &mut Search,
    command: Command<'_>,
    mode: Mode<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), Stop> {
    let (node, started) = (&*batch.env.thread.node, search.started);
    loop {
        let is_outdated =
            search.gate_changes != node.engine.gate_changes() && !matches!(search.job, Job::Merge(_));
        if matches!(search.job, Job::Start) || is_outdated {
            search.gate_changes = node.engine.gate_changes();
            match begin(batch, search, command, mode, reply)? {
                Some(job) => search.job = job,
                None => return Ok(()),
            }
        }
        if let Job::Remote(_) = search.job {
            return Err(Stop::Wait(Deferral::RemoteSearch));
        }
        if route::lacks_its_shard(&batch.env, batch.engine) {
            return Err(Stop::Fail(route::error_text(node, batch.session, &Redirect::ClusterDown)));
        }
        let elapsed = || started.elapsed();
        let timer = Timer::new(
            &elapsed,
            if let Mode::InSteps = mode { SLICE } else { Duration::MAX },
            search.timeout,
        );
        let mut conflict = None;
        let halt = match step(batch, search, command, mode, &timer, &mut conflict, reply) {
            Ok(()) => return Ok(()),
            Err(halt) => halt,
        };
        let deferral = match halt {
            Halt::Outdated if node.pause.has_it_miss_slots(batch.env.now) => {
                search.job = Job::Start;
                Deferral::Paused
            }
            Halt::Outdated => {
                search.job = Job::Start;
                Deferral::Step
            }
            Halt::Failed(error) => return Err(error.into()),
            Halt::Yield => Deferral::Step,
            Halt::Reserved => conflict.map_or(Deferral::Step, Deferral::Conflict),
            Halt::Full => {
                let db = batch.session.db;
                if matches!(mode, Mode::AtOnce(..))
                    || eviction::make_room(&batch.env, batch.session, batch.engine, db, command.args).is_err()
                {
                    return Err(Error::Incomplete.into());
                }
                Deferral::Step
            }
        };
        if search.time_left().is_zero() {
            return Err(Error::Timeout.into());
        }
        if matches!(mode, Mode::InSteps) || deferral != Deferral::Step {
            return Err(Stop::Wait(deferral));
        }
    }
}

/// Whether the request is a primary's share of one that another node has taken.
fn is_share(batch: &Batch<'_>, mode: Mode<'_>) -> bool {
    batch.session.client.forwarded.is_some() && matches!(mode, Mode::InSteps)
}

fn author(batch: &Batch<'_>) -> Author {
    if batch.engine.sees_expired { Author::Primary } else { Author::Client }
}

/// Answers the request, or returns the job that will.
fn begin(
    batch: &mut Batch<'_>,
    search: &mut Search,
    Command { spec, args, .. }: Command<'_>,
    mode: Mode<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<Option<Job>, Stop> {
    let (thread, session, author) = (batch.env.thread, &*batch.session, author(batch));
    let (node, db) = (&*thread.node, session.db);
    if author == Author::Primary && node.in_cluster() {
        tracing::warn!(
            command = spec.name,
            "Skipped a change of search indexes, which a cluster does not import"
        );
        reply.ok();
        return Ok(None);
    }
    let sender = if let Mode::AtOnce(sender, _) = mode { sender } else { Sender::Client };
    let task = match search::prepare(node, session, spec, args, sender) {
        Ok(task) => task,
        // A replica's snapshot may be newer than this command.
        Err(error) if author == Author::Primary && error == Error::UnknownIndex.to_string() => {
            reply.ok();
            return Ok(None);
        }
        Err(error) => return Err(Stop::Fail(error)),
    };
    search.timeout = search::timeout(node, &task);
    let may_forward =
        node.in_cluster() && session.client.forwarded.is_none() && matches!(mode, Mode::InSteps);
    match task {
        Task::List => {
            let definitions = node.engine.definitions();
            let names = Vec::from_iter(
                definitions.iter().filter(|(own, _)| *own == db).map(|(_, schema)| schema.name()),
            );
            reply.set(names.len());
            for name in names {
                reply.bulk(name);
            }
        }
        Task::ReadCursor(id, _) | Task::DeleteCursor(id) => {
            let owner = search::cursor_owner(node, session, args.at(2), id);
            let outcome = if let Task::ReadCursor(_, count) = task {
                node.cursors.all.read(owner, count, reply)
            } else {
                node.cursors.all.take(&owner).map(|_| reply.ok())
            };
            node.cursors.review();
            if outcome.is_err() && may_forward && !search::cursor_holders(node, id).is_empty() {
                return Ok(Some(Job::Remote(task)));
            }
            outcome?;
        }
        Task::Create(_) | Task::Drop(_) | Task::DropWithDocuments(_) if may_forward => {
            return Ok(Some(Job::Remote(task)));
        }
        Task::DropWithDocuments(schema) if is_share(batch, mode) || !node.in_cluster() => {
            return Ok(Some(Job::Sweep(Sweep::new(schema))));
        }
        Task::Create(_) | Task::Drop(_) | Task::DropWithDocuments(_) if node.in_cluster() => {
            return Err(Refusal::NotInTransaction.into());
        }
        Task::Create(schema) => {
            thread.tap.log_writes();
            indexes::create(node, db, schema, author).map(|()| reply.ok())?;
        }
        Task::Drop(schema) | Task::DropWithDocuments(schema) => {
            thread.tap.log_writes();
            indexes::remove(node, db, schema.name(), author).map(|()| reply.ok())?;
        }
        Task::Info(_) | Task::Query(..) if may_forward && (node.is_sharded() || session.proxy.is_some()) => {
            return Ok(Some(Job::Remote(task)));
        }
        Task::Info(_) | Task::Query(..) if !is_share(batch, mode) && !has_all_slots(batch) => {
            return Err(Refusal::NeedsAllShards.into());
        }
        Task::Info(index) => {
            return Ok(Some(Job::Survey(Survey::new(Arc::clone(&index)), Arc::clone(index.schema()))));
        }
        Task::Query(index, request) => return Ok(Some(Job::Scan(Scan::new(index, request)))),
    }
    Ok(None)
}

fn has_all_slots(batch: &Batch<'_>) -> bool {
    let thread = batch.env.thread;
    !(thread.node.in_cluster() && thread.node.is_sharded())
        || (thread.routes().primaries.len() == 1 && thread.served_slots().is_some())
}

/// Goes on with the job until it has answered the request.
fn step(
    batch: &mut Batch<'_>,
    search: &mut Search,
    Command { spec, args, .. }: Command<'_>,
    mode: Mode<'_>,
    timer: &Timer<'_>,
    conflict: &mut Option<Conflict>,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), Halt> {
    batch.debug_assert_admitted(spec);
    let (is_share, author) = (is_share(batch, mode), author(batch));
    let (thread, session, now) = (batch.env.thread, &*batch.session, batch.env.now);
    let (node, db) = (&*thread.node, session.db);
    let mut cx = batch.engine.context(thread, now);
    match mode {
        Mode::AtOnce(_, held) => cx.hold_back(held),
        Mode::InSteps => cx.set_on_busy(batch.env.on_busy),
    }
    let has_capacity = |db, growth| indexes::has_capacity(node, db, growth);
    let documents = Documents::of_command(&node.engine, &cx, db, &has_capacity);
    let gate_changes = search.gate_changes;
    let check_slots = || {
        let have_changed = node.engine.gate_changes() != gate_changes || node.pause.has_it_miss_slots(now);
        if have_changed { Err(Halt::Outdated) } else { Ok(()) }
    };
    let mut run = || loop {
        match &mut search.job {
            Job::Start | Job::Remote(_) => return Err(Halt::Yield),
            Job::Scan(scan) => {
                let outcome = scan.step(&documents, timer);
                search.exempt.resize(scan.bytes());
                let hits = outcome?;
                check_slots()?;
                for key in hits.keys().take(USED_MAX) {
                    documents.note_use(&mut cx, key);
                }
                if is_share {
                    reply.bulk(&hits.encode());
                    return Ok(());
                }
                search.job = Job::Merge(Merge::new(Arc::clone(scan.request()), hits));
            }
            Job::Merge(merge) => {
                let outcome = merge.step(timer);
                search.exempt.resize(merge.bytes());
                return Ok(search::answer(node, session, args.at(1), outcome?, reply)?);
            }
            Job::Survey(survey, schema) => {
                let summary = survey.step(&documents, timer)?;
                check_slots()?;
                if is_share {
                    reply.bulk(&summary.encode());
                } else {
                    summary.write(schema, reply);
                }
                return Ok(());
            }
            Job::Sweep(sweep) => {
                while sweep.step(&documents, |key| delete(&node.engine, &mut cx, db, key))? {
                    timer.check()?;
                }
                check_slots()?;
                if !is_share {
                    thread.tap.log_writes();
                    // Another client may have dropped it meanwhile.
                    let _ = indexes::remove(node, db, args.at(1), author);
                }
                reply.ok();
                return Ok(());
            }
        }
    };
    let outcome = run();
    *conflict = documents.take_conflict().or(cx.take_conflict());
    outcome
}

fn delete(engine: &Engine, cx: &mut Context<'_>, db: usize, key: &[u8]) -> Result<(), Halt> {
    let (args, mut unused) = (OwnedArgs::from_iter([b"UNLINK", key]), Vec::new());
    let reply = &mut ReplyWriter::new(&mut unused, Protocol::Resp2);
    execute(engine, cx, db, DataCommand::Unlink, args.as_args(), Slot::of_key(key), reply)
        .map_err(|_| Halt::Reserved)
}
