//! An operator's subcommands, each of them repeated, interrupted or run twice at once. None may lose a write.

use std::fs;
use std::io::read_to_string;
use std::process::{Child, Command, Stdio};

use nuthatch_harness::eventually;
use serde_json::json;

use super::{Run, Sharded};
use crate::lifecycle::deployment::slot_of;
use crate::lifecycle::load::Disruption;
use crate::lifecycle::model::TAGS;
use crate::lifecycle::pick;

#[derive(Debug, Clone, Copy)]
enum Manner {
    Repeated,
    Interrupted,
    TwoAtOnce,
}

/// Killed when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

impl Running {
    fn wait(mut self) -> Result<(), String> {
        let error = read_to_string(self.0.stderr.take().expect("it is piped")).expect("it is text");
        if self.0.wait().expect("it ran").success() { Ok(()) } else { Err(error) }
    }
}

impl Run {
    /// Picks two members of a shard, and a manner.
    fn begin(&mut self) -> (usize, usize, Manner) {
        let shard = self.rng.below(self.deployment.shards.len());
        let mut members = self.deployment.shards[shard].members.clone();
        let node = members.remove(self.rng.below(members.len()));
        self.note(format!("node {node} of {:?}", self.deployment.shards[shard].members));
        self.allow(Disruption::Handover);
        (node, members[0], self.choose(&[Manner::Repeated, Manner::Interrupted, Manner::TwoAtOnce]))
    }

    fn launch(&self, at: usize, words: &[&str]) -> Running {
        let mut command = Command::new(&self.deployment.binary);
        command.args(words).args(["-h", "127.0.0.1", "-p", &self.server(at).port.to_string()]);
        Running(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("the binary runs"))
    }

    /// The cluster must get from `has_begun` to `is_done` without the command, and a repeat must leave it there.
    fn perform(
        &self,
        manner: Manner,
        at: usize,
        words: &[&str],
        has_begun: impl Fn() -> bool,
        is_done: impl Fn() -> bool,
    ) {
        let outcome = match (manner, self.launch(at, words)) {
            (Manner::Repeated, first) => first.wait(),
            (Manner::TwoAtOnce, first) => self.launch(at, words).wait().and(first.wait()),
            (Manner::Interrupted, mut first) => {
                eventually("it begins", || has_begun() || first.0.try_wait().is_ok_and(|end| end.is_some()));
                if has_begun() { Ok(()) } else { first.wait() }
            }
        };
        assert_eq!(outcome, Ok(()), "{words:?}");
        eventually("the cluster finishes the change", &is_done);
        assert_eq!(self.launch(at, words).wait(), Ok(()), "a repeat of {words:?}");
        eventually("the change lasts", &is_done);
    }
}

pub(super) fn promote(run: &mut Run) {
    let (node, other, manner) = run.begin();
    let is_primary = || run.server(node).info("role") == "master";
    run.perform(manner, other, &["failover", &run.server(node).id(), "--promote"], is_primary, is_primary);
}

pub(super) fn drain(run: &mut Run) {
    let (node, other, manner) = run.begin();
    let (id, weight) = (run.server(node).id(), pick(&mut run.rng, &["50", "200"]));
    let server = run.server(node);
    server.ok(&format!("CLUSTER NODE WEIGHT {id} {weight}"));
    let is_drained = || server.info("node_draining") == "1";
    run.perform(manner, other, &["drain", &id], is_drained, || {
        is_drained() && server.info("role") == "slave"
    });
    run.perform(manner, other, &["drain", &id, "--cancel"], || !is_drained(), || !is_drained());
    assert_eq!(server.info("shard_weight"), weight);
}

/// Of the drains of all copies at once, at least one is refused, and changes nothing.
pub(super) fn drain_all(run: &mut Run) {
    let shard = run.rng.below(run.deployment.shards.len());
    let members = run.deployment.shards[shard].members.clone();
    run.note(format!("{members:?}"));
    run.allow(Disruption::Handover);
    let drains: Vec<_> =
        members.iter().map(|&node| run.launch(node, &["drain", "--timeout", "60"])).collect();
    let outcomes: Vec<_> = drains.into_iter().map(Running::wait).collect();
    assert!(outcomes.iter().any(Result::is_err), "all copies are safe to stop");
    for (&node, outcome) in members.iter().zip(outcomes) {
        assert_eq!(run.server(node).info("node_draining") == "1", outcome.is_ok());
        if let Err(refusal) = outcome {
            assert!(refusal.contains("being drained") || refusal.contains("in sync"), "{refusal}");
        }
        assert_eq!(run.launch(node, &["drain", "--cancel"]).wait(), Ok(()));
    }
}

pub(super) fn remove(run: &mut Run) {
    let (node, other, manner) = run.begin();
    run.allow(Disruption::Shutdown);
    let (server, survivor, count) = (run.server(node), run.server(other), run.deployment.nodes.len());
    let is_gone = || survivor.signature().len() == count - 1;
    let has_begun = || server.info("node_removing") == "1" || is_gone();
    run.perform(
        manner,
        other,
        &["remove", &server.address().to_string(), "--timeout", "60"],
        has_begun,
        is_gone,
    );
    eventually("the node is blank", || server.signature().len() == 1);
    server.meet(survivor);
    if run.deployment.has(Sharded) {
        server.replicate(survivor);
    }
    run.deployment.settle();
    // Its files went with its membership.
    run.check_model();
    run.save(vec![node], "SAVE");
}

pub(super) fn rebalance(run: &mut Run) {
    let (node, _, manner) = run.begin();
    let tag = run.choose(&TAGS);
    let from = run.deployment.shard_of(tag);
    let [source, target] = [from, 1 - from].map(|shard| &run.deployment.primary(shard).server);
    let slot = slot_of(tag);
    let path = source.dir().join("plan.json");
    let plan = json!({"moves": [{"from": source.id(), "to": target.id(), "slots": [[slot, slot]]}]});
    fs::write(&path, plan.to_string()).expect("the directory is writable");
    let has_arrived = || run.server(run.deployment.nodes.owner(slot)).port == target.port;
    let has_begun = || source.info("slot_migrations") != "0" || has_arrived();
    let words = ["rebalance", "--plan", &path.to_string_lossy(), "--timeout", "60"];
    run.perform(manner, node, &words, has_begun, has_arrived);
    run.note_arrival(tag);
}
