//! The node's part in a change of `cluster-failover-timeout`: promises name their length, and former lengths expire.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::replication::timing::Timings;
use nuthatch_cluster::topology::TopologyChange;
use nuthatch_proto::rpc::ReplicaFrame;
use nuthatch_proto::rpc::replica_frame::Frame;
use tokio::time::sleep;

use crate::cluster::metadata::{Shared, View};

/// A frame whose promise covers a lease of that length.
pub(super) fn leased_frame(frame: Frame, lease_ms: u64) -> ReplicaFrame {
    let other_lease_ms = (lease_ms != Timings::default().lease_ms).then_some(lease_ms);
    ReplicaFrame { frame: Some(frame), other_lease_ms, ..Default::default() }
}

/// How long a lease the promise in this frame covers.
pub(super) fn promised_lease_ms(frame: &ReplicaFrame) -> u64 {
    frame.other_lease_ms.unwrap_or(Timings::default().lease_ms)
}

/// After the timeout was lowered, tells the cluster when this node's longer promises have ended.
pub(crate) async fn clear_former_timeouts(shared: Arc<Shared>) {
    let due = |view: &View| {
        let change =
            TopologyChange::clear_former_timeout(&view.topology, view.me).filter(|_| view.is_registered())?;
        Some((change, view.topology.applied(), view.topology.longest_timings(view.me)))
    };
    while let Some((change, index, former)) = shared.views.until(due).await {
        shared.replication.await_agreed(index).await;
        if *shared.replication.agreed.borrow() < index {
            continue;
        }
        sleep(Duration::from_millis(former.promise_ms())).await;
        if let Err(error) = shared.proposer.propose(vec![change]).await {
            tracing::debug!(%error, "The former failover timeout is not cleared yet");
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::rpc::ReplicationAck;
    use prost::Message;

    use super::*;

    #[test]
    fn a_replica_names_its_demand_for_memory() {
        assert_eq!(
            ReplicaFrame::decode(&b"\x12\x00\x68\x80\x01"[..]).unwrap().memory_demand,
            128,
            "the encoding of version 7"
        );
    }

    #[test]
    fn a_replica_reports_its_progress_from_version_7() {
        let received = |bytes: &[u8]| ReplicaFrame::decode(bytes).unwrap().received;
        assert_eq!([received(b"\x12\x00"), received(b"\x12\x00\x60\x00")], [None, Some(0)]);
    }

    #[test]
    fn a_replica_has_readers_unless_its_frame_says_otherwise() {
        let has_no_readers = |bytes: &[u8]| ReplicaFrame::decode(bytes).unwrap().has_no_readers;
        assert!(has_no_readers(b"\x12\x00\x70\x01"), "the encoding of version 6");
        assert!(!has_no_readers(b"\x12\x00"));
    }

    #[test]
    fn only_a_changed_lease_adds_to_the_frame() {
        let ack = || Frame::Ack(ReplicationAck::default());
        for (lease_ms, bytes) in [(500, &b"\x12\x00"[..]), (5_000, &b"\x12\x00\x78\x88\x27"[..])] {
            assert_eq!(leased_frame(ack(), lease_ms).encode_to_vec(), bytes);
            assert_eq!(promised_lease_ms(&ReplicaFrame::decode(bytes).unwrap()), lease_ms);
        }
    }
}
