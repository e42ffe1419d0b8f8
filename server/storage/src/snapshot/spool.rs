//! Holds the keys of a snapshot from when any thread has encoded them until one thread writes them.
//!
//! A key must be contiguous in the file, and its block begins with its length and checksum. So the parts of a large key wait
//! until all have come, and other keys wait while it is written. They wait in a [`Scratch`], which bounds their memory.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;

use crc32fast::Hasher;
use parking_lot::Mutex;

use super::SnapshotWriter;
use super::scratch::{Chunk, Scratch};

/// Small keys go to the scratch space once so many bytes of them wait. The writing thread's own slices stay below it.
const BATCHED_MAX: usize = 512 * 1024;

/// About how many bytes are written at once.
const STEP: usize = 128 * 1024;

/// See the module.
#[derive(Debug)]
pub struct Spool(Mutex<State>);

#[derive(Debug)]
struct State {
    scratch: Scratch,
    /// Small keys by database, and by whether they are hidden.
    batches: BTreeMap<(usize, bool), Vec<u8>>,
    batched: usize,
    /// The parts of large keys, by ID and rank.
    incomplete: BTreeMap<u64, BTreeMap<u64, Stored>>,
    /// With their database, and whether they are hidden.
    blocks: Vec<((usize, bool), Stored)>,
}

/// Consecutive bytes of the file.
#[derive(Debug, Default)]
struct Stored {
    chunks: Vec<Chunk>,
    len: u64,
    checksum: Hasher,
}

impl Stored {
    fn new(scratch: &mut Scratch, bytes: &[u8]) -> Self {
        let mut checksum = Hasher::new();
        checksum.update(bytes);
        Self { chunks: scratch.put(bytes), len: bytes.len() as u64, checksum }
    }
}

impl State {
    fn take_batches(&mut self) -> BTreeMap<(usize, bool), Vec<u8>> {
        self.batched = 0;
        std::mem::take(&mut self.batches)
    }
}

impl Spool {
    /// What exceeds `memory_max` bytes waits in a file in `directory`.
    pub fn new(directory: PathBuf, memory_max: usize) -> Self {
        Self(Mutex::new(State {
            scratch: Scratch::new(directory, memory_max),
            batches: BTreeMap::new(),
            batched: 0,
            incomplete: BTreeMap::new(),
            blocks: Vec::new(),
        }))
    }

    /// About how many bytes wait in memory.
    pub fn memory(&self) -> usize {
        let state = self.0.lock();
        state.scratch.memory + state.batched
    }

    /// Why that is more than it should be, if it is.
    pub fn overflow(&self) -> Option<String> {
        self.0.lock().scratch.overflow()
    }

    /// Adds whole keys.
    pub fn put(&self, db: usize, keys: &[u8], hidden: bool) {
        let state = &mut *self.0.lock();
        if state.batched + keys.len() > BATCHED_MAX {
            for (place, keys) in state.take_batches() {
                state.blocks.push((place, Stored::new(&mut state.scratch, &keys)));
            }
        }
        state.batches.entry((db, hidden)).or_default().extend_from_slice(keys);
        state.batched += keys.len();
    }

    /// Adds a part of the large key with that ID.
    pub fn put_part(&self, id: u64, rank: u64, bytes: &[u8]) {
        let state = &mut *self.0.lock();
        state.incomplete.entry(id).or_default().insert(rank, Stored::new(&mut state.scratch, bytes));
    }

    /// Joins the parts of a key by ascending rank.
    pub fn end_key(&self, id: u64, db: usize, hidden: bool) {
        let mut state = self.0.lock();
        let mut key = Stored::default();
        for part in state.incomplete.remove(&id).unwrap_or_default().into_values() {
            key.chunks.extend(part.chunks);
            key.len += part.len;
            key.checksum.combine(&part.checksum);
        }
        state.blocks.push(((db, hidden), key));
    }

    /// Writes the keys that are complete now, and calls `pace` between the steps. Neither keeps other threads from adding more.
    pub fn write_to<W: Write>(
        &self,
        writer: &mut SnapshotWriter<W>,
        mut pace: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut state = self.0.lock();
        let batches = state.take_batches();
        let blocks = std::mem::take(&mut state.blocks);
        drop(state);
        for ((db, hidden), keys) in batches {
            writer.put(db, &keys, hidden)?;
        }
        let mut bytes = Vec::new();
        for ((db, hidden), Stored { chunks, len, checksum }) in blocks {
            let is_wanted = writer.begin_block(db, len, || checksum.finalize(), hidden)?;
            let mut chunks = chunks.into_iter();
            while let Some(chunk) = chunks.next() {
                self.0.lock().scratch.take(chunk, &mut bytes)?;
                if bytes.len() < STEP && !chunks.as_slice().is_empty() {
                    continue;
                }
                if is_wanted {
                    writer.rdb.put(db, &bytes)?;
                }
                bytes.clear();
                pace()?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_engine::Outline;

    use super::*;
    use crate::{Position, SnapshotReader};

    #[test]
    fn keys_come_out_whole_from_a_scratch_file_or_without_one() {
        let directory = tempfile::tempdir().unwrap();
        let part = |rank: u8| vec![rank; 70_000];
        for (path, is_writable) in [(".", true), ("missing", false)] {
            let spool = Spool::new(directory.path().join(path), 50_000);
            for rank in [1, 3, 2, 0] {
                spool.put_part(7, rank.into(), &part(rank));
                spool.put_part(8, rank.into(), &[rank]);
            }
            assert_eq!(spool.memory() <= 50_000, is_writable);
            assert_eq!(spool.overflow().is_none(), is_writable);

            let position = Position::default();
            let mut writer =
                SnapshotWriter::new(Vec::new(), &Outline::default(), &[], Some(&position)).unwrap();
            spool.end_key(7, 0, false);
            let mut meanwhile = Vec::new();
            let add_keys = || {
                meanwhile.extend([9; 300_000]);
                spool.put(2, &[9; 300_000], false);
                Ok(())
            };
            spool.write_to(&mut writer, add_keys).unwrap();
            spool.end_key(8, 1, true);
            spool.write_to(&mut writer, || Ok(())).unwrap();
            assert_eq!(spool.memory(), 0);

            let (file, _) = writer.finish().unwrap();
            let mut reader = SnapshotReader::new(&file[..]);
            reader.origin().unwrap();
            let mut databases = [Vec::new(), Vec::new(), Vec::new()];
            while let Some(block) = reader.next_block().unwrap() {
                assert_eq!(block.hidden, block.db == 1);
                databases[block.db].extend(block.keys);
            }
            assert!(meanwhile.len() > BATCHED_MAX);
            assert!(databases == [[0, 1, 2, 3].map(part).concat(), vec![0, 1, 2, 3], meanwhile]);
        }
    }
}
