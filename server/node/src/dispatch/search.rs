//! Runs the `FT.*` commands on this node's keys.
//!
//! A client's request runs in [steps](crate::state::stepper) of a millisecond. In a
//! transaction or a script it runs in one step. What needs other nodes is left to `net/proxy/search`, which forwards the request to
//! each primary. A primary answers that with its encoded share.

mod query;
pub(crate) mod temporary;

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use nuthatch_budget::RESERVED_FROM;
use nuthatch_engine::{Conflict, Context, Documents, Engine, HeldBack};
use nuthatch_proto::command_table::{DataCommand, Flags};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use nuthatch_search::{Edit, Error, Halt, Survey, Sweep, Timer};

use super::batch::Batch;
use super::command::Command;
use super::refusal::Refusal;
use super::{eviction, route};
use crate::admin::search::{self, SLICE};
use crate::clients::monitors::Sender;
use crate::ops::indexes::{self, Author};
use crate::state::Node;
use crate::state::deferral::{self, Condition, Deferral, Flow, Rules};
use crate::state::search::{Job, Reach, Search, Task};
use crate::state::session::wait::Progress;
use crate::state::stepper::{Need, Stepper};
use crate::sys::allocator;

/// Whether a request may wait.
#[derive(Clone, Copy)]
enum Mode<'h> {
    InSteps,
    /// It belongs to a transaction, a script or a primary's stream.
    AtOnce(Sender, Option<&'h HeldBack>),
}

/// Why a request has not been answered.
enum Stop {
    Wait(Condition),
    /// Other nodes answer it.
    Remote,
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

pub(super) fn run_in_steps(batch: &mut Batch<'_>, command: Command<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let mut search = match batch.session.wait.progress.take() {
        Some(Progress::Search(search)) => search,
        _ => Box::new(Search::new(batch.tally.started)),
    };
    match advance(batch, &mut search, command, Mode::InSteps, reply) {
        Ok(()) => {}
        Err(Stop::Fail(error)) => reply.error(&error),
        Err(Stop::Wait(condition)) => {
            batch.session.wait.progress = Some(Progress::Search(search));
            return batch.session.retry(condition);
        }
        Err(Stop::Remote) => {
            batch.session.wait.progress = Some(Progress::Search(search));
            return batch.session.defer(Deferral::Finish(deferral::Task::RemoteSearch, Rules::Work));
        }
    }
    // The slow log gets the time of all steps.
    batch.tally.started = search.began;
    Flow::Done
}

pub(super) fn run_at_once(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    sender: Sender,
    held: Option<&HeldBack>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let begin = reply.mark();
    let mut search = Search::new(batch.tally.started);
    match advance(batch, &mut search, command, Mode::AtOnce(sender, held), reply) {
        Ok(()) => return Outcome::Done,
        Err(Stop::Fail(error)) => reply.error(&error),
        Err(Stop::Wait(_) | Stop::Remote) => reply.error(&Redirect::TryAgain.to_string()),
    }
    if let Need::Memory(needed) = search.stepper.need { Outcome::Short(needed) } else { reply.outcome(begin) }
}

fn advance(
    batch: &mut Batch<'_>,
    search: &mut Search,
    command: Command<'_>,
    mode: Mode<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), Stop> {
    let (node, started) = (&*batch.env.thread.node, search.stepper.started);
    if let Some(error) = search.stepper.failure.take() {
        return Err(Stop::Fail(error));
    }
    loop {
        let is_outdated = search.gate_changes != node.engine.gate_changes() && !search.outlasts_migrations();
        if matches!(search.job, Job::Start) || is_outdated {
            search.job = Job::Start;
            search.gate_changes = node.engine.gate_changes();
            match begin(batch, search, command, mode, reply)? {
                Some(job) => search.job = job,
                None => return Ok(()),
            }
        }
        if let Job::Remote(_) = search.job {
            return Err(Stop::Remote);
        }
        if !search.outlasts_migrations() && route::lacks_its_shard(&batch.env, batch.engine) {
            return Err(Stop::Fail(route::error_text(node, batch.session, &Redirect::ClusterDown)));
        }
        let elapsed = || started.elapsed();
        let timer = Timer::new(
            &elapsed,
            if let Mode::InSteps = mode { SLICE } else { Duration::MAX },
            search.stepper.timeout,
        );
        let mut conflict = None;
        let outcome = if let Job::Query(_) = search.job {
            query::step(batch, search, command, mode, timer, &mut conflict, reply)
        } else {
            step(batch, search, command, mode, &timer, &mut conflict, reply)
        };
        let Err(halt) = outcome else { return Ok(()) };
        // `None` if only other clients have to run before the next step.
        let condition = match halt {
            Halt::Outdated => {
                search.job = Job::Start;
                node.pause.has_it_miss_slots(batch.env.now).then_some(Condition::Unpaused)
            }
            Halt::Failed(error) => return Err(error.into()),
            Halt::Yield => (search.stepper.need != Need::Nothing).then_some(Condition::Step),
            Halt::Reserved => conflict.map(Condition::from),
            Halt::Full if node.engine.free_dropped_index() => None,
            Halt::Full => {
                let db = batch.session.db;
                if matches!(mode, Mode::AtOnce(..))
                    || eviction::make_room(&batch.env, batch.session, batch.engine, db, command.args).is_err()
                {
                    return Err(Error::Incomplete.into());
                }
                None
            }
        };
        if search.stepper.time_left().is_zero() {
            return Err(Error::Timeout.into());
        }
        if matches!(mode, Mode::InSteps) || condition.is_some() {
            return Err(Stop::Wait(condition.unwrap_or(Condition::Step)));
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

/// A parsed query can take twenty times its text, so one that may queue needs a reservation for that.
fn parse(
    batch: &Batch<'_>,
    stepper: &mut Stepper,
    Command { spec, args, .. }: Command<'_>,
    mode: Mode<'_>,
) -> Result<Task, Stop> {
    let (node, session) = (&*batch.env.thread.node, &*batch.session);
    let sender = if let Mode::AtOnce(sender, _) = mode { sender } else { Sender::Client };
    let _exempt = allocator::exempt_growth();
    let growth_before = allocator::own_growth();
    let task = search::prepare(node, session, spec, args, sender).map_err(|error| {
        // A removed node has forgotten the indexes. Its clients must turn to another node, not create them again.
        let has_no_slots = node.cluster.as_ref().is_some_and(|cluster| cluster.topology().assigned() == 0);
        if has_no_slots && matches!(spec.name, "ft.search" | "ft.aggregate") {
            return Stop::Fail(route::error_text(node, session, &Redirect::ClusterDown));
        }
        Stop::Fail(error)
    })?;
    stepper.timeout = stepper.timeout.min(search::timeout(node, &task));
    let bytes = (allocator::own_growth() - growth_before).max(0) as usize;
    if bytes < RESERVED_FROM || matches!(mode, Mode::AtOnce(..)) {
        return Ok(task);
    }
    match stepper.memory.poll_parsed(&session.client, bytes) {
        Poll::Ready(true) => {
            stepper.memory.hold(&session.client, 0);
            Ok(task)
        }
        Poll::Ready(false) => Err(Error::NoMemory.into()),
        Poll::Pending => {
            stepper.need = Need::Memory(bytes);
            Err(Stop::Wait(Condition::Step))
        }
    }
}

/// Answers the request, or returns the job that will.
fn begin(
    batch: &mut Batch<'_>,
    search: &mut Search,
    command: Command<'_>,
    mode: Mode<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<Option<Job>, Stop> {
    let Command { spec, args, .. } = command;
    let (thread, session, author) = (batch.env.thread, &*batch.session, author(batch));
    let (node, db) = (&*thread.node, session.db);
    let deletes_keys =
        spec.name == "ft.dropindex" && args.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"DD"));
    if author == Author::Primary && spec.flags.contains(Flags::WRITE) && !deletes_keys {
        thread.tap.log_writes();
        indexes::import::replay(node, db, spec, args)?;
        reply.ok();
        return Ok(None);
    }
    let task = parse(batch, &mut search.stepper, command, mode)?;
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
        Task::Edit(_) | Task::CreateEmpty(_) | Task::DropWithDocuments(_) if may_forward => {
            return Ok(Some(Job::Remote(task)));
        }
        Task::DropWithDocuments(schema) if is_share(batch, mode) || !node.in_cluster() => {
            return Ok(Some(Job::Sweep(Sweep::new(schema))));
        }
        Task::CreateEmpty(schema) if is_share(batch, mode) || !node.in_cluster() => {
            return Ok(Some(Job::CheckEmpty(Sweep::new(schema))));
        }
        Task::Edit(edit) if !node.in_cluster() => {
            thread.tap.log_writes();
            indexes::apply(node, db, &edit, author).map(|()| reply.ok())?;
        }
        Task::Edit(_) | Task::CreateEmpty(_) | Task::DropWithDocuments(_) => {
            return Err(Refusal::NotInTransaction.into());
        }
        Task::Info(_) | Task::Query(..) if may_forward && (node.is_sharded() || session.proxy.is_some()) => {
            let Task::Query(index, request) = task else { return Ok(Some(Job::Remote(task))) };
            return Ok(Some(query::begin(batch, search, index, request, Reach::Shards)));
        }
        Task::Info(_) | Task::Query(..) if !is_share(batch, mode) && !has_all_slots(batch) => {
            return Err(Refusal::NeedsAllShards.into());
        }
        Task::Info(index) => {
            return Ok(Some(Job::Survey(
                Box::new(Survey::new(Arc::clone(&index))),
                Arc::clone(index.schema()),
            )));
        }
        Task::Query(index, request) => {
            let reach = if is_share(batch, mode) { Reach::Share } else { Reach::Local };
            return Ok(Some(query::begin(batch, search, index, request, reach)));
        }
    }
    Ok(None)
}

fn has_all_slots(batch: &Batch<'_>) -> bool {
    let thread = batch.env.thread;
    !(thread.node.in_cluster() && thread.node.is_sharded())
        || (thread.routes().primaries.len() == 1 && thread.served_slots().is_some())
}

/// Runs work on the keys of the session's database, and notes the conflict that has stopped it.
fn with_documents<R>(
    batch: &mut Batch<'_>,
    mode: Mode<'_>,
    conflict: &mut Option<Conflict>,
    work: impl FnOnce(&mut Documents<'_>, &mut Context<'_>) -> R,
) -> R {
    let node = &*batch.env.thread.node;
    let mut cx = batch.engine.context(batch.env.thread, batch.env.now);
    match mode {
        Mode::AtOnce(_, held) => cx.hold_back(held),
        Mode::InSteps => cx.set_on_busy(batch.env.on_busy),
    }
    let has_capacity = |db, growth| indexes::has_capacity(node, db, growth);
    let mut documents = Documents::of_command(&node.engine, &cx, batch.session.db, &has_capacity);
    let outcome = work(&mut documents, &mut cx);
    *conflict = documents.take_conflict().or(cx.take_conflict());
    outcome
}

/// Fails if a job that began at this count of gate changes may have missed a slot.
fn check_slots(node: &Node, gate_changes: u64, now: Timestamp) -> Result<(), Halt> {
    let have_changed = node.engine.gate_changes() != gate_changes || node.pause.has_it_miss_slots(now);
    if have_changed { Err(Halt::Outdated) } else { Ok(()) }
}

/// Goes on with a survey or a sweep until it has answered the request.
fn step(
    batch: &mut Batch<'_>,
    search: &mut Search,
    Command { spec, .. }: Command<'_>,
    mode: Mode<'_>,
    timer: &Timer<'_>,
    conflict: &mut Option<Conflict>,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), Halt> {
    batch.debug_assert_admitted(spec);
    let (is_share, author) = (is_share(batch, mode), author(batch));
    let (thread, session, now) = (batch.env.thread, &*batch.session, batch.env.now);
    let (node, db) = (&*thread.node, session.db);
    let gate_changes = search.gate_changes;
    with_documents(batch, mode, conflict, |documents, cx| match &mut search.job {
        Job::Start | Job::Query(_) | Job::Remote(_) => Err(Halt::Yield),
        Job::Survey(survey, schema) => {
            let summary = survey.step(documents, timer)?;
            check_slots(node, gate_changes, now)?;
            if is_share {
                reply.bulk(&summary.encode());
            } else {
                summary.write(schema, reply);
            }
            Ok(())
        }
        Job::CheckEmpty(sweep) => {
            let refusal = || Error::Unsupported("SKIPINITIALSCAN with existing documents".to_owned());
            while sweep.step(documents, |_| Err(refusal().into()))? {
                timer.check()?;
            }
            check_slots(node, gate_changes, now)?;
            if !is_share {
                thread.tap.log_writes();
                indexes::apply(node, db, &Edit::create_empty(sweep.schema())?, author)?;
            }
            reply.ok();
            Ok(())
        }
        Job::Sweep(sweep) => {
            while sweep.step(documents, |key| delete(&node.engine, cx, db, key))? {
                timer.check()?;
            }
            check_slots(node, gate_changes, now)?;
            if !is_share {
                thread.tap.log_writes();
                // Another client may have dropped it meanwhile.
                let _ = indexes::apply(node, db, &Edit::drop_of(sweep.schema()), author);
            }
            reply.ok();
            Ok(())
        }
    })
}

fn delete(engine: &Engine, cx: &mut Context<'_>, db: usize, key: &[u8]) -> Result<(), Halt> {
    let (args, mut unused) = (OwnedArgs::from_iter([b"UNLINK", key]), Vec::new());
    let reply = &mut ReplyWriter::new(&mut unused, Protocol::Resp2);
    engine
        .execute(cx, db, DataCommand::Unlink, args.as_args(), Slot::of_key(key), reply)
        .map_err(|_| Halt::Reserved)?;
    Ok(())
}
