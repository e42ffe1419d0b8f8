//! Function libraries in RDB encoding: an opcode and a string each. The payload of FUNCTION DUMP adds the usual footer.

use super::file::opcode;
use super::read::Reader;
use super::{save, with_footer, without_footer};
use crate::format::libraries::{BYTES_MAX, Error, Libraries};

/// The first RDB version that has libraries: Redis 7.0's.
pub(super) const VERSION: u16 = 10;

impl Libraries {
    /// The libraries as items of an RDB file, uncompressed.
    pub(crate) fn to_rdb(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (_, code) in self.iter() {
            out.push(opcode::FUNCTION);
            save::length(&mut out, code.len());
            out.extend_from_slice(code);
        }
        out
    }

    /// The payload of FUNCTION DUMP.
    pub fn dump(&self) -> Vec<u8> {
        with_footer(self.to_rdb(), VERSION)
    }

    /// Reads the payload of FUNCTION DUMP.
    pub fn from_dump(payload: &[u8]) -> Result<Self, Error> {
        let (items, _) = without_footer(payload).map_err(|_| Error::BadChecksum)?;
        let mut reader = Reader::admitting(items, &|bytes| bytes <= BYTES_MAX);
        let mut libraries = Self::default();
        while !reader.is_at_end() {
            if reader.byte().ok() != Some(opcode::FUNCTION) {
                return Err(Error::BadPayload);
            }
            libraries.add(&reader.string().map_err(|_| Error::BadPayload)?)?;
        }
        Ok(libraries)
    }
}
