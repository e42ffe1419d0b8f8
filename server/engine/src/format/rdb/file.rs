//! Whole files of Redis' RDB format: a header, the keys of the databases with their deadlines, and a checksum.
//!
//! A file is written from pieces that come in any order ([`RdbWriter`]), each some keys of one database, and says with
//! every change of the database which one follows. It names the oldest version that has all the forms in it, so that
//! servers as old as Redis 5 load it; streams and functions need Redis 7.0, and hashes of which fields have deadlines 7.4.
//!
//! Source: Redis' documentation of the RDB format and `rdb.h` for the numbers.

mod load;

use std::borrow::Cow;
use std::io::{self, Write};

use nuthatch_proto::ids::Timestamp;

use self::load::{Streamed, Tape};
use super::checksum::Crc64;
use super::parts::{HEAD, Output};
use super::read::{Admit, Input, Read, Reader};
use super::{Value, Version, save};
use crate::base::time_shift::TimeShift;
use crate::format::libraries::Libraries;
use crate::store::entry::Entry;
use crate::store::stamp::Used;
use crate::value::Limits;

pub(crate) use load::{Decoded, Purpose};
pub use load::{LoadError, RDB_MAGIC_LEN, RdbKey, RdbReader, later_rdb_version};

/// The version of files without hashes whose fields have deadlines: Redis 5's.
const VERSION: u16 = 9;

/// The version of files with such hashes: Redis 7.4's.
const VERSION_EXPIRING_HASHES: u16 = 12;

/// The header field that holds the definitions of search indexes. Redis and earlier releases skip it.
pub const INDEXES_FIELD: &str = "nuthatch-indexes";

/// How many keys a database has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// Which database.
    pub db: usize,
    /// How many keys.
    pub keys: usize,
    /// How many of them have a deadline.
    pub expires: usize,
}

/// What a snapshot will have in it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Outline {
    /// The databases that are not empty.
    pub databases: Vec<Size>,
    /// Whether there are hashes of which fields have deadlines.
    pub expiring_hashes: bool,
    /// Whether there may be streams.
    pub streams: bool,
    /// Who is to read the keys, which the engine leaves for its caller to fill in.
    pub version: Version,
    /// The function libraries, which the engine leaves for its caller to fill in.
    pub libraries: Libraries,
}

impl Outline {
    /// How many keys there are in all databases.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.databases.iter().map(|size| size.keys).sum()
    }
}

/// What is not a key with its value.
pub(super) mod opcode {
    /// Opcodes are given out downwards, and types upwards. An unknown number from here on is taken for an opcode.
    pub(super) const LOWEST: u8 = 0xE0;
    pub(super) const HASH_TEMPLATE: u8 = 0xF2;
    /// A slot migration that a Valkey node is the target of.
    pub(super) const SLOT_IMPORT: u8 = 0xF3;
    /// Where a slot of a cluster begins.
    pub(super) const SLOT: u8 = 0xF4;
    pub(in crate::format::rdb) const FUNCTION: u8 = 0xF5;
    pub(super) const FUNCTION_EARLY: u8 = 0xF6;
    pub(super) const MODULE_AUX: u8 = 0xF7;
    pub(super) const IDLE: u8 = 0xF8;
    pub(super) const FREQUENCY: u8 = 0xF9;
    pub(super) const AUX: u8 = 0xFA;
    pub(super) const RESIZE: u8 = 0xFB;
    pub(super) const EXPIRE_MILLISECONDS: u8 = 0xFC;
    pub(super) const EXPIRE_SECONDS: u8 = 0xFD;
    pub(super) const SELECT: u8 = 0xFE;
    pub(super) const END: u8 = 0xFF;
}

/// Appends a key with its deadline and its value, for who is to read it.
pub(crate) fn entry(out: &mut Vec<u8>, entry: &Entry, used: Used, version: Version, shift: TimeShift) {
    deadline(out, entry, shift);
    history(out, used);
    save::value(out, Some(entry.key()), entry.value(), version, shift);
}

/// The same in parts, for a large value that cannot be [sliced](super::sliced).
pub(crate) fn entry_in_parts(
    output: Output<'_>,
    entry: &Entry,
    used: Used,
    version: Version,
    shift: TimeShift,
) {
    output.section(HEAD, |out, flush| {
        deadline(out, entry, shift);
        history(out, used);
        save::value_in_parts(out, Some(entry.key()), entry.value(), version, shift, flush);
    });
}

/// Appends what comes before a key that expires.
pub(super) fn deadline(out: &mut Vec<u8>, entry: &Entry, shift: TimeShift) {
    if let Some(Timestamp(deadline)) = entry.deadline().map(|time| shift.apply(time)) {
        out.push(opcode::EXPIRE_MILLISECONDS);
        out.extend_from_slice(&deadline.to_le_bytes());
    }
}

/// Appends the eviction history of the key that follows.
pub(super) fn history(out: &mut Vec<u8>, used: Used) {
    if let Some(idle) = used.idle {
        out.push(opcode::IDLE);
        save::number(out, idle / 1000);
    }
    if let Some(count) = used.count {
        out.extend_from_slice(&[opcode::FREQUENCY, count]);
    }
}

/// Reads the history that starts with `code`, if any. Also returns the byte after it.
fn read_history<'a>(reader: &mut impl Input<'a>, mut code: u8) -> Read<(Used, u8)> {
    let mut used = Used::default();
    if code == opcode::IDLE {
        (used.idle, code) = (Some(reader.length()?.saturating_mul(1000)), reader.byte()?);
    }
    if code == opcode::FREQUENCY {
        (used.count, code) = (Some(reader.byte()?), reader.byte()?);
    }
    Ok((used, code))
}

/// Appends a key's history, database and name, without a value.
pub(crate) fn history_entry(out: &mut Vec<u8>, db: usize, key: &[u8], used: Used) {
    history(out, used);
    out.push(opcode::SELECT);
    save::length(out, db);
    save::string_of_file(out, key);
}

/// Visits such entries; `None` at the first that is malformed.
pub(crate) fn history_entries(bytes: &[u8], mut visit: impl FnMut(usize, &[u8], Used)) -> Option<()> {
    let mut reader = Reader::new(bytes);
    while let Ok(code) = reader.byte() {
        let (used, opcode::SELECT) = read_history(&mut reader, code).ok()? else { return None };
        visit(usize::try_from(reader.length().ok()?).ok()?, &reader.string().ok()?, used);
    }
    Some(())
}

/// A key's name, value, expiry time and eviction history.
pub(crate) type Key<'a> = (Cow<'a, [u8]>, Value, Option<Timestamp>, Used);

/// The keys that were appended, with their values and deadlines; `None`, and nothing after it, where the bytes are no key.
pub(crate) fn keys<'a>(
    bytes: &'a [u8],
    limits: &Limits,
    admit: Admit<'a>,
) -> impl Iterator<Item = Option<Key<'a>>> {
    let mut reader = Reader::admitting(bytes, admit);
    std::iter::from_fn(move || {
        (!reader.is_at_end()).then(|| {
            let key = key(&mut reader, limits).ok();
            if key.is_none() {
                reader = Reader::new(b"");
            }
            key
        })
    })
}

/// The same for the next `len` bytes of an input. Do not continue after an error.
pub(crate) fn streamed_keys(
    input: impl io::Read,
    len: u64,
    limits: &Limits,
    admit: Admit<'_>,
) -> impl Iterator<Item = Result<Key<'static>, LoadError>> {
    let mut tape = Tape::new(input.take(len));
    std::iter::from_fn(move || {
        (tape.at < len).then(|| Streamed::decode(&mut tape, Purpose::Load, admit, |input| key(input, limits)))
    })
}

fn key<'a>(reader: &mut impl Input<'a>, limits: &Limits) -> Read<Key<'a>> {
    let (mut kind, mut deadline) = (reader.byte()?, None);
    if kind == opcode::EXPIRE_MILLISECONDS {
        deadline = Some(Timestamp(u64::from_le_bytes(reader.array()?)));
        kind = reader.byte()?;
    }
    let (used, kind) = read_history(reader, kind)?;
    let key = reader.string()?;
    Ok((key, super::load::of_kind(reader, kind, limits)?, deadline, used))
}

/// Writes a file. What was written is a file only after [`Self::finish`].
pub struct RdbWriter<W> {
    out: W,
    checksum: Crc64,
    db: Option<usize>,
    written: u64,
}

impl<W: Write> RdbWriter<W> {
    /// Begins a file with that content and these words about it.
    pub fn new(out: W, outline: &Outline, words: &[(&str, &str)]) -> io::Result<Self> {
        if outline.expiring_hashes && outline.version == Version::Valkey {
            return Self::with_magic(out, format!("VALKEY{:03}", Version::Valkey.number()), outline, words);
        }
        let version = if outline.expiring_hashes {
            VERSION_EXPIRING_HASHES
        } else if outline.streams && outline.version == Version::Current {
            Version::Current.number()
        } else if outline.streams {
            save::COUNTED_STREAMS
        } else if !outline.libraries.is_empty() {
            super::libraries::VERSION
        } else {
            VERSION
        };
        Self::with_magic(out, format!("REDIS{version:04}"), outline, words)
    }

    fn with_magic(out: W, magic: String, outline: &Outline, words: &[(&str, &str)]) -> io::Result<Self> {
        let mut writer = Self { out, checksum: Crc64::default(), db: None, written: 0 };
        let mut head = magic.into_bytes();
        for (name, text) in words {
            head.push(opcode::AUX);
            save::string(&mut head, name.as_bytes());
            save::string(&mut head, text.as_bytes());
        }
        // How many keys there will be is a hint for who loads them.
        for size in &outline.databases {
            head.extend_from_slice(&[opcode::SELECT]);
            save::length(&mut head, size.db);
            head.push(opcode::RESIZE);
            save::length(&mut head, size.keys);
            save::length(&mut head, size.expires);
            writer.db = Some(size.db);
        }
        writer.write(&head)?;
        Ok(writer)
    }

    /// Adds keys of a database, as [`SnapshotSink`](crate::SnapshotSink) is given them.
    pub fn put(&mut self, db: usize, keys: &[u8]) -> io::Result<()> {
        if self.db != Some(db) {
            let mut select = vec![opcode::SELECT];
            save::length(&mut select, db);
            self.write(&select)?;
            self.db = Some(db);
        }
        self.write(keys)
    }

    /// The same for keys whose checksum another thread has computed.
    pub fn put_checksummed(&mut self, db: usize, keys: &[u8], checksum: Crc64) -> io::Result<()> {
        self.put(db, &[])?;
        self.checksum.combine(checksum);
        self.written += keys.len() as u64;
        self.out.write_all(keys)
    }

    /// Adds function libraries.
    pub fn put_libraries(&mut self, libraries: &Libraries) -> io::Result<()> {
        self.write(&libraries.to_rdb())
    }

    /// Ends the file; where it was written to, and how long it is.
    pub fn finish(mut self) -> io::Result<(W, u64)> {
        self.write(&[opcode::END])?;
        let checksum = self.checksum.value();
        self.out.write_all(&checksum.to_le_bytes())?;
        self.out.flush()?;
        Ok((self.out, self.written + 8))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.written += bytes.len() as u64;
        self.out.write_all(bytes)
    }
}

impl<W> std::fmt::Debug for RdbWriter<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RdbWriter").field("written", &self.written).finish_non_exhaustive()
    }
}
