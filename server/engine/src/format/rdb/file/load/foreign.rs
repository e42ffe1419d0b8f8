//! What Redis has and this server has not: arrays, and what modules keep, other than JSON documents and Bloom filters.
//!
//! They are named where they end a loading, and passed over where they may be missing. For that their lengths must be
//! known: the first form of modules' values does not give them, so nothing behind one can be read.
//!
//! Source: `rdb.c` of Redis 7 for the order of what they consist of; for newer items, files written by Redis 8.8 and Valkey 9.1.

use std::io::Read;

use super::super::opcode;
use super::LoadError;
use super::tape::Tape;
use crate::format::foreign_search::{ForeignSearch, Token};
use crate::format::rdb::module::{TypeId, tag};
use crate::format::rdb::read::Reader;
use crate::format::rdb::{kind, printable};

/// In the state of a search module, longer strings are not examined for names.
const SEARCH_TEXT_MAX: u64 = 64 << 10;
/// Nor is more than this of the state of Redis's module, which is held as a whole.
const SEARCH_STATE_MAX: usize = 4 << 20;

/// The tags of an array's elements.
mod element {
    pub(super) const STRING: u64 = 0;
    pub(super) const INTEGER: u64 = 1;
    pub(super) const DOUBLE: u64 = 2;
    pub(super) const SHORT_STRING: u64 = 3;
}

impl<R: Read> Tape<R> {
    /// The error for the current key.
    pub(super) fn unsupported(&self, what: &'static str, detail: &str) -> LoadError {
        LoadError::Unknown { what, place: format!("the key '{}'{detail}", printable(&self.key)) }
    }

    pub(super) fn unknown_type(&self, kind: u8) -> LoadError {
        self.unsupported("a value of an unknown type", &format!(", RDB type {kind}"))
    }

    /// Passes over what stands beside the keys, or says that it may not be missing. Returns whether it held anything.
    pub(super) fn beside(
        &mut self,
        code: u8,
        may_miss: bool,
        search: &mut ForeignSearch,
    ) -> Result<bool, LoadError> {
        let (what, place) = match code {
            opcode::MODULE_AUX => {
                let id = TypeId(self.length()?);
                self.lengths(2)?;
                let name = id.name();
                if self.pass_module_state(id, search)? {
                    return Ok(false);
                }
                ("the data of a module", format!("global state of type {name}"))
            }
            // The file has only some of the keys of these slots.
            opcode::SLOT_IMPORT => {
                let job = self.text()?;
                self.times(|tape| tape.lengths(2))?;
                ("an unfinished slot migration", format!("the job '{}'", printable(&job)))
            }
            // The early form of functions was never in a release.
            _ => {
                return Err(LoadError::Unknown { what: "a function", place: format!("at byte {}", self.at) });
            }
        };
        if may_miss { Ok(true) } else { Err(LoadError::Unknown { what, place }) }
    }

    /// Skips a module's global state, and notes the search definitions in it. Returns whether the keys are complete without it.
    fn pass_module_state(&mut self, id: TypeId, search: &mut ForeignSearch) -> Result<bool, LoadError> {
        match id.name().as_str() {
            "ft_index0" => {
                let mut tokens = Vec::new();
                let mut bytes = 0;
                while let Some(token) = self.token()? {
                    bytes += size_of::<Token>() + if let Token::Text(text) = &token { text.len() } else { 0 };
                    if bytes <= SEARCH_STATE_MAX {
                        tokens.push(token);
                    }
                }
                search.note_redis_state(&tokens, id.version());
            }
            "Vk-Search" => {
                while let Some(token) = self.token()? {
                    if let Token::Text(message) = token {
                        search.note_valkey_message(&message);
                    }
                }
            }
            "scdtype00" => {
                if !self.module_fields(Self::pass)? {
                    search.add("dictionaries for spell checks".to_owned());
                }
            }
            _ => return self.module_fields(Self::pass).map(|_| id.kind().is_some()),
        }
        Ok(true)
    }

    /// A module's next field. A string that is long or malformed counts as empty.
    fn token(&mut self) -> Result<Option<Token>, LoadError> {
        let tag = self.length()?;
        self.forget();
        Ok(Some(match tag {
            tag::END => return Ok(None),
            tag::SIGNED | tag::UNSIGNED => Token::Integer(self.length()?),
            tag::FLOAT => self.pass(4).map(|()| Token::Float)?,
            tag::DOUBLE => self.pass(8).map(|()| Token::Float)?,
            tag::STRING => {
                match self.string_length()? {
                    len @ ..=SEARCH_TEXT_MAX => _ = self.hold(len)?,
                    len => self.pass(len)?,
                }
                Token::Text(Reader::new(&self.held).string().unwrap_or_default().into_owned())
            }
            _ => return Err(self.damaged()),
        }))
    }

    /// Skips an array if allowed, and otherwise names it.
    pub(super) fn pass_value(
        &mut self,
        kind: u8,
        what: &'static str,
        may_miss: bool,
    ) -> Result<(), LoadError> {
        match kind {
            kind::ARRAY if may_miss => self.pass_array(),

            _ => Err(self.unsupported(what, "")),
        }
    }

    /// Holds a module's value if this server has its type. Otherwise skips it if allowed, and returns `false`.
    pub(super) fn module_value(&mut self, may_miss: bool) -> Result<bool, LoadError> {
        self.forget();
        self.held.push(kind::MODULE);
        let id = TypeId(self.length()?);
        match id.unsupported() {
            None => self.module_fields(|tape, len| tape.hold(len).map(drop)).map(|_| true),
            Some(_) if may_miss => self.module_fields(Self::pass).map(|_| false),
            Some(what) => Err(self.unsupported(what, &format!(", type {}", id.name()))),
        }
    }

    /// Skips `count | (4-byte class, module value) ...`.
    pub(super) fn pass_key_metadata(&mut self) -> Result<(), LoadError> {
        self.times(|tape| tape.pass(4).and_then(|()| tape.module_fields(Self::pass)).map(drop))
    }

    /// Skips `count | has cursor | [cursor] | (index, tag, value) ...`.
    fn pass_array(&mut self) -> Result<(), LoadError> {
        let count = self.length()?;
        if self.length()? != 0 {
            self.length()?;
        }
        (0..count).try_for_each(|_| match self.length().and_then(|_index| self.length())? {
            element::STRING | element::SHORT_STRING => self.pass_string(),
            element::INTEGER | element::DOUBLE => self.pass(8),
            _ => Err(self.damaged()),
        })
    }

    /// Reads a module's fields, whose bytes `take` holds or skips. Returns whether all were the number 0.
    fn module_fields(
        &mut self,
        take: fn(&mut Self, u64) -> Result<(), LoadError>,
    ) -> Result<bool, LoadError> {
        let mut is_blank = true;
        loop {
            let len = match self.length()? {
                tag::END => return Ok(is_blank),
                tag::SIGNED | tag::UNSIGNED => {
                    is_blank &= self.length()? == 0;
                    0
                }
                tag::FLOAT => 4,
                tag::DOUBLE => 8,
                tag::STRING => self.string_length()?,
                _ => return Err(self.damaged()),
            };
            is_blank &= len == 0;
            take(self, len)?;
        }
    }

    pub(super) fn pass_string(&mut self) -> Result<(), LoadError> {
        let len = self.string_length()?;
        self.pass(len)
    }
}
