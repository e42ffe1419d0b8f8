//! `rename-command`: the names under which clients reach commands. Everything behind the lookup uses the original names.

use std::iter;

use nuthatch_proto::command_table::lookup;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;

/// The new name is another command's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Target command name already exists")]
pub struct DuplicateName;

/// What the first word of a request means.
#[derive(Debug)]
pub enum Resolved {
    /// What the command table says.
    Unchanged,
    /// Nothing: the command was renamed or disabled.
    Removed,
    /// Another command. This is the request under its original name.
    Alias(OwnedArgs),
}

impl Resolved {
    /// The request to look up in the command table in place of `sent`. Empty if the name was removed.
    #[inline]
    pub fn request<'a>(&'a self, sent: Args<'a>) -> Args<'a> {
        match self {
            Self::Unchanged => sent,
            Self::Removed => sent.take(0),
            Self::Alias(original) => original.as_args(),
        }
    }
}

/// The names whose meaning differs from the command table.
#[derive(Debug, Clone, Default)]
pub struct Renames {
    names: Vec<(String, Option<&'static str>)>,
    lines: Vec<(String, String)>,
}

impl Renames {
    /// Renames a command, or disables it if `new` is empty. Returns whether there is such a command.
    pub fn rename(&mut self, old: &str, new: &str) -> Result<bool, DuplicateName> {
        let Some(original) = self.original(old) else { return Ok(false) };
        self.names.push((old.to_owned(), None));
        if self.original(new).is_some() {
            return Err(DuplicateName);
        }
        if !new.is_empty() {
            self.names.push((new.to_owned(), Some(original)));
        }
        self.lines.push((old.to_owned(), new.to_owned()));
        Ok(true)
    }

    /// The arguments of each [`Self::rename`] that took effect.
    pub fn lines(&self) -> &[(String, String)] {
        &self.lines
    }

    fn original(&self, name: &str) -> Option<&'static str> {
        self.entry(name.as_bytes()).unwrap_or_else(|| lookup(name.as_bytes()).map(|spec| spec.name))
    }

    #[inline]
    fn entry(&self, name: &[u8]) -> Option<Option<&'static str>> {
        self.names
            .iter()
            .rfind(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()))
            .map(|(_, original)| *original)
    }

    /// Whether the command table is wrong about this request.
    #[inline]
    pub fn affects(&self, args: Args<'_>) -> bool {
        !self.names.is_empty() && args.get(0).is_some_and(|name| self.entry(name).is_some())
    }

    /// Looks up the first word of a request.
    #[inline]
    pub fn resolve(&self, args: Args<'_>) -> Resolved {
        match args.get(0).and_then(|name| self.entry(name)) {
            None => Resolved::Unchanged,
            Some(None) => Resolved::Removed,
            Some(Some(name)) => {
                Resolved::Alias(iter::once(name.as_bytes()).chain(args.skip(1).iter()).collect())
            }
        }
    }
}
