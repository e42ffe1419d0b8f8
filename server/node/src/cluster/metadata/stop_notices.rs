//! Which members were told to stop.
//!
//! Probes and their answers carry this, because a stopping cluster loses its Raft majority. It is remembered, because the
//! address of an exited pod is as silent as that of a partitioned one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use nuthatch_cluster::topology::{Node, ProcessId, Topology};
use nuthatch_proto::ids::NodeId;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct StopNotices {
    own: AtomicBool,
    /// Each sender's registered process at the time, so that a restart voids its notice.
    received: Mutex<HashMap<NodeId, ProcessId>>,
}

impl StopNotices {
    /// This is never undone: a node whose final save fails must not hold up the others.
    pub(crate) fn set_own(&self) {
        self.own.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_own(&self) -> bool {
        self.own.load(Ordering::Relaxed)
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
