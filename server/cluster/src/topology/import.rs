//! The replication ID of the Redis history that a shard has imported. It is a shard setting, from cluster version 5 on.

use nuthatch_proto::ids::ShardId;

use super::{ClusterVersion, Topology, TopologyChange};

const IMPORTED: &str = "imported-replid";

#[doc(hidden)]
impl Topology {
    /// The history that the shard's keys belong to, unless an operator has allowed replacing them.
    pub fn imported_replid(&self, shard: ShardId) -> Option<&str> {
        self.shard_setting(shard, IMPORTED)
    }

    /// The change that sets or clears it, if one is needed and the cluster version allows it.
    pub fn change_imported_replid(&self, shard: ShardId, replid: Option<&str>) -> Option<TopologyChange> {
        (self.version() >= ClusterVersion::V5 && self.imported_replid(shard) != replid)
            .then(|| TopologyChange::shard_setting(shard, IMPORTED, replid.map(str::to_owned)))
    }
}
