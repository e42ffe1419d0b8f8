//! Sizes migrations by bytes. Each costs a handover and a change of the topology on every node, however little it moves.
//!
//! Slots are planned in units of [`UNIT_SLOTS`](nuthatch_cluster::rebalance::UNIT_SLOTS), which are merged where they are small.
//! No node counts the bytes of each slot, so the estimate is the source's average.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use nuthatch_cluster::rebalance::Unit;
use nuthatch_cluster::topology::SlotRange;
use nuthatch_proto::ids::ShardId;
use nuthatch_proto::rpc::InspectRequest;

use crate::cluster::metadata::Members;
use crate::sys::memory::BUDGET;

/// About how many bytes a merged migration has at most.
const BYTES_MAX: u64 = 32 * 1024 * 1024;

/// A handover visits each slot while clients wait.
const SLOTS_MAX: usize = 512;

/// The units of a source that takes longer to answer are not merged.
const TIMEOUT: Duration = Duration::from_millis(100);

/// The average bytes of a slot, for each source that has answered.
#[derive(Debug, Default)]
pub(crate) struct SlotSizes(BTreeMap<ShardId, u64>);

impl SlotSizes {
    /// Asks the sources that have several of these units for one target.
    pub(crate) async fn ask(members: &Members, units: &[Unit]) -> Self {
        let mut pairs = BTreeSet::new();
        let repeated = units.iter().filter(|unit| !pairs.insert((unit.from, unit.to)));
        let sources: BTreeSet<_> = repeated.map(|unit| unit.from).collect();
        let sizes = join_all(sources.into_iter().map(|source| slot_size(members, source))).await;
        Self(sizes.into_iter().flatten().collect())
    }

    /// Merges units between the same shards.
    pub(crate) fn merge(&self, units: Vec<Unit>) -> Vec<Unit> {
        let mut merged: Vec<Unit> = Vec::new();
        for unit in units {
            let last = merged.iter_mut().rfind(|last| (last.from, last.to) == (unit.from, unit.to));
            match last.filter(|last| self.fits(unit.from, last.len() + unit.len())) {
                Some(last) => {
                    let ranges = last.slots.iter().chain(&unit.slots);
                    last.slots = SlotRange::collapse(ranges.flat_map(|range| range.slots()));
                }
                None => merged.push(unit),
            }
        }
        merged
    }

    fn fits(&self, source: ShardId, slots: usize) -> bool {
        slots <= SLOTS_MAX
            && self.0.get(&source).is_some_and(|size| size.saturating_mul(slots as u64) <= BYTES_MAX)
    }
}

async fn slot_size(members: &Members, source: ShardId) -> Option<(ShardId, u64)> {
    let view = members.views.get();
    let primary = view.topology.node(view.topology.shard(source)?.primary.node)?;
    let bytes = if primary.id == view.me {
        BUDGET.data()
    } else {
        let request = InspectRequest {
            group_id: view.topology.group().0.to_vec().into(),
            node_id: primary.id.0.to_vec().into(),
            status: true,
            ..InspectRequest::default()
        };
        let status =
            members.peers.inspect(&members.address_of(primary), TIMEOUT, request).await.ok()?.status?;
        status.resident.map_or(status.memory, |resident| resident.data)
    };
    Some((source, bytes.checked_div(view.topology.slots_of(source).count() as u64)?))
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::slot::Slot;

    use super::*;

    #[test]
    fn units_are_merged_up_to_a_size_and_only_between_the_same_shards() {
        let [source, even, odd] = [1, 2, 3].map(|number| ShardId([number; 20]));
        let unit = |index: u16| Unit {
            slots: SlotRange::collapse((64 * index..64 * index + 64).filter_map(Slot::new)),
            from: source,
            to: if index.is_multiple_of(2) { even } else { odd },
        };
        let lengths = |size: Option<u64>| {
            let sizes = SlotSizes(size.map(|size| (source, size)).into_iter().collect());
            Vec::from_iter(sizes.merge((0..20).map(unit).collect()).iter().map(Unit::len))
        };
        assert_eq!(lengths(Some(0)), [512, 512, 128, 128]);
        assert_eq!(lengths(Some(100_000)), [320; 4]);
        assert_eq!(lengths(Some(u64::MAX)), [64; 20]);
        assert_eq!(lengths(None), [64; 20]);
    }
}
