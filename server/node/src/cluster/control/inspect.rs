//! Exchanges reports with the other members, for the HTTP port. What a report holds is decided above this layer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use nuthatch_cluster::topology::{ClusterVersion, Node};
use nuthatch_proto::rpc::inspection_server::{Inspection, InspectionServer};
use nuthatch_proto::rpc::{InspectRequest, InspectResponse};
use tonic::{Request, Response, Status};

use super::MetadataHandle;
use crate::cluster::metadata::shared::{Inspect, Shared};

/// Short, because the console waits for the slowest member.
const TIMEOUT: Duration = Duration::from_millis(800);

impl MetadataHandle {
    pub(crate) fn set_inspector(&self, inspector: Weak<dyn Inspect>) {
        let _ = self.shared.inspector.set(inspector);
    }

    /// Every member with its report, or with the reason why there is none.
    pub(crate) async fn inspect_all(
        &self,
        mut request: InspectRequest,
    ) -> Vec<(Node, Result<InspectResponse, String>)> {
        let topology = self.topology();
        request.group_id = topology.group().0.to_vec().into();
        let ask = |node: &Node| {
            self.shared.runtime.spawn(ask(Arc::clone(&self.shared), node.clone(), request.clone()))
        };
        let calls: Vec<_> = topology.nodes().map(ask).collect();
        let mut answers = Vec::new();
        for (node, call) in topology.nodes().zip(calls) {
            answers
                .push((node.clone(), call.await.unwrap_or_else(|_| Err("this node is stopping".to_owned()))));
        }
        answers
    }
}

async fn ask(
    shared: Arc<Shared>,
    node: Node,
    mut request: InspectRequest,
) -> Result<InspectResponse, String> {
    let view = shared.view();
    if node.id == view.me {
        return answer(&shared, &request).await.map_err(str::to_owned);
    }
    if view.topology.version() < ClusterVersion::V3 {
        return Err("reports from other nodes need cluster version 3".to_owned());
    }
    request.node_id = node.id.0.to_vec().into();
    shared.peers.inspect(&shared.address_of(&node), TIMEOUT, request).await.map_err(|error| error.cause())
}

async fn answer(shared: &Shared, request: &InspectRequest) -> Result<InspectResponse, &'static str> {
    let inspector =
        shared.inspector.get().and_then(Weak::upgrade).ok_or("the node is starting or stopping")?;
    Ok(inspector.inspect(request).await)
}

pub(super) struct Service(Arc<Shared>);

pub(super) fn service(shared: Arc<Shared>) -> InspectionServer<Service> {
    InspectionServer::new(Service(shared))
}

#[tonic::async_trait]
impl Inspection for Service {
    async fn inspect(&self, request: Request<InspectRequest>) -> Result<Response<InspectResponse>, Status> {
        let (request, view) = (request.into_inner(), self.0.view());
        if request.group_id[..] != view.topology.group().0 || request.node_id[..] != view.me.0 {
            return Err(Status::failed_precondition("another node has this address"));
        }
        answer(&self.0, &request).await.map(Response::new).map_err(Status::unavailable)
    }
}
