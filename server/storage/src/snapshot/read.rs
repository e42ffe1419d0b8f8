//! Splits a snapshot into its blocks without parsing any key.
//!
//! An RDB file without a position has no blocks; the engine's sequential reader loads those.

use std::io::{self, Read};

use nuthatch_engine::Crc64;
use nuthatch_engine::libraries::Libraries;

use super::{
    AUX, BLOCK_FIELD, BLOCK_LEN, HIDDEN_FIELD, LENGTH_32, LENGTH_64, POSITION_FIELD, VERSION, field_prefix,
};
use crate::Position;
use crate::error::Problem;

const MAGIC_LEN: u64 = 9;
const FUNCTION: u8 = 0xF5;
const RESIZE: u8 = 0xFB;
const SELECT: u8 = 0xFE;
const END: u8 = 0xFF;

/// How many bytes of a block that is not kept are read at once.
const VERIFIED_AT_ONCE: u64 = 256 * 1024;

/// What wrote an RDB file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// Nuthatch, with blocks and this position.
    Positioned(Position),
    /// Nuthatch, as a plain file: an earlier release, or a backup.
    Plain,
    /// Another program, if it is an RDB file at all.
    Foreign,
}

/// Keys of one database, with a verified checksum.
#[derive(Debug)]
pub struct Block {
    /// Its offset in the file.
    pub at: u64,
    /// The database.
    pub db: usize,
    /// The keys belong to slots that the shard did not own.
    pub hidden: bool,
    /// The keys, in RDB encoding.
    pub keys: Vec<u8>,
}

/// What precedes the keys of a [`Block`].
pub(crate) struct BlockHeader {
    pub(crate) at: u64,
    pub(crate) db: usize,
    pub(crate) hidden: bool,
    /// The offset of the keys.
    pub(crate) start: u64,
    pub(crate) len: u64,
    checksum: u64,
}

impl BlockHeader {
    /// Checks the CRC-32 of the keys.
    pub(crate) fn verify(&self, checksum: u32) -> Result<(), Problem> {
        if u64::from(checksum) == self.checksum {
            Ok(())
        } else {
            Err(Problem::damaged(self.at, "checksum mismatch"))
        }
    }
}

enum Item {
    Field { name: Vec<u8>, value: String },
    Library,
    End,
    Other,
}

/// Reads a snapshot: first [`Self::origin`], then the blocks.
pub struct SnapshotReader<R> {
    input: R,
    /// Of the bytes since [`Self::take_checksum`].
    checksum: Crc64,
    at: u64,
    db: usize,
    libraries: Libraries,
}

impl<R: Read> SnapshotReader<R> {
    /// `input` is at the start of the file, and should be buffered.
    pub fn new(input: R) -> Self {
        Self { input, checksum: Crc64::default(), at: 0, db: 0, libraries: Libraries::default() }
    }

    /// The function libraries, which precede the first block.
    pub(crate) fn into_libraries(self) -> Libraries {
        self.libraries
    }

    /// Reads the header.
    pub fn origin(&mut self) -> Result<Origin, Problem> {
        if !self.bytes(MAGIC_LEN)?.starts_with(b"REDIS") {
            return Ok(Origin::Foreign);
        }
        let mut origin = Origin::Foreign;
        while let (at, Item::Field { name, value }) = (self.at, self.item()?) {
            match &name[..] {
                POSITION_FIELD => return position(&value, at).map(Origin::Positioned),
                b"redis-ver" => origin = Origin::Plain,
                // Redis and Valkey always write this field, and Nuthatch never does.
                b"used-mem" => return Ok(Origin::Foreign),
                _ => {}
            }
        }
        Ok(origin)
    }

    /// The next block, or `None` after the checksum of the whole file has been verified.
    pub fn next_block(&mut self) -> Result<Option<Block>, Problem> {
        let Some(header) = self.next_header()? else {
            return self.verify_file(Crc64::default()).map(|()| None);
        };
        let keys = self.bytes(header.len)?;
        header.verify(crc32fast::hash(&keys))?;
        Ok(Some(Block { at: header.at, db: header.db, hidden: header.hidden, keys }))
    }

    /// Reads up to the keys of the next block. `None` if only the file's checksum is left.
    pub(crate) fn next_header(&mut self) -> Result<Option<BlockHeader>, Problem> {
        let (at, item) = loop {
            let (at, item) = (self.at, self.item()?);
            let Item::Library = item else { break (at, item) };
            let code = self.raw_string()?;
            self.libraries.add(&code).map_err(|error| Problem::damaged(at, error))?;
        };
        let numbers: Option<Vec<u64>> = match item {
            Item::End => return Ok(None),
            Item::Field { name, value } if name == BLOCK_FIELD => {
                value.splitn(3, ' ').map(|word| word.parse().ok()).collect()
            }
            Item::Field { .. } | Item::Library | Item::Other => None,
        };
        let Some(&[len, checksum, hidden @ (0 | 1)]) = numbers.as_deref() else {
            return Err(Problem::damaged(at, "expected a block of keys"));
        };
        if hidden == 1 {
            self.bytes(field_prefix(HIDDEN_FIELD, len).len() as u64)?;
        }
        Ok(Some(BlockHeader { at, db: self.db, hidden: hidden == 1, start: self.at, len, checksum }))
    }

    /// Verifies a block's keys without keeping them.
    pub(crate) fn skip_keys(&mut self, header: &BlockHeader) -> Result<(), Problem> {
        let mut hasher = crc32fast::Hasher::new();
        while self.at - header.start < header.len {
            hasher.update(&self.bytes(VERIFIED_AT_ONCE.min(header.len - (self.at - header.start)))?);
        }
        header.verify(hasher.finalize())
    }

    /// Leaves it to the caller to add what has been read to the file's checksum.
    pub(crate) fn take_checksum(&mut self) -> Crc64 {
        std::mem::take(&mut self.checksum)
    }

    /// Reads bytes without adding them to any checksum.
    pub(crate) fn read_unverified(&mut self, out: &mut [u8]) -> Result<(), Problem> {
        match self.input.read_exact(out) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(self.cut_off()),
            result => result?,
        }
        self.at += out.len() as u64;
        Ok(())
    }

    fn cut_off(&self) -> Problem {
        Problem::damaged(self.at, "the file is cut off")
    }

    /// Reads the file's checksum. `taken` covers the bytes that were left to the caller.
    pub(crate) fn verify_file(&mut self, mut taken: Crc64) -> Result<(), Problem> {
        let at = self.at;
        taken.combine(self.checksum);
        if self.bytes(8)? == taken.value().to_le_bytes() {
            Ok(())
        } else {
            Err(Problem::damaged(at, "the checksum of the whole file does not match"))
        }
    }

    fn item(&mut self) -> Result<Item, Problem> {
        loop {
            match self.byte()? {
                SELECT => self.db = usize::try_from(self.length()?).unwrap_or(usize::MAX),
                RESIZE => _ = (self.length()?, self.length()?),
                AUX => {
                    let (name, value) = (self.raw_string()?, self.raw_string()?);
                    return Ok(Item::Field { name, value: String::from_utf8(value).unwrap_or_default() });
                }
                FUNCTION => return Ok(Item::Library),
                END => return Ok(Item::End),
                _ => return Ok(Item::Other),
            }
        }
    }

    /// A string as it is stored. The fields that matter here are never compressed or stored as integers.
    fn raw_string(&mut self) -> Result<Vec<u8>, Problem> {
        let len = match self.byte()? {
            integer @ 0xC0..=0xC2 => 1 << (integer & 3),
            0xC3 => (self.length()?, self.length()?).0,
            first => self.length_from(first)?,
        };
        self.bytes(len)
    }

    fn length(&mut self) -> Result<u64, Problem> {
        let first = self.byte()?;
        self.length_from(first)
    }

    fn length_from(&mut self, first: u8) -> Result<u64, Problem> {
        let (high, more) = match first {
            0..LENGTH_32 => (first & 0x3F, first >> 6),
            LENGTH_32 => (0, 4),
            LENGTH_64 => (0, 8),
            _ => return Err(Problem::damaged(self.at - 1, "invalid length")),
        };
        Ok(self.bytes(more.into())?.into_iter().fold(high.into(), |len, byte| len << 8 | u64::from(byte)))
    }

    fn byte(&mut self) -> Result<u8, Problem> {
        Ok(self.bytes(1)?[0])
    }

    fn bytes(&mut self, len: u64) -> Result<Vec<u8>, Problem> {
        // Beyond a usual block, memory grows with the bytes that exist, not with the length that is claimed.
        let mut bytes =
            Vec::with_capacity(usize::try_from(len).map_err(io::Error::other)?.min(2 * BLOCK_LEN));
        if (self.input.by_ref().take(len).read_to_end(&mut bytes)? as u64) < len {
            return Err(self.cut_off());
        }
        self.checksum.update(&bytes);
        self.at += len;
        Ok(bytes)
    }
}

fn position(text: &str, at: u64) -> Result<Position, Problem> {
    let mut words = text.split(' ');
    let mut number = || words.next()?.parse::<u64>().ok();
    let numbers = (number(), number(), number());
    let label = words.next().and_then(|hex| {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect()
    });
    match (numbers, label) {
        ((Some(1..=VERSION), Some(offset), Some(complete)), Some(label)) => {
            Ok(Position { label, offset, complete: complete == 1 })
        }
        ((Some(version), ..), _) if version > VERSION => Err(Problem::Version(version)),
        _ => Err(Problem::damaged(at, "invalid position")),
    }
}
