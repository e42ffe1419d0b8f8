//! Values of module types in RDB files and payloads.
//!
//! ```text
//! value   type ID | (tag, field) ... | END
//! ID      the type's name as nine base64url characters, above a 10-bit encoding version
//! ```

use std::borrow::Cow;

use super::read::{Input, Malformed, Read, Reader};
use super::{Version, kind, save};
use crate::value::module::{Field, FieldReader, Module, ModuleKind};

/// The tags of fields.
pub(super) mod tag {
    pub(crate) const END: u64 = 0;
    pub(crate) const SIGNED: u64 = 1;
    pub(crate) const UNSIGNED: u64 = 2;
    pub(crate) const FLOAT: u64 = 3;
    pub(crate) const DOUBLE: u64 = 4;
    pub(crate) const STRING: u64 = 5;
}

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// Longer fields are not compressed: that takes long, and a filter in use is incompressible.
const COMPRESSED_MAX: usize = 16 << 20;

/// A module type with its encoding version.
#[derive(Debug, Clone, Copy)]
pub(super) struct TypeId(pub(super) u64);

impl TypeId {
    fn of_kind(kind: ModuleKind) -> Self {
        let digits = kind.name().bytes().filter_map(|byte| ALPHABET.iter().position(|&other| other == byte));
        Self(digits.fold(0, |id, digit| id << 6 | digit as u64) << VERSION_BITS | u64::from(kind.version()))
    }

    /// The ID in a value that begins with its type byte, if a module wrote it.
    pub(super) fn of_value(value: &[u8]) -> Option<Self> {
        Reader::new(value.strip_prefix(&[kind::MODULE])?).length().ok().map(Self)
    }

    pub(super) fn name(self) -> String {
        (0..9).map(|index| char::from(ALPHABET[(self.0 >> (58 - 6 * index)) as usize & 63])).collect()
    }

    pub(super) fn version(self) -> u16 {
        (self.0 % (1 << VERSION_BITS)) as u16
    }

    /// The type, if this server has it.
    pub(super) fn kind(self) -> Option<ModuleKind> {
        let name = self.name();
        ModuleKind::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// What errors call the type, if this server lacks it.
    pub(super) fn unsupported(self) -> Option<&'static str> {
        match self.kind() {
            Some(_) => None,
            // It uses another hash function, so it cannot be converted.
            None if self.name() == "bloomfltr" => Some("a Bloom filter in Valkey's format"),
            None => Some("the data of a module"),
        }
    }
}

/// Writes what follows the type byte and the key.
pub(super) fn save(out: &mut Vec<u8>, module: &Module, string: fn(&mut Vec<u8>, &[u8])) {
    save::number(out, TypeId::of_kind(module.kind()).0);
    module.save(&mut |field| match field {
        Field::Unsigned(number) => {
            save::number(out, tag::UNSIGNED);
            save::number(out, number);
        }
        Field::Double(number) => {
            save::number(out, tag::DOUBLE);
            out.extend_from_slice(&number.to_le_bytes());
        }
        Field::Bytes(bytes) => {
            save::number(out, tag::STRING);
            // With the fields behind it, which would otherwise double the buffer.
            out.reserve(bytes.len() + 64);
            if bytes.len() > COMPRESSED_MAX { save::plain_string(out, bytes) } else { string(out, bytes) }
        }
    });
    save::number(out, tag::END);
}

pub(super) fn load<'a>(reader: &mut impl Input<'a>, hash_seed: u64) -> Read<Module> {
    let id = TypeId(reader.length()?);
    let module = id.kind().and_then(|kind| kind.load(id.version(), reader, hash_seed));
    module.filter(|_| reader.length() == Ok(tag::END)).ok_or(Malformed)
}

/// A value with its type byte, uncompressed, for a record.
pub(crate) fn encode(module: &Module) -> Vec<u8> {
    let mut out = vec![kind::MODULE];
    save(&mut out, module, save::plain_string);
    out
}

pub(crate) fn decode(encoded: &[u8], hash_seed: u64) -> Option<Module> {
    let mut reader = Reader::new(encoded.strip_prefix(&[kind::MODULE])?);
    load(&mut reader, hash_seed).ok().filter(|_| reader.is_at_end())
}

/// The payload for RESTORE.
pub(crate) fn payload(encoded: &[u8]) -> Vec<u8> {
    super::with_footer(encoded.to_vec(), Version::Oldest.number())
}

fn tagged<'a, 'i, I: Input<'a>>(input: &'i mut I, tag: u64) -> Option<&'i mut I> {
    (input.length() == Ok(tag)).then_some(input)
}

impl<'a, I: Input<'a>> FieldReader<'a> for I {
    fn unsigned(&mut self) -> Option<u64> {
        tagged(self, tag::UNSIGNED)?.length().ok()
    }

    fn double(&mut self) -> Option<f64> {
        tagged(self, tag::DOUBLE)?.array().ok().map(f64::from_le_bytes)
    }

    fn bytes(&mut self) -> Option<Cow<'a, [u8]>> {
        tagged(self, tag::STRING)?.string().ok()
    }

    fn admit(&self, bytes: usize) -> bool {
        self.expand(bytes).is_ok()
    }
}
