//! Which members were told to stop.
//!
//! Probes and their answers carry this, because a stopping cluster loses its Raft majority. It is remembered, because the
//! address of an exited pod is as silent as that of a partitioned one.

use std::collections::HashMap;

use nuthatch_cluster::topology::{Node, ProcessId, Topology};
use nuthatch_proto::ids::NodeId;
use parking_lot::Mutex;

/// How far this node is with stopping.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopState {
    /// A node never returns to this: one whose final save fails must not hold up the others.
    #[default]
    Running,
    Waiting,
    Exiting,
}

#[derive(Debug, Default)]
pub(crate) struct StopNotices {
    own: Mutex<StopState>,
    /// Each sender's registered process at the time, so that a restart voids its notice.
    received: Mutex<HashMap<NodeId, ProcessId>>,
}

impl StopNotices {
    pub(crate) fn set_own(&self, state: StopState) {
        *self.own.lock() = state;
    }

    pub(crate) fn has_own(&self) -> bool {
        *self.own.lock() != StopState::Running
    }

    pub(crate) fn is_exiting(&self) -> bool {
        *self.own.lock() == StopState::Exiting
    }

    pub(crate) fn insert(&self, topology: &Topology, sender: NodeId) {
        let Some(node) = topology.node(sender) else { return };
        let mut received = self.received.lock();
        if received.insert(sender, node.process).is_none() {
            received.retain(|id, _| topology.node(*id).is_some());
        }
    }

    pub(crate) fn remove(&self, sender: NodeId) {
        self.received.lock().remove(&sender);
    }

    pub(crate) fn contains(&self, node: &Node) -> bool {
        self.received.lock().get(&node.id) == Some(&node.process)
    }
}
