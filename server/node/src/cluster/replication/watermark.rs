//! Sends and receives the watermarks of [`nuthatch_cluster::replication::freshness`].

use nuthatch_cluster::replication::timing::Time;
use nuthatch_proto::ids::{Epoch, LogIndex, ReplicationOffset};
use nuthatch_proto::rpc::{ReplicationAppend, Watermark};

use super::driver::{Core, now};

impl Core {
    /// None while another node may be taking writes to this shard's slots.
    pub(super) fn watermark(&self) -> Option<Watermark> {
        let (standing, pause) = (self.member.as_ref()?.1.standing()?, &self.shared.replication.pause);
        // A handover's pause ends after its outcome is published, so it is checked before the topology is read.
        let is_handing_over = pause.has_paused_slots() && pause.holds_slot(None);
        let topology = &self.shared.view().topology;
        let is_sole_writer = standing.serving && now() < standing.lease_until && !is_handing_over;
        is_sole_writer.then(|| Watermark { end: self.effects.log.tip().0, index: topology.applied().0 })
    }

    pub(super) fn note_watermark(&self, append: &ReplicationAppend, watermark: Option<Watermark>) {
        let freshness = &self.shared.replication.freshness;
        if let Some((Watermark { end, index }, heard)) = watermark.zip(append.heard)
            && freshness.label().as_ref().and_then(|label| label.epoch()) == Some(Epoch(append.epoch))
        {
            freshness.pending.lock().push(Time(heard).min(now()), ReplicationOffset(end), LogIndex(index));
            self.advance_freshness();
        }
    }

    /// Call it when records or a topology may have been applied.
    pub(super) fn advance_freshness(&self) {
        if self.link.is_some() {
            self.shared
                .replication
                .freshness
                .advance(self.effects.log.tip(), self.shared.view().topology.applied());
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::rpc::PrimaryFrame;
    use prost::Message;

    use super::*;

    #[test]
    fn the_encoding_of_version_4_stays_readable() {
        let frame = PrimaryFrame::decode(&b"\x1a\x00\x6a\x04\x08\x07\x10\x09"[..]).unwrap();
        assert!(matches!(frame.watermark, Some(Watermark { end: 7, index: 9 })));
    }
}
