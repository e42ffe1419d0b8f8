//! Access control as in Redis 7.2: the rule language, ACL files, and the check of a request against a user.
//!
//! A [`User`] is an immutable value. Applying rules makes a new one, and its `Display` gives rules that rebuild it, with
//! password hashes in place of passwords. That text is what files and the cluster's metadata store. Checks read the
//! command table and allocate nothing.

mod basic;
mod commands;
mod databases;
mod denial;
mod error;
pub mod file;
mod password;
mod patterns;
mod rename;
mod request;
mod selector;
mod sentinel;
#[cfg(test)]
mod tests;
mod user;

pub use basic::basic_credentials;
pub use commands::{commands_in, full_name};
pub use denial::Denial;
pub use error::{Error, RuleError};
pub use password::{PasswordHash, digest};
pub use rename::{DuplicateName, Renames, Resolved};
pub use selector::Selector;
pub use user::{User, Users, user_name};

/// The user of a connection that has not named another.
pub const DEFAULT_USER: &str = "default";

/// The most passwords or selectors of a user, and the most patterns or command rules of a selector.
const LIST_MAX: usize = 4096;

/// The Redis version whose wording is used (`compatibility-version`). Permissions are the same in both.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Redis 7.0.
    Redis70,
    /// Redis 7.2.
    #[default]
    Redis72,
}

/// How rules are interpreted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Options {
    /// New users and selectors may use all channels (`acl-pubsub-default`).
    pub all_channels: bool,
    /// Applying the same rules twice succeeds and adds nothing, for tools that send them to each node of a cluster.
    pub idempotent: bool,
    /// How the user is described.
    pub dialect: Dialect,
}

/// Whether a byte would end a word of an ACL file.
fn is_separator(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b)
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

fn push_bounded<T>(list: &mut Vec<T>, item: T) -> Result<(), RuleError> {
    if list.len() >= LIST_MAX {
        return Err(RuleError::TooMany);
    }
    list.push(item);
    Ok(())
}
