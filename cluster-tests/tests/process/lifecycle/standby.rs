//! A standby cluster of one node, with a correct clock, that follows a cluster through all steps of its run.

use nuthatch_harness::{Server, eventually, wait_for};

use super::deployment::{Deployment, Node, configure};
use super::memory;
use super::model::{Data, Observation, TAGS, compare_copies};
use super::plan::Feature::{Sharded, Tls};

pub(super) struct Standby {
    pub(super) node: Node,
    /// How many shards it may report as lost after this step.
    pub(super) may_lose: usize,
    /// The data that it must keep, because the source has lost some of it in this step.
    pub(super) must_keep: Option<Data>,
}

impl Standby {
    pub(super) fn start(deployment: &Deployment) -> Self {
        let mut node = deployment.start_node(0, false, None);
        node.endpoint.is_standby = true;
        let limit = memory::process_limit(deployment, deployment.shards.len()).to_string();
        node.server.add_options(&["--appendonly", "yes", "--memory-limit", &limit]);
        configure(&node.server, &[("memory-limit", limit)]);
        for (name, value) in memory::limits(deployment, deployment.shards.len()) {
            node.server.add_options(&[&format!("--{name}"), &value]);
        }
        configure(&node.server, &[("appendonly", "yes")]);
        configure(&node.server, &memory::limits(deployment, deployment.shards.len()));
        if deployment.has(Sharded) {
            node.server.ok("CLUSTER ADDSLOTSRANGE 0 16383");
        }
        eventually("the standby serves", || node.server.cluster_info("cluster_state") == "ok");
        tool(deployment, "follow", &[&node, deployment.primary(0)]);
        deployment.directory.add(&node.endpoint);
        Self { node, may_lose: 0, must_keep: None }
    }

    /// It converges by itself, unless the source has gone back in time.
    pub(super) fn check(&mut self, deployment: &Deployment, data: &Data) {
        let server = &self.node.server;
        let has_lost_slots = || server.find_info("standby_lost_slots").is_some_and(|lost| lost != "0");
        let compare = |data: &Data| Observation::read(server, &TAGS)?.compare(data);
        if let Some(better) = self.must_keep.take() {
            eventually("the standby reports the loss", has_lost_slots);
            assert_eq!(compare(&better), Ok(()), "the standby keeps the better copy");
        }
        let primaries: Vec<&Server> =
            deployment.primaries().into_iter().map(|index| &deployment.nodes[index].server).collect();
        let called = std::time::Instant::now();
        let outcome = wait_for(|| {
            if has_lost_slots() {
                self.may_lose = self.may_lose.checked_sub(1).expect("slots are lost only with a cause");
                tool(deployment, "follow --replace --timeout 60", &[&self.node, deployment.primary(0)]);
            }
            // Equal keys say nothing of the empty slots.
            let waited = called.elapsed().as_secs_f64();
            if !server
                .find_info("standby_lag_seconds")
                .is_some_and(|lag| lag.parse().is_ok_and(|lag: f64| lag < waited))
            {
                return Err("it lags".to_owned());
            }
            compare(data)?;
            compare_copies(&primaries, server)
        });
        outcome.unwrap_or_else(|problem| panic!("the standby: {problem}\n{}", server.run("INFO standby")));
        self.may_lose = 0;
    }
}

/// Runs `nuthatch standby` with the addresses of these nodes.
#[track_caller]
pub(super) fn tool(deployment: &Deployment, subcommand: &str, nodes: &[&Node]) {
    let mut words = vec![format!("standby {subcommand}")];
    words.extend(nodes.iter().map(|node| format!("127.0.0.1:{}", node.endpoint.link_port())));
    if deployment.has(Tls) {
        let files = deployment.certificates.path().display();
        words.push(format!("--tls --cacert {files}/ca.crt --cert {files}/tls.crt --key {files}/tls.key"));
    }
    deployment.tool(&words.join(" "));
}
