//! Why a subcommand failed.

use nuthatch_client::{Effect, ErrorKind};
use nuthatch_cluster::KnownError;

use crate::output::Exit;

/// Why a subcommand failed. `Display` is one line.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node on the command line cannot be reached.
    #[error("{address}: {reason}")]
    Connect {
        /// The node.
        address: String,
        /// The cause, with a remedy where one is known.
        reason: String,
    },
    /// A command failed.
    #[error(transparent)]
    Command(#[from] nuthatch_client::Error),
    /// A reply is not what Nuthatch sends.
    #[error("unexpected reply to {0}; is this a Nuthatch server?")]
    Reply(&'static str),
    /// The request is not possible in this cluster.
    #[error("{0}")]
    Refused(String),
    /// The cluster made no progress for `--timeout`.
    #[error(
        "no progress for {seconds} s: {state}. Work in progress goes on; run the command again to wait longer, or to retry what has failed"
    )]
    Stalled {
        /// The timeout.
        seconds: u64,
        /// The last known state.
        state: String,
    },
    /// The TLS files.
    #[error(transparent)]
    Tls(#[from] nuthatch_tls::Error),
    /// The terminal or the runtime.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// Ctrl-C.
    #[error("interrupted. What the cluster has accepted goes on; run the command again to see it through")]
    Interrupted,
}

impl Error {
    /// The exit status for it.
    pub fn exit(&self) -> Exit {
        if matches!(self, Self::Interrupted) {
            return Exit::Interrupted;
        }
        if matches!(self, Self::Stalled { .. }) { Exit::Stalled } else { Exit::Failure }
    }

    pub(crate) fn known(&self) -> Option<KnownError> {
        let Self::Command(error) = self else { return None };
        if let ErrorKind::Server(reply) = error.kind() { KnownError::parse(reply) } else { None }
    }

    /// Whether it is an error reply that contains this text of Redis. For our own texts, see [`Self::known`].
    pub(crate) fn says(&self, text: &str) -> bool {
        let Self::Command(error) = self else { return false };
        matches!(error.kind(), ErrorKind::Server(reply) if reply.contains(text))
    }

    /// Whether an election or a restart can cause it, so that repeating an idempotent command may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        let Self::Command(error) = self else { return false };
        if let ErrorKind::Server(text) = error.kind() {
            return ["CLUSTERDOWN", "TRYAGAIN", "LOADING", "BUSY"].iter().any(|code| text.starts_with(code));
        }
        error.effect() != Effect::Rejected && !matches!(error.kind(), ErrorKind::Handshake(_))
    }
}
