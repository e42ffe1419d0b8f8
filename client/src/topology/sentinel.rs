//! Finding a primary and its replicas through Sentinels.
//!
//! A Sentinel can lag behind a failover. So one with an older epoch is believed only if no other answers, and a new primary
//! must confirm its role.

use std::sync::Arc;

use nuthatch_proto::resp::{Frame, encode_request};

use super::Cluster;
use super::refresh::{Answer, Trust, is_replica};
use crate::connection::Environment;
use crate::error::ErrorKind;
use crate::lock;
use crate::node::{Node, Profile};
use crate::router::{SlotMap, field};

/// How many Sentinels are remembered besides the seeds. The oldest go first.
const LEARNED_MAX: usize = 16;

pub(super) struct Sentinels {
    /// The seeds, then those that they have named.
    pub(super) nodes: Vec<Arc<Node>>,
    /// The highest epoch of the primary that any has named.
    epoch: u64,
}

impl Sentinels {
    pub(super) fn new(environment: &Arc<Environment>) -> Self {
        let seeds = environment.options.seeds.iter().filter(|_| environment.options.sentinel.is_some());
        Self { nodes: seeds.map(|seed| Node::new(seed, environment)).collect(), epoch: 0 }
    }

    fn learn(&mut self, others: &Frame, environment: &Arc<Environment>) {
        let seeds = environment.options.seeds.len();
        for address in healthy(others).take(LEARNED_MAX) {
            if self.nodes.iter().all(|node| *node.address() != address) {
                self.nodes.push(Node::new(&address, environment));
            }
        }
        self.nodes.drain(seeds..self.nodes.len().saturating_sub(LEARNED_MAX).max(seeds));
    }
}

/// The addresses of the usable instances in a list.
fn healthy(instances: &Frame) -> impl Iterator<Item = Arc<str>> {
    instances.as_elements().unwrap_or_default().iter().filter_map(|instance| {
        let is_down =
            field(instance, "flags")?.split(',').any(|flag| matches!(flag, "s_down" | "disconnected"))
                || field(instance, "master-link-status") == Some("err");
        let address = format!("{}:{}", field(instance, "ip")?, field(instance, "port")?);
        (!is_down).then(|| address.into())
    })
}

fn address(reply: &Frame) -> Option<Arc<str>> {
    let [host, port] = reply.as_elements()? else { return None };
    Some(format!("{}:{}", host.as_text()?, port.as_text()?).into())
}

impl Cluster {
    pub(super) async fn ask_sentinel(&self, sentinel: &Node, name: &str) -> Result<Answer, ErrorKind> {
        let queries = ["MASTER", "GET-MASTER-ADDR-BY-NAME", "REPLICAS", "SENTINELS"].map(|query| {
            let mut bytes = Vec::new();
            encode_request(&mut bytes, &["SENTINEL", query, name]);
            bytes
        });
        let queries = queries.each_ref().map(Vec::as_slice);
        let [state, primary, replicas, others] = self.query(sentinel, Profile::Sentinel, queries).await?;
        let failed = |what: &str| {
            ErrorKind::NoCluster(format!("Sentinel {} for {name:?}: {what}", sentinel.address()))
        };
        let primary = address(&primary).ok_or_else(|| {
            failed(primary.as_error().or(state.as_error()).unwrap_or("it names no primary"))
        })?;
        // The present primary is not asked: if it is silent, that would delay the news of its successor.
        let is_new = !self.is_discovered() || self.view.load().map.nodes()[0] != primary;
        if is_new && is_replica(&self.hello(&self.node(&primary)).await?) {
            return Err(failed(&format!("{primary} is a replica")));
        }
        let mut sentinels = lock(&self.sentinels);
        sentinels.learn(&others, &self.environment);
        let epoch = field(&state, "config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
        let trust = if is_new && epoch < sentinels.epoch { Trust::Plausible } else { Trust::Trusted };
        sentinels.epoch = sentinels.epoch.max(epoch);
        let replicas = healthy(&replicas).filter(|replica| *replica != primary).collect();
        Ok(Answer::new(SlotMap::replicated(&primary, replicas), trust))
    }
}
