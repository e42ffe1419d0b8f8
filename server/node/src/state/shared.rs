//! How far this node has applied the cluster's shared options and scripts. `admin/shared` applies them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use nuthatch_cluster::topology::ScriptRecords;
use nuthatch_proto::ids::LogIndex;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct SharedConfig {
    pub(crate) options: Mutex<BTreeMap<String, (LogIndex, String)>>,
    pub(crate) scripts: Mutex<Arc<ScriptRecords>>,
    /// How often a script from this node's proxy port did not fit into the metadata.
    pub(crate) script_overflows: AtomicU64,
}
