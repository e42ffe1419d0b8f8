//! Repairs a member whose log was rolled back, for example by restoring its file from a backup.
//!
//! The leader remembers how far a follower's log matches and never lowers that mark, so it would never resend what
//! the follower lost. The follower notices when a heartbeat commits entries that it lacks. It then sets `reject` in
//! its heartbeat response, and the leader probes its log afresh.
//!
//! Until the entries are back, the member helps to elect no candidate that lacks them, itself included.
//!
//! If it votes before it notices, the group may lose committed entries. A member that has applied them has diverged. It
//! acknowledges nothing that contradicts them, and its driver has it discard its log and start from a snapshot.

use nuthatch_proto::ids::LogIndex;
use raft::eraftpb::{HardState, Message, MessageType};

use super::{Machine, PersistBatch, ValueKey, record};
use crate::topology::{Role, Topology};

impl Machine {
    /// The index up to which this node once confirmed entries that are now missing from its log.
    pub fn lost_entries(&self) -> Option<LogIndex> {
        (self.raw.raft.raft_log.committed < self.lost_up_to).then_some(LogIndex(self.lost_up_to))
    }

    /// Steps a heartbeat whose commit index is beyond the log, and reports the loss in the response.
    pub(super) fn report_rollback(&mut self, mut heartbeat: Message) -> raft::Result<()> {
        self.lost_up_to = self.lost_up_to.max(heartbeat.commit);
        heartbeat.commit = 0;
        self.raw.step(heartbeat)?;
        if let Some(response) = self.raw.raft.msgs.last_mut()
            && response.get_msg_type() == MessageType::MsgHeartbeatResponse
        {
            response.reject = true;
        }
        Ok(())
    }

    /// On the leader: forgets the sender's progress if it reports a rollback. A late duplicate costs one more probe.
    pub(super) fn reset_progress_if_asked(&mut self, response: &Message) {
        let next = self.raw.raft.raft_log.last_index() + 1;
        if response.reject
            && response.get_msg_type() == MessageType::MsgHeartbeatResponse
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(response.from)
        {
            progress.become_probe();
            (progress.matched, progress.committed_index, progress.next_idx) = (0, 0, next);
        }
    }

    /// Whether the message could elect a leader without the lost entries.
    pub(super) fn must_abstain(&self, message: &Message) -> bool {
        let Some(lost) = self.lost_entries() else { return false };
        let kind = message.get_msg_type();
        let asks_for_vote = matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        kind == MessageType::MsgTimeoutNow || (asks_for_vote && message.index < lost.0)
    }

    /// Whether a current leader sends other entries than those that are committed here.
    pub(super) fn contradicts_committed(&self, message: &Message) -> bool {
        let (log, kind) = (&self.raw.raft.raft_log, message.get_msg_type());
        let differs = |index: u64, term: u64| {
            // The library gives 0 as the term of a compacted entry. Terms never fall, so that one has a bound.
            let own = |index| log.term(index).unwrap_or(0);
            index <= log.committed && (term > own(log.committed) || ![0, term].contains(&own(index)))
        };
        let snapshot = message.get_snapshot().get_metadata();
        let appends_other = || {
            differs(message.index, message.log_term)
                || message.entries.iter().any(|entry| differs(entry.index, entry.term))
        };
        message.term >= self.raw.raft.term
            && ((kind == MessageType::MsgAppend && appends_other())
                || (kind == MessageType::MsgSnapshot && differs(snapshot.index, snapshot.term)))
    }

    /// Whether this node has applied entries that the leader, whose topology is given, has not got.
    pub fn has_diverged(&self, of_leader: &Topology) -> bool {
        self.diverged_in == Some(self.raw.raft.term)
            || self.topology.as_ref().is_some_and(|own| own.contradicts(of_leader))
    }

    /// The batch that empties the log but keeps the term and vote. A new machine must be started from the result.
    ///
    /// `None` unless most of this node's voters vote in the leader's topology too. A file from when the group had one
    /// voter elects itself, and must not wipe the others.
    pub fn discard_log(&self, of_leader: &Topology) -> Option<PersistBatch> {
        let voters = &self.members.voters;
        let common =
            of_leader.nodes_in_role(Role::Voter).filter(|node| voters.contains(&node.raft_id.0)).count();
        (common > voters.len() / 2).then(|| {
            let hard_state = HardState { commit: 0, ..self.raw.raft.hard_state() };
            let mut batch = PersistBatch::join(self.group, self.id);
            batch.values.retain(|(key, _)| *key != ValueKey::HardState);
            batch.values.push((ValueKey::HardState, Some(record::encode_hard_state(&hard_state))));
            batch
        })
    }

    /// After [`Self::discard_log`]: helps to elect no candidate whose log ends before `index`.
    pub fn expect_entries(&mut self, index: LogIndex) {
        self.lost_up_to = self.lost_up_to.max(index.0);
    }
}
