//! How a command has ended. Its caller learns that from here, and not from the bytes of the reply.

use crate::resp::encode::REPLY_TOO_LARGE;

/// How a command has ended. It has written a reply in every case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The reply is no error, although it may contain some.
    Done,
    /// The reply is an error.
    Failed(ErrorKind),
    /// The same, but the command has changed nothing, and may succeed once its request has so many bytes of memory in all.
    Short(usize),
}

/// What an error tells the client to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request has had no effect, and belongs on another node or later. Clients send it again.
    Redirect,
    /// The same in the words of a standalone replica.
    NotPrimary,
    /// No node takes the request's keys together.
    CrossSlot,
    /// Only the reply is lost. The command has run.
    TooLarge,
    /// Nothing.
    Other,
}

impl ErrorKind {
    /// By the code that an error's text begins with, as clients judge it.
    pub fn of(text: &[u8]) -> Self {
        match text.split_inclusive(|&byte| byte == b' ').next() {
            Some(b"MOVED " | b"ASK " | b"TRYAGAIN " | b"CLUSTERDOWN ") => Self::Redirect,
            Some(b"READONLY " | b"MASTERDOWN " | b"REDIRECT ") => Self::NotPrimary,
            Some(b"CROSSSLOT ") => Self::CrossSlot,
            _ if text.starts_with(REPLY_TOO_LARGE.as_bytes()) => Self::TooLarge,
            _ => Self::Other,
        }
    }
}

impl Outcome {
    /// Whether the reply sends the client to another node, or says that none serves the keys.
    #[inline]
    pub fn is_redirection(self) -> bool {
        matches!(self, Self::Failed(ErrorKind::Redirect | ErrorKind::CrossSlot))
    }
}
