//! Snapshots: standard RDB files, with auxiliary fields that Redis and its tools skip.
//!
//! One field holds the [`Position`]. Another precedes each block of keys with its length and checksum, so that a loader
//! can hand blocks to threads without parsing them, and can name the offset of any damage. Keys of slots in migration
//! that the shard does not own are wrapped in a third field, which hides them from other readers.

mod batch;
mod read;
mod scratch;
mod spool;

use std::io::{self, Write};

use nuthatch_engine::{Outline, RdbWriter};

use crate::Position;
pub use batch::Batch;
pub(crate) use read::BlockHeader;
pub use read::{Block, Origin, SnapshotReader};
pub use spool::Spool;

/// Version 2 adds function libraries, and 3 eviction history. A file gets the lowest version that fits, for older releases.
const VERSION: u64 = 3;
/// The header field of a snapshot whose keys carry eviction history.
pub const HISTORY_FIELD: (&str, &str) = ("nuthatch-history", "yes");
const POSITION_FIELD: &[u8] = b"nuthatch-position";
const BLOCK_FIELD: &[u8] = b"nuthatch-block";
const HIDDEN_FIELD: &[u8] = b"nuthatch-hidden";

const AUX: u8 = 0xFA;
const LENGTH_32: u8 = 0x80;
const LENGTH_64: u8 = 0x81;

/// How many bytes of keys are buffered before they are written as blocks.
const BLOCK_LEN: usize = 256 * 1024;

/// Writes a snapshot from the pieces that the engine hands out.
#[derive(Debug)]
pub struct SnapshotWriter<W> {
    rdb: RdbWriter<W>,
    has_fields: bool,
    batch: Batch,
    buffered: usize,
}

impl<W: Write> SnapshotWriter<W> {
    /// Starts a file with these header fields. Without a position it is a plain RDB file, as replicas of Redis get.
    pub fn new(
        out: W,
        outline: &Outline,
        fields: &[(&str, &str)],
        position: Option<&Position>,
    ) -> io::Result<Self> {
        let mut rdb = RdbWriter::new(out, outline, fields)?;
        if let Some(Position { label, offset, complete }) = position {
            let label: String = label.iter().map(|byte| format!("{byte:02x}")).collect();
            let version =
                if fields.contains(&HISTORY_FIELD) { 3 } else { 1 + u8::from(!outline.libraries.is_empty()) };
            rdb.put(
                0,
                &field(POSITION_FIELD, &format!("{version} {offset} {} {label}", u8::from(*complete))),
            )?;
        }
        rdb.put_libraries(&outline.libraries)?;
        Ok(Self { rdb, has_fields: position.is_some(), batch: Batch::default(), buffered: 0 })
    }

    /// Adds keys of a database. Hidden keys are only loaded by a cluster node, and are left out of a plain file.
    pub fn put(&mut self, db: usize, keys: &[u8], hidden: bool) -> io::Result<()> {
        if keys.len() >= BLOCK_LEN {
            return self.write_block(db, keys, hidden);
        }
        self.batch.keys(hidden).entry(db).or_default().extend_from_slice(keys);
        self.buffered += keys.len();
        if self.buffered >= BLOCK_LEN { self.write_buffered() } else { Ok(()) }
    }

    /// Ends the file; returns the output and the file's length.
    pub fn finish(mut self) -> io::Result<(W, u64)> {
        self.write_buffered()?;
        self.rdb.finish()
    }

    fn write_buffered(&mut self) -> io::Result<()> {
        self.buffered = 0;
        let mut batch = std::mem::take(&mut self.batch);
        batch.write_to(self)?;
        self.batch = batch;
        Ok(())
    }

    fn write_block(&mut self, db: usize, keys: &[u8], hidden: bool) -> io::Result<()> {
        if self.begin_block(db, keys.len() as u64, || crc32fast::hash(keys), hidden)? {
            self.rdb.put(db, keys)?;
        }
        Ok(())
    }

    /// Writes what precedes the keys of a block. Returns whether they belong in this file.
    fn begin_block(
        &mut self,
        db: usize,
        len: u64,
        checksum: impl FnOnce() -> u32,
        hidden: bool,
    ) -> io::Result<bool> {
        if !self.has_fields {
            return Ok(!hidden);
        }
        let mut prefix = field(BLOCK_FIELD, &format!("{len} {} {}", checksum(), u8::from(hidden)));
        if hidden {
            prefix.extend(field_prefix(HIDDEN_FIELD, len));
        }
        self.rdb.put(db, &prefix).map(|()| true)
    }
}

fn field(name: &[u8], value: &str) -> Vec<u8> {
    [&field_prefix(name, value.len() as u64), value.as_bytes()].concat()
}

/// An auxiliary field up to its value. The name is shorter than 64 bytes.
fn field_prefix(name: &[u8], value_len: u64) -> Vec<u8> {
    let head = [AUX, name.len() as u8];
    match u32::try_from(value_len) {
        Ok(len) => [&head, name, &[LENGTH_32], &len.to_be_bytes()].concat(),
        Err(_) => [&head, name, &[LENGTH_64], &value_len.to_be_bytes()].concat(),
    }
}
