//! Holds the parts of the control plane together. Code that needs only one part takes that part.

use std::sync::{Arc, OnceLock, Weak};

use nuthatch_proto::rpc::{InspectRequest, InspectResponse};
use tokio::runtime::Handle;

use super::broadcast::Broadcast;
use super::forwarding::Forwarding;
use super::membership::Membership;
use super::migration::moving::Moves;
use super::migration::progress::Migrations;
use super::propose::Proposer;
use super::{Event, Members, Raft, Rules, View, Views};
use crate::clients::pubsub::Pubsub;
use crate::clients::users::Users;
use crate::cluster::shard::Replication;
use crate::transport::peers::Peers;

/// Makes this node's reports. They need parts of the node that this layer cannot see.
#[tonic::async_trait]
pub(crate) trait Inspect: Send + Sync {
    fn databases(&self) -> nuthatch_proto::rpc::DatabaseReports;
    async fn inspect(&self, request: &InspectRequest) -> InspectResponse;
}

pub(crate) struct Shared {
    pub(crate) views: Arc<Views>,
    pub(crate) raft: Arc<Raft>,
    pub(crate) members: Arc<Members>,
    /// The layers above use these two through the handle, which runs their work on `runtime`.
    pub(in crate::cluster) proposer: Arc<Proposer>,
    pub(in crate::cluster) membership: Arc<Membership>,
    pub(crate) moves: Moves,
    pub(crate) forwarding: Forwarding,
    pub(crate) peers: Arc<Peers>,
    pub(crate) runtime: Handle,
    pub(crate) is_proxy_only: bool,
    /// What the thread that replicates is told, and says.
    pub(crate) replication: Arc<Replication>,
    /// Who is subscribed here.
    pub(crate) pubsub: Arc<Pubsub>,
    pub(crate) users: Arc<Users>,
    /// What is published here, for the others.
    pub(crate) broadcast: Broadcast,
    pub(crate) inspector: OnceLock<Weak<dyn Inspect>>,
    /// How far migrations are.
    pub(crate) migrations: Arc<Migrations>,
}

impl Shared {
    pub(crate) fn new(
        proposer: Arc<Proposer>,
        runtime: Handle,
        pubsub: Arc<Pubsub>,
        users: Arc<Users>,
    ) -> Self {
        let Proposer { views, members, layout, .. } = &*proposer;
        let view = views.get();
        layout.follow(&view.topology);
        layout.follow_pair(&view);
        users.follow(&view.topology);
        Self {
            views: Arc::clone(views),
            raft: Arc::clone(&members.raft),
            members: Arc::clone(members),
            peers: Arc::clone(&members.peers),
            is_proxy_only: members.is_proxy_only,
            membership: Arc::new(Membership::new(Arc::clone(&proposer))),
            moves: Moves::new(Arc::clone(&proposer)),
            proposer,
            forwarding: Forwarding::default(),
            runtime,
            replication: Arc::clone(&view.replication),
            pubsub,
            users,
            broadcast: Broadcast::default(),
            inspector: OnceLock::new(),
            migrations: Arc::default(),
        }
    }

    /// The newest view.
    pub(crate) fn view(&self) -> Arc<View> {
        self.views.get()
    }

    /// Has the node go by other rules.
    pub(crate) fn set_rules(&self, rules: Rules) {
        if self.views.replace_rules(rules) != rules {
            // A full queue is no harm: the thread looks again at its next tick.
            let _ = self.raft.tell(Event::RulesChanged);
            self.views.wake_subscribers();
        }
    }

    /// For the metadata thread only.
    pub(crate) fn publish(&self, view: View) {
        self.peers.credentials.set_membership(&view.topology, self.is_proxy_only);
        self.users.follow(&view.topology);
        self.proposer.layout.follow(&view.topology);
        self.proposer.layout.follow_pair(&view);
        self.views.publish(Arc::new(view));
    }
}
