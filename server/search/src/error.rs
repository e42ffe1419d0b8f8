//! Errors, as clients get them.

/// `Display` is the reply. Clients match the texts that have no error code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages document the variants")]
pub enum Error {
    #[error("Unknown index name")]
    UnknownIndex,
    #[error("Index already exists")]
    IndexExists,
    #[error("Cursor not found")]
    UnknownCursor,
    #[error("Syntax error at offset {offset}: {cause}")]
    Syntax { offset: usize, cause: String },
    #[error("Unknown field {0}")]
    UnknownField(String),
    #[error("ERR {0}")]
    Invalid(String),
    #[error("ERR {0} is not supported by Nuthatch's search")]
    Unsupported(String),
    #[error("ERR Timeout limit was reached (see search-timeout)")]
    Timeout,
    #[error("ERR Timeout limit was reached while the index is being built (see FT.INFO)")]
    TimeoutInBuild,
    #[error("ERR The result exceeds search-max-result-size. Return fewer documents or fields")]
    TooLarge,
    #[error("OOM The result needs more memory than is available to the server")]
    NoMemory,
    #[error("OOM The index is incomplete, because it does not fit into the memory limit")]
    Incomplete,
    #[error("TRYAGAIN The shards disagree on the definition of the index")]
    Mismatch,
    #[error("ERR Timeout limit would be reached behind the queries that are waiting (see search-timeout)")]
    Overloaded,
    #[error("Alias does not exist")]
    UnknownAlias,
    #[error("Alias already exists")]
    AliasExists,
}

impl Error {
    /// Reads another node's error reply, if it is one that the caller acts on.
    pub fn from_reply(reply: &[u8]) -> Option<Self> {
        let text = reply.strip_prefix(b"-")?;
        Some(Self::UnknownCursor).filter(|known| text.starts_with(known.to_string().as_bytes()))
    }
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

pub(crate) fn invalid<T>(cause: impl Into<String>) -> Result<T> {
    Err(Error::Invalid(cause.into()))
}

/// A client's word for a message: short, and without control characters.
pub(crate) fn quote(word: &[u8]) -> String {
    let text = String::from_utf8_lossy(&word[..word.len().min(64)]);
    format!("'{}'", text.replace(char::is_control, " "))
}
