//! TLS for Nuthatch's server, client and tools, on rustls with ring.
//!
//! An [`Identity`] and [`Roots`] are loaded from PEM files. They make an [`Acceptor`] or a [`Connector`], and those make
//! [`Stream`]s. Sessions are never resumed, so every connection is checked against the current roots and time.

#![forbid(unsafe_code)]

mod acceptor;
mod algorithms;
#[cfg(feature = "authority")]
pub mod authority;
mod certificate;
mod chain;
mod connector;
mod detached;
mod diagnose;
#[cfg(feature = "flags")]
mod flags;
mod names;
mod pem;
mod rewrite;
mod sni;
mod stream;
mod verify;
mod x509;

use std::io;
use std::path::PathBuf;

use rustls::SupportedProtocolVersion;
use rustls::version::{TLS12, TLS13};

pub use self::acceptor::{Acceptor, ClientAuth};
use self::algorithms::provider;
pub use self::certificate::Certificate;
pub use self::connector::Connector;
#[doc(hidden)]
pub use self::detached::Detached;
pub use self::diagnose::unusable_authorities;
#[cfg(feature = "flags")]
pub use self::flags::Flags;
pub use self::pem::{Identity, Pem, Roots};
use self::rewrite::{Rewritten, Role};
pub use self::stream::{Encrypted, Stream};

/// TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A file has the wrong content.
    #[error("{}: {reason}", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Nothing could be verified.
    #[error("no CA certificate was found")]
    NoRoots,
    /// rustls refuses the configuration.
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
}

/// The protocol versions to allow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Versions {
    /// TLS 1.2 and 1.3.
    #[default]
    All,
    /// Only TLS 1.2.
    Tls12,
    /// Only TLS 1.3.
    Tls13,
}

impl Versions {
    fn list(self) -> Vec<&'static SupportedProtocolVersion> {
        match self {
            Self::All => vec![&TLS13, &TLS12],
            Self::Tls12 => vec![&TLS12],
            Self::Tls13 => vec![&TLS13],
        }
    }
}

/// For fuzzing: runs the parsers that see a peer's bytes before rustls does, and panics if an invariant breaks.
#[doc(hidden)]
pub fn check_handshake_parsers(data: &[u8]) {
    assert_eq!(sni::toggle(&sni::toggle(data)), data);
    assert!(!sni::has_invalid_name(data) || sni::toggle(data) != data);
    for role in [Role::Leaf, Role::Issuer] {
        let Ok(Rewritten { original, der, .. }) = Rewritten::new(data, role) else { return };
        assert!(Rewritten::new(&der, role).is_ok_and(|again| again.der == der));
        let _ = chain::check_path(&[&original, &original], &names::COMPARISONS_MAX.into());
    }
}
