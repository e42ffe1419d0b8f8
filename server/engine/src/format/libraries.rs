//! The source code of function libraries, as files, logs and replication streams carry it.
//!
//! The engine neither keeps nor runs libraries. Its readers return them, and the node hands them to its writers.

mod edit;
mod header;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use self::edit::{Conflicts, Edit, Policy};

/// The most bytes of code in all libraries together.
pub const BYTES_MAX: usize = 64 << 20;

/// Why libraries cannot be read or changed. The texts are those of Redis, without the error code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages document the variants")]
pub enum Error {
    #[error("Missing library metadata")]
    NoHeader,
    #[error("Invalid library metadata")]
    BadHeader,
    #[error("Invalid metadata value given: {0}")]
    UnknownField(String),
    #[error("Invalid metadata value, name argument was given multiple times")]
    SeveralNames,
    #[error("Library name was not given")]
    NoName,
    #[error(
        "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"
    )]
    BadName,
    #[error("Engine '{0}' not found")]
    UnknownEngine(String),
    #[error("Library '{0}' already exists")]
    Exists(String),
    #[error("Library {0} already exists")]
    ExistsOnRestore(String),
    #[error("Library not found")]
    NotFound,
    #[error("The code of all libraries would exceed the limit of {BYTES_MAX} bytes")]
    TooLarge,
    #[error("DUMP payload version or checksum are wrong")]
    BadChecksum,
    #[error("given type is not a function")]
    BadPayload,
    #[error("{0}")]
    Syntax(String),
}

/// Libraries by name. Clones share the code.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Libraries {
    code: BTreeMap<String, Arc<[u8]>>,
    bytes: usize,
}

impl Libraries {
    /// Adds a library under the name in its first line, in place of one of that name.
    pub fn add(&mut self, code: &[u8]) -> Result<(), Error> {
        let name = header::name(code)?;
        if self.bytes - self.get(&name).map_or(0, |old| old.len()) + code.len() > BYTES_MAX {
            return Err(Error::TooLarge);
        }
        self.set(&name, Some(code.into()));
        Ok(())
    }

    /// Stores or removes a library that has been checked before.
    pub fn set(&mut self, name: &str, code: Option<Arc<[u8]>>) {
        self.bytes += code.as_ref().map_or(0, |code| code.len());
        let old = match code {
            Some(code) => self.code.insert(name.to_owned(), code),
            None => self.code.remove(name),
        };
        self.bytes -= old.map_or(0, |old| old.len());
    }

    /// Adds all of `other`, in place of those of the same names.
    pub fn merge(&mut self, other: &Self) {
        other.iter().for_each(|(name, code)| self.set(name, Some(Arc::clone(code))));
    }

    /// The code of a library.
    pub fn get(&self, name: &str) -> Option<&Arc<[u8]>> {
        self.code.get(name)
    }

    /// Names and code, ascending by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &Arc<[u8]>)> {
        self.code.iter().map(|(name, code)| (name.as_str(), code))
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.code.is_empty()
    }

    /// The bytes of all code.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The removals, and then the loads, that lead to `next`.
    ///
    /// If several libraries are loaded, those that they replace are removed first: a function may move from one to
    /// another, and Redis refuses a load while its name is taken.
    pub fn changes_to<'a>(&'a self, next: &'a Self) -> Vec<(&'a str, Option<&'a Arc<[u8]>>)> {
        let loaded: Vec<_> = next.iter().filter(|(name, code)| self.get(name) != Some(code)).collect();
        let is_removed = |code, new: Option<_>| new.is_none_or(|new| new != code && loaded.len() > 1);
        let removed = self.iter().filter(|(name, code)| is_removed(*code, next.get(name)));
        let removed = removed.map(|(name, _)| (name, None));
        removed.chain(loaded.iter().map(|&(name, code)| (name, Some(code)))).collect()
    }
}

#[cfg(test)]
mod tests;
