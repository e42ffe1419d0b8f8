//! `manifest.json`: the files of a backup, their slots and their checksums.
//!
//! The manifest is written last, so a backup without one is incomplete. Readers ignore unknown fields; a change that
//! older readers would misread raises the version.

use std::collections::HashSet;

use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use serde::{Deserialize, Serialize};

use crate::slots::SlotSet;

pub(crate) const NAME: &str = "manifest.json";
/// How the names of a backup's RDB files begin.
pub(crate) const FILE_PREFIX: &str = "nuthatch-backup-";
/// Enough for one file per slot.
pub(crate) const SIZE_MAX: u64 = 16 << 20;
const VERSION: u32 = 1;

/// The table of contents of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    version: u32,
    /// When the backup began, in RFC 3339 format.
    created: String,
    pub(crate) files: Vec<FileEntry>,
}

/// One RDB file. It holds all keys of its slots and no others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileEntry {
    pub(crate) name: String,
    /// The address of the node that it came from.
    pub(crate) node: String,
    pub(crate) slots: SlotSet,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
}

/// Why a manifest is invalid.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages document the variants")]
pub enum ManifestError {
    #[error("it is not a backup manifest: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("it is larger than {SIZE_MAX} bytes")]
    TooLarge,
    #[error("it has version {0}, and this release reads version {VERSION}: use the release that wrote it")]
    Version(u32),
    #[error("the file name '{}' is invalid or listed twice", .0.escape_default())]
    FileName(String),
    #[error("slot {0} is in two files")]
    DuplicateSlot(Slot),
    #[error("slots {0} are in no file")]
    MissingSlots(String),
}

impl Manifest {
    pub(crate) fn new(created: String, files: Vec<FileEntry>) -> Result<Self, ManifestError> {
        Self { version: VERSION, created, files }.validated()
    }

    /// Parses a manifest and checks that it covers every slot exactly once.
    pub fn parse(json: &[u8]) -> Result<Self, ManifestError> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        if json.len() as u64 > SIZE_MAX {
            return Err(ManifestError::TooLarge);
        }
        // Another version may have another shape.
        match serde_json::from_slice::<Header>(json)?.version {
            VERSION => serde_json::from_slice::<Self>(json)?.validated(),
            other => Err(ManifestError::Version(other)),
        }
    }

    /// The text of `manifest.json`.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("strings and numbers serialize") + "\n"
    }

    fn validated(self) -> Result<Self, ManifestError> {
        let mut names = HashSet::new();
        let mut covered = vec![false; usize::from(SLOT_COUNT)];
        for file in &self.files {
            if !is_plain_name(&file.name) || !names.insert(&file.name) {
                return Err(ManifestError::FileName(file.name.clone()));
            }
            if let Some(slot) =
                file.slots.iter().find(|slot| std::mem::replace(&mut covered[slot.index()], true))
            {
                return Err(ManifestError::DuplicateSlot(slot));
            }
        }
        let missing = SlotSet::matching(|slot| !covered[slot.index()]);
        if missing.is_empty() { Ok(self) } else { Err(ManifestError::MissingSlots(missing.abbreviated())) }
    }
}

/// Whether the name stays inside the backup's directory.
fn is_plain_name(name: &str) -> bool {
    name.ends_with(".rdb") && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    const V1: &str = include_str!("../fixtures/v1/manifest.json");

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        assert_eq!(Manifest::parse(V1.as_bytes()).unwrap().to_json(), V1);
    }

    #[test]
    fn an_invalid_manifest_names_its_fault() {
        let valid: Value = serde_json::from_str(V1).unwrap();
        for (field, value, message) in [
            ("/version", json!(2), "it has version 2"),
            ("/files/0/name", json!("../dump.rdb"), "'../dump.rdb' is invalid"),
            ("/files/0/name", valid["files"][1]["name"].clone(), "listed twice"),
            ("/files/0/slots", json!("0-5461"), "slot 5461 is in two files"),
            ("/files/0/slots", json!("2-5460"), "slots 0-1 are in no file"),
            ("/files/0/slots", json!("0-99999"), "expected ascending slot ranges"),
        ] {
            let mut changed = valid.clone();
            *changed.pointer_mut(field).unwrap() = value;
            let error = Manifest::parse(changed.to_string().as_bytes()).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn any_partition_of_the_slots_round_trips(
            cuts in prop::collection::btree_set(0..SLOT_COUNT, 0..20),
            count in 1..4_usize,
            node: String,
            bytes: u64,
        ) {
            let cuts = Vec::from_iter(cuts);
            let files = (0..count).map(|index| FileEntry {
                name: format!("{index}.rdb"),
                node: node.clone(),
                slots: SlotSet::matching(|slot| cuts.partition_point(|&cut| cut < slot.number()) % count == index),
                keys: bytes / 2,
                bytes,
                sha256: String::new(),
            });
            let manifest = Manifest::new(String::new(), files.collect()).unwrap();
            prop_assert_eq!(Manifest::parse(manifest.to_json().as_bytes()).unwrap(), manifest);
        }

        #[test]
        fn damage_is_refused_or_leaves_the_slots_alone(at in 0..V1.len(), byte in prop_oneof![b'0'..=b'9', any::<u8>()]) {
            let slots = |manifest: Manifest| Vec::from_iter(manifest.files.into_iter().map(|file| file.slots));
            let mut damaged = V1.as_bytes().to_vec();
            damaged[at] = byte;
            if let Ok(manifest) = Manifest::parse(&damaged) {
                prop_assert_eq!(slots(manifest), slots(Manifest::parse(V1.as_bytes()).unwrap()));
            }
        }
    }
}
