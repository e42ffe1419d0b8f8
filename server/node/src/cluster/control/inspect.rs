//! Exchanges reports with the other members, for the HTTP port. What a report holds is decided above this layer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use nuthatch_cluster::topology::Node;
use nuthatch_proto::rpc::database_inspection_server::{DatabaseInspection, DatabaseInspectionServer};
use nuthatch_proto::rpc::inspection_server::{Inspection, InspectionServer};
use nuthatch_proto::rpc::{DatabaseReports, InspectRequest, InspectResponse};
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
        request: InspectRequest,
    ) -> Vec<(Node, Result<InspectResponse, String>)> {
        self.ask_members(request, ask).await
    }

    /// The same for the reports on databases.
    pub(crate) async fn inspect_databases(&self) -> Vec<(Node, Result<DatabaseReports, String>)> {
        self.ask_members(InspectRequest::default(), ask_for_databases).await
    }

    async fn ask_members<T: Send + 'static, F: Future<Output = Result<T, String>> + Send + 'static>(
        &self,
        mut request: InspectRequest,
        ask: fn(Arc<Shared>, Node, InspectRequest) -> F,
    ) -> Vec<(Node, Result<T, String>)> {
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
        return Ok(inspector(&shared)?.inspect(&request).await);
    }
    request.node_id = node.id.0.to_vec().into();
    let address = shared.members.address_of(&node);
    shared.peers.inspect(&address, TIMEOUT, request).await.map_err(|error| error.cause())
}

async fn ask_for_databases(
    shared: Arc<Shared>,
    node: Node,
    mut request: InspectRequest,
) -> Result<DatabaseReports, String> {
    let view = shared.view();
    if node.id == view.me {
        return Ok(inspector(&shared)?.databases());
    }
    request.node_id = node.id.0.to_vec().into();
    let reports = shared.peers.inspect_databases(&shared.members.address_of(&node), TIMEOUT, request).await;
    reports.map_err(|error| error.cause())
}

fn inspector(shared: &Shared) -> Result<Arc<dyn Inspect>, &'static str> {
    shared.inspector.get().and_then(Weak::upgrade).ok_or("the node is starting or stopping")
}

pub(super) struct Service(Arc<Shared>);

pub(super) fn service(shared: Arc<Shared>) -> InspectionServer<Service> {
    InspectionServer::new(Service(shared))
}

pub(super) fn database_service(shared: Arc<Shared>) -> DatabaseInspectionServer<Service> {
    DatabaseInspectionServer::new(Service(shared))
}

impl Service {
    fn inspector_for(&self, request: &InspectRequest) -> Result<Arc<dyn Inspect>, Status> {
        let view = self.0.view();
        if request.group_id[..] != view.topology.group().0 || request.node_id[..] != view.me.0 {
            return Err(Status::failed_precondition("another node has this address"));
        }
        inspector(&self.0).map_err(Status::unavailable)
    }
}

#[tonic::async_trait]
impl Inspection for Service {
    async fn inspect(&self, request: Request<InspectRequest>) -> Result<Response<InspectResponse>, Status> {
        Ok(Response::new(self.inspector_for(request.get_ref())?.inspect(request.get_ref()).await))
    }
}

#[tonic::async_trait]
impl DatabaseInspection for Service {
    async fn inspect_databases(
        &self,
        request: Request<InspectRequest>,
    ) -> Result<Response<DatabaseReports>, Status> {
        Ok(Response::new(self.inspector_for(request.get_ref())?.databases()))
    }
}
