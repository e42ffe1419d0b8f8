//! Parses an RDB file key by key, without an engine.
//!
//! The reader never consumes a byte past the checksum, so a command stream may follow the file in the same input.

mod copy;

use std::io::Read;

use nuthatch_proto::ids::Timestamp;

use super::LoadError;
use super::streamed::{Purpose, Streamed};
use super::tape::Tape;
use crate::base::time_shift::TimeShift;
use crate::format::foreign_search::ForeignSearch;
use crate::format::libraries::Libraries;
use crate::format::rdb::file::opcode;
use crate::format::rdb::format::Format;
use crate::format::rdb::module::TypeId;
use crate::format::rdb::read::{Admit, Malformed};
use crate::format::rdb::template::Templates;
use crate::format::rdb::{self, Value, kind, printable};
use crate::store::entry::ValueRef;
use crate::store::stamp::Used;
use crate::value::Limits;

/// The length of `REDIS0014`, with which a file begins.
pub const RDB_MAGIC_LEN: usize = 9;

/// Header fields beyond this many are ignored.
const AUX_FIELDS_MAX: usize = 64;

/// A streaming RDB parser that holds one value at a time. It makes many small reads, so buffer its input.
pub struct RdbReader<R> {
    tape: Tape<R>,
    format: Format,
    aux: Vec<(Vec<u8>, Vec<u8>)>,
    /// The opcode that ended the header.
    lookahead: Option<u8>,
    db: usize,
    skip_unsupported: bool,
    skipped: u64,
    libraries: Libraries,
    foreign_search: ForeignSearch,
    templates: Templates,
    finished: bool,
}

/// One key of an RDB file, with its value still encoded.
#[derive(Debug)]
pub struct RdbKey<'a> {
    /// The number of its database.
    pub db: usize,
    /// Its name.
    pub key: &'a [u8],
    /// Its expiry time, which may be in the past.
    pub expiry: Option<Timestamp>,
    pub(crate) used: Used,
    /// The type byte and the value.
    value: &'a [u8],
    format: Format,
    end_offset: u64,
}

/// One key of an RDB file, with its value decoded.
pub(crate) struct Decoded<'a> {
    pub(crate) db: usize,
    pub(crate) key: &'a [u8],
    pub(crate) expiry: Option<Timestamp>,
    pub(crate) used: Used,
    /// The reader can go on after this error, which is about a module's value.
    pub(crate) value: Result<Value, LoadError>,
}

/// What precedes a value, beside the key's name.
#[derive(Clone, Copy)]
struct Head {
    kind: u8,
    expiry: Option<Timestamp>,
    used: Used,
}

impl RdbKey<'_> {
    /// The value as a payload for `RESTORE`.
    pub fn payload(&self) -> Vec<u8> {
        rdb::with_footer(self.value.to_vec(), self.format.payload_version())
    }

    /// The payload in two parts, under the oldest version that has its type. The key is from a file that this server wrote for
    /// Redis. `None` for a hash with expiring fields, which Redis and Valkey encode differently.
    pub(crate) fn portable_payload(&self) -> Option<(&[u8], Vec<u8>)> {
        let version = match self.type_code() {
            kind::HASH_METADATA => return None,
            kind::STREAM_2 => rdb::save::COUNTED_STREAMS,
            _ => rdb::Version::Oldest.number(),
        };
        let mut checksum = rdb::CRC64.digest();
        checksum.update(self.value);
        checksum.update(&version.to_le_bytes());
        Some((self.value, [&version.to_le_bytes()[..], &checksum.finalize().to_le_bytes()].concat()))
    }

    /// The option of `RESTORE` that keeps the key's eviction history, with its argument.
    pub fn restore_option(&self) -> Option<(&'static str, u64)> {
        self.used.restore_option()
    }

    /// The length of [`Self::payload`].
    pub fn payload_len(&self) -> usize {
        self.value.len() + rdb::FOOTER
    }

    /// The RDB type of the value, which tells its encoding.
    pub fn type_code(&self) -> u8 {
        self.value.first().copied().unwrap_or_default()
    }

    /// Checks that the value decodes. Returns a low estimate of the memory that the key needs, whatever the encoding limits.
    pub fn validate(&self) -> Result<usize, LoadError> {
        const KEY_OVERHEAD: usize = 8;
        let value = match self.decode(&Limits::default())? {
            Value::String(bytes) => bytes.len(),
            Value::Object(object) => self.value.len().min(object.memory_bytes() / 2),
            Value::Module(module) => module.memory_bytes() / 2,
        };
        Ok(KEY_OVERHEAD + self.key.len() + value)
    }

    /// The result of [`Self::validate`] for a node that compresses values, where a string may shrink to almost nothing.
    pub fn least_compressed(&self, memory: usize) -> usize {
        const COMPRESSED_MIN: usize = 40;
        if self.type_code() == rdb::kind::STRING {
            memory.min(self.key.len() + COMPRESSED_MIN)
        } else {
            memory
        }
    }

    pub(crate) fn decode(&self, limits: &Limits) -> Result<Value, LoadError> {
        rdb::load::value(self.value, limits).map_err(|Malformed| match TypeId::of_value(self.value) {
            // Its fields were well-formed, so reading the file again would not help.
            Some(id) => LoadError::Unknown {
                what: "an encoding or size of a module's value",
                place: format!(
                    "the key '{}', type {}, version {}",
                    printable(self.key),
                    id.name(),
                    id.version()
                ),
            },
            None => LoadError::Damaged { at: self.end_offset, key: printable(self.key) },
        })
    }
}

impl<R: Read> RdbReader<R> {
    /// Reads the header, and fails if the input is not an RDB file of a supported version.
    pub fn new(input: R) -> Result<Self, LoadError> {
        let mut tape = Tape::new(input);
        let format = parse_magic(&tape.array()?)?;
        let mut aux = Vec::new();
        let mut code = tape.byte()?;
        while code == opcode::AUX && aux.len() < AUX_FIELDS_MAX {
            aux.push((tape.text()?, tape.text()?));
            code = tape.byte()?;
        }
        let lookahead = Some(code);
        Ok(Self {
            tape,
            format,
            aux,
            lookahead,
            db: 0,
            skip_unsupported: false,
            skipped: 0,
            libraries: Libraries::default(),
            foreign_search: ForeignSearch::default(),
            templates: Templates::default(),
            finished: false,
        })
    }

    /// Skips arrays, unknown module data and libraries that are not Lua instead of failing on them.
    pub(crate) fn skip_unsupported(&mut self, skip: bool) {
        self.skip_unsupported = skip;
    }

    /// How many unsupported items were skipped so far.
    pub(crate) fn skipped(&self) -> u64 {
        self.skipped
    }

    /// The function libraries that were read so far.
    pub fn libraries(&self) -> &Libraries {
        &self.libraries
    }

    /// The search definitions of Redis or Valkey that were skipped so far.
    pub fn foreign_search(&self) -> &ForeignSearch {
        &self.foreign_search
    }

    /// The file's version, if it is later than this release knows.
    pub fn later_version(&self) -> Option<u16> {
        (!self.format.is_known()).then_some(self.format.version())
    }

    /// The value of an auxiliary field in the header, such as `redis-ver`.
    pub fn aux(&self, name: &str) -> Option<&[u8]> {
        self.aux.iter().find(|(field, _)| field == name.as_bytes()).map(|(_, value)| &value[..])
    }

    /// The next key, or `None` once the file has ended and its checksum matches. Do not continue after an error.
    pub fn next_key(&mut self) -> Result<Option<RdbKey<'_>>, LoadError> {
        let Some(head) = self.next_head()? else { return Ok(None) };
        if Templates::is_hash(head.kind) {
            self.hold_as_plain_hash(head.kind)?;
        } else if head.kind != kind::MODULE {
            self.tape.value(head.kind)?;
        }
        Ok(Some(self.held_key(head)))
    }

    /// The holder of a key gets no templates, so the value must name its fields.
    fn hold_as_plain_hash(&mut self, kind: u8) -> Result<(), LoadError> {
        let decoded = Streamed::decode(&mut self.tape, Purpose::Load, &|_| true, |input| {
            self.templates.load(input, kind, &Limits::default())
        });
        let Value::Object(hash) = decoded? else { return Err(self.tape.damaged()) };
        self.tape.forget();
        let hash = ValueRef::Object(&hash);
        rdb::save::value(&mut self.tape.held, None, hash, rdb::Version::Oldest, TimeShift::ZERO);
        Ok(())
    }

    /// The same without holding the value's encoding. `admit` hears of the bytes that decoding makes.
    pub(crate) fn next_decoded(
        &mut self,
        limits: &Limits,
        purpose: Purpose,
        admit: Admit<'_>,
    ) -> Result<Option<Decoded<'_>>, LoadError> {
        let Some(head) = self.next_head()? else { return Ok(None) };
        let value = if head.kind == kind::MODULE {
            self.held_key(head).decode(limits)
        } else {
            let start = self.tape.at;
            match Streamed::decode(&mut self.tape, purpose, admit, |input| {
                if Templates::is_hash(head.kind) {
                    self.templates.load(input, head.kind, limits)
                } else {
                    rdb::load::of_kind(input, head.kind, limits)
                }
            }) {
                // The decoder refused it without reading a byte.
                Err(LoadError::Damaged { at, .. }) if at == start => {
                    return Err(self.tape.unknown_type(head.kind));
                }
                value => Ok(value?),
            }
        };
        Ok(Some(Decoded { db: self.db, key: &self.tape.key, expiry: head.expiry, used: head.used, value }))
    }

    fn held_key(&self, Head { expiry, used, .. }: Head) -> RdbKey<'_> {
        let Tape { key, held, at, .. } = &self.tape;
        RdbKey { db: self.db, key, expiry, used, value: held, format: self.format, end_offset: *at }
    }

    /// Reads up to the next value, or through it if it is a module's.
    fn next_head(&mut self) -> Result<Option<Head>, LoadError> {
        let (mut expiry, mut used, mut has_metadata) = (None, Used::default(), false);
        while !self.finished {
            let tape = &mut self.tape;
            tape.forget();
            match self.lookahead.take().map_or_else(|| tape.byte(), Ok)? {
                opcode::END => self.finish()?,
                opcode::SELECT => self.db = usize::try_from(tape.length()?).map_err(|_| tape.damaged())?,
                opcode::EXPIRE_MILLISECONDS => expiry = Some(timestamp(i64::from_le_bytes(tape.array()?))),
                opcode::EXPIRE_SECONDS => {
                    expiry = Some(timestamp(i64::from(i32::from_le_bytes(tape.array()?)) * 1000));
                }
                opcode::IDLE => used.idle = Some(tape.length()?.saturating_mul(1000)),
                opcode::FREQUENCY => used.count = Some(tape.byte()?),
                opcode::RESIZE => tape.lengths(2)?,
                opcode::SLOT => tape.lengths(3)?,
                opcode::AUX => tape.pass_string().and_then(|()| tape.pass_string())?,
                kind::KEY_METADATA if !self.format.is_valkey() => {
                    tape.pass_key_metadata()?;
                    has_metadata = true;
                }
                opcode::FUNCTION => self.read_library()?,
                code @ (opcode::FUNCTION_EARLY | opcode::MODULE_AUX | opcode::SLOT_IMPORT) => {
                    self.skipped +=
                        u64::from(tape.beside(code, self.skip_unsupported, &mut self.foreign_search)?);
                }
                opcode::HASH_TEMPLATE if self.format.has_templates() => {
                    Streamed::decode(tape, Purpose::Load, &|_| true, |input| self.templates.define(input))?;
                }
                code @ opcode::LOWEST.. => {
                    let place = format!("RDB opcode {code}, at byte {}", tape.at - 1);
                    return Err(LoadError::Unknown { what: "a record of an unknown kind", place });
                }
                kind => {
                    if self.read_key(kind, has_metadata)? {
                        return Ok(Some(Head { kind, expiry, used }));
                    }
                    (expiry, used, has_metadata) = (None, Used::default(), false);
                }
            }
        }
        Ok(None)
    }

    fn read_library(&mut self) -> Result<(), LoadError> {
        let code = self.tape.text()?;
        let Err(error) = self.libraries.add(&code) else { return Ok(()) };
        if self.skip_unsupported {
            self.skipped += 1;
            return Ok(());
        }
        let first_line = code.split(|&byte| byte == b'\n').next().unwrap_or_default();
        let place = format!("'{}': {error}", printable(first_line));
        Err(LoadError::Unknown { what: "a kind of function library", place })
    }

    /// Reads a key into the tape, and its value if it is a module's. Returns `false` if the key was skipped.
    fn read_key(&mut self, kind: u8, has_metadata: bool) -> Result<bool, LoadError> {
        let tape = &mut self.tape;
        tape.read_key()?;
        if has_metadata && let Some(what) = self.format.unsupported(kind::KEY_METADATA) {
            if !self.skip_unsupported {
                return Err(tape.unsupported(what, ""));
            }
            self.skipped += 1;
        }
        if kind == kind::MODULE {
            let is_held = tape.module_value(self.skip_unsupported)?;
            self.skipped += u64::from(!is_held);
            return Ok(is_held);
        }
        if let Some(what) = self.format.unsupported(kind) {
            tape.pass_value(kind, what, self.skip_unsupported)?;
            self.skipped += 1;
            return Ok(false);
        }
        if !self.format.defines(kind) {
            return Err(tape.unknown_type(kind));
        }
        Ok(true)
    }

    fn finish(&mut self) -> Result<(), LoadError> {
        let expected = self.tape.checksum.clone().finalize();
        // With `rdbchecksum no` the writer stores 0.
        if self.format.has_checksum() && ![0, expected].contains(&u64::from_le_bytes(self.tape.array()?)) {
            return Err(LoadError::Checksum);
        }
        self.finished = true;
        Ok(())
    }
}

impl<R> std::fmt::Debug for RdbReader<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RdbReader").field("offset", &self.tape.at).finish_non_exhaustive()
    }
}

/// The version of a file that begins with these bytes, if it is later than this release knows.
pub fn later_rdb_version(magic: &[u8]) -> Option<u16> {
    let format = parse_magic(magic.try_into().ok()?).ok()?;
    (!format.is_known()).then_some(format.version())
}

/// Parses `REDIS0014` or `VALKEY080`.
fn parse_magic(magic: &[u8; RDB_MAGIC_LEN]) -> Result<Format, LoadError> {
    let valkey = magic.strip_prefix(b"VALKEY");
    let version = valkey
        .or_else(|| magic.strip_prefix(b"REDIS"))
        .and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok())
        .filter(|&version| version > 0)
        .ok_or(LoadError::NotRdb)?;
    Format::new(version)
        .filter(|format| format.is_valkey() == valkey.is_some())
        .ok_or(LoadError::TooNew(version))
}

/// Times before 1970 are in the past as well.
fn timestamp(milliseconds: i64) -> Timestamp {
    Timestamp(u64::try_from(milliseconds).unwrap_or(0))
}
