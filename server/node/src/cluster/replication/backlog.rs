//! The size of the shard's backlog: who needs which of its records, on a primary and on a replica.

use std::sync::atomic::Ordering::Relaxed;

use nuthatch_budget::{BacklogSize, Share};
use nuthatch_cluster::replication::Role;
use nuthatch_proto::ids::ReplicationOffset;

use super::driver::Core;
use super::link::Link;
use crate::effects::log::retention::Consumers;
use crate::sys::clock;
use crate::sys::memory::BUDGET;

impl Core {
    pub(super) fn backlog_size(&self) -> BacklogSize {
        BUDGET.shard_backlog_size(self.backlog_wanted())
    }

    pub(super) fn set_capacity(&self) {
        let size = self.backlog_size();
        // Large records leave up to half of each chunk empty, which counts towards the backlog's share of the limit.
        let fitting = self.effects.log.fitting_in(BUDGET.backlog_size(usize::MAX).most);
        let wanted = fitting.max(size.history).min(size.most);
        if self.effects.log.capacity() != wanted {
            self.effects.log.set_capacity(wanted);
        }
    }

    /// Drops the records that no consumer needs.
    pub(super) fn trim_backlog(&mut self) {
        let now = clock::now();
        if !self.retention.is_due(now) {
            return;
        }
        let Some(consumers) = self.consumers() else { return };
        self.set_capacity();
        let (start, end) = self.effects.log.span();
        let size = self.backlog_size();
        let mut unneeded = self.retention.update(now, consumers, start.0..end.0, size);
        // Standbys and leaving slots read the log without telling this thread where.
        if self.effects.is_paired() || self.migrations.has_outgoing() {
            let kept = self.backlog_wanted();
            if size.most <= kept {
                return;
            }
            unneeded = unneeded.min(self.effects.log.start_of_last(kept));
        } else {
            self.effects.log.release_long(self.retention.needed(), size.history);
        }
        self.effects.log.release_before(ReplicationOffset(unneeded));
    }

    fn consumers(&self) -> Option<Consumers> {
        let (_, member) = self.member.as_ref()?;
        let shard = member.shard();
        let may_lag_unseen = shard.replicas.len() > 1 || self.effects.log.has_receipts.load(Relaxed);
        let unseen_memory = if may_lag_unseen { BUDGET.share(Share::DelayedHistory) } else { 0 };
        let unseen_lag = self.effects.log.fitting_in(unseen_memory) as u64;
        let (oldest, are_all_present) = match member.role() {
            Role::Primary => {
                let needs = self.conversations.values().filter_map(|session| session.oldest_needed());
                let oldest = needs.clone().min().unwrap_or_else(|| self.effects.log.tip());
                (oldest, needs.count() >= shard.replicas.len())
            }
            // After a promotion, a replica serves its siblings, the old primary and the searches for receipts.
            Role::Replica => {
                let is_linked = self.link.as_ref().is_some_and(Link::is_whole);
                let oldest = if is_linked { member.commit() } else { self.effects.log.tip() };
                let others_in_sync = shard.isr.iter().filter(|&&grant| grant != member.me()).count();
                (oldest, is_linked && others_in_sync >= shard.replicas.len())
            }
        };
        Some(Consumers { oldest: oldest.0, are_all_present, unseen_lag })
    }
}
