//! Lets a value be decoded as it is read, so that its encoding is never in memory beside it.

use std::borrow::Cow;
use std::io;

use super::LoadError;
use super::tape::Tape;
use crate::format::rdb::lzf;
use crate::format::rdb::read::{
    Admit, COMPRESSED, Input, Malformed, Read, STRING_MAX, expanded_len, integer_text,
};

/// How many bytes of a string are read at once. LZF makes up to 88 times as many of them.
const STEP: usize = if cfg!(test) { 7 } else { 8 * 1024 };

/// The length of a string is believed up to here, and beyond once a quarter as many bytes exist.
const TRUSTED: usize = 1 << 20;

/// About how many bytes of a value a verification keeps.
const VERIFIED_AT_ONCE: usize = if cfg!(test) { 8 * 1024 } else { 512 * 1024 };

/// About what an element takes in memory beside its bytes.
const ELEMENT_OVERHEAD: usize = 32;

/// Why a value is decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Load,
    /// Only errors matter, so a large value comes out incomplete.
    Verify,
}

/// See the module.
pub(in crate::format::rdb) struct Streamed<'t, R> {
    tape: &'t mut Tape<R>,
    purpose: Purpose,
    admit: Admit<'t>,
    /// The bytes that were decoded since the last were discarded.
    kept: usize,
    /// Why the tape failed, which [`Malformed`] cannot say.
    error: Option<LoadError>,
}

impl<'t, R: io::Read> Streamed<'t, R> {
    /// Runs `decode` on what the tape has next. `admit` hears of all bytes that this makes.
    pub(in crate::format::rdb) fn decode<T>(
        tape: &'t mut Tape<R>,
        purpose: Purpose,
        admit: Admit<'t>,
        decode: impl FnOnce(&mut Self) -> Read<T>,
    ) -> Result<T, LoadError> {
        let mut input = Self { tape, purpose, admit, kept: 0, error: None };
        decode(&mut input).map_err(|Malformed| input.error.unwrap_or_else(|| input.tape.damaged()))
    }

    fn read<T>(&mut self, read: impl FnOnce(&mut Tape<R>) -> Result<T, LoadError>) -> Read<T> {
        self.tape.forget();
        read(self.tape).map_err(|error| {
            self.error = Some(error);
            Malformed
        })
    }

    fn count_made(&mut self, bytes: usize) -> Read<()> {
        self.kept += bytes + ELEMENT_OVERHEAD;
        self.expand(bytes + ELEMENT_OVERHEAD)
    }

    fn string_for(&mut self, purpose: Purpose) -> Read<Vec<u8>> {
        match self.read(Tape::length_or_special)? {
            Ok(len) => self.plain(usize::try_from(len).map_err(|_| Malformed)?, purpose),
            Err(COMPRESSED) => self.compressed(purpose),
            Err(form) => integer_text(self, form),
        }
    }

    fn plain(&mut self, len: usize, purpose: Purpose) -> Read<Vec<u8>> {
        let mut out = Vec::with_capacity(len.min(TRUSTED));
        for made in (0..len).step_by(STEP) {
            let step = STEP.min(len - made);
            prepare(&mut out, len, purpose);
            self.read(|tape| tape.append_to(&mut out, step))?;
            self.count_made(step)?;
        }
        Ok(out)
    }

    fn compressed(&mut self, purpose: Purpose) -> Read<Vec<u8>> {
        let packed = self.length()?;
        let len = expanded_len(packed, self.length()?)?;
        let mut out = Vec::with_capacity(len.min(TRUSTED));
        let mut stream = Vec::new();
        let mut missing = len;
        for read in (0..packed).step_by(STEP) {
            self.read(|tape| tape.append_to(&mut stream, (packed - read).min(STEP as u64) as usize))?;
            prepare(&mut out, len, purpose);
            let before = out.len();
            let unused = lzf::expand(&mut out, &stream, missing)?.len();
            stream.drain(..stream.len() - unused);
            missing -= out.len() - before;
            self.count_made(out.len() - before)?;
        }
        if missing == 0 && stream.is_empty() { Ok(out) } else { Err(Malformed) }
    }
}

/// Makes space for the next step of a string of `len` bytes.
fn prepare(out: &mut Vec<u8>, len: usize, purpose: Purpose) {
    match purpose {
        Purpose::Verify => drop(out.drain(..out.len().saturating_sub(lzf::WINDOW))),
        // Doubling would hold most of the string twice. If this fails, the length was probably damaged.
        Purpose::Load if out.len() >= TRUSTED / 4 => {
            let _ = out.try_reserve_exact(len.min(STRING_MAX as usize).saturating_sub(out.len()));
        }
        Purpose::Load => {}
    }
}

impl<R: io::Read> Input<'static> for Streamed<'_, R> {
    fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        self.count_made(N)?;
        self.read(Tape::array)
    }

    fn length(&mut self) -> Read<u64> {
        self.read(Tape::length)
    }

    fn string(&mut self) -> Read<Cow<'static, [u8]>> {
        self.string_for(Purpose::Load).map(Cow::Owned)
    }

    fn string_value(&mut self) -> Read<Vec<u8>> {
        self.string_for(self.purpose)
    }

    fn expand(&self, bytes: usize) -> Read<()> {
        if (self.admit)(bytes) { Ok(()) } else { Err(Malformed) }
    }

    fn left(&self) -> usize {
        usize::MAX - self.tape.at as usize
    }

    fn should_discard(&mut self) -> bool {
        let is_due = self.purpose == Purpose::Verify && self.kept >= VERIFIED_AT_ONCE;
        if is_due {
            self.kept = 0;
        }
        is_due
    }
}
