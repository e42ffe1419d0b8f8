//! JSON documents.
//!
//! A document is one buffer ([`layout`]), read through borrowed [`Value`]s. A command evaluates its [`Path`], collects the
//! resulting [`Change`]s in a [`Plan`], checks the plan against the limits, and only then applies it. Replicas apply the same
//! changes with the same code, and never see a query.

mod budget;
mod cbor;
mod change;
mod edit;
mod layout;
mod location;
mod parse;
mod path;
mod plan;
mod precision;
mod print;
mod scanner;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use budget::Budget;
pub(crate) use change::{Change, Event, Operation};
pub(crate) use location::{Location, Step};
pub(crate) use parse::Parsed;
pub(crate) use path::{Path, Vacancy};
pub(crate) use plan::Plan;
pub(crate) use precision::Precision;
pub(crate) use print::{Printer, Sink, Style};
pub(crate) use view::{Numbers, Value};

use super::module::{Field, FieldReader, ModuleType};
use crate::base::defrag_pass::Pass;
use crate::base::error::CommandError;
use crate::base::size_class::size_class;

type Result<T = (), E = CommandError> = std::result::Result<T, E>;

/// The most arrays and objects inside each other. It bounds every recursion over a value.
const MAX_DEPTH: usize = 128;

/// The largest [`Value::size`] of a document, whatever the options say.
pub(crate) const MAX_SIZE: usize = 192 << 20;

/// The most memory that parsing takes per byte of text.
pub(crate) const EXPANSION: usize = 4;

const TOO_DEEP: CommandError =
    CommandError::Other("ERR JSON document would be nested deeper than 128 levels");
const TOO_LARGE: CommandError = CommandError::Other("ERR JSON document would exceed json-max-document-size");

#[derive(Debug, Clone, Default)]
pub(crate) struct Document {
    heap: Vec<u8>,
    /// The bytes of `heap` that are no longer in use.
    garbage: usize,
    /// The root's [`Value::size`].
    size: usize,
    hash_seed: u64,
}

impl Document {
    /// A document that is `null`.
    pub(crate) fn new(hash_seed: u64) -> Self {
        Self { hash_seed, ..Self::default() }
    }
}

impl ModuleType for Document {
    const NAME: &'static str = "ReJSON-RL";
    const VERSION: u16 = 3;

    fn memory_bytes(&self) -> usize {
        size_class(self.heap.capacity())
    }

    fn free_effort(&self) -> usize {
        1
    }

    fn defrag(&mut self, pass: &mut Pass) {
        pass.vec(&mut self.heap);
    }

    fn save(&self, write: &mut dyn FnMut(Field<'_>)) {
        let mut text = Vec::with_capacity(self.size);
        self.root().print(|bytes| text.extend_from_slice(bytes));
        write(Field::Bytes(&text));
    }

    fn load<'a>(version: u16, fields: &mut impl FieldReader<'a>, hash_seed: u64) -> Option<Self> {
        let text = match version {
            3 => fields.bytes()?,
            4 => {
                let bytes = fields.bytes().filter(|bytes| fields.admit(bytes.len() * cbor::EXPANSION))?;
                cbor::to_text(&bytes)?.into()
            }
            _ => return None,
        };
        fields.admit(text.len() * EXPANSION).then_some(())?;
        Some(Self::from_value(Parsed::new(&text, MAX_SIZE, hash_seed).ok()?.value(), hash_seed))
    }

    fn create(change: &[u8], hash_seed: u64) -> Option<Self> {
        // Only a change that sets the root fits `null`.
        let mut document = Self::new(hash_seed);
        document.apply(change).map(|()| document)
    }

    fn apply(&mut self, change: &[u8]) -> Option<()> {
        change::decode(change, self.hash_seed, |change| self.edit(change, edit::MAX_INTERIM_SIZE).ok())
    }

    fn event(change: &[u8]) -> Option<&'static str> {
        change::event(change)
    }
}
