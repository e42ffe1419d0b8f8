//! Encoded keys that become one block per database. One thread can fill a batch and compute its checksums while another writes.

use std::collections::BTreeMap;
use std::io::{self, Write};

use nuthatch_engine::Crc64;

use super::{BLOCK_LEN, SnapshotWriter};

/// See the module.
#[derive(Debug, Default)]
pub struct Batch {
    /// By whether they are hidden, and by database.
    keys: [BTreeMap<usize, Vec<u8>>; 2],
    /// For each block, its own checksum and its part of the file's. Empty until the batch is sealed.
    checksums: Vec<(u32, Crc64)>,
}

impl Batch {
    /// Where keys are appended, by database.
    pub fn keys(&mut self, hidden: bool) -> &mut BTreeMap<usize, Vec<u8>> {
        self.checksums.clear();
        &mut self.keys[usize::from(hidden)]
    }

    /// After how many more bytes it should be written.
    pub fn remaining(&self) -> usize {
        BLOCK_LEN.saturating_sub(self.blocks().map(|(_, keys, _)| keys.len()).sum())
    }

    /// The bytes that it has allocated.
    pub fn memory(&self) -> usize {
        self.keys.iter().flatten().map(|(_, keys)| keys.capacity()).sum()
    }

    /// Computes the checksums, which the writing thread otherwise does.
    pub fn seal(&mut self) {
        if self.checksums.is_empty() {
            self.checksums =
                self.blocks().map(|(_, keys, _)| (crc32fast::hash(keys), Crc64::of(keys))).collect();
        }
    }

    /// Writes the keys, and is then empty.
    pub fn write_to(&mut self, writer: &mut SnapshotWriter<impl Write>) -> io::Result<()> {
        self.seal();
        for ((db, keys, hidden), &(of_block, of_file)) in self.blocks().zip(&self.checksums) {
            if writer.begin_block(db, keys.len() as u64, || of_block, hidden)? {
                writer.rdb.put_checksummed(db, keys, of_file)?;
            }
        }
        self.checksums.clear();
        // A full cache would fill a freed buffer's memory, and then evict in a burst for the next. So the main one stays.
        for databases in &mut self.keys {
            databases.retain(|_, keys| keys.drain(..).len() > BLOCK_LEN / 2);
        }
        Ok(())
    }

    /// Each block's database, its keys, and whether they are hidden.
    fn blocks(&self) -> impl Iterator<Item = (usize, &[u8], bool)> {
        self.keys
            .iter()
            .zip([false, true])
            .flat_map(|(databases, hidden)| databases.iter().map(move |(&db, keys)| (db, &keys[..], hidden)))
            .filter(|(_, keys, _)| !keys.is_empty())
    }
}
