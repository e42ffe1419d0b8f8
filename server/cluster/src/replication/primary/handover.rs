//! The planned switch: a primary makes way for a member that holds all of its log, without waiting for a lease to end.
//!
//! ```text
//!   Pausing:  commands are held back, and those that run are waited for: beats go on meanwhile, however long one takes
//!   Draining: the log has its end, and the member is waited for until it holds it
//!   Resigned: reads end too; the member is freed of its promise, and says that it knows
//!   Proposed: the metadata group is asked to promote it
//! ```
//!
//! Until it has proposed, a primary that gets nowhere takes writes again, and reads when it is promised anew: what was
//! promised for before it resigned does not count any more. From then on only the decision ends the wait, for the
//! proposal may be applied at any time; so nothing is begun or proposed while the group is not heard. The new in-sync set is
//! everybody who holds the log's end, the resigning primary with them, unless its life is about to end: it appends nothing any
//! more.

use nuthatch_proto::ids::NodeId;

use super::super::member::{Output, Own};
use super::super::message::Change;
use super::super::timing::Time;
use super::Primary;
use super::peers::{Peer, Stage};
use crate::topology::{Grant, Shard};

/// How far a switch is.
#[derive(Debug, Clone, Copy)]
pub(super) enum Handover {
    Pausing { to: Grant, since: Time },
    Draining { to: Grant, since: Time },
    Resigned { to: Grant, at: Time },
    Proposed { to: Grant },
}

/// Why a planned failover cannot begin, or what it is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HandoverBlocker {
    /// The member is a replica, or has not seen its promotion yet.
    #[error("it is not acting as the primary of this shard")]
    NotPrimary,
    /// The primary waits for its in-sync replicas, or for the previous lease to end.
    #[error("it was just promoted and is not serving yet")]
    NotServing,
    /// The successor is outside the in-sync set.
    #[error("the replica is not in sync")]
    NotInSync,
    /// The successor is not streaming from the primary.
    #[error("the replica is not connected to it")]
    NotConnected,
    /// The metadata group has not answered recently.
    #[error("it cannot reach a majority of the cluster's voters")]
    NoMajority,
    /// Another member is taking over.
    #[error("a failover to another replica is in progress")]
    OtherSuccessor,
    /// A command that began before the pause has not ended.
    #[error("it is running a long command or script")]
    CommandRunning,
    /// The successor has not acknowledged the end of the log.
    #[error("the replica has not acknowledged the latest writes")]
    ReplicaBehind,
    /// The promotion, or a change of the in-sync set before it, is proposed.
    #[error("the cluster's voters have not accepted the change")]
    NotCommitted,
}

impl Primary {
    pub(in super::super) fn handover_blocker(
        &self,
        own: &Own,
        now: Time,
        node: NodeId,
    ) -> Option<HandoverBlocker> {
        let is_in_sync = own.shard.isr.iter().any(|grant| grant.node == node);
        Some(match self.handover {
            Some(
                Handover::Pausing { to, .. }
                | Handover::Draining { to, .. }
                | Handover::Resigned { to, .. }
                | Handover::Proposed { to },
            ) if to.node != node => HandoverBlocker::OtherSuccessor,
            _ if !is_in_sync => HandoverBlocker::NotInSync,
            Some(Handover::Pausing { .. }) => HandoverBlocker::CommandRunning,
            Some(Handover::Draining { .. }) => HandoverBlocker::ReplicaBehind,
            _ if !own.hears_group(now) => HandoverBlocker::NoMajority,
            Some(Handover::Resigned { .. }) if self.pending.is_none() => HandoverBlocker::ReplicaBehind,
            Some(Handover::Resigned { .. } | Handover::Proposed { .. }) => HandoverBlocker::NotCommitted,
            None if !self.serving => HandoverBlocker::NotServing,
            None if self.successor(own, Some(node)).is_none() => HandoverBlocker::NotConnected,
            None => return None,
        })
    }

    pub(in super::super) fn hands_over_in(&self, own: &Own, next: &Shard) -> bool {
        let holds_all = |grant: &Grant| {
            let has_end = self.peers.get(*grant).is_some_and(|peer| peer.acked == Some(own.log.end()));
            *grant == own.me || (has_end && own.shard.is_in_sync(*grant))
        };
        // The leader may have promoted the same member by itself, with another in-sync set.
        matches!(self.handover, Some(Handover::Proposed { to }) if to == next.primary)
            && next.epoch.0 == own.shard.epoch.0 + 1
            && next.history == own.shard.history
            && next.isr.iter().all(holds_all)
            && own.shard.isr.iter().filter(|grant| holds_all(grant)).count() >= own.settings.min_insync
    }

    pub(super) fn has_resigned(&self) -> bool {
        match self.handover {
            None | Some(Handover::Pausing { .. } | Handover::Draining { .. }) => false,
            Some(Handover::Resigned { .. } | Handover::Proposed { .. }) => true,
        }
    }

    pub(super) fn has_resigned_to(&self, grant: Grant) -> bool {
        match self.handover {
            None | Some(Handover::Pausing { .. } | Handover::Draining { .. }) => false,
            Some(Handover::Resigned { to, .. } | Handover::Proposed { to }) => to == grant,
        }
    }

    /// Whether a handover or the removal of a member may soon be due.
    pub(in super::super) fn needs_leader(&self, own: &Own, now: Time) -> bool {
        let (timings, kept) = (own.timings(), self.backlog_start..own.log.end());
        let soon = now.after(timings.shrink_ms / 2);
        let lags = |peer: &Peer| {
            peer.required && (!peer.keeps_up(soon, timings) || peer.is_late(soon, &kept, timings))
        };
        own.leaves || self.handover.is_some() || self.peers.iter().any(lags)
    }

    /// Who can take over: that node, or by priority and then the furthest; a drained member last.
    fn successor(&self, own: &Own, to: Option<NodeId>) -> Option<Grant> {
        let rank = |peer: &Peer| own.priorities.rank(peer.grant.node);
        let fit = |peer: &&Peer| {
            own.shard.is_in_sync(peer.grant)
                && peer.stage == Stage::Streaming
                && to.map_or(rank(peer).is_some(), |node| peer.grant.node == node)
        };
        let best = self
            .peers
            .iter()
            .filter(fit)
            .max_by_key(|peer| (!own.shard.is_drained(peer.grant), rank(peer), peer.acked));
        best.filter(|_| self.serving).map(|peer| peer.grant)
    }

    /// Begins a switch to that node, or to whoever is the furthest.
    pub(super) fn begin_handover(&mut self, own: &Own, now: Time, to: Option<NodeId>, out: &mut Vec<Output>) {
        if self.handover.is_some() {
            return;
        }
        // Without the group's decision nobody could serve until it is there again.
        match self.successor(own, to).filter(|_| own.hears_group(now)) {
            Some(to) => {
                self.handover = Some(Handover::Pausing { to, since: now });
                out.push(Output::Pause);
            }
            None => out.push(Output::Resume),
        }
    }

    /// No command runs any more, and the log is as long as it gets.
    pub(in super::super) fn paused(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        if let Some(Handover::Pausing { to, .. }) = self.handover {
            self.handover = Some(Handover::Draining { to, since: now });
            self.tick_handover(own, now, out);
        }
    }

    pub(super) fn cancel_handover(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.handover.take().is_some() {
            self.lease_from = Some(now);
            for peer in self.peers.iter_mut() {
                peer.promised = None;
            }
            out.push(Output::Resume);
        }
    }

    /// The next step of a switch, if it is due.
    pub(super) fn tick_handover(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        let end = own.log.end();
        let holds_all = |peer: &Peer| peer.acked == Some(end) && own.shard.is_in_sync(peer.grant);
        let give_up_ms = own.timings().give_up_ms;
        // A stopping primary would begin the same handover on its next tick. Aborting would only run the paused
        // commands without a lease, and so fail them.
        let would_repeat = |to| own.leaves && own.hears_group(now) && self.successor(own, None) == Some(to);
        match self.handover {
            // Its life ends whether this was given up before or not.
            None if own.leaves && self.successor(own, None).is_some() => {
                self.begin_handover(own, now, None, out);
            }
            None | Some(Handover::Proposed { .. }) => {}
            Some(Handover::Pausing { since, .. }) if now.since(since) >= give_up_ms => {
                self.cancel_handover(now, out);
            }
            Some(Handover::Draining { to, since } | Handover::Resigned { to, at: since })
                if now.since(since) >= give_up_ms && !would_repeat(to) =>
            {
                self.cancel_handover(now, out);
            }
            // It has been taken out of the in-sync set meanwhile, and would be waited for in vain.
            Some(
                Handover::Pausing { to, .. } | Handover::Draining { to, .. } | Handover::Resigned { to, .. },
            ) if !own.shard.is_in_sync(to) => self.cancel_handover(now, out),
            Some(Handover::Pausing { .. }) => {}
            Some(Handover::Draining { to, .. }) => {
                if self.peers.get(to).is_some_and(holds_all) {
                    self.handover = Some(Handover::Resigned { to, at: now });
                    self.ping(out);
                }
            }
            Some(Handover::Resigned { to, at }) => {
                let free = |peer: &Peer| holds_all(peer) && peer.released >= Some(at);
                let is_due = self.pending.is_none() && own.hears_group(now);
                if is_due && self.peers.get(to).is_some_and(free) {
                    let holders = self.peers.iter().filter(|peer| holds_all(peer)).map(|peer| peer.grant);
                    let mut fenced: Vec<Grant> = holders.chain((!own.leaves).then_some(own.me)).collect();
                    fenced.sort_unstable();
                    let change = Change::Promote { epoch: own.shard.epoch, primary: to, fenced };
                    self.handover = Some(Handover::Proposed { to });
                    self.ask(own, change, out);
                }
            }
        }
    }
}
