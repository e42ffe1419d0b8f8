//! Copies keys from one RDB file into another without decoding their values.

use std::io::{self, Read, Write};

use super::{RdbKey, RdbReader};
use crate::format::rdb::checksum::Crc64;
use crate::format::rdb::file::INDEXES_FIELD;
use crate::format::rdb::file::{RdbWriter, history, opcode};
use crate::format::rdb::save;

/// The header fields that stay true when only some keys are copied.
const KEPT_FIELDS: [&str; 5] = ["redis-ver", "valkey-ver", "redis-bits", "ctime", INDEXES_FIELD];

impl<W: Write> RdbWriter<W> {
    /// Begins a file of the same version as `source`, which can therefore hold any of its keys.
    pub fn for_keys_of(source: &RdbReader<impl Read>, out: W) -> io::Result<Self> {
        let version = source.format.version();
        let magic = if source.format.is_valkey() {
            format!("VALKEY{version:03}")
        } else {
            format!("REDIS{version:04}")
        };
        let mut head = magic.into_bytes();
        for (name, value) in KEPT_FIELDS.into_iter().filter_map(|name| Some((name, source.aux(name)?))) {
            head.push(opcode::AUX);
            save::string(&mut head, name.as_bytes());
            save::string(&mut head, value);
        }
        let mut writer = Self { out, checksum: Crc64::default(), db: None, written: 0 };
        writer.write(&head)?;
        Ok(writer)
    }

    /// Adds a key of that source with its expiry time and eviction history.
    pub fn put_key(&mut self, key: &RdbKey<'_>) -> io::Result<()> {
        let (kind, value) = key.value.split_at(1);
        let mut head = Vec::with_capacity(key.key.len() + 20);
        if let Some(expiry) = key.expiry {
            head.push(opcode::EXPIRE_MILLISECONDS);
            head.extend_from_slice(&expiry.0.to_le_bytes());
        }
        history(&mut head, key.used);
        head.extend_from_slice(kind);
        save::string(&mut head, key.key);
        self.put(key.db, &head)?;
        self.write(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_the_same_keys_in_the_same_version() {
        for name in ["redis-6.2", "redis-8.8", "valkey-9.1"] {
            let file =
                std::fs::read(format!("{}/fixtures/peers/{name}.rdb", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let owned = |key: RdbKey<'_>| (key.db, key.key.to_vec(), key.expiry, key.payload());
            let mut reader = RdbReader::new(&file[..]).unwrap();
            let mut writer = RdbWriter::for_keys_of(&reader, Vec::new()).unwrap();
            let mut keys = Vec::new();
            while let Some(key) = reader.next_key().unwrap() {
                assert_eq!(key.payload_len(), key.payload().len());
                writer.put_key(&key).unwrap();
                keys.push(owned(key));
            }
            let (copy, _) = writer.finish().unwrap();
            assert_eq!(copy[..9], file[..9]);
            let mut reader = RdbReader::new(&copy[..]).unwrap();
            assert!(
                !keys.is_empty() && std::iter::from_fn(|| reader.next_key().unwrap().map(owned)).eq(keys)
            );
        }
    }
}
