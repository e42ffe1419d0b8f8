//! What went wrong with a call, where, and what became of the command.
//!
//! The last is what a caller needs most and what clients rarely say: after an [`Effect::Unknown`] an increment may have
//! happened or not, after any other it has not. The client itself repeats only what cannot have run, or does no harm
//! when it runs twice; everything else it reports.
//!
//! [`ErrorKind`] says why, in terms of this program and its connections; the server's own errors are one kind, with
//! their text as it came.

use std::fmt;
use std::sync::Arc;

use nuthatch_proto::resp::FrameError;
use nuthatch_proto::slot::Slot;
use thiserror::Error as ThisError;

/// What became of a command whose call failed: what a caller has to know before it tries again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// No server saw the whole command: it has not run, and never will.
    NotSent,
    /// A server refused the command: it has changed nothing.
    Rejected,
    /// The command may have run, in whole or in part: no answer came back, the answer was `-UNCERTAIN`, a script failed
    /// after it had started, or only some slots of a multi-key write failed.
    Unknown,
}

/// A call that failed.
///
/// | Cause | [`Self::kind`] |
/// | --- | --- |
/// | The server refused the command; see [`Self::code`] | [`ErrorKind::Server`] |
/// | No reply came by the deadline | [`ErrorKind::Deadline`] |
/// | The last attempt could not reach a server, or lost it | [`ErrorKind::Connect`], [`ErrorKind::Lost`], [`ErrorKind::NoCluster`] |
/// | The server refused the login or a setting | [`ErrorKind::Handshake`] |
/// | The reply cannot be converted | [`ErrorKind::Unexpected`] |
/// | An argument cannot be encoded | [`ErrorKind::Empty`] |
#[derive(Debug, Clone, ThisError)]
#[error("{}", Description(self))]
pub struct Error {
    kind: ErrorKind,
    /// Shown instead of the kind, where it says more.
    message: Option<Arc<str>>,
    node: Option<Arc<str>>,
    slot: Option<Slot>,
    effect: Effect,
    overtaken: bool,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, effect: Effect) -> Self {
        Self { kind, message: None, node: None, slot: None, effect, overtaken: false }
    }

    /// The error of a [`FromReply`](crate::FromReply) conversion: the reply is not what is `expected`.
    pub fn unexpected(expected: &'static str) -> Self {
        Self::new(ErrorKind::Unexpected { expected }, Effect::Unknown)
    }

    /// Like [`Self::unexpected`], with a cause that is known only at run time.
    pub fn conversion(cause: impl fmt::Display) -> Self {
        Self::unexpected("of the requested type").described(&format!("cannot convert the reply: {cause}"))
    }

    /// No command could be built from what the caller gave.
    pub(crate) fn invalid(message: &str) -> Self {
        Self::new(ErrorKind::Empty, Effect::NotSent).described(message)
    }

    pub(crate) fn described(mut self, message: &str) -> Self {
        self.message = Some(message.into());
        self
    }

    pub(crate) fn at(mut self, node: &Arc<str>, slot: Option<Slot>) -> Self {
        self.node = Some(Arc::clone(node));
        self.slot = slot;
        self
    }

    pub(crate) fn mark_unknown(&mut self) {
        self.effect = Effect::Unknown;
    }

    pub(crate) fn overtaken(self) -> Self {
        let message = format!("{}; not retried, because a later command may have run", self.kind);
        Self { overtaken: true, ..self.described(&message) }
    }

    /// Whether this command was not retried only because it would then have run after a later one of its batch or task. If
    /// their order does not matter, send it again.
    pub fn is_overtaken(&self) -> bool {
        self.overtaken
    }

    /// What went wrong.
    pub fn kind(&self) -> &ErrorKind {
        &self.kind
    }

    /// The first word of the server's error, such as `WRONGTYPE`.
    pub fn code(&self) -> Option<&str> {
        if let ErrorKind::Server(text) = &self.kind { text.split(' ').next() } else { None }
    }

    /// The address of the last node that was asked.
    pub fn node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    /// The slot of the command's first key.
    pub fn slot(&self) -> Option<Slot> {
        self.slot
    }

    /// What became of the command.
    pub fn effect(&self) -> Effect {
        self.effect
    }
}

/// The reason, and where it went wrong.
struct Description<'a>(&'a Error);

impl fmt::Display for Description<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.message {
            Some(message) => f.write_str(message)?,
            None => self.0.kind.fmt(f)?,
        }
        if let Some(slot) = self.0.slot {
            write!(f, " (slot {slot})")?;
        }
        if let Some(node) = &self.0.node {
            write!(f, " (node {node})")?;
        }
        Ok(())
    }
}

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub enum ErrorKind {
    /// The server's own error, its code first.
    #[error("{0}")]
    Server(String),
    /// Redirections led nowhere; the last one.
    #[error("too many redirections; the last was {0}")]
    TooManyRedirections(String),
    /// No connection could be made.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The server refused the connection's first words, probably the password.
    #[error("the server refused the connection: {0}")]
    Handshake(String),
    /// The connection ended.
    #[error("the connection was lost: {0}")]
    Lost(String),
    /// The server sent what is no reply.
    #[error("protocol error in the server's reply: {0}")]
    Protocol(#[from] FrameError),
    /// The server sent a reply to nothing.
    #[error("the server sent an unsolicited reply")]
    Unsolicited,
    /// The call's deadline passed.
    #[error("the request timed out")]
    Deadline,
    /// No node of the cluster could be asked for the slots; the last one's reason.
    #[error("cannot fetch the cluster topology: {0}")]
    NoCluster(String),
    /// A reply is not what the command's documentation says.
    #[error("the reply is not {expected}")]
    Unexpected {
        /// What it should have been.
        expected: &'static str,
    },
    /// The command changes the connection, which is not the caller's alone.
    #[error("{0} is not allowed on a shared connection")]
    NotShared(String),
    /// There is no command to send: it has no name, or its arguments could not be encoded.
    #[error("the command is empty")]
    Empty,
}

impl ErrorKind {
    /// Whether another attempt would fail the same way.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::Connect(_) | Self::Lost(_) | Self::Protocol(_) | Self::Unsolicited | Self::NoCluster(_) => {
                false
            }
            Self::Handshake(text) => {
                !["ERR max number of ", "LOADING ", "BUSY "].iter().any(|start| text.starts_with(start))
            }
            Self::Server(_)
            | Self::TooManyRedirections(_)
            | Self::Deadline
            | Self::Unexpected { .. }
            | Self::NotShared(_)
            | Self::Empty => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_says_what_and_where() {
        let error = Error::new(ErrorKind::Deadline, Effect::Unknown);
        assert_eq!(error.to_string(), "the request timed out");
        let error = error.at(&"10.0.0.1:6379".into(), Slot::new(42));
        assert_eq!(error.to_string(), "the request timed out (slot 42) (node 10.0.0.1:6379)");
        assert_eq!((error.node(), error.effect()), (Some("10.0.0.1:6379"), Effect::Unknown));
    }
}
