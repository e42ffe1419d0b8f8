//! The thread that owns this node's member of its shard, and performs what the machine says.
//!
//! The thread has a small runtime of its own with tasks that never run at the same time: the loop here, a task for each
//! conversation with a replica ([`serve`](super::serve)), and one for the link to the primary ([`link`](super::link)). They
//! share the [`Core`], which is borrowed between two awaits and never across one. While the thread sleeps, IO threads
//! borrow it ([`exchange`](super::exchange)).
//!
//! The machine is made anew when this node becomes another life, or comes into another shard. What the engine is (the data,
//! or a copy that only records change) follows its role: the change is made while nobody runs a command, and only then may
//! the gates of the shard's slots be opened (`Replication::is_ready`). A slow command can delay that change, so another thread
//! makes it. This one goes on renewing leases meanwhile, and the machine gets the next view late, which it must tolerate anyway.
//!
//! Invariants: outputs are performed in their order, before the next input; a replica's records are applied before they are
//! acknowledged, or are in line for it ([`applier`](super::applier)); a copy that a record does not fit ends the process, because nothing of it can be trusted and only a new
//! life says so to all.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_cluster::metadata::vote;
use nuthatch_cluster::replication::durability::Policy;
use nuthatch_cluster::replication::message::{Fenced, Message, Proposed};
use nuthatch_cluster::replication::timing::{Time, Timings};
use nuthatch_cluster::replication::{
    FailoverInput, Input, Member, Outcome, Output, Role, Settings, Standing,
};
use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::{Grant, GroupId, Outcome as Verdict, Shard, TopologyChange};
use nuthatch_engine::{Classes, Context, Engine, NoEffects, Rng, Seat, Stats};
use nuthatch_proto::ids::{ReplicationOffset, ShardId};
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::applier::Applier;
pub(super) use super::exchange::Shares;
use super::exchange::{Endpoints, Exchange};
use super::failover::{self, Failovers};
use super::link::Link;
use super::migration::{self, Migrations};
use super::pace::Pace;
use super::recovery::{self, Moves, Startup};
use super::report::report;
use super::serve::Conversation;
use super::switch;
use super::throttle::Throttle;
use super::ticks::{self, TICK, Ticks};
use crate::cluster::metadata::gates::Gates;
use crate::cluster::metadata::{Shared, View};
use crate::cluster::shard::reign::Rule;
use crate::cluster::shard::{Event, Report};
use crate::effects::Effects;
use crate::effects::log::retention::Retention;
use crate::sys::failpoints::Failpoints;
use crate::sys::memory::BUDGET;
use crate::sys::{allocator, clock, timer};
use crate::telemetry::stalls::{Detector, ThreadKind};

/// If a tick is so late, this thread did not run, or had something long to apply.
const MISSED: Duration = Duration::from_millis(90);

/// How many events are taken before the others have their turn.
const EVENTS_PER_TURN: usize = 64;

/// How many tasks run before the timers are looked at. Conversations can wake each other for as long as there is a log to send.
const TASKS_PER_TURN: u32 = 4;

/// Which member a machine is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    /// The founding group, so that the member and its data outlast a forced recovery.
    pub(super) group: GroupId,
    pub(super) shard: ShardId,
    pub(super) me: Grant,
}

/// What the tasks share.
pub(super) struct Core {
    pub(super) shared: Arc<Shared>,
    pub(super) engine: Arc<Engine>,
    pub(super) effects: Arc<Effects>,
    pub(super) gates: Arc<Mutex<Gates>>,
    pub(super) seat: Seat,
    /// For what comes to slots that nobody sees yet.
    pub(super) staging_seat: Seat,
    pub(super) applier: Applier,
    pub(super) member: Option<(Place, Member)>,
    /// The view that the machine was last told.
    pub(super) told: Option<Shard>,
    /// The engine holds a copy of some shard's data, or did.
    pub(super) copied: bool,
    pub(super) startup: Startup,
    pub(super) moves: Moves,
    /// When the primary was last heard, of a replica whose copy is whole.
    pub(super) whole_at: Option<u64>,
    pub(super) link: Option<Link>,
    pub(super) conversations: BTreeMap<Grant, Conversation>,
    pub(super) endpoints: Arc<Endpoints>,
    /// How fast slots are copied in them.
    pub(super) pace: Pace,
    pub(super) retention: Retention,
    pub(super) throttle: Throttle,
    /// Tells the conversations that there may be more to do.
    pub(super) stirred: watch::Sender<()>,
    /// The records of the append that is being taken, and where they begin.
    pub(super) records: (ReplicationOffset, Bytes),
    /// What the machine has just answered to a fence.
    fenced: Option<Fenced>,
    /// The metadata leader's part.
    pub(super) failovers: Failovers,
    pub(super) migrations: Migrations,
    /// Since when this primary has had neither in-sync replicas nor contact with the metadata group.
    isolated_since: Option<Time>,
    /// The metadata thread must hear that gates may be opened.
    pub(super) untold: bool,
    /// What the cluster has agreed on for writes.
    pub(super) policy: Policy,
    pub(super) ticks: Ticks,
    /// Ends the wait for a slow tick.
    pub(super) woken: Arc<Notify>,
    /// When the machines are to be told of the time next; none if a tick has just been passed over.
    tick_due: Option<Time>,
    stalls: Detector,
    /// Another thread prepares the engine for a role. The machine gets no view until [`Event::EnginePrepared`].
    pub(super) awaits_engine: bool,
    /// What an exchange has left for this thread to perform.
    out: Vec<Output>,
}

/// What it works on.
pub(crate) struct Held {
    pub(crate) engine: Arc<Engine>,
    pub(crate) effects: Arc<Effects>,
    /// The metadata thread's, but for slots that are about to leave.
    pub(crate) gates: Arc<Mutex<Gates>>,
    pub(crate) exchange: Arc<Exchange>,
}

/// Starts the thread.
pub(crate) fn start(
    shared: Arc<Shared>,
    held: Held,
    serve_port: impl Future<Output = ()> + Send + 'static,
    events: mpsc::Receiver<Event>,
) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("nuthatch-copies".to_owned()).spawn(move || {
        timer::align();
        let lender = Arc::clone(&held.exchange);
        let owner = Arc::clone(&held.exchange);
        let runtime = Builder::new_current_thread()
            .event_interval(TASKS_PER_TURN)
            .on_thread_park(move || {
                lender.pass_core();
                allocator::collect();
            })
            .on_thread_unpark(move || owner.pass_core())
            .on_thread_stop(allocator::before_thread_exit)
            .enable_all()
            .build_local(LocalOptions::default());
        let ended = runtime.and_then(|runtime| {
            runtime.block_on(async {
                tokio::spawn(serve_port);
                // A task of its own, so that a panic ends the node too, and not only what others see of it.
                tokio::task::spawn_local(run(shared, held, events)).await.map_err(io::Error::other)
            })
        });
        // A node that copies nothing and says so is better than one that seems to.
        if let Err(error) = ended {
            tracing::error!(%error, "Exiting: the replication thread failed");
            std::process::exit(1);
        }
    })
}

async fn run(shared: Arc<Shared>, held: Held, mut events: mpsc::Receiver<Event>) {
    let Held { engine, effects, gates, exchange } = held;
    let endpoints = Arc::clone(&exchange.endpoints);
    let mut views = shared.views.subscribe();
    let replication = Arc::clone(&shared.replication);
    let core = Core {
        seat: engine.seat(),
        staging_seat: engine.hidden_seat(),
        applier: Applier::new(&engine, &effects, &shared.pubsub),
        engine,
        effects: Arc::clone(&effects),
        gates,
        member: None,
        told: None,
        copied: false,
        retention: Retention::default(),
        throttle: Throttle::default(),
        startup: Startup::Loading,
        moves: Moves::default(),
        whole_at: None,
        link: None,
        conversations: BTreeMap::new(),
        endpoints,
        pace: Pace::default(),
        stirred: watch::Sender::new(()),
        records: Default::default(),
        fenced: None,
        failovers: Failovers::default(),
        migrations: Migrations::new(Failpoints::of_environment()),
        isolated_since: None,
        untold: false,
        policy: Policy::default(),
        ticks: Ticks::default(),
        woken: Arc::default(),
        tick_due: None,
        stalls: Detector::new(ThreadKind::Replication),
        awaits_engine: false,
        out: Vec::new(),
        shared,
    };
    let core = Shares::new(core);
    let (mut ticking, woken) = (pin!(sleep(Duration::ZERO)), Arc::clone(&core.borrow().woken));
    let mut syncs = effects.disk.subscribe();
    let caught_up = core.borrow().applier.caught_up();
    see(&core);
    loop {
        let mut is_busy = false;
        let is_loading = matches!(core.borrow().startup, Startup::Loading);
        let awaits_writes = core.borrow().awaits_writes();
        tokio::select! {
            biased;
            () = &mut ticking => ticking.as_mut().reset(tick(&core)),
            () = woken.notified() => {
                let due = ticking.deadline().min(Instant::now() + TICK);
                ticking.as_mut().reset(due);
            }
            changed = views.changed() => match changed {
                Ok(()) => see(&core),
                Err(_) => return,
            },
            () = effects.log.grown(), if awaits_writes => ticking.as_mut().reset(tick(&core)),
            copy = effects.disk.loaded(), if is_loading => {
                core.borrow_mut().startup = Startup::Loaded(copy);
                see(&core);
            }
            _ = syncs.changed() => recovery::note_disk(&core),
            () = caught_up.notified() => core.borrow_mut().acknowledge_applied(),
            // The last files must have every record that was acknowledged.
            () = replication.stopped() => return core.borrow().applier.settle(),
            event = events.recv() => {
                let Some(event) = event else { return };
                let mut next = Some(event);
                for _ in 0..EVENTS_PER_TURN {
                    match next {
                        Some(event) => hear(&core, event),
                        None => break,
                    }
                    next = events.try_recv().ok();
                }
                if let Some(event) = next {
                    hear(&core, event);
                    is_busy = true;
                }
            }
            // IO threads can keep this ready for as long as they write, and timers fire only when the loop yields.
            () = replication.reign.hurried() => is_busy = true,
        }
        settle(&core);
        if is_busy {
            // The conversations are tasks of the same thread.
            tokio::task::yield_now().await;
        }
    }
}

pub(super) fn now() -> Time {
    Time(clock::lease())
}

/// One step of the machine.
pub(super) fn step(core: &Shares, input: Input) {
    if !ticks::is_routine(&input) {
        core.borrow_mut().note_activity();
    }
    drive(core, |member, out| member.step(now(), input, out));
}

/// Calls the machine and performs its outputs.
pub(super) fn drive(core: &Shares, step: impl FnOnce(&mut Member, &mut Vec<Output>)) {
    perform_pending(core);
    core.borrow_mut().step_with(step);
    perform_pending(core);
}

fn perform_pending(core: &Shares) {
    if !core.borrow().out.is_empty() {
        let mut out = std::mem::take(&mut core.borrow_mut().out);
        perform(core, &mut out);
        core.borrow_mut().out = out;
    }
}

fn perform(core: &Shares, out: &mut Vec<Output>) {
    for output in out.drain(..) {
        match output {
            Output::Send { to, message: Message::Hello(hello) } => Link::dial(core, to, hello),
            Output::Send { message: Message::Ack(ack), .. } => core.borrow_mut().acknowledge(&ack),
            Output::Send { to, message: Message::Sync(sync) } => core.borrow_mut().answer(to, &sync),
            // The conversations send them, with their records.
            Output::Send { message: Message::Append(_), .. } => {}
            Output::Ping { to, session } => core.borrow_mut().ping(to, session),
            Output::Stream { to, session, from } => Conversation::stream(core, to, session, from),
            Output::Serve { to, session } => Conversation::serve(core, to, session),
            Output::Copy { session, kind } => core.borrow_mut().begin_copy(session, kind),
            Output::Apply { start, end } => core.borrow_mut().apply(start, end),
            Output::Clear => core.borrow_mut().clear(),
            Output::Became(role) => core.borrow_mut().become_(role),
            Output::Propose(proposed) => propose(core, proposed),
            Output::Committed(_) | Output::Released(_) => {}
            Output::Label(label) => core.borrow().store_label(&label),
            Output::Pause => switch::make_way(core),
            Output::Resume => {
                let core = &mut *core.borrow_mut();
                // Whoever goes on looks at the lease, and what was promised before the switch counts no more.
                core.rule();
                core.go_on();
            }
            Output::Suspect(suspect) => {
                let core = core.borrow();
                if let Some((place, _)) = &core.member {
                    tracing::debug!(silence_ms = suspect.silence_ms, "The primary is not responding");
                    let told = failover::suspect(Arc::clone(&core.shared), place.shard, suspect);
                    core.shared.runtime.spawn(told);
                }
            }
            Output::Fenced(fenced) => core.borrow_mut().fenced = Some(fenced),
        }
    }
}

fn hear(core: &Shares, event: Event) {
    perform_pending(core);
    if !matches!(event, Event::Heard(_) | Event::Answered) {
        core.borrow_mut().note_activity();
    }
    match event {
        Event::Greeted { group, shard, hello, line } => {
            let ours = core.borrow().member.as_ref().map(|(place, _)| (place.group, place.shard));
            if ours == Some((group, shard)) {
                core.borrow_mut().greet(hello.member, hello.session, line);
                step(core, Input::Message(Message::Hello(hello)));
                core.borrow_mut().end_if_idle();
            }
        }
        Event::Decided(number, outcome) => step(core, Input::Decided { number, outcome }),
        Event::Fence(shard, fence, answer) => {
            core.borrow_mut().fenced = None;
            if core.borrow().member.as_ref().is_some_and(|(place, _)| place.shard == shard) {
                step(core, Input::Fence(fence));
            }
            let fenced = core.borrow_mut().fenced.take().filter(|fenced| fenced.epoch == fence.epoch);
            let _ = answer.send(fenced.map(|fenced| fenced.answer));
        }
        Event::Fenced(shard, fenced) => failover::step(core, shard, FailoverInput::Fenced(fenced)),
        Event::Suspected(shard, suspect) => failover::suspected(core, shard, suspect),
        Event::Heard(node) => failover::heard(core, node),
        Event::Answered => step(core, Input::Answered),
        Event::PromotionDecided(shard, number, outcome) => {
            failover::step(core, shard, FailoverInput::Decided { number, outcome });
        }
        Event::HandOver(shard, to, answer) => switch::hand_over(core, shard, to, answer),
        Event::Order(shard, to) => failover::step(core, shard, FailoverInput::Order { to: Some(to) }),
        Event::Arriving { greeting, frames, out } => {
            migration::incoming::greeted(core, &greeting, frames, out)
        }
        Event::EnginePrepared => {
            core.borrow_mut().awaits_engine = false;
            see(core);
        }
        Event::Inspect(answer) => _ = answer.send(core.borrow().held_log()),
        Event::Leave(answer) => {
            let _ = answer.send(switch::begin_to_leave(core));
        }
    }
}

/// Tells the machine where the log ends.
pub(super) fn grown(core: &Shares) {
    let (backlog_start, end) = core.borrow().effects.log.span();
    step(core, Input::Log { end, backlog_start });
    core.borrow().stirred.send_replace(());
}

/// Returns the time of the next one.
fn tick(core: &Shares) -> Instant {
    // Whatever was appended is in the machine's log before it looks at the time.
    grown(core);
    if core.borrow().poll_watched_links() {
        settle(core);
    }
    crate::sys::allocator::collect();
    // What came while this thread did something else is heard first, or those who said it would be taken to be silent.
    let (began, due) = (now(), core.borrow_mut().tick_due.take());
    let late = Duration::from_millis(due.map_or(0, |due| began.since(due)));
    core.borrow_mut().stalls.check(late);
    if late >= MISSED {
        core.borrow_mut().ticks.note_stall(began);
        return Instant::now() + TICK;
    }
    {
        let core = &mut *core.borrow_mut();
        core.miss_the_silent();
        core.note_stalled();
        core.sync_leftovers();
        core.tend_snapshots();
        core.trim_backlog();
    }
    if !core.borrow().is_in_grace(began) {
        let pending = core.borrow().link.as_ref().and_then(Link::pending_handshake);
        drive(core, |member, out| {
            let now = now();
            if let Some(session) = pending {
                member.await_handshake(now, session);
            }
            member.step(now, Input::Tick, out);
        });
    }
    failover::tick(core);
    migration::tick(core);
    let core = &mut *core.borrow_mut();
    let next = core.next_tick();
    let period = next.duration_since(Instant::now());
    core.tick_due = Some(began.after(u64::try_from(period.as_millis()).unwrap_or(u64::MAX)));
    next
}

/// Takes the newest topology in.
fn see(core: &Shares) {
    perform_pending(core);
    let view = core.borrow().shared.view();
    if view.leads {
        core.borrow_mut().note_activity();
    }
    failover::see(core, &view);
    agree(core, &view);
    if matches!(core.borrow().startup, Startup::Loading) {
        return;
    }
    let next = place_in(&view);
    if !core.borrow_mut().prepare_for(next.as_ref()) {
        return;
    }
    let Some((place, shard)) = next else {
        core.borrow_mut().withdraw();
        return;
    };
    core.borrow_mut().set_capacity();
    if core.borrow().member.as_ref().is_none_or(|(known, _)| *known != place) {
        let mut out = {
            let core = &mut *core.borrow_mut();
            core.withdraw();
            let mut out = std::mem::take(&mut core.out);
            let copy = core.take_disk_copy(&shard);
            if shard.primary != place.me {
                core.become_(Role::Replica);
            }
            // The previous process may have promised more than the current timeout.
            let timings = view.topology.longest_timings(view.me);
            let settings = Settings { timings, min_insync: core.policy.min_insync, ..Settings::default() };
            let mut member = Member::new(now(), place.me, settings, shard.clone(), copy, &mut out);
            member.set_timings(view.topology.timings());
            core.member = Some((place, member));
            core.note_activity();
            out
        };
        perform(core, &mut out);
        core.borrow_mut().out = out;
        recovery::note_disk(core);
        grown(core);
    } else if core.borrow().told.as_ref() != Some(&shard) {
        if shard.primary != place.me {
            // What was written until now is in the machine's log before it hears that it follows, and nothing comes after it.
            grown(core);
        }
        if core.borrow().member.as_ref().is_some_and(|(_, member)| member.hands_over_in(&shard)) {
            core.borrow().shared.replication.reign.note_handover();
        }
        step(core, Input::View(shard.clone()));
    }
    {
        let mut core = core.borrow_mut();
        core.store_gained_slots(&shard);
        core.note_moves(&view.topology, shard.id);
        core.migrations.owns_log &= shard.replicas.is_empty();
        if shard.primary == place.me && !shard.replicas.is_empty() {
            core.effects.keep_log(true);
        }
        if let Some((_, member)) = &mut core.member {
            member.set_priorities(view.topology.priorities(&shard));
        }
        core.told = Some(shard);
    }
    migration::see(core, &view);
}

/// Takes over what the cluster has agreed on for writes.
fn agree(core: &Shares, view: &View) {
    if let Some((_, member)) = &mut core.borrow_mut().member {
        member.set_timings(view.topology.timings());
    }
    let policy = core.borrow().shared.views.rules().policy.agreed(&view.topology);
    let before = std::mem::replace(&mut core.borrow_mut().policy, policy);
    if before.min_insync != policy.min_insync {
        step(core, Input::MinInsync(policy.min_insync));
    }
    let core = &mut *core.borrow_mut();
    core.rule();
    core.shared.replication.agreed.send_replace(view.topology.applied());
}

/// This node's member in that view.
fn place_in(view: &View) -> Option<(Place, Shard)> {
    let me = view.standing.grant()?;
    let shard = view.topology.shard_of(view.me)?;
    Some((Place { group: view.topology.origin(), shard: shard.id, me }, shard.clone()))
}

/// Has the metadata group decide a change of the in-sync set.
fn propose(core: &Shares, proposed: Proposed) {
    let core = &mut *core.borrow_mut();
    // Whoever is about to join has a say in the lease from now on.
    core.rule();
    let Some((place, _)) = &core.member else { return };
    let (shared, shard) = (Arc::clone(&core.shared), place.shard);
    core.shared.runtime.spawn(async move {
        let Proposed { number, change } = proposed;
        let change = TopologyChange::of_shard(shard, change);
        if vote::holds_back(&shared.view().topology, &change) {
            return shared.replication.tell(Event::Decided(number, Outcome::Refused)).await;
        }
        let handover = switch::record(&shared.view().topology, &change);
        let outcome =
            outcome_of(shared.proposer.decide_changes([change].into_iter().chain(handover).collect()).await);
        shared.replication.tell(Event::Decided(number, outcome)).await;
    });
}

/// What the group's word is to the machines.
pub(super) fn outcome_of(verdict: Verdict) -> Outcome {
    match verdict {
        Verdict::Applied(_) => Outcome::Applied,
        Verdict::Rejected { error, .. } => {
            tracing::debug!(%error, "A shard change was rejected");
            Outcome::Refused
        }
    }
}

/// Ends a turn in which something happened.
pub(super) fn settle(core: &Shares) {
    loop {
        perform_pending(core);
        if core.borrow_mut().exchange() {
            return;
        }
    }
}

impl Core {
    /// Calls the machine, and keeps the outputs that the replication thread has to perform.
    pub(super) fn step_with(&mut self, step: impl FnOnce(&mut Member, &mut Vec<Output>)) {
        let Some((_, member)) = &mut self.member else { return };
        step(member, &mut self.out);
        // `publish` tells those who wait, once for all that happened.
        self.out.retain(|output| !matches!(output, Output::Committed(_) | Output::Released(_)));
        if member.wants_sync() {
            self.effects.disk.request_sync();
        }
    }

    /// Whether outputs wait for the replication thread. The machine gets no input until then.
    pub(super) fn has_outputs(&self) -> bool {
        !self.out.is_empty()
    }

    /// Says how things stand: to those who look, to the metadata thread, and last to those who are woken by it.
    pub(super) fn publish(&mut self) {
        self.throttle_writers();
        // First, because whoever is let in goes by it.
        self.rule();
        report(self);
        self.shared.replication.reported.notify_waiters();
        self.publish_links();
        self.check_rest();
    }

    pub(super) fn timings(&self) -> Timings {
        self.member.as_ref().map(|(_, member)| *member.timings()).unwrap_or_default()
    }

    /// Until when a primary without in-sync replicas may serve. Nobody fences it, but a cache's other replica takes over once
    /// the group has declared it failed.
    fn lone_lease(&mut self) -> Time {
        let is_alone = self.member.as_ref().is_some_and(|(_, member)| {
            let shard = member.shard();
            member.role() == Role::Primary && shard.isr.len() == 1 && !shard.replicas.is_empty()
        });
        let is_isolated = is_alone && {
            let view = self.shared.view();
            view.topology.continues_from_recent_copies()
                && self.shared.raft.contact(&view) == MetadataContact::Lost
        };
        self.isolated_since = is_isolated.then(|| self.isolated_since.unwrap_or_else(now));
        self.isolated_since.map_or(Time::NEVER, |since| {
            let timeout = self.shared.views.rules().node_timeout / 2;
            since.after(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX))
        })
    }

    /// Says how this node stands as a primary, to the threads that run commands.
    fn rule(&mut self) {
        let lone_until = self.lone_lease();
        let member = self.member.as_ref();
        let rules = self.shared.views.rules();
        let rule = member.and_then(|(place, member)| {
            let has_replicas = self.effects.is_logged() && !self.migrations.owns_log;
            let history = member.shard().history;
            member.standing().map(|standing| Rule {
                shard: place.shard,
                history,
                backlog: BUDGET.backlog_size(rules.backlog).history,
                standing: Standing {
                    lease_until: standing.lease_until.min(lone_until),
                    async_until: standing.async_until.min(lone_until),
                    ..standing
                },
                sent: self.sent_to_readers(),
                has_replicas,
            })
        });
        let serves_on = rules.writes_when_cut_off;
        self.shared.replication.reign.publish(rule, self.policy, serves_on, now());
    }

    /// Whether the machine can take that place without a wait. If not, another thread does the waiting.
    fn prepare_for(&mut self, next: Option<&(Place, Shard)>) -> bool {
        if self.awaits_engine {
            return false;
        }
        let role =
            |place: &Place, shard: &Shard| (*place, (shard.primary == place.me).then_some(shard.epoch));
        let current = self.member.as_ref().map(|(place, member)| role(place, member.shard()));
        if current != next.map(|(place, shard)| role(place, shard)) && self.applier.is_behind() {
            // The former primary must not keep the queue filled.
            self.link = None;
            let settled = self.applier.settled();
            self.prepare_engine(|_| settled());
        } else if next.is_some_and(|(place, shard)| shard.primary != place.me) && !self.engine.is_passive() {
            self.prepare_engine(|engine| engine.stand_still(|| engine.set_passive(true)));
        }
        !self.awaits_engine
    }

    fn prepare_engine(&mut self, work: impl FnOnce(&Engine) + Send + 'static) {
        debug_assert!(!self.awaits_engine, "the engine changes its role in the order of the views");
        self.awaits_engine = true;
        let engine = Arc::clone(&self.engine);
        let replication = Arc::clone(&self.shared.replication);
        let done = spawn_blocking(move || work(&engine));
        tokio::spawn(async move {
            // An error means that the node is stopping.
            if done.await.is_ok() {
                replication.tell(Event::EnginePrepared).await;
            }
        });
    }

    /// This node is no member of any shard, or of another one.
    fn withdraw(&mut self) {
        self.applier.settle();
        self.go_on();
        self.member = None;
        self.told = None;
        self.effects.clock.forget();
        self.link = None;
        self.conversations.clear();
        self.migrations.withdraw();
        // What it goes on with is no copy of the next shard before that was copied.
        self.whole_at = None;
        self.shared.replication.readable_until.store(0, Ordering::Relaxed);
        self.shared.replication.alignment.forget();
        self.shared.replication.freshness.set_label(None);
        self.shared.replication.set_ready(None);
        *self.shared.replication.report.lock() = Report::default();
    }

    fn become_(&mut self, role: Role) {
        // What is confirmed, or was said to be here when this node was fenced, is in the data before anybody sees it.
        self.applier.settle();
        self.shared.pubsub.is_replica.store(role == Role::Replica, Ordering::Relaxed);
        match role {
            Role::Primary => {
                self.link = None;
                // Who has always been alone keeps none before the first replica comes.
                self.effects.keep_log(self.copied);
                if self.engine.is_passive() {
                    self.prepare_engine(|engine| engine.stand_still(|| engine.set_passive(false)));
                }
            }
            Role::Replica => {
                self.conversations.clear();
                self.effects.log.set_event_classes(Classes::empty());
                self.copied = true;
                debug_assert!(self.engine.is_passive(), "writes end before a node follows another");
                // A copy has a log for its own kind, and no stream.
                self.effects.feed.dismiss();
                self.effects.keep_log(false);
            }
        }
        self.go_on();
    }

    /// The shard begins from nothing.
    fn clear(&mut self) {
        self.applier.settle();
        self.effects.disk.begin_resync();
        self.shared.replication.freshness.set_acknowledged(ReplicationOffset(0));
        self.effects.log.restart(ReplicationOffset(0));
        self.effects.log.clear_checkpoints();
        if std::mem::take(&mut self.copied) {
            let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
            let mut cx = Context::new(self.effects.clock.now(), &NoEffects, &mut stats, &mut rng);
            for slot in Slot::all() {
                let _turn = self.seat.turn();
                self.engine.clear_slot(&mut cx, slot);
            }
        }
    }

    /// Applies records of the append that is being taken.
    fn apply(&mut self, start: ReplicationOffset, end: ReplicationOffset) {
        let (from, records) = &self.records;
        let at = |offset: ReplicationOffset| {
            usize::try_from(offset.0.saturating_sub(from.0)).unwrap_or(usize::MAX)
        };
        let records = records.get(at(start)..at(end)).map(|part| records.slice_ref(part)).unwrap_or_default();
        self.effects.log.pin(self.uncommitted_from());
        self.applier.apply(start, records);
        self.align();
    }

    pub(super) fn align(&self) {
        if let Some((place, member)) = &self.member {
            self.shared.replication.alignment.note(place.me, member.shard(), self.applier.is_behind());
            self.advance_freshness();
        }
    }
}

/// Ends the process: its copy is none.
pub(super) fn give_up(effects: &Effects, why: &str) -> ! {
    // Otherwise the next start would resume from the same data.
    effects.disk.set_aside();
    tracing::error!(reason = %why, "Exiting: this replica diverged from its primary. Restart it to resync");
    std::process::exit(1);
}
