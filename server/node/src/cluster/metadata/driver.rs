//! The metadata thread: the one owner of this node's part in the metadata group, and the one writer of its topology.
//!
//! The loop, always in this order: take events and ticks into the machine; then, round by round, send what promises
//! nothing, make the batch durable, finish the round, publish the topology with its gates, send what relies on the
//! disk, answer who waits. Nothing is sent, published or answered on the strength of what is not on the disk.
//!
//! What it is not: it holds no conversation with other nodes (`propose`, `join`, `follow` do) and takes no decision about
//! the cluster (the machine and the topology do).
//!
//! Invariants: a failed write ends the process, because the disk cannot be asked what it has; a panic of the Raft library
//! aborts it, because its memory is not to be trusted; heartbeats are read before other events and before any
//! timeout ([`ticker`]).

mod divergence;
mod rebuild;
mod ticker;

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Instant;

use nuthatch_cluster::metadata::{self, Machine, MetadataConfig, Persisted, ProposeError};
use nuthatch_cluster::routing::{Served, Standing};
use nuthatch_cluster::topology::{
    Address, GroupId, Joiner, Migration, Node, Outcome, ProcessId, Proposal, ProposalId, RaftId, Rejected,
    Role, Shard, SlotRange, Topology, property,
};
use nuthatch_proto::ids::LogIndex;
use nuthatch_proto::rpc::{RaftMessage, RaftMessageKind};
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::Receiver;
use tokio::sync::oneshot;

use super::gates::Gates;
use super::heartbeats::Heartbeats;
use super::raft_log::{NodeIdentity, RaftLog, RaftLogError, Stored};
use super::{Event, NotTaken, Shared, View, transitions};
use super::{identity, import_marks};
use crate::clients::pause::Switch;
use crate::sys::allocator::exempt_growth;
use crate::sys::clock;
use crate::sys::memory::Exempt;
use crate::sys::panics::caught;
use crate::transport::outbox::Outbox;
use crate::transport::peers::PeerAddress;

/// How many events are taken before the machine's rounds are run.
const EVENTS_PER_TURN: usize = 128;

type Answer = oneshot::Sender<Result<Outcome, NotTaken>>;

/// Why the thread cannot go on. The process must end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fatal {
    /// The disk.
    #[error(transparent)]
    Disk(#[from] RaftLogError),
    /// What the disk holds is no start for a machine.
    #[error(transparent)]
    Start(#[from] metadata::StartError),
    /// The log has an entry of a later release.
    #[error(transparent)]
    Halted(#[from] metadata::Halt),
    /// The system gives no random numbers.
    #[error("cannot get random numbers from the system")]
    Entropy(#[from] std::io::Error),
}

/// The state of the thread.
pub(crate) struct Driver {
    pub(crate) shared: Arc<Shared>,
    pub(crate) log: RaftLog,
    pub(crate) identity: NodeIdentity,
    pub(crate) process: ProcessId,
    pub(crate) machine: Machine,
    /// The newest topology that another node sent; it counts while it is ahead of the machine's.
    pub(crate) followed: Option<Arc<Topology>>,
    /// The address of the group that the node is about to join.
    pub(crate) pending_join: Option<String>,
    pub(crate) outbox: Outbox,
    pub(crate) heartbeats: Heartbeats,
    /// The replication thread waits to hear that a majority answers this leader.
    pub(crate) confirms_majority: bool,
    /// The thread that replicates shuts those of slots that are about to leave.
    pub(crate) gates: Arc<Mutex<Gates>>,
    pub(crate) waiting: HashMap<ProposalId, Vec<Answer>>,
    pub(crate) reservation: Option<rebuild::Reservation>,
    /// A rollback of the log has been logged, and its repair has not.
    pub(crate) lost_entries: bool,
    /// The last topology whose loss by the group has been reported.
    pub(crate) reported_rollback: Option<(GroupId, LogIndex)>,
    /// The log has limits of its own, and must not evict keys.
    pub(crate) log_memory: Exempt,
}

/// The machine that goes on from what the disk held, and the topology that was followed beside it.
///
/// All that is known to be agreed is applied: the node tells the group of itself by what it reads there first. What the machine
/// would send is lost; it will say it again.
pub(crate) fn restore(log: &RaftLog, stored: Stored) -> Result<(Machine, Option<Arc<Topology>>), Fatal> {
    let followed = stored.followed.map(Arc::new);
    let mut machine = Machine::new(stored.machine, MetadataConfig::default())?;
    while let Some(ready) = machine.ready() {
        log.write(&ready.persist)?;
        let _ = machine.persisted(ready.after);
    }
    if let Some(halt) = machine.halt() {
        return Err(halt.clone().into());
    }
    if let Some(topology) = newest(&machine, followed.as_ref()) {
        log.raise_format(topology.version())?;
    }
    Ok((machine, followed))
}

/// The newer of what the machine applied and what another node sent.
pub(crate) fn newest(machine: &Machine, followed: Option<&Arc<Topology>>) -> Option<Arc<Topology>> {
    let applied = machine.topology();
    applied.into_iter().chain(followed).max_by_key(|topology| topology.applied()).map(Arc::clone)
}

impl Driver {
    /// Runs until it is told to stop. Ends the process if it cannot go on.
    pub(crate) fn run(mut self, runtime: &Runtime, mut events: Receiver<Event>) {
        match caught(|| runtime.block_on(self.turns(&mut events))) {
            Ok(Ok(())) => {}
            Ok(Err(fatal)) => {
                tracing::error!(error = %chain(&fatal), "Exiting: cannot update the cluster metadata");
                std::process::exit(1);
            }
            Err(_) => {
                tracing::error!("Aborting: the Raft thread panicked. Restart the node to recover from disk");
                std::process::abort();
            }
        }
    }

    /// The runtime has no other task, so this may block on the disk.
    async fn turns(&mut self, queue: &mut Receiver<Event>) -> Result<(), Fatal> {
        let mut ticker = ticker::Ticker::new(clock::monotonic());
        let mut checkpoint = rebuild::Checkpoint::default();
        loop {
            self.rounds()?;
            self.publish(false);
            if self.machine.take_majority() && std::mem::take(&mut self.confirms_majority) {
                self.shared.replication.answered();
            }
            let save_at = if self.shared.is_proxy_only {
                None
            } else {
                checkpoint.update(&self.log, &self.shared.view())?
            };
            let tick_at = ticker.plan(self.machine.ticks_until_due(), self.machine.is_leader());
            let (heartbeats, events) =
                self.receive(queue, save_at.map_or(tick_at, |at| at.min(tick_at))).await;
            let (before, after) = ticker.advance(clock::monotonic());
            (0..before).for_each(|_| self.machine.tick());
            self.shared.raft.messages_received.fetch_add(heartbeats.len() as u64, Ordering::Relaxed);
            self.step(heartbeats);
            for event in events {
                if matches!(event, Event::Stop) {
                    return Ok(());
                }
                if !matches!(event, Event::HeardFrom(_)) {
                    ticker.note_activity();
                }
                self.handle(event)?;
            }
            (0..after).for_each(|_| self.machine.tick());
            self.waiting.retain(|_, answers| {
                answers.retain(|answer| !answer.is_closed());
                !answers.is_empty()
            });
        }
    }

    /// Waits for heartbeats, events or the deadline.
    async fn receive(
        &mut self,
        queue: &mut Receiver<Event>,
        deadline: Instant,
    ) -> (Vec<RaftMessage>, Vec<Event>) {
        if !queue.is_empty() || deadline <= clock::monotonic() {
            // The runtime looks at sockets only when its task yields.
            tokio::task::yield_now().await;
        }
        let (mut heartbeats, mut events) = (Vec::new(), Vec::new());
        let mut timer = pin!(tokio::time::sleep_until(deadline.into()));
        poll_fn(|cx| {
            self.heartbeats.poll(cx, &mut heartbeats);
            // `shared` holds a sender, so the queue never closes.
            let has_events = queue.poll_recv_many(cx, &mut events, EVENTS_PER_TURN).is_ready();
            if has_events || !heartbeats.is_empty() { Poll::Ready(()) } else { timer.as_mut().poll(cx) }
        })
        .await;
        (heartbeats, events)
    }

    fn step(&mut self, messages: Vec<RaftMessage>) {
        if self.reserved_by().is_some() {
            return;
        }
        for message in messages {
            if let Err(error) = self.machine.step(message) {
                tracing::debug!(error = %chain(&error), "Dropped a Raft message");
            }
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), Fatal> {
        match event {
            Event::Followed(_) if self.reserved_by().is_some() => {}
            Event::Raft { messages, bytes, .. } => {
                self.shared.raft.forget_bytes(bytes);
                self.step(messages);
            }
            Event::HeartbeatLink(member, link) => self.heartbeats.insert(member, *link),
            Event::ConfirmMajority => {
                self.confirms_majority = true;
                self.machine.ping();
            }
            Event::Unreachable(member) => {
                // Heartbeats must not keep a leader in office that cannot replicate.
                self.heartbeats.close(member);
                self.machine.report_unreachable(member);
            }
            Event::SnapshotSent(member, arrived) => self.machine.report_snapshot(member, arrived),
            Event::HeardFrom(member) => self.machine.heard_from(member),
            Event::Propose(group, proposal, answer) => self.propose(group, &proposal, answer),
            Event::Followed(topology) => self.follow(*topology)?,
            Event::LeaderTopology(term, topology) => self.compare_with_leader(term, &topology)?,
            Event::BeginJoin(target, address, answer) => {
                let _ = answer.send(self.begin_join(&target, address)?);
            }
            Event::AbandonJoin(done) => {
                self.set_pending_join(None)?;
                let _ = done.send(());
            }
            Event::Joined(topology, done) => {
                if self.pending_join.is_some() {
                    self.change_group(&topology)?;
                }
                let _ = done.send(());
            }
            Event::Adopt(topology, done) => {
                self.adopt(*topology)?;
                let _ = done.send(());
            }
            Event::Hold(slot, answer) => {
                let empty = self.gates.lock().hold(slot);
                let _ = answer.send(empty);
            }
            Event::Release(slot, done) => {
                self.gates.lock().release(slot);
                let view = self.shared.view();
                self.gates.lock().open_gained(&view.topology, &view.standing);
                let _ = done.send(());
            }
            Event::Reset(hard, done) => {
                self.begin_anew(hard)?;
                let _ = done.send(());
            }
            Event::Reserve(coordinator, answer) => _ = answer.send(self.reserve(coordinator)?),
            Event::Rebuild(topology, answer) => _ = answer.send(self.found_rebuilt(&topology)?),
            Event::Recovered(topology) => self.follow_rebuilt(&topology)?,
            Event::TooNew(halt) => return Err(halt.into()),
            // The view that is published next goes by them.
            Event::RulesChanged => {}
            Event::PartTaken => {
                let view = self.shared.view();
                self.gates.lock().open_gained(&view.topology, &view.standing);
                self.let_in(&view.topology, &view.standing);
            }
            Event::GiveUpLead => self.give_up_lead(),
            // `turns` has looked for it.
            Event::Stop => {}
        }
        Ok(())
    }

    fn propose(&mut self, group: GroupId, proposal: &Proposal, answer: Answer) {
        let refusal = match () {
            () if self.machine.status().group != group => Some(NotTaken::NotLeader),
            () if self.pending_join.is_some() => Some(NotTaken::Joining),
            () => match self.machine.propose(proposal) {
                Ok(()) => None,
                Err(ProposeError::NotLeader { .. }) => Some(NotTaken::NotLeader),
                Err(ProposeError::TooLong) => {
                    let error = Rejected::TooLarge.to_string();
                    _ = answer.send(Ok(Outcome::Rejected { index: LogIndex(0), error }));
                    return;
                }
                Err(ProposeError::Busy) => Some(NotTaken::Full),
            },
        };
        match refusal {
            None => self.waiting.entry(proposal.id).or_default().push(answer),
            Some(refusal) => _ = answer.send(Err(refusal)),
        }
    }

    /// Runs the machine until it has nothing more to do.
    fn rounds(&mut self) -> Result<(), Fatal> {
        // A round holds several copies of what it writes.
        let _copies = exempt_growth();
        while let Some(ready) = self.machine.ready() {
            self.send(ready.messages);
            self.log.write(&ready.persist)?;
            let Persisted { messages, topology, events } = self.machine.persisted(ready.after);
            if !ready.persist.is_empty() || topology.is_some() {
                self.log_memory.resize(self.machine.log_memory());
            }
            if let Some(topology) = topology {
                self.check_lineage(&topology);
                self.persist_before_use(&topology)?;
                self.publish(false);
            }
            self.send(messages);
            for event in events {
                self.answer(event);
            }
        }
        self.log_rollback();
        self.machine.halt().map_or(Ok(()), |halt| Err(halt.clone().into()))
    }

    /// Stores what a restart must not undo: a higher version, which locks older releases out, and changed users, libraries,
    /// search indexes or shared options.
    fn persist_before_use(&self, topology: &Topology) -> Result<(), Fatal> {
        let version = topology.version();
        if version > self.shared.view().topology.version() {
            self.log.raise_format(version)?;
            tracing::info!(%version, "Cluster version raised; older releases can no longer run in this cluster");
        }
        let current = &self.shared.view().topology;
        let has_changed = topology.users() != current.users()
            || topology.libraries().revision != current.libraries().revision
            || property::search_indexes(topology).ne(property::search_indexes(current))
            || property::shared_options(topology).ne(property::shared_options(current));
        if topology.applied() > current.applied() && has_changed {
            self.log.set_followed(topology)?;
        }
        Ok(())
    }

    fn log_rollback(&mut self) {
        let lost = self.machine.lost_entries();
        match (std::mem::replace(&mut self.lost_entries, lost.is_some()), lost) {
            (false, Some(index)) => tracing::warn!(
                %index,
                "The metadata file lacks entries that this node had confirmed, as after a restore from backup. Fetching \
                 them from the leader"
            ),
            (true, None) => tracing::info!("The metadata log has caught up"),
            (false, None) | (true, Some(_)) => {}
        }
    }

    fn send(&mut self, messages: Vec<RaftMessage>) {
        let mut pinged = Vec::new();
        for message in messages {
            // Ticks that run together repeat their heartbeats.
            if message.kind() == RaftMessageKind::Heartbeat {
                if pinged.contains(&message) {
                    continue;
                }
                pinged.push(message.clone());
            }
            self.shared.raft.messages_sent.fetch_add(1, Ordering::Relaxed);
            if let Some(message) = self.heartbeats.send(&self.shared, message) {
                self.outbox.send(message);
            }
        }
    }

    fn answer(&mut self, event: metadata::Event) {
        let (id, outcome) = match event {
            metadata::Event::Applied { id, outcome } => (id, Ok(outcome)),
            metadata::Event::Lost(id) => (id, Err(NotTaken::NotLeader)),
            // Nobody reads through the group yet: what is asked is answered from the applied topology.
            metadata::Event::ReadReady { .. } | metadata::Event::ReadLost(_) => return,
        };
        for answer in self.waiting.remove(&id).unwrap_or_default() {
            // Who stopped waiting needs no answer.
            let _ = answer.send(outcome.clone());
        }
    }

    /// Publishes a view if there is news, with the gates around it.
    fn publish(&mut self, always: bool) {
        let before = self.shared.view();
        let status = self.machine.status();
        let topology = newest(&self.machine, self.followed.as_ref());
        let topology = topology.unwrap_or_else(|| Arc::clone(&before.topology));
        self.followed.take_if(|followed| followed.applied() < topology.applied());
        let leads = self.machine.is_leader();
        let joining = self.pending_join.is_some();
        let same_topology = Arc::ptr_eq(&topology, &before.topology);
        let me = self.identity.node;
        let full_coverage = self.shared.views.rules().require_full_coverage;
        let standing = Standing::new(&topology, me, self.process, full_coverage);
        if !always
            && same_topology
            && before.standing == standing
            && (before.leader, before.term, before.leads, before.part, before.joining)
                == (status.leader, status.term, leads, status.role, joining)
        {
            return;
        }
        let leaderless_since = before.leaderless_since.or_else(|| Some(clock::monotonic()));
        let served = match same_topology && before.standing == standing {
            true => Arc::clone(&before.served),
            false => Arc::new(Served::new(&topology, &standing)),
        };
        let view = View {
            me,
            storage: self.identity.storage,
            process: self.process,
            topology: Arc::clone(&topology),
            standing,
            served,
            trail: self.machine.trail().clone(),
            leader: status.leader,
            term: status.term,
            leaderless_since: leaderless_since.filter(|_| status.leader.is_none()),
            silent_leader: self.machine.silent_leader(),
            leads,
            part: status.role,
            joining,
            has_part: import_marks::has_part(&topology, me),
            replication: Arc::clone(&self.shared.replication),
        };
        if before.applies_log() && view.is_watcher() {
            // Bridges the time until its stream of topologies begins.
            self.shared.raft.note_leader_alive();
        }
        let gates_concerned = always || !same_topology;
        if gates_concerned {
            // Whoever came between the shutting and the news would be told to try again.
            let mut gates = self.gates.lock();
            if gates.are_concerned(&topology) || gates.is_awaited(&topology, &standing) {
                // After a restart from disk, a longer lease takes longer to expire.
                let mut start = clock::now();
                start.0 += topology.longest_timings(standing.me()).extra_wait_ms();
                self.shared.replication.pause.hold(Switch::Arriving, start);
            }
            gates.shut_lost(&topology, &standing);
            super::reattach::begin(&before, &view);
        }
        self.shared.publish(view);
        if !(self.shared.is_proxy_only && before.is_alone()) {
            transitions::log(&before, &self.shared.view());
        }
        if !same_topology {
            self.remember_forgotten(&before.topology, &topology);
            tell_losses(&before.topology, &topology);
        }
        if gates_concerned {
            self.gates.lock().open_gained(&topology, &standing);
            self.let_in(&topology, &standing);
            let undecided = |id| topology.migration(id).is_some_and(Migration::is_syncing);
            self.shared.replication.pause.let_slots_go(undecided);
            // A forgotten node is told so before it is out of the group.
            let in_group = |member| status.voters.contains(&member) || status.learners.contains(&member);
            self.outbox.retain(|member| topology.node_by_raft_id(member).is_some() || in_group(member));
        }
    }

    /// Keeps the addresses of nodes that the cluster has forgotten: they are still to be told that they vote no more.
    fn remember_forgotten(&self, before: &Topology, now: &Topology) {
        let is_gone = |node: &&Node| before.group() == now.group() && now.node(node.id).is_none();
        for node in before.nodes().filter(is_gone) {
            self.shared.members.note_address(node.raft_id, PeerAddress::from(&node.address));
        }
        // A newly registered address replaces one that was found earlier.
        for node in
            now.nodes().filter(|node| before.node(node.id).is_some_and(|old| old.address != node.address))
        {
            self.shared.members.note_address(node.raft_id, PeerAddress::from(&node.address));
        }
    }

    /// Lets commands go on that wait for this node to serve, unless it does not yet.
    fn let_in(&self, topology: &Topology, standing: &Standing) {
        if !self.gates.lock().is_awaited(topology, standing) {
            self.shared.replication.pause.let_go(Switch::Arriving);
            let has_role = |shard: &Shard| !shard.has_restarted(standing.me());
            if standing.grant().is_some() && topology.shard_of(standing.me()).is_some_and(has_role) {
                self.shared.replication.set_started();
            }
        }
    }

    /// Makes another voter the leader, one that answers.
    fn give_up_lead(&mut self) {
        if let Some(next) = self.shared.members.next_leader()
            && let Err(error) = self.machine.transfer_leader(next)
        {
            tracing::debug!(%error, "Cannot transfer Raft leadership");
        }
    }

    /// Takes over what another member of the group has applied, if it is news.
    fn follow(&mut self, topology: Topology) -> Result<(), Fatal> {
        self.check_lineage(&topology);
        let current = self.shared.view();
        if topology.group() != self.machine.status().group || topology.applied() <= current.topology.applied()
        {
            return Ok(());
        }
        let _copies = exempt_growth();
        self.persist_before_use(&topology)?;
        // A restart must know whom to ask, and the version and layout. In a large cluster, other members can wait for
        // the checkpoint.
        let is_needed =
            |node: &&Node| !current.is_large() || node.role == Role::Voter || node.id == current.me;
        if !topology.nodes().filter(is_needed).eq(current.topology.nodes().filter(is_needed))
            || topology.version() != current.topology.version()
            || (topology.layout(), topology.databases())
                != (current.topology.layout(), current.topology.databases())
        {
            self.log.set_followed(&topology)?;
        }
        self.followed = Some(Arc::new(topology));
        self.publish(false);
        Ok(())
    }

    /// Freezes the group of one, so that it can be given up, and says what the node would bring along.
    fn begin_join(&mut self, target: &str, address: Address) -> Result<Result<Joiner, NotTaken>, Fatal> {
        // A group of one commits at once: after this nothing is under way.
        self.rounds()?;
        let view = self.shared.view();
        if !view.is_alone() {
            return Ok(Err(NotTaken::NotAlone));
        }
        if !view.leads || !self.waiting.is_empty() {
            return Ok(Err(NotTaken::NotLeader));
        }
        if self.pending_join.as_ref().is_some_and(|pending| pending != target) {
            return Ok(Err(NotTaken::Joining));
        }
        let shard = view.topology.shard_of(view.me);
        let slots: Vec<SlotRange> = shard.map(|shard| view.topology.ranges_of(shard.id)).unwrap_or_default();
        let shard = shard.map_or(self.identity.shard, |shard| shard.id);
        self.set_pending_join(Some(target.to_owned()))?;
        let NodeIdentity { node, storage, .. } = self.identity;
        Ok(Ok(Joiner { id: node, shard, storage, process: self.process, address, slots }))
    }

    fn set_pending_join(&mut self, target: Option<String>) -> Result<(), Fatal> {
        if self.pending_join != target {
            self.log.set_pending_join(target.as_deref())?;
            self.pending_join = target;
            self.publish(false);
        }
        Ok(())
    }

    /// Gives up the group of one for the one that has admitted this node.
    fn change_group(&mut self, topology: &Topology) -> Result<(), Fatal> {
        let Some(node) = topology.node(self.identity.node) else { return Ok(()) };
        self.log.join(topology.group(), node.raft_id, topology)?;
        tracing::info!(nodes = topology.nodes().len(), "This node is now a cluster member");
        self.start_over()
    }

    /// Follows a group that need not list this proxy-only node.
    fn adopt(&mut self, topology: Topology) -> Result<(), Fatal> {
        // No member gets this number, so no Raft message is ever meant for this node.
        const NO_MEMBER: RaftId = RaftId(u64::MAX / 2);
        if topology.group() == self.machine.status().group {
            return self.follow(topology);
        }
        self.log.join(topology.group(), NO_MEMBER, &topology)?;
        self.start_over()
    }

    /// Leaves whatever group it is in for one of its own, without slots.
    fn begin_anew(&mut self, hard: bool) -> Result<(), Fatal> {
        self.gates.lock().leave(&self.shared.view().topology, self.identity.node);
        let node = if hard { identity::node_id()? } else { self.identity.node };
        let identity = NodeIdentity { node, storage: identity::storage_id()?, shard: identity::shard_id()? };
        let address = self.shared.members.own_address(None);
        let version = self.shared.views.options.lock().max_version;
        self.log.found(version, &identity, self.process, identity::group_id()?, address)?;
        self.identity = identity;
        self.start_over()
    }

    /// Goes on from what the disk holds, in a group that is another one now.
    fn start_over(&mut self) -> Result<(), Fatal> {
        self.outbox.clear();
        self.heartbeats = Heartbeats::default();
        self.reservation = None;
        self.waiting.clear();
        self.pending_join = None;
        let stored = self.log.load()?.ok_or_else(|| self.log.damaged("it is empty"))?;
        (self.machine, self.followed) = restore(&self.log, stored)?;
        // A forced recovery keeps Raft ids, and the addresses found for them.
        let origin = newest(&self.machine, self.followed.as_ref()).map(|topology| topology.origin());
        if origin != Some(self.shared.view().topology.origin()) {
            self.shared.members.forget_addresses();
        }
        self.rounds()?;
        self.publish(true);
        Ok(())
    }
}

/// Says which shards have lost their data, and what an operator can do: nothing else would.
fn tell_losses(before: &Topology, now: &Topology) {
    let is_news = |shard: &&Shard| {
        shard.is_offline() && before.shard(shard.id).is_some_and(|before| !before.is_offline())
    };
    // A cache goes on by itself, and says how.
    for shard in now.shards().iter().filter(is_news).filter(|_| !now.continues_from_recent_copies()) {
        tracing::warn!(shard = %shard.id, node = %shard.primary.node, "Shard is offline: all in-sync copies are lost. To use an older copy, run CLUSTER ACCEPT-COPY on its node. \
         To restart it empty, run CLUSTER FORCE-EMPTY \
         <node> (cluster-restart-empty yes does so at future restarts)");
    }
}

/// An error with its causes, on one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
