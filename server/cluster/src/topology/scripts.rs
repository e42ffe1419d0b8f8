//! The scripts that SCRIPT LOAD has sent to proxy ports. Their texts are opaque here.
//!
//! A script that does not fit is left out, not refused: Redis has no limit, and some applications generate scripts.

use std::sync::Arc;

use super::Topology;

/// The most bytes of all texts. They fit into one proposal.
const BYTES_MAX: usize = 512 * 1024;
/// Also bounds the log entries that generated scripts cause.
const COUNT_MAX: usize = 1024;

/// All stored scripts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScriptRecords {
    /// Oldest first.
    pub texts: Vec<Arc<[u8]>>,
    /// How often SCRIPT FLUSH has emptied them.
    pub flushes: u64,
}

impl ScriptRecords {
    /// The length of all texts.
    pub fn bytes(&self) -> usize {
        self.texts.iter().map(|text| text.len()).sum()
    }

    /// Stores a text once. Returns `false` if it does not fit.
    pub fn add(&mut self, text: &[u8]) -> bool {
        if self.texts.iter().any(|stored| **stored == *text) {
            return true;
        }
        let fits = self.texts.len() < COUNT_MAX && self.bytes() + text.len() <= BYTES_MAX;
        if fits {
            self.texts.push(text.into());
        }
        fits
    }

    pub(super) fn fit(&self) -> bool {
        self.texts.len() <= COUNT_MAX && self.bytes() <= BYTES_MAX
    }
}

impl Topology {
    /// The scripts of the proxy ports.
    pub fn scripts(&self) -> &Arc<ScriptRecords> {
        &self.scripts
    }

    pub(super) fn set_scripts(&mut self, flush: bool, texts: &[Arc<[u8]>]) {
        let records = Arc::make_mut(&mut self.scripts);
        if flush {
            records.texts.clear();
            records.flushes = records.flushes.wrapping_add(1);
        }
        for text in texts.iter().take(COUNT_MAX) {
            records.add(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ProposalId;
    use super::super::arbitrary::{after, copied, node_id};
    use super::*;
    use crate::topology::{Proposal, TopologyChange};

    fn cluster() -> Topology {
        copied()
    }

    fn change(flush: bool, texts: &[&[u8]]) -> TopologyChange {
        TopologyChange::SetScripts { flush, texts: texts.iter().map(|&text| text.into()).collect() }
    }

    #[test]
    fn scripts_are_bounded() {
        let load = change(false, &[b"a", &vec![0; BYTES_MAX], b"a", b"b"]);
        assert_eq!(after(&cluster(), &load).unwrap().scripts.texts.concat(), b"ab");
        let mut records = ScriptRecords::default();
        assert_eq!((0..2 * COUNT_MAX).filter(|n| records.add(&n.to_be_bytes())).count(), COUNT_MAX);
    }

    /// Every later release must read these bytes.
    #[test]
    fn the_stored_form_is_stable() {
        const FIELD: &[u8] = b"\xb2\x06\x06\x08\x01\x12\x02hi";
        let change = change(true, &[b"hi"]);
        let topology = Topology::decode(&[&cluster().encode()[..], FIELD].concat()).unwrap();
        assert_eq!(topology.scripts, after(&cluster(), &change).unwrap().scripts);
        assert!(topology.encode().ends_with(FIELD));
        let proposal = Proposal { id: ProposalId { node: node_id(1), seq: 1 }, changes: vec![change] };
        assert!(proposal.encode().ends_with(FIELD));
        assert_eq!(Proposal::decode(&proposal.encode()), Ok(proposal));
    }
}
