//! Who is there: each node asks the others in turn whether they answer.
//!
//! What it finds is this node's own observation: it is shown in CLUSTER NODES, and the leader tells it to the metadata
//! machine, which would choose the next voter among members that answer (those outside the Raft group say nothing by
//! themselves), and goes by it when it declares nodes dead (`health`). It decides nothing itself.
//!
//! So only the leader asks everybody in each turn. Were all to do that, the questions would grow with the square of the members, and be most
//! of what a cluster at rest does. The others go round in [`TURNS_PER_ROUND`] turns, and keep asking those who are in doubt.
//! Turns are longer while nothing happens ([`schedule`]).
//!
//! Invariants: a bounded number of probes is under way; large clusters are gone through in turns; the notes are about
//! members only.

mod schedule;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::metadata::pacing::{PROBE_INTERVAL_MS, leader_probes};
use nuthatch_cluster::topology::{ClusterVersion, Node, NodeState, ProcessId};
use nuthatch_cluster::views::{Link, PeerView};
use nuthatch_proto::ids::{NodeId, ReplicationOffset, Timestamp};
use nuthatch_proto::rpc::ProbeResponse;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::schedule::Schedule;
use self::schedule::Turns;
use super::{Event, Members, discovery, succession};
use crate::sys::clock;
use crate::transport::peers::PeerAddress;

/// Over how long the questions of a turn are spread: asked at once, they take from clients the cores of a machine with several nodes.
const INTERVAL: Duration = Duration::from_millis(PROBE_INTERVAL_MS);

/// How many nodes are asked in one turn at most, except by the leader.
const ASKED_MAX: usize = 8;

/// In how many turns a node that does not lead asks all others, unless that is too many for each.
const TURNS_PER_ROUND: usize = 4;

/// Unanswered probes in a row after which a node is shown as disconnected.
const FAILURES_MIN: u32 = 2;

/// After how many milliseconds a probe should have been answered.
const OVERDUE: u64 = 500;

/// For how many milliseconds an answer outweighs that the node is declared failed.
const RECENT: u64 = 2500;

/// What is noted of the other members.
#[derive(Debug, Default)]
pub(crate) struct Presence(Mutex<HashMap<NodeId, Note>>);

#[derive(Debug, Clone)]
struct Note {
    /// When it was last asked without an answer yet; 0 if it has answered.
    asked: Timestamp,
    /// When it last answered, or when the notes on it begin.
    answered: Timestamp,
    /// When it first answered after a silence, or when the notes on it begin.
    since: Timestamp,
    /// How many times in a row it has not answered.
    failures: u32,
    /// Where the log of its shard ended when it last answered.
    offset: ReplicationOffset,
    /// The process that last answered, and the highest cluster version that it agrees to.
    version: Option<(ProcessId, ClusterVersion)>,
    /// Another address at which it is said to be.
    suggested: Option<PeerAddress>,
    /// Its registered process, and when that last answered.
    heard: Option<(ProcessId, Instant)>,
    /// When it was first asked after that.
    asked_again: Option<Instant>,
}

impl Note {
    fn new(now: Timestamp) -> Self {
        Self {
            asked: Timestamp(0),
            answered: now,
            since: now,
            failures: 0,
            offset: ReplicationOffset(0),
            version: None,
            suggested: None,
            heard: None,
            asked_again: None,
        }
    }

    /// Whether it owes an answer that should have come by now, and was silent for so many milliseconds. The turns in which it was not
    /// asked do not count.
    fn is_suspected(&self, now: Timestamp, patience: u64) -> bool {
        let overdue = self.asked != Timestamp(0) && now.0.saturating_sub(self.asked.0) > OVERDUE;
        let silent_since = self.answered.0.max(self.asked.0.saturating_sub(INTERVAL.as_millis() as u64));
        overdue && now.0.saturating_sub(silent_since) > patience
    }

    fn is_recent(&self, now: Timestamp) -> bool {
        now.0.saturating_sub(self.answered.0) < RECENT
    }

    /// One unanswered probe is no news: tools leave out nodes that are shown as disconnected.
    fn is_connected(&self) -> bool {
        self.failures < FAILURES_MIN
    }
}

impl Presence {
    pub(super) fn ask(&self, node: NodeId, now: Timestamp) {
        let mut notes = self.0.lock();
        let note = notes.entry(node).or_insert(Note::new(now));
        note.asked_again.get_or_insert_with(Instant::now);
        if note.asked == Timestamp(0) {
            note.asked = now;
        }
    }

    /// Notes the answer to a question, if there was one: where the node's log ends.
    fn answer(&self, node: NodeId, now: Timestamp, answer: Option<ReplicationOffset>) {
        let mut notes = self.0.lock();
        let Some(note) = notes.get_mut(&node) else { return };
        if let Some(offset) = answer {
            let since = if note.is_connected() { note.since } else { now };
            *note =
                Note { since, offset, heard: note.heard, asked_again: note.asked_again, ..Note::new(now) };
        } else {
            note.failures = note.failures.saturating_add(1);
        }
    }

    /// Whether its last probe failed.
    pub(super) fn is_missing(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|note| note.failures > 0)
    }

    /// The members whose last probe failed.
    pub(super) fn missing(&self) -> BTreeSet<NodeId> {
        self.0.lock().iter().filter(|(_, note)| note.failures > 0).map(|(id, _)| *id).collect()
    }

    fn unanswered(&self) -> BTreeSet<NodeId> {
        self.0.lock().iter().filter(|(_, note)| note.asked != Timestamp(0)).map(|(id, _)| *id).collect()
    }

    pub(super) fn has_just_answered(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|note| note.is_recent(clock::now()))
    }

    /// Whether it has answered at its known address, and no probe has failed since.
    pub(super) fn is_answering(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|note| note.failures == 0 && note.version.is_some())
    }

    /// Whether it has answered the last probe that was sent.
    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        !self.is_in_doubt(node)
    }

    /// How long ago the member's registered process answered, if it ever has. The time before it was asked again does not count.
    pub(super) fn silence_of(&self, node: &Node) -> Option<Duration> {
        let note = self.0.lock().get(&node.id)?.clone();
        let (process, at) = note.heard?;
        let unanswered = note.asked_again.map_or(Duration::ZERO, |asked| asked.elapsed());
        (process == node.process).then(|| at.elapsed().min(unanswered + INTERVAL))
    }

    /// Keeps an address for the next search. A member that was never probed counts as unanswered, so that it is probed next.
    pub(super) fn suggest(&self, node: NodeId, address: PeerAddress) {
        let now = clock::now();
        self.0.lock().entry(node).or_insert(Note { asked: now, ..Note::new(now) }).suggested = Some(address);
    }

    pub(super) fn take_suggestion(&self, node: NodeId) -> Option<PeerAddress> {
        self.0.lock().get_mut(&node)?.suggested.take()
    }

    /// The cluster versions that the reachable processes agree to.
    pub(super) fn versions(&self) -> HashMap<ProcessId, ClusterVersion> {
        self.0.lock().values().filter(|note| note.failures == 0).filter_map(|note| note.version).collect()
    }

    /// Whether it was never asked, or has not answered since it was.
    fn is_in_doubt(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_none_or(|note| note.asked != Timestamp(0))
    }

    /// Which of the `others` to ask in a turn that begins with the one at place `next`; that goes on to where the next turn begins.
    fn choose(&self, others: &[NodeId], next: &mut usize, leads: bool) -> Vec<NodeId> {
        let (due, most) = match leads {
            true => (others.len().min(leader_probes(others.len())), 2 * leader_probes(others.len())),
            false => (others.len().div_ceil(TURNS_PER_ROUND).min(ASKED_MAX), ASKED_MAX),
        };
        let (earlier, later) = others.split_at(next.checked_rem(others.len()).unwrap_or(0));
        *next = earlier.len() + due;
        let in_order = later.iter().chain(earlier).copied().enumerate();
        let chosen = in_order.filter(|(place, node)| *place < due || self.is_in_doubt(*node));
        chosen.map(|(_, node)| node).take(most).collect()
    }

    pub(super) fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    fn retain(&self, mut is_member: impl FnMut(NodeId) -> bool) {
        self.0.lock().retain(|node, _| is_member(*node));
    }

    /// What this node has seen of those members; who owes an answer and has been silent for longer than `patience` is
    /// suspected. Who has not been asked yet is taken to be there.
    pub(crate) fn peers<'a>(
        &self,
        members: impl Iterator<Item = &'a Node>,
        now: Timestamp,
        patience: Duration,
    ) -> BTreeMap<NodeId, PeerView> {
        let notes = self.0.lock();
        let patience = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
        let seen = |node: &Node| {
            let note = notes.get(&node.id).cloned().unwrap_or(Note::new(now));
            let is_recent = notes.contains_key(&node.id) && note.is_recent(now);
            let connected = note.is_connected() && (node.state == NodeState::Active || is_recent);
            let link = Link {
                outgoing: true,
                created: clock::to_wall(note.since),
                send_buffer_allocated: 0,
                send_buffer_used: 0,
            };
            let peer = PeerView {
                connected,
                suspected: note.is_suspected(now, patience),
                ping_sent: clock::to_wall(note.asked),
                pong_received: clock::to_wall(note.answered),
                replication_offset: note.offset,
                links: connected.then_some(link).into_iter().collect(),
            };
            (node.id, peer)
        };
        members.map(seen).collect()
    }
}

/// Looks for as long as the process lives.
pub(crate) async fn look(members: Arc<Members>) {
    let (mut turns, mut next) = (Turns::new(&members), 0);
    // Nobody's turn waits for one that is silent, and that one has one question open at a time.
    let mut open: HashMap<NodeId, JoinHandle<bool>> = HashMap::new();
    let mut searches: HashMap<NodeId, JoinHandle<()>> = HashMap::new();
    loop {
        let view = members.views.get();
        // Only the leader probes proxy-only nodes, and must not go by notes from an earlier term.
        members.presence.retain(|id| {
            view.topology.node(id).is_some() && (view.leads || !view.topology.is_proxy_node(id))
        });
        let chosen = Turns::targets(&members, &view, &mut next);
        let began = Instant::now();
        for (place, node) in (0..).zip(chosen.iter().filter_map(|id| view.topology.node(*id))) {
            if place > 0 && !turns.is_idle() {
                sleep_until(began + INTERVAL * place / chosen.len() as u32).await;
            }
            open.retain(|_, question| !question.is_finished());
            open.entry(node.id).or_insert_with(|| tokio::spawn(ask(Arc::clone(&members), node.clone())));
            searches.retain(|_, search| !search.is_finished());
            if members.presence.is_missing(node.id) {
                let search = || tokio::spawn(discovery::search(Arc::clone(&members), node.clone()));
                searches.entry(node.id).or_insert_with(search);
            }
        }
        turns.finish(&members, view, began).await;
    }
}

/// The process that answered a probe. A version 1 node does not say.
pub(super) fn process_of(answer: &ProbeResponse) -> Option<ProcessId> {
    answer.process[..].try_into().ok().map(ProcessId)
}

/// Whether it answers.
pub(crate) async fn ask(members: Arc<Members>, node: Node) -> bool {
    let address = members.address_of(&node);
    members.presence.ask(node.id, clock::now());
    let answer = members.probe_member(&address).await.ok().filter(|answer| answer.node_id[..] == node.id.0);
    if let Some(answer) = &answer {
        succession::follow(&members, &address, answer).await;
    }
    let topology = &members.views.get().topology;
    // A version 1 node is shut out of a later cluster but keeps running, and must not look healthy.
    let answer =
        answer.filter(|answer| answer.group_id[..] == topology.group().0 && answer.max_version.is_some());
    let offset = answer.as_ref().map(|answer| ReplicationOffset(answer.replication_offset));
    members.presence.answer(node.id, clock::now(), offset);
    if let Some(answer) = answer {
        let version = process_of(&answer).zip(answer.max_version.map(ClusterVersion));
        let heard = (process_of(&answer) == Some(node.process)).then(|| (node.process, Instant::now()));
        members.presence.0.lock().entry(node.id).and_modify(|note| {
            (note.version, note.heard) = (version, heard.or(note.heard));
            note.asked_again.take_if(|_| heard.is_some());
        });
        answer.found.into_iter().for_each(|found| members.note_candidate(&found.node_id, found.address));
    }
    if offset.is_none() && !schedule::is_sparse(&members.views.get()) {
        members.probes.hurry();
    }
    if offset.is_some() && members.views.get().leads && topology.shard_of(node.id).is_some() {
        // A full queue drops the news; the next turn brings it again.
        let _ = members.raft.tell(Event::HeardFrom(node.raft_id));
    }
    offset.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const THERE: Option<ReplicationOffset> = Some(ReplicationOffset(7));

    #[test]
    fn a_node_is_disconnected_after_two_failures_and_back_at_once() {
        let presence = Presence::default();
        let id = NodeId([1; 20]);
        let seen = || {
            let note = presence.0.lock()[&id].clone();
            (note.is_connected(), note.answered.0, note.asked.0, note.since.0)
        };
        presence.ask(id, Timestamp(1000));
        presence.answer(id, Timestamp(1005), THERE);
        assert_eq!(seen(), (true, 1005, 0, 1000));
        presence.ask(id, Timestamp(2000));
        presence.answer(id, Timestamp(3000), None);
        assert_eq!(seen(), (true, 1005, 2000, 1000), "once is no news");
        presence.ask(id, Timestamp(4000));
        presence.answer(id, Timestamp(5000), None);
        assert_eq!(seen(), (false, 1005, 2000, 1000), "asked since the first silence");
        presence.answer(id, Timestamp(6000), THERE);
        assert_eq!(seen(), (true, 6000, 0, 6000));
        presence.retain(|_| false);
        assert!(presence.0.lock().is_empty());
    }

    #[test]
    fn who_owes_an_answer_for_too_long_is_suspected() {
        let presence = Presence::default();
        let id = NodeId([1; 20]);
        let suspected =
            |now: u64, patience: u64| presence.0.lock()[&id].is_suspected(Timestamp(now), patience);
        presence.ask(id, Timestamp(1000));
        presence.answer(id, Timestamp(1005), THERE);
        assert!(!suspected(60_000, 1500), "it owes nothing: nobody has asked");
        presence.ask(id, Timestamp(2000));
        assert!(!suspected(2400, 300), "it was asked a moment ago");
        assert!(suspected(2600, 300) && !suspected(2600, 1100) && suspected(2601, 1100));
        presence.answer(id, Timestamp(3000), None);
        assert!(suspected(3101, 1600));
        presence.answer(id, Timestamp(3500), THERE);
        assert!(!suspected(60_000, 1600));
    }

    #[test]
    fn the_time_in_which_nobody_asked_is_no_silence() {
        let (presence, others) = answering(1);
        presence.ask(others[0], Timestamp(60_000));
        let suspected = |now: u64| presence.0.lock()[&others[0]].is_suspected(Timestamp(now), 5000);
        assert!(!suspected(64_000) && suspected(65_000));
    }

    #[test]
    fn an_address_is_kept_for_a_member_that_was_never_probed() {
        let presence = Presence::default();
        let id = NodeId([1; 20]);
        let address = PeerAddress::new("127.0.0.1".to_owned(), 17_000);
        presence.suggest(id, address.clone());
        assert!(presence.unanswered().contains(&id));
        assert_eq!(presence.take_suggestion(id), Some(address));
    }

    /// So many members, who have all answered.
    fn answering(count: u8) -> (Presence, Vec<NodeId>) {
        let (presence, others) = (Presence::default(), (0..count).map(|id| NodeId([id; 20])));
        for id in others.clone() {
            presence.ask(id, Timestamp(1000));
            presence.answer(id, Timestamp(1005), THERE);
        }
        (presence, others.collect())
    }

    fn turns<const COUNT: usize>(presence: &Presence, others: &[NodeId], leads: bool) -> [Vec<u8>; COUNT] {
        let mut next = 0;
        [(); COUNT].map(|()| presence.choose(others, &mut next, leads).iter().map(|id| id.0[0]).collect())
    }

    #[test]
    fn the_leader_asks_all_in_each_turn_and_the_others_go_round() {
        let (presence, others) = answering(7);
        assert_eq!(turns(&presence, &others, true), [[0, 1, 2, 3, 4, 5, 6]; 2]);
        assert_eq!(turns(&presence, &others, false), [[0, 1], [2, 3], [4, 5], [6, 0], [1, 2]]);
        assert_eq!(turns(&presence, &[], false), [[0; 0]; 2]);
    }

    #[test]
    fn who_is_new_or_silent_is_asked_in_each_turn() {
        let (presence, mut others) = answering(3);
        others.push(NodeId([3; 20]));
        presence.ask(others[1], Timestamp(2000));
        presence.answer(others[1], Timestamp(3000), None);
        assert_eq!(turns(&presence, &others, false), [vec![0, 1, 3], vec![1, 3], vec![2, 3, 1]]);
    }

    #[test]
    fn however_many_are_in_doubt_each_has_its_turn() {
        let (_, others) = answering(20);
        let turns: [_; TURNS_PER_ROUND] = turns(&Presence::default(), &others, false);
        assert!(turns.iter().all(|turn| turn.len() == ASKED_MAX));
        assert_eq!(turns.concat().into_iter().collect::<BTreeSet<_>>().len(), others.len());
    }
}
