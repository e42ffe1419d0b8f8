//! Proposals: from any node to the leader, and back when they are applied.
//!
//! The proposer names its proposal once and repeats it under that name until it hears what became of it, from the
//! leader or from its own topology; the topology applies it once, however often it stands in the log. So a leader that
//! dies with the answer costs a repetition, not certainty.
//!
//! Invariants: [`Proposer::propose`] ends within [`DEADLINE`]; after `Ok` the change is applied on this node; a proposal that
//! is waited for is never so far behind the newest that the topology could forget what became of it (`numbers`).

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_cluster::KnownError;
use nuthatch_cluster::metadata::PROPOSAL_BYTES_MAX;
use nuthatch_cluster::topology::{
    ClusterVersion, Node, Outcome, Proposal, ProposalId, Rejected, TopologyChange,
};
use nuthatch_proto::ids::{LogIndex, NodeId};
use nuthatch_proto::rpc::{ProposeRequest, propose_response};
use nuthatch_proto::slot::Slot;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::layout::NodeLayout;
use super::majority::NoMajority;
use super::numbers::{ProposalNumbers, TooMany};
use super::{Event, Members, NotTaken, Retry, View, Views};
use crate::transport::peers::{Client, PeerAddress, Peers};

/// How long a proposal may take, elections included.
const DEADLINE: Duration = Duration::from_secs(5);

/// How many proposals a leader works on at once. Further ones wait outside the queue, so that Raft's messages find space
/// there and no round takes long.
const PROPOSALS_MAX: usize = 64;

/// How long one leader may take to answer.
const ATTEMPT: Duration = Duration::from_millis(1500);

/// After how long without an answer the next voter is asked as well.
const NEXT_VOTER: Duration = Duration::from_millis(100);

/// How long to wait between two attempts if nothing changes.
const FIRST_DELAY: Duration = Duration::from_millis(50);

/// The same after a rejection.
const REJECTED_DELAY: Duration = Duration::from_secs(5);

/// Why a proposal did not become part of the topology. `Display` is the error for the client, its code first.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProposeError {
    /// The topology's rules refuse it.
    #[error("{0}")]
    Rejected(Rejected),
    /// It is not known to be committed, and may be later.
    #[error(
        "CLUSTERDOWN The metadata group has no leader or did not answer in time; the change may still be made"
    )]
    Unavailable,
    /// The same, because too few voters are reachable.
    #[error("CLUSTERDOWN {0}. The change may still be applied later")]
    NoMajority(NoMajority),
    /// The node became a member of another group, or left this one, before the change was known to be committed.
    #[error("{}", KnownError::OtherGroup)]
    OtherGroup,
    /// Too many changes wait to be proposed here.
    #[error("ERR Too many cluster changes are pending at this node. Nothing was changed: try again")]
    Busy,
    /// The only voter would leave, and nobody could vote instead.
    #[error(
        "ERR This node is the only voter and no other node is responding. Start another member, then \
         repeat CLUSTER RESET"
    )]
    NoSuccessor,
    /// It has left, but the others have no majority without it.
    #[error(
        "CLUSTERDOWN The other voters have no majority without this node. Start those that are down, \
         then repeat CLUSTER RESET"
    )]
    StillVoter,
    /// The same of a node that was forgotten.
    #[error(
        "CLUSTERDOWN The node is forgotten, but its vote is needed while other voters are down. Keep \
         it running and start them (or wait 30 seconds if a majority remains without them), then \
         repeat CLUSTER FORGET"
    )]
    VoteNeeded,
}

impl From<ProposeError> for String {
    fn from(error: ProposeError) -> Self {
        error.to_string()
    }
}

/// Why a slot was not given away. `Display` is the error for the client, its code first.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GiveError {
    /// There are keys in it.
    #[error("ERR Can't assign hashslot {0} to a different node while I still hold keys for this hash slot.")]
    HasKeys(Slot),
    /// The group did not make the change.
    #[error(transparent)]
    Refused(#[from] ProposeError),
}

/// What became of a proposal, with the topology in which it is decided, if this node asked for it.
type Answer = (Outcome, Bytes);

/// Why one attempt brought no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unanswered {
    /// This node does not know whom to ask.
    #[error("the leader is not known here")]
    NoLeader,
    /// The leader is here, and did not take it.
    #[error(transparent)]
    NotTaken(#[from] NotTaken),
    /// The leader did not answer, or said that it is none.
    #[error("{0}")]
    Peer(String),
    /// Until the version has risen, the log must stay readable for the release that wrote it.
    #[error("the cluster version has yet to rise")]
    OldVersion,
    /// It took too long.
    #[error("timed out")]
    Deadline,
}

pub(crate) struct Proposer {
    pub(super) views: Arc<Views>,
    pub(super) members: Arc<Members>,
    /// The first proposal of a cluster also stores its layout.
    pub(crate) layout: NodeLayout,
    numbers: ProposalNumbers,
    permits: Semaphore,
}

impl Proposer {
    /// `first_seq` must be random: no two runs of a node may use the same numbers for proposals.
    pub(crate) fn new(members: Arc<Members>, layout: NodeLayout, first_seq: u64) -> Self {
        let views = Arc::clone(&members.views);
        let numbers = ProposalNumbers::new(first_seq);
        Self { views, members, layout, numbers, permits: Semaphore::new(PROPOSALS_MAX) }
    }

    /// Makes these changes, all or none, and waits until they are applied here.
    pub(crate) async fn propose(&self, changes: Vec<TopologyChange>) -> Result<LogIndex, ProposeError> {
        let changes = self.layout.founding_changes(&self.views.get()).into_iter().chain(changes).collect();
        let applied = async {
            let outcome = self.decide_in_turn(changes).await?;
            self.views.await_applied(outcome.index()).await;
            verdict(outcome)
        };
        timeout(DEADLINE, applied).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Proposes what `due` returns whenever it returns changes, for as long as the node runs. `subject` is for the log.
    pub(crate) async fn reconcile(
        &self,
        subject: &str,
        mut due: impl FnMut(&View) -> Option<Vec<TopologyChange>>,
    ) {
        let mut retry = Retry::new(&self.views);
        while let Some(changes) = self.views.until(&mut due).await {
            match self.propose(changes).await {
                Ok(_) => retry.reset(),
                Err(error @ ProposeError::Rejected(_)) => {
                    tracing::warn!(%error, "Cannot apply {subject} yet");
                    // Each attempt takes a log entry.
                    Retry::after(REJECTED_DELAY, &self.views).wait().await;
                }
                Err(error) => tracing::debug!(%error, "Cannot apply {subject} yet"),
            }
            retry.wait().await;
        }
    }

    fn timed_out(&self) -> ProposeError {
        self.members.missing_majority().map_or(ProposeError::Unavailable, ProposeError::NoMajority)
    }

    /// Makes these changes and waits for the leader's word only: this node may never apply them.
    pub(crate) async fn propose_and_leave(
        &self,
        changes: Vec<TopologyChange>,
    ) -> Result<LogIndex, ProposeError> {
        let decided = async { verdict(self.decide_in_turn(changes).await?) };
        timeout(DEADLINE, decided).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Proposes under a number of its own, which is given back when the outcome is known, or nobody waits for it.
    async fn decide_in_turn(&self, changes: Vec<TopologyChange>) -> Result<Outcome, ProposeError> {
        let turn = self.numbers.take().await.map_err(|TooMany| ProposeError::Busy)?;
        let id = ProposalId { node: self.views.get().me, seq: turn.number() };
        let leaves = changes.contains(&TopologyChange::Leave { node: id.node });
        let proposal = Proposal { id, changes };
        loop {
            let before = self.views.get();
            let outcome = self.decide(&proposal).await?;
            if leaves || !self.is_in_doubt(&before, &outcome).await {
                return Ok(outcome);
            }
        }
    }

    /// Waits for an applied change to arrive here. If a forced recovery comes first, the change may have been lost.
    async fn is_in_doubt(&self, before: &View, outcome: &Outcome) -> bool {
        let &Outcome::Applied(index) = outcome else { return false };
        let mut views = self.views.subscribe();
        let (group, origin) = (before.topology.group(), before.topology.origin());
        let arrived =
            views.wait_for(|view| view.topology.applied() >= index || view.topology.group() != group).await;
        arrived.is_ok_and(|view| view.topology.group() != group && view.topology.origin() == origin)
    }

    /// Has a change of the in-sync set decided, however long that takes; in a group that this node has left, nothing is.
    pub(crate) async fn decide_change(&self, change: TopologyChange) -> Outcome {
        self.decide_changes(vec![change]).await
    }

    /// The same for several, all or none.
    pub(crate) async fn decide_changes(&self, changes: Vec<TopologyChange>) -> Outcome {
        let mut retry = Retry::after(FIRST_DELAY, &self.views);
        loop {
            match self.decide_in_turn(changes.clone()).await {
                Ok(outcome) => return outcome,
                // It was not even proposed.
                Err(ProposeError::Busy) => retry.wait().await,
                Err(error) => {
                    return Outcome::Rejected { index: LogIndex(0), error: error.to_string() };
                }
            }
        }
    }

    /// Makes these changes, however long that takes: unlike a proposal that was given up, they are not made later.
    pub(crate) async fn insist(&self, changes: Vec<TopologyChange>) -> Result<LogIndex, ProposeError> {
        let outcome = self.decide_changes(changes).await;
        self.views.await_applied(outcome.index()).await;
        verdict(outcome)
    }

    /// Gives a slot of this node that has no keys to another node's shard. No key can come in meanwhile.
    pub(crate) async fn give_slot(
        &self,
        slot: Slot,
        to: NodeId,
        also: Option<TopologyChange>,
    ) -> Result<(), GiveError> {
        let held = self.members.raft.ask(|answer| Event::Hold(slot, answer)).await;
        let empty = held.map_err(|_| ProposeError::Unavailable)?;
        let expected = self.views.get().topology.owner(slot).map(|shard| shard.id);
        let given = if empty {
            let change = TopologyChange::SetSlotNode { slot, node: to, expected };
            self.propose([change].into_iter().chain(also).collect())
                .await
                .map(|_| ())
                .map_err(GiveError::Refused)
        } else {
            Err(GiveError::HasKeys(slot))
        };
        // The gate must not stay shut because the queue is full, and whoever is told that the slot stays may write to it at
        // once.
        let mut retry = Retry::after(FIRST_DELAY, &self.views);
        while self.members.raft.ask(|done| Event::Release(slot, done)).await == Err(NotTaken::Full) {
            retry.wait().await;
        }
        given
    }

    /// Repeats the proposal until its outcome is known, in the cluster in which it was made.
    async fn decide(&self, proposal: &Proposal) -> Result<Outcome, ProposeError> {
        let mut views = self.views.subscribe();
        let origin = views.borrow().topology.origin();
        let mut retry = Retry::after(FIRST_DELAY, &self.views);
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let group = view.topology.group();
            if view.topology.origin() != origin {
                return Err(ProposeError::OtherGroup);
            }
            if let Some(outcome) = view.topology.outcome(proposal.id) {
                return Ok(outcome.clone());
            }
            let leader = view.leader;
            let answer = async { timeout(ATTEMPT, self.attempt(&view, proposal, 0)).await };
            // Whoever has lost the leader that it asks must not wait for the answer: others may reach the next one.
            let changed = |view: &Arc<View>| view.leader != leader || view.topology.group() != group;
            tokio::select! {
                answer = answer => match answer {
                    Ok(Ok(outcome)) => return Ok(outcome),
                    Ok(Err(unanswered)) => tracing::debug!(error = %unanswered, "Proposal got no result"),
                    Err(_elapsed) => tracing::debug!("Proposal timed out"),
                },
                _ = views.wait_for(changed) => continue,
            }
            retry.wait().await;
        }
    }

    /// Hands the proposal to the leader once; `hops` nodes have forwarded it before. Whoever waits for the answer learns
    /// at once that the leader is gone, and asks again.
    pub(crate) async fn submit(&self, proposal: &Proposal, hops: u32) -> Result<Outcome, Unanswered> {
        let mut views = self.views.subscribe();
        let view = Arc::clone(&views.borrow_and_update());
        tokio::select! {
            answer = timeout(ATTEMPT, self.attempt(&view, proposal, hops)) => {
                answer.unwrap_or(Err(Unanswered::Deadline))
            }
            _ = views.wait_for(|now| now.leader != view.leader) => Err(Unanswered::NoLeader),
        }
    }

    async fn attempt(&self, view: &View, proposal: &Proposal, hops: u32) -> Result<Outcome, Unanswered> {
        let group = view.topology.group();
        let encoded = proposal.encode();
        // Every node answers this alike, and the longest proposals would not even reach the leader.
        if encoded.len() > PROPOSAL_BYTES_MAX {
            let rejected = view.topology.rehearse(&proposal.changes).into_iter().find_map(Result::err);
            return Ok(Outcome::Rejected {
                index: LogIndex(0),
                error: rejected.unwrap_or(Rejected::TooLarge).to_string(),
            });
        }
        if view.leads {
            let raises =
                proposal.changes.iter().any(|change| matches!(change, TopologyChange::RaiseVersion { .. }));
            if view.topology.version() < ClusterVersion::OLDEST && !raises {
                return Err(Unanswered::OldVersion);
            }
            let duplicate = self.members.refuse_duplicate(proposal).await?.map(|error| error.to_string());
            if let Some(error) = duplicate.or(self.members.refuse_proxy_node(proposal).await) {
                return Ok(Outcome::Rejected { index: LogIndex(0), error });
            }
            let _permit = self.permits.acquire().await;
            // A retry must not cost every node another entry.
            if let Some(outcome) = self.views.get().topology.outcome(proposal.id) {
                return Ok(outcome.clone());
            }
            let outcome =
                self.members.raft.ask(|answer| Event::Propose(group, proposal.clone(), answer)).await??;
            return Ok(outcome);
        }
        let request = ProposeRequest {
            group_id: group.0.to_vec().into(),
            proposal: encoded.into(),
            hops: hops + 1,
            after: if view.applies_log() { 0 } else { view.topology.applied().0 },
        };
        match view.other_leader() {
            Some(leader) => {
                let (outcome, _) =
                    hand(Arc::clone(&self.members.peers), self.members.address_of(leader), request).await?;
                Ok(outcome)
            }
            // The one that asks has others to ask.
            None if hops > 0 && !view.is_watcher() => Err(Unanswered::NoLeader),
            None => self.ask_voters(view, &request).await,
        }
    }

    /// Hands the proposal to one voter after the other, as this node hears no leader, until one has the outcome. Those
    /// asked first may be gone, or wait for a leader that is, so nobody's answer is waited for before the next is asked.
    async fn ask_voters(&self, view: &View, request: &ProposeRequest) -> Result<Outcome, Unanswered> {
        let first = self.members.raft.presumed_leader(view);
        let is_further = |node: &&Node| first.is_none_or(|first| first.id != node.id);
        let voters = first.into_iter().chain(view.other_voters().filter(is_further));
        let voters: Vec<PeerAddress> = voters.map(|node| self.members.address_of(node)).collect();
        // A slow leader of a large cluster must not get each proposal through every voter.
        let first_delay =
            if view.is_large() || self.members.is_proxy_only { ATTEMPT / 3 } else { NEXT_VOTER };
        let mut asked = JoinSet::new();
        let mut retry = Retry::after(first_delay, &self.views);
        for voter in voters.iter().cycle() {
            asked.spawn(hand(Arc::clone(&self.members.peers), voter.clone(), request.clone()));
            if let Ok((outcome, topology)) = timeout(retry.next_delay(), first_answer(&mut asked)).await {
                self.members.raft.learn(&topology);
                return Ok(outcome);
            }
        }
        Err(Unanswered::NoLeader)
    }
}

/// The outcome that one of those asked has; waits for ever if none has it.
async fn first_answer(asked: &mut JoinSet<Result<Answer, Unanswered>>) -> Answer {
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok(Ok(answer)) => return answer,
            Ok(Err(unanswered)) => {
                tracing::debug!(error = %unanswered, "A voter returned no result for a proposal")
            }
            Err(panic) => tracing::debug!(error = %panic, "Cannot send a proposal to a voter"),
        }
    }
    pending().await
}

/// Hands a proposal to a node that leads, or knows who does.
async fn hand(peers: Arc<Peers>, to: PeerAddress, request: ProposeRequest) -> Result<Answer, Unanswered> {
    let call = |mut client: Client| async move { client.propose(request).await };
    let response = peers.call(&to, ATTEMPT, call).await;
    let response = response.map_err(|error| Unanswered::Peer(error.to_string()))?;
    let outcome = match response.outcome {
        Some(propose_response::Outcome::Applied(index)) => Outcome::Applied(LogIndex(index)),
        Some(propose_response::Outcome::Rejected(rejection)) => {
            Outcome::Rejected { index: LogIndex(rejection.index), error: rejection.error }
        }
        Some(propose_response::Outcome::Unavailable(reason)) => return Err(Unanswered::Peer(reason)),
        None => return Err(Unanswered::Peer("an empty answer".to_owned())),
    };
    Ok((outcome, response.topology))
}

fn verdict(outcome: Outcome) -> Result<LogIndex, ProposeError> {
    match outcome {
        Outcome::Applied(index) => Ok(index),
        Outcome::Rejected { error, .. } => Err(ProposeError::Rejected(Rejected::from_text(error))),
    }
}
