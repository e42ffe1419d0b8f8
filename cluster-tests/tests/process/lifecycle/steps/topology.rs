//! Steps that change primaries, owners of slots and members.

use nuthatch_harness::eventually;

use super::{Log, Run, Sharded};
use crate::lifecycle::deployment::{CLOCK_ERRORS, Node, slot_of};
use crate::lifecycle::load::Disruption;
use crate::lifecycle::model::TAGS;

impl Run {
    /// A shard has stored its keys before it takes a slot.
    pub(super) fn note_arrival(&mut self, tag: char) {
        self.deployment.settle();
        if !self.deployment.has(Log) {
            self.note_saved([self.deployment.primaries()[self.deployment.shard_of(tag)]]);
        }
    }

    /// Starts a node that joins or replicates the primary of a shard, and tells the clients.
    fn add_node(&mut self, shard: usize) -> usize {
        let clock_error = self.choose(&CLOCK_ERRORS);
        let node = self.deployment.start_node(clock_error, false, Some(self.deployment.primary(shard)));
        self.deployment.directory.add(&node.endpoint);
        self.deployment.nodes.nodes.push(node);
        if self.deployment.is_cluster() {
            self.deployment.nodes.settle();
        }
        self.deployment.nodes.len() - 1
    }

    /// The last node takes its index.
    fn take_node(&mut self, index: usize) -> Node {
        self.deployment.directory.remove(&self.deployment.nodes[index].endpoint);
        self.deployment.nodes.nodes.swap_remove(index)
    }

    fn replicate(&self, replica: usize, primary: usize) {
        self.server(replica)
            .ok(&format!("REPLICAOF 127.0.0.1 {}", self.deployment.nodes[primary].endpoint.link_port()));
    }

    fn hand_over(&self, old: usize, new: usize) {
        let port = self.deployment.nodes[new].endpoint.link_port();
        let online = format!("port={port},state=online");
        eventually("the primary lists the replica", || {
            self.server(old).run("INFO replication").contains(&online)
        });
        self.server(old).ok(&format!("FAILOVER TO 127.0.0.1 {port}"));
        eventually("the roles change", || {
            self.server(new).info("role") == "master" && self.server(old).is_linked()
        });
    }
}

pub(super) fn fail_over(run: &mut Run) {
    let shard = run.rng.below(run.deployment.shards.len());
    let [old, .., new] = run.deployment.shards[shard].members[..] else { panic!("there is no replica") };
    run.note(format!("from {old} to {new}"));
    run.allow(Disruption::Handover);
    if run.deployment.is_cluster() {
        run.deployment.nodes.fail_over(new);
    } else if run.choose(&["FAILOVER", "REPLICAOF"]) == "FAILOVER" {
        run.hand_over(old, new);
    } else {
        run.allowance.loses_writes = true;
        run.allowance.errors.push("LOADING");
        run.server(new).ok("REPLICAOF NO ONE");
        run.replicate(old, new);
    }
}

pub(super) fn migrate(run: &mut Run) {
    let tag = run.choose(&TAGS);
    let target = run.deployment.primaries()[1 - run.deployment.shard_of(tag)];
    run.allow(Disruption::Handover);
    run.deployment.nodes.migrate(slot_of(tag)..=slot_of(tag), target);
    run.note_arrival(tag);
}

/// Adds a shard, lets it serve a slot, and removes it again.
pub(super) fn add_shard(run: &mut Run) {
    let tag = run.choose(&TAGS);
    let new = run.add_node(0);
    run.allow(Disruption::Shutdown);
    run.deployment.nodes.migrate(slot_of(tag)..=slot_of(tag), new);
    run.await_jobs();
    run.deployment.tool(&format!("remove {} {} --shard", run.server(0).address(), run.server(new).address()));
    run.take_node(new);
    run.note_arrival(tag);
}

/// Puts servers with new addresses and no files in the place of nodes.
pub(super) fn replace_nodes(run: &mut Run) {
    run.allow(Disruption::Shutdown);
    // Former members keep running, blank.
    let mut removed = Vec::new();
    for old in run.one_or_all_nodes() {
        let shard = run
            .deployment
            .shards
            .iter()
            .position(|shard| shard.members.contains(&old))
            .expect("it has a shard");
        let primary = run.deployment.primaries()[shard];
        let new = run.add_node(shard);
        if run.deployment.has(Sharded) {
            run.server(new).replicate(run.server(primary));
        }
        eventually("the new node has the data", || run.server(new).is_linked());
        if run.deployment.is_cluster() {
            run.deployment.nodes.settle();
            run.deployment.tool(&format!(
                "remove {} {}",
                run.server(new).address(),
                run.server(old).address()
            ));
        } else if old == primary {
            run.hand_over(old, new);
            (0..new).filter(|&other| other != old).for_each(|other| run.replicate(other, new));
        }
        removed.extend(Some(run.take_node(old)).filter(|_| run.deployment.is_cluster()));
        run.deployment.settle();
        run.check_model();
        run.save(vec![old], "SAVE");
        run.application.check(&run.deployment);
        run.application.check_members(&run.deployment);
    }
}
