//! The reports of all members. A standalone node appears as a cluster of one.

use std::sync::Weak;

use nuthatch_cluster::topology::Node as Member;
use nuthatch_proto::rpc::{InspectRequest, InspectResponse};
use serde_json::{Value, json};

use crate::state::Node;

/// The id of a standalone node and of its shard.
pub(crate) const STANDALONE: &str = "standalone";

/// One member's report, or why there is none.
pub(crate) struct Answer<T = InspectResponse> {
    pub(crate) node: String,
    pub(crate) address: String,
    pub(crate) report: Result<T, String>,
}

pub(crate) struct Answers<T = InspectResponse>(pub(crate) Vec<Answer<T>>);

impl Answers {
    pub(crate) async fn gather(node: &Node, request: InspectRequest) -> Self {
        if let Some(cluster) = &node.cluster {
            return Self::of_members(cluster.inspect_all(request).await);
        }
        let report = match node.inspector.get().and_then(Weak::upgrade) {
            Some(inspector) => Ok(inspector.inspect(&request).await),
            None => Err("this node is starting or stopping".to_owned()),
        };
        Self::standalone(node, report)
    }
}

impl<T> Answers<T> {
    pub(crate) fn standalone(node: &Node, report: Result<T, String>) -> Self {
        let address = format!(":{}", node.config.settings().client_port(false));
        Self(vec![Answer { node: STANDALONE.to_owned(), address, report }])
    }

    pub(crate) fn of_members(reports: Vec<(Member, Result<T, String>)>) -> Self {
        let answers = reports.into_iter().map(|(node, report)| Answer {
            node: node.id.to_string(),
            address: node.address.to_string(),
            report,
        });
        Self(answers.collect())
    }

    pub(crate) fn reports(&self) -> impl Iterator<Item = (&Answer<T>, &T)> {
        self.0.iter().filter_map(|answer| Some((answer, answer.report.as_ref().ok()?)))
    }

    pub(crate) fn unreachable(&self) -> Vec<Value> {
        let failure = |answer: &Answer<T>| {
            let error = answer.report.as_ref().err()?;
            Some(json!({ "node": answer.node, "address": answer.address, "error": error }))
        };
        self.0.iter().filter_map(failure).collect()
    }
}
