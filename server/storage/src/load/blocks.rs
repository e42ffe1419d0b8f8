//! Loads the blocks of a snapshot. Each worker verifies and inserts consecutive ones, and their checksums are combined in order.

use std::fs::File;
use std::io::{BufReader, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use nuthatch_engine::{BadPiece, Context, Crc64, Loaded, PieceInput};

use super::rounds::{self, TASK_LEN, Task};
use super::{Counted, Loader, READ_BUFFER};
use crate::SnapshotReader;
use crate::error::Problem;
use crate::snapshot::BlockHeader;

/// A longer block has a large value. The reader verifies it, and its worker reads it again, so that it is never in memory whole.
const HELD_BLOCK_MAX: u64 = 2 << 20;

struct PendingBlock {
    header: BlockHeader,
    /// Where its keys are in the buffer, if they are held.
    held: Option<Range<usize>>,
    /// Of the other bytes since the last block.
    checksum: Crc64,
}

/// Consecutive blocks.
#[derive(Default)]
struct Blocks {
    pending: Vec<PendingBlock>,
    buffer: Vec<u8>,
    checksum: Crc64,
    loaded: Loaded,
}

impl Task for Blocks {
    fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}

impl Blocks {
    /// Returns whether the file may have more.
    fn read(&mut self, reader: &mut SnapshotReader<impl Read>) -> Result<bool, Problem> {
        let mut filled = 0;
        while filled + size_of_val(&self.pending[..]) < TASK_LEN {
            let Some(header) = reader.next_header()? else { return Ok(false) };
            if header.len > HELD_BLOCK_MAX {
                reader.skip_keys(&header)?;
                self.pending.push(PendingBlock { header, held: None, checksum: reader.take_checksum() });
                break;
            }
            let held = filled..filled + header.len as usize;
            filled = held.end;
            if self.buffer.len() < filled {
                self.buffer.reserve_exact(filled - self.buffer.len() + TASK_LEN.saturating_sub(filled));
                self.buffer.resize(filled, 0);
            }
            reader.read_unverified(&mut self.buffer[held.clone()])?;
            self.pending.push(PendingBlock { header, held: Some(held), checksum: reader.take_checksum() });
        }
        Ok(true)
    }
}

impl Loader<'_> {
    /// Loads what follows the header of the snapshot in `path`.
    pub(super) fn blocks(
        &self,
        reader: &mut SnapshotReader<impl Read>,
        path: &Path,
        exact: bool,
    ) -> Result<Loaded, Problem> {
        let wall_offset = Self::snapshot_clock(path).unwrap_or_default().wall_offset;
        let read = |tasks: &mut [Blocks], _| {
            for blocks in tasks {
                if !blocks.read(reader)? {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let load = |blocks: &mut Blocks| {
            for PendingBlock { header, held, checksum } in blocks.pending.drain(..) {
                let keys = held.map(|range| &blocks.buffer[range]);
                blocks.checksum.combine(checksum);
                if let Some(keys) = keys {
                    header.verify(crc32fast::hash(keys))?;
                    blocks.checksum.update(keys);
                }
                if exact || !header.hidden {
                    let loaded = self.with_context(|cx| {
                        cx.wall_offset = wall_offset;
                        self.insert(cx, path, &header, keys, exact)
                    })?;
                    add(&mut blocks.loaded, &loaded);
                }
            }
            Ok(())
        };
        let mut checksum = Crc64::default();
        let mut total = Loaded::default();
        rounds::run(self.workers, self.threads, read, load, |blocks| {
            checksum.combine(std::mem::take(&mut blocks.checksum));
            add(&mut total, &std::mem::take(&mut blocks.loaded));
        })?;
        reader.verify_file(checksum).map(|()| total)
    }

    fn insert(
        &self,
        cx: &Context<'_>,
        path: &Path,
        header: &BlockHeader,
        held: Option<&[u8]>,
        exact: bool,
    ) -> Result<Loaded, Problem> {
        // The progress has counted these bytes already.
        let recounted = AtomicU64::new(0);
        let input = if let Some(keys) = held {
            PieceInput::Held(keys)
        } else {
            let mut file =
                Counted { file: File::open(path)?, read: &recounted, cancelled: &self.progress.cancelled };
            file.seek(SeekFrom::Start(header.start))?;
            PieceInput::Streamed(BufReader::with_capacity(READ_BUFFER, file), header.len)
        };
        match self.engine.load_piece(cx, header.db, input, exact)? {
            Ok(loaded) => Ok(loaded),
            Err(BadPiece::NoDatabase(db)) => Err(Problem::Database(db)),
            Err(error) => Err(Problem::damaged(header.at, error)),
        }
    }
}

fn add(total: &mut Loaded, part: &Loaded) {
    total.keys += part.keys;
    total.expired += part.expired;
}
