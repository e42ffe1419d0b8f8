//! Since when each shard has had no primary that serves this node.
//!
//! A request waits for a primary only until the shard has lacked one for `proxy-timeout`. Otherwise one lost shard would stall
//! every page of an application. From then on a request fails at its first refusal, and without being sent if the primary cannot be reached.
//!
//! Only a failed channel, a silent link and `CLUSTERDOWN` are evidence of an outage. A healthy shard also redirects requests and has them tried again.

use nuthatch_proto::ids::NodeId;

use super::channel::Stream;
use super::{Channels, Host, Membership, Routes};
use crate::forwarding::receipts::ShardEpoch;
use crate::replication::timing::Time;
use crate::topology::NodeState;

/// A primary that was reachable and has not been asked for so long may have served meanwhile.
const FORGET_AFTER_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Symptom {
    /// The host probes the primary, because no request finds out when it is back.
    Unreachable,
    /// With the time of the last evidence.
    Refuses(Time),
}

#[derive(Debug)]
struct Outage {
    /// None for the slots that are not assigned.
    primary: Option<ShardEpoch>,
    since: Time,
    symptom: Symptom,
}

#[derive(Debug, Default)]
pub struct Outages {
    all: Vec<Outage>,
    membership: Option<Membership>,
}

impl Outages {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Drops the outages of former primaries, and begins one for each primary that the cluster has declared failed.
    pub fn follow(&mut self, routes: &Routes, now: Time) {
        if self.membership.replace(routes.membership) != Some(routes.membership) {
            self.all.clear();
        }
        let topology = &routes.topology;
        self.all.retain(|outage| match outage.primary {
            Some(old) => {
                topology.shard(old.shard).and_then(|shard| routes.epoch_of(shard.primary.node)) == Some(old)
            }
            None => topology.assigned() < usize::from(nuthatch_proto::slot::SLOT_COUNT),
        });
        for &node in routes.primaries.keys() {
            let primary = routes.epoch_of(node);
            let has_failed = topology.node(node).is_some_and(|node| node.state == NodeState::Failed);
            if has_failed && self.find(primary).is_none() {
                self.all.push(Outage { primary, since: now, symptom: Symptom::Unreachable });
            }
        }
    }

    /// The primaries to probe.
    pub fn unreachable(&self, routes: &Routes) -> Vec<NodeId> {
        let outages = self.all.iter().filter(|outage| outage.symptom == Symptom::Unreachable);
        outages
            .filter_map(|outage| Some(routes.topology.shard(outage.primary?.shard)?.primary.node))
            .collect()
    }

    /// A link to the node has been silent since that time.
    pub fn note_silence(&mut self, routes: &Routes, node: NodeId, since: Time) {
        let primary = routes.epoch_of(node);
        if primary.is_some() {
            self.note_failure(primary, Symptom::Unreachable, since);
        }
    }

    /// A probe has reached the node, so requests are sent to it again.
    pub fn note_reachable(&mut self, routes: &Routes, node: NodeId, now: Time) {
        if let Some(index) = self.find(routes.epoch_of(node)) {
            self.all[index].symptom = Symptom::Refuses(now);
        }
    }

    fn find(&self, primary: Option<ShardEpoch>) -> Option<usize> {
        self.all.iter().position(|outage| outage.primary == primary)
    }

    /// Returns for how many milliseconds the outage has lasted.
    fn note_failure(&mut self, primary: Option<ShardEpoch>, symptom: Symptom, now: Time) -> u64 {
        let index = self.find(primary).unwrap_or(self.all.len());
        if index == self.all.len() {
            self.all.push(Outage { primary, since: now, symptom });
        }
        let outage = &mut self.all[index];
        // No request may have noticed that the primary has served since the last evidence.
        if let Symptom::Refuses(last) = outage.symptom
            && (symptom == Symptom::Unreachable || now.since(last) > FORGET_AFTER_MS)
        {
            outage.since = now;
        }
        outage.symptom = symptom;
        now.since(outage.since)
    }

    /// Notes a request that was not answered on a channel in this state. Returns whether the outage has lasted for the timeout.
    fn note_unanswered(
        &mut self,
        primary: Option<ShardEpoch>,
        stream: Stream,
        timeout_ms: u64,
        now: Time,
    ) -> bool {
        match stream {
            Stream::Ended(_) => self.note_failure(primary, Symptom::Unreachable, now) >= timeout_ms,
            Stream::Down => self.note_failure(primary, Symptom::Refuses(now), now) >= timeout_ms,
            // Only the recent evidence of other requests counts.
            Stream::Probing | Stream::Open | Stream::Refusing | Stream::Replaying => {
                self.find(primary).is_some_and(|index| {
                    let Outage { since, symptom, .. } = self.all[index];
                    matches!(symptom, Symptom::Refuses(last) if now.since(last) < timeout_ms)
                        && now.since(since) >= timeout_ms
                })
            }
        }
    }
}

impl<H: Host> Channels<H> {
    /// Whether a request for this primary fails without being sent.
    #[cold]
    pub(super) fn is_lost(&mut self, primary: Option<ShardEpoch>, writes: bool) -> bool {
        let since = self.host.outages(|outages| {
            let outage = &outages.all[outages.find(primary)?];
            (outage.symptom == Symptom::Unreachable).then_some(outage.since)
        });
        since
            .is_some_and(|since| self.host.now().since(since) >= self.host.policy().outage_timeout_ms(writes))
    }

    pub(super) fn leads_to_lost_shard(&mut self, index: usize) -> bool {
        let primary = self.open[index].role.epoch();
        self.host.has_outages() && primary.is_some() && self.is_lost(primary, true)
    }

    /// Notes that a primary has not answered on the channel at `index`. Returns whether its shard has lacked a primary for the whole timeout.
    pub(super) fn note_failure(
        &mut self,
        primary: Option<ShardEpoch>,
        index: Option<usize>,
        writes: bool,
    ) -> bool {
        let now = self.host.now();
        let timeout_ms = self.host.policy().outage_timeout_ms(writes);
        let stream = match index {
            Some(index) => self.open[index].stream,
            None if primary.is_none() => Stream::Down,
            None => Stream::Refusing,
        };
        self.host.outages(|outages| outages.note_unanswered(primary, stream, timeout_ms, now))
    }

    /// Ends the outage of a primary that has served a key. A primary without its lease still answers other commands.
    #[inline]
    pub(super) fn note_answer(&mut self, index: usize) {
        if self.host.has_outages()
            && let primary @ Some(_) = self.open[index].role.epoch()
        {
            self.host.outages(|outages| outages.all.retain(|outage| outage.primary != primary));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_lasts_while_there_is_evidence_for_it() {
        let mut outages = Outages::default();
        let mut fail = |symptom, now| outages.note_failure(None, symptom, Time(now));
        assert_eq!(fail(Symptom::Unreachable, 1_000), 0);
        assert_eq!(fail(Symptom::Refuses(Time(500_000)), 500_000), 499_000);
        assert_eq!(fail(Symptom::Refuses(Time(550_000)), 550_000), 549_000);
        assert_eq!(fail(Symptom::Refuses(Time(650_000)), 650_000), 0);
        assert_eq!(fail(Symptom::Unreachable, 660_000), 0);
    }

    #[test]
    fn a_redirection_neither_begins_nor_renews_an_outage() {
        let mut outages = Outages::default();
        let mut is_lost = |stream, now| outages.note_unanswered(None, stream, 5_000, Time(now));
        assert!(!is_lost(Stream::Refusing, 0));
        assert!(!is_lost(Stream::Refusing, 6_000));
        assert!(!is_lost(Stream::Down, 10_000));
        assert!(is_lost(Stream::Down, 15_000));
        assert!(is_lost(Stream::Refusing, 19_000));
        assert!(!is_lost(Stream::Refusing, 20_000));
    }
}
