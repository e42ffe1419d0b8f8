//! FUNCTION LOAD, DELETE, FLUSH and RESTORE as changes of a set of libraries.
//!
//! Whether the code runs, and whether the names of its functions are free, is for the caller to check.

use std::sync::Arc;

use nuthatch_proto::resp::Args;

use super::{BYTES_MAX, Error, Libraries};
use crate::format::rdb::printable;

/// The name of a library, and its new code; none removes it.
type Change = (String, Option<Arc<[u8]>>);

/// A change of the libraries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// FUNCTION LOAD of one library, and whether it may replace another.
    Load(Libraries, bool),
    /// FUNCTION DELETE.
    Delete(String),
    /// FUNCTION RESTORE, and FUNCTION FLUSH as the restore of nothing.
    Restore(Libraries, Policy),
}

/// What FUNCTION RESTORE does with the libraries that exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// It keeps them, and fails if a name is taken.
    Append,
    /// It replaces those of the same names.
    Replace,
    /// It deletes them all.
    Flush,
}

/// When an edit fails because of the libraries that exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conflicts {
    /// As in Redis.
    Refuse,
    /// The same, but a library may be loaded again with the same code.
    AllowRepeat,
    /// Never: the edit has succeeded on another server.
    Overwrite,
}

impl Edit {
    /// Parses a request; `None` if it is none of these commands.
    pub fn parse(args: Args<'_>) -> Option<Result<Self, Error>> {
        let subcommand = args.get(1).filter(|_| args.at(0).eq_ignore_ascii_case(b"function"))?;
        let rest = args.skip(2);
        Some(match (&subcommand.to_ascii_lowercase()[..], rest.len()) {
            (b"load", 1..) => Self::load(rest),
            (b"delete", 1) => Ok(Self::Delete(String::from_utf8_lossy(rest.at(0)).into_owned())),
            (b"flush", 0..=1) => Self::flush(rest.get(0)),
            (b"restore", 1..=2) => Self::restore(rest.at(0), rest.get(1)),
            (b"load" | b"delete" | b"flush" | b"restore", _) => Err(Error::Syntax(format!(
                "unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
                printable(subcommand)
            ))),
            _ => return None,
        })
    }

    fn load(args: Args<'_>) -> Result<Self, Error> {
        let options = args.take(args.len() - 1);
        if let Some(unknown) = options.iter().find(|option| !option.eq_ignore_ascii_case(b"replace")) {
            return Err(Error::Syntax(format!("Unknown option given: {}", printable(unknown))));
        }
        let mut library = Libraries::default();
        library.add(args.at(options.len()))?;
        Ok(Self::Load(library, args.len() > 1))
    }

    fn flush(mode: Option<&[u8]>) -> Result<Self, Error> {
        match mode.map(<[u8]>::to_ascii_lowercase).as_deref() {
            None | Some(b"sync" | b"async") => Ok(Self::Restore(Libraries::default(), Policy::Flush)),
            Some(_) => Err(Error::Syntax("FUNCTION FLUSH only supports SYNC|ASYNC option".to_owned())),
        }
    }

    fn restore(payload: &[u8], policy: Option<&[u8]>) -> Result<Self, Error> {
        let policy = match policy.map(<[u8]>::to_ascii_lowercase).as_deref() {
            None | Some(b"append") => Policy::Append,
            Some(b"replace") => Policy::Replace,
            Some(b"flush") => Policy::Flush,
            Some(_) => {
                let text = "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";
                return Err(Error::Syntax(text.to_owned()));
            }
        };
        Ok(Self::Restore(Libraries::from_dump(payload)?, policy))
    }

    /// What the edit changes, in the order of [`Libraries::changes_to`]. It reads only the libraries that it affects.
    pub fn changes(&self, current: &Libraries, conflicts: Conflicts) -> Result<Vec<Change>, Error> {
        let mut affected = Libraries::default();
        let mut include = |name: &str| affected.set(name, current.get(name).cloned());
        match self {
            Self::Delete(name) => include(name),
            Self::Restore(_, Policy::Flush) => affected.clone_from(current),
            Self::Load(added, _) | Self::Restore(added, _) => {
                added.iter().for_each(|(name, _)| include(name))
            }
        }
        let next = self.apply(&affected, conflicts)?;
        if current.bytes() - affected.bytes() + next.bytes() > BYTES_MAX {
            return Err(Error::TooLarge);
        }
        Ok(affected
            .changes_to(&next)
            .into_iter()
            .map(|(name, code)| (name.to_owned(), code.cloned()))
            .collect())
    }

    /// The libraries after the edit.
    pub(crate) fn apply(&self, current: &Libraries, conflicts: Conflicts) -> Result<Libraries, Error> {
        let check_free = |added: &Libraries, error: fn(String) -> Error| {
            let is_taken = |(name, code): &(&str, _)| match conflicts {
                Conflicts::Refuse => current.get(name).is_some(),
                Conflicts::AllowRepeat => current.get(name).is_some_and(|old| old != *code),
                Conflicts::Overwrite => false,
            };
            added.iter().find(is_taken).map_or(Ok(()), |(name, _)| Err(error(name.to_owned())))
        };
        let mut next = current.clone();
        match self {
            Self::Delete(name) if current.get(name).is_none() && conflicts != Conflicts::Overwrite => {
                return Err(Error::NotFound);
            }
            Self::Delete(name) => next.set(name, None),
            Self::Load(added, false) => check_free(added, Error::Exists).map(|()| next.merge(added))?,
            Self::Restore(added, Policy::Append) => {
                check_free(added, Error::ExistsOnRestore).map(|()| next.merge(added))?;
            }
            Self::Load(added, true) | Self::Restore(added, Policy::Replace) => next.merge(added),
            Self::Restore(added, Policy::Flush) => next.clone_from(added),
        }
        if next.bytes() > BYTES_MAX { Err(Error::TooLarge) } else { Ok(next) }
    }
}
