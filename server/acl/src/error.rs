//! What can be wrong with a user's name or rules. Clients match on the texts, so they are Redis's.

use crate::LIST_MAX;

/// Why one rule is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    #[error("Allowing first-arg of a subcommand is not supported")]
    SubcommandArgument,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
         effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have \
         any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    InvalidHash,
    #[error("Only passwords may contain bytes that are not UTF-8")]
    Encoding,
    #[error("A user may have at most {LIST_MAX} rules of one kind")]
    TooMany,
}

/// Why a user cannot be created or changed. `Display` may repeat a password; logs use [`Error::redacted`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("Usernames can't contain spaces or null characters")]
    NameWithSpace,
    #[error("Usernames must be 1 to 256 bytes of UTF-8")]
    InvalidName,
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Unmatched(String),
    #[error("Error in ACL SETUSER modifier '{rule}': {reason}")]
    Rule { rule: String, number: usize, reason: RuleError },
}

impl Error {
    /// The message without any word that could be a mistyped password.
    pub fn redacted(&self) -> String {
        match self {
            Self::NameWithSpace | Self::InvalidName => self.to_string(),
            Self::Unmatched(_) => "Unmatched parenthesis in selector definition".to_owned(),
            Self::Rule { rule, reason: reason @ RuleError::UnknownCommand, .. } if !rule.contains('>') => {
                format!("Error in applying operation '{rule}': {reason}")
            }
            Self::Rule { number, reason, .. } => format!("Error in rule {number}: {reason}"),
        }
    }
}
