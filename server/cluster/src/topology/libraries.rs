//! The cluster's function libraries.
//!
//! Their code is opaque here. The proposer runs it, checks it against the libraries that it knows, and swaps it in if
//! the revision is unchanged. So applying an entry needs no interpreter.

use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_proto::ids::LogIndex;

use super::{Rejected, Topology};

/// The most bytes of all libraries. Replacing all of them fits into one proposal.
const BYTES_MAX: usize = 512 * 1024;
/// What a library takes beside its name and code.
const RECORD_OVERHEAD: usize = 16;

/// All libraries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LibraryRecords {
    /// The code, by name.
    pub code: BTreeMap<String, Arc<[u8]>>,
    /// The index of the last change; 0 if there was none.
    pub revision: LogIndex,
}

/// The name of a library, and its new code; none deletes it.
pub type LibraryUpdate = (String, Option<Arc<[u8]>>);

impl LibraryRecords {
    pub(super) fn fit(&self) -> bool {
        let bytes = self.code.iter().map(|(name, code)| RECORD_OVERHEAD + name.len() + code.len());
        bytes.sum::<usize>() <= BYTES_MAX
    }
}

impl Topology {
    /// The function libraries.
    pub fn libraries(&self) -> &Arc<LibraryRecords> {
        &self.libraries
    }

    /// Without updates, this only confirms that the proposer has seen the newest libraries.
    pub(super) fn set_libraries(
        &mut self,
        index: LogIndex,
        expected: LogIndex,
        updates: &[LibraryUpdate],
    ) -> Result<(), Rejected> {
        if self.libraries.revision != expected {
            return Err(Rejected::LibrariesChanged);
        }
        for (name, code) in updates {
            let records = Arc::make_mut(&mut self.libraries);
            records.revision = index;
            match code {
                Some(code) => records.code.insert(name.clone(), Arc::clone(code)),
                None => records.code.remove(name),
            };
        }
        if self.libraries.fit() { Ok(()) } else { Err(Rejected::LibrariesTooLarge(BYTES_MAX)) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::arbitrary::{after, copied};
    use super::*;
    use crate::topology::TopologyChange;

    fn cluster() -> Topology {
        copied()
    }

    fn load(code: &[u8]) -> TopologyChange {
        TopologyChange::SetLibraries { expected: LogIndex(0), updates: vec![("a".into(), Some(code.into()))] }
    }

    #[test]
    fn a_proposer_must_have_seen_the_last_change() {
        let confirm = TopologyChange::SetLibraries { expected: LogIndex(0), updates: Vec::new() };
        let loaded = after(&after(&cluster(), &confirm).unwrap(), &load(b"1")).unwrap();
        assert_eq!(after(&loaded, &load(b"2")), Err(Rejected::LibrariesChanged));
        assert_eq!(after(&loaded, &confirm), Err(Rejected::LibrariesChanged));
    }

    #[test]
    fn libraries_are_bounded() {
        assert_eq!(
            after(&cluster(), &load(&vec![0; BYTES_MAX])),
            Err(Rejected::LibrariesTooLarge(BYTES_MAX))
        );
    }

    /// Every later release must read these bytes.
    #[test]
    fn the_stored_form_is_stable() {
        let stored = [&cluster().encode()[..], b"\xaa\x06\x0b\x08\x07\x12\x07\x0a\x01a\x12\x02hi"].concat();
        let topology = Topology::decode(&stored).unwrap();
        let code = BTreeMap::from([("a".to_owned(), Arc::from(&b"hi"[..]))]);
        assert_eq!(**topology.libraries(), LibraryRecords { code, revision: LogIndex(7) });
        assert_eq!(Topology::decode(&topology.encode()).unwrap(), topology);
    }
}
