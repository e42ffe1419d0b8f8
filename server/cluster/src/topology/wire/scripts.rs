//! Scripts and their changes as messages.

use std::sync::Arc;

use nuthatch_proto::rpc::TopologyScripts;

use crate::topology::ScriptRecords;

pub(super) fn to_message(flushes: u64, texts: &[Arc<[u8]>]) -> TopologyScripts {
    TopologyScripts { flushes, texts: texts.iter().map(|text| text.to_vec().into()).collect() }
}

pub(super) fn from_message(TopologyScripts { flushes, texts }: TopologyScripts) -> ScriptRecords {
    ScriptRecords { flushes, texts: texts.iter().map(|text| text[..].into()).collect() }
}

/// Absent until the first change, so a topology of an earlier version keeps its bytes.
pub(super) fn to_records(records: &ScriptRecords) -> Option<TopologyScripts> {
    (*records != ScriptRecords::default()).then(|| to_message(records.flushes, &records.texts))
}
