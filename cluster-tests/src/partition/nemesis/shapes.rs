//! Links that are cut, slowed or shaken: which ones, for each shape of a partition.

use std::time::Duration;

use super::{Nemesis, Victims};
use crate::conformance::Trouble;
use crate::partition::health::{Holders, Patience};
use crate::partition::history::Means;
use crate::partition::interruption;
use crate::partition::links::Link;
use crate::partition::scenario::Shape;

/// How long a flapping link is cut, and how long whole.
const FLAP: Duration = Duration::from_millis(300);

/// What a replica is reached by that is far away, on a bad line.
const SLOW: Link = Link { delay: Duration::from_millis(200), loss: 5, ..Link::OPEN };

/// What breaks again and again.
const BREAKING: Link = Link { lifetime: Duration::from_millis(200), ..Link::OPEN };

/// What lets less pass than a shard's primary has to say.
const NARROW: Link = Link { rate: 5_000, ..Link::OPEN };

/// What proxy-only nodes are reached by during a fault.
const LOSSY: Link = Link { delay: Duration::from_millis(2), loss: 5, ..Link::OPEN };

impl Nemesis<'_> {
    /// Changes links for a while.
    pub(super) fn cut(
        &mut self,
        shape: Shape,
        victims: Victims,
        holders: &[Holders],
        hold: Duration,
    ) -> Result<String, Trouble> {
        let (links, count, shards) = (&self.links, self.cluster.len(), self.cluster.layout.shards);
        let Victims { shard, primary, replica } = victims;
        let is_member = |node: usize| node % shards == shard;
        let others = |node: usize| (0..count).filter(move |&other| other != node);
        // Cuts what a node sends to others, what they send to it, or both.
        let part = |node: usize, with: &dyn Fn(usize) -> bool, sends: bool, hears: bool| {
            let link = |is_open| if is_open { Link::OPEN } else { Link::CUT };
            let apart = others(node).filter(|&other| with(other));
            links.change(apart.flat_map(|other| [(node, other, link(sends)), (other, node, link(hears))]));
        };
        let impair = |node: usize, link: Link| {
            links.change(others(node).flat_map(|other| [(node, other, link), (other, node, link)]));
        };
        let (what, nodes) = match shape {
            Shape::Isolate if !self.cluster.sidecars().is_empty() => return self.cut_sidecars(primary, hold),
            Shape::Isolate => {
                part(primary, &|_| true, false, false);
                (format!("node {primary} cut off from all other nodes"), vec![primary])
            }
            Shape::Replicas => {
                part(primary, &is_member, false, false);
                (format!("node {primary} cut off from its replicas"), vec![primary])
            }
            Shape::Others => {
                part(primary, &|node| !is_member(node), false, false);
                (format!("node {primary} cut off from other shards"), vec![primary])
            }
            Shape::Deaf => {
                part(primary, &|_| true, true, false);
                (format!("node {primary} cut off from what others send"), vec![primary])
            }
            Shape::Mute => {
                part(replica, &|_| true, false, true);
                (format!("node {replica} cut off from those it sends to"), vec![replica])
            }
            Shape::Islands => {
                links.split(|node| node % shards);
                ("links within each shard only".to_owned(), Vec::new())
            }
            Shape::Ring => return self.cut_ring(holders, hold),
            Shape::Minority => return self.cut_minority(shard, holders, hold),
            Shape::Bridge => {
                let half = |node: usize| (node + count - primary - 1) % count < count / 2;
                let is_bridge = |node: usize| node == primary;
                links.connect(|one, other| is_bridge(one) || is_bridge(other) || half(one) == half(other));
                (format!("two halves, and node {primary} that both reach"), Vec::new())
            }
            Shape::Flap => return Ok(self.flap(victims, hold)),
            Shape::Slow => {
                impair(replica, SLOW);
                (format!("node {replica} is reached late, and not always at once"), vec![replica])
            }
            Shape::Breaking => {
                impair(replica, BREAKING);
                (format!("the connections of node {replica} break again and again"), vec![replica])
            }
            Shape::Narrow => {
                impair(replica, NARROW);
                (format!("little passes to and from node {replica}"), vec![replica])
            }
        };
        self.hold_cut(if shape.needs_proxies() { Means::Impair } else { Means::Cut }, &nodes, hold);
        Ok(what)
    }

    /// All proxy-only nodes lose packets, and one is cut off. Every second time the primary is cut off too, from all but another of them.
    fn cut_sidecars(&mut self, primary: usize, hold: Duration) -> Result<String, Trouble> {
        let sidecars = self.cluster.sidecars();
        let alone = sidecars.start + self.random.below(sidecars.len());
        let companion = if alone == sidecars.start { alone + 1 } else { sidecars.start };
        let fails_over = self.strikes.is_multiple_of(2);
        let island = |node| {
            if node == alone {
                1
            } else {
                2 * usize::from(fails_over && [primary, companion].contains(&node))
            }
        };
        let mut changes = Vec::new();
        for from in 0..sidecars.end {
            for to in (0..sidecars.end).filter(|&to| to != from) {
                if island(from) != island(to) {
                    changes.push((from, to, Link::CUT));
                } else if sidecars.contains(&from.max(to)) {
                    changes.push((from, to, LOSSY));
                }
            }
        }
        self.links.change(changes);
        // Clients of every shard use these nodes, so the fault is not one shard's.
        self.begin(Means::Impair, &[]);
        self.hold_cut(Means::Cut, if fails_over { std::slice::from_ref(&primary) } else { &[] }, hold);
        self.cluster.await_sidecars()?;
        self.end(Means::Impair, &[]);
        let more = if fails_over {
            format!(", and node {primary} with proxy-only node {companion}")
        } else {
            String::new()
        };
        Ok(format!("proxy-only nodes lose packets; proxy-only node {alone} is cut off{more}"))
    }

    /// Leaves links as they have just been made for a while, and mends them. To pull many cables takes a moment: it counts from then on.
    pub(super) fn hold_cut(&mut self, means: Means, nodes: &[usize], hold: Duration) {
        self.begin(means, nodes);
        interruption::sleep(hold);
        self.links.mend();
        self.end(means, nodes);
    }

    fn flap(&mut self, Victims { shard, primary, .. }: Victims, hold: Duration) -> String {
        let patience = Patience::new(hold);
        while !patience.is_over() {
            for member in self.cluster.members(shard).into_iter().filter(|&node| node != primary) {
                self.links.part(primary, member);
            }
            self.hold_cut(Means::Cut, &[primary], FLAP);
            interruption::sleep(FLAP);
        }
        format!("node {primary} and its replicas lose one another again and again")
    }
}
