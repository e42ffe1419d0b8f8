//! Repairs a member whose log was rolled back, for example by restoring its file from a backup.
//!
//! The leader remembers how far a follower's log matches and never lowers that mark, so it would never resend what
//! the follower lost. The follower notices when a heartbeat commits entries that it lacks. It then sets `reject` in
//! its heartbeat response, and the leader probes its log afresh. A version 1 leader ignores the flag.
//!
//! Until the entries are back, the member helps to elect no candidate that lacks them, itself included.

use nuthatch_proto::ids::LogIndex;
use raft::eraftpb::{Message, MessageType};

use super::Machine;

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
}
