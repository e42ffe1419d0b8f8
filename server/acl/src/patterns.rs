//! Key and channel patterns, and the access that a key pattern grants.

use nuthatch_proto::command_table::KeyFlags;
use nuthatch_proto::glob::{self, Case};

use crate::RuleError;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pattern {
    pub(crate) text: String,
    /// It has the usual form `literal*`, which needs no glob matching.
    is_prefix: bool,
}

impl Pattern {
    pub(crate) fn new(text: &str) -> Self {
        let is_prefix = text.strip_suffix('*').is_some_and(|rest| !rest.contains(['*', '?', '[', '\\']));
        Self { text: text.to_owned(), is_prefix }
    }

    pub(crate) fn is_all(&self) -> bool {
        self.text == "*"
    }

    /// Whether it matches every name that begins with the prefix.
    pub(crate) fn covers(&self, prefix: &[u8]) -> bool {
        // A final star takes whatever follows, unless it is escaped or in an open class.
        let is_open_ended = self.text.strip_suffix('*').is_some_and(|rest| {
            let escapes = rest.len() - rest.trim_end_matches('\\').len();
            escapes % 2 == 0 && !rest.contains('[')
        });
        is_open_ended && self.matches(prefix)
    }

    #[inline]
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        match self.text.as_bytes() {
            [prefix @ .., _] if self.is_prefix => name.starts_with(prefix),
            pattern => glob::matches(pattern, name, Case::Sensitive),
        }
    }
}

/// Access to a key. A command that only looks at metadata needs neither kind, but still a matching pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Access {
    read: bool,
    write: bool,
}

impl Access {
    pub(crate) const READ: Self = Self { read: true, write: false };
    pub(crate) const WRITE: Self = Self { read: false, write: true };
    pub(crate) const FULL: Self = Self { read: true, write: true };

    /// Parses the letters between `%` and `~`.
    pub(crate) fn parse(letters: &str) -> Result<Self, RuleError> {
        if letters.is_empty() || letters.chars().any(|letter| !"RrWw".contains(letter)) {
            return Err(RuleError::Syntax);
        }
        Ok(Self { read: letters.contains(['R', 'r']), write: letters.contains(['W', 'w']) })
    }

    #[inline]
    pub(crate) fn needed_for(flags: KeyFlags) -> Self {
        let writes = KeyFlags::INSERT | KeyFlags::UPDATE | KeyFlags::DELETE;
        Self { read: flags.contains(KeyFlags::ACCESS), write: flags.intersects(writes) }
    }

    #[inline]
    pub(crate) fn union(self, other: Self) -> Self {
        Self { read: self.read | other.read, write: self.write | other.write }
    }

    #[inline]
    pub(crate) fn covers(self, needed: Self) -> bool {
        self.union(needed) == self
    }

    /// What stands before the pattern in a rule.
    pub(crate) fn sigil(self) -> &'static str {
        match self {
            Self::READ => "%R~",
            Self::WRITE => "%W~",
            _ => "~",
        }
    }
}
