//! The cluster secret: what a peer must show before anything it says is done.
//!
//! With `cluster-secret` set, every call carries it in the header [`HEADER`], and a call that carries another one, or none,
//! ends before its body is decoded; the greeting of a replica carries it too. It keeps a misconfigured or foreign node out; it is no protection against one who can read the network,
//! which needs TLS.
//!
//! Invariants: the comparison takes the same time wherever the first difference is; the secret is never logged; a peer
//! that keeps calling is logged once, and the memory of whom was logged is bounded.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::callers::Caller;

/// The header that carries the secret.
const HEADER: &str = "nuthatch-secret";

/// How many refused peers are remembered as logged; after that, refusals are not logged any more.
const LOGGED_MAX: usize = 256;

/// The option's value cannot be sent as a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cluster-secret must be 1 to 512 visible ASCII characters")]
pub struct InvalidSecret;

/// What the nodes of one cluster share; or nothing, and then whoever shows nothing is let in.
#[derive(Clone, Default)]
pub struct Secret(Option<MetadataValue<Ascii>>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "Secret(set)" } else { "Secret(none)" })
    }
}

impl Secret {
    /// The option's value; an empty one is none.
    ///
    /// # Errors
    /// If it cannot be sent as a header.
    pub fn new(value: &str) -> Result<Self, InvalidSecret> {
        if value.is_empty() {
            return Ok(Self(None));
        }
        if value.len() > 512 || !value.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(InvalidSecret);
        }
        let mut header: MetadataValue<Ascii> = value.parse().map_err(|_| InvalidSecret)?;
        header.set_sensitive(true);
        Ok(Self(Some(header)))
    }

    /// Itself, or nothing.
    pub(super) fn shown(&self) -> Bytes {
        self.0.as_ref().map(|secret| Bytes::copy_from_slice(secret.as_bytes())).unwrap_or_default()
    }

    /// `shown`: what the peer did, nothing if that was nothing. A secret that this node does not have is another one: the peer would
    /// refuse it in turn.
    fn admits(&self, shown: &[u8]) -> bool {
        shown.ct_eq(self.0.as_ref().map_or(&[], |secret| secret.as_bytes())).into()
    }
}

/// Adds the secret and the supported version to each call that goes out.
#[derive(Debug, Clone)]
pub(crate) struct Show(pub(crate) Secret);

impl Interceptor for Show {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        super::version::announce(&mut request);
        if let Some(secret) = &self.0.0 {
            request.metadata_mut().insert(HEADER, secret.clone());
        }
        Ok(request)
    }
}

/// Refuses each call that comes in without the secret.
#[derive(Debug, Clone)]
pub(crate) struct Demand {
    secret: Secret,
    logged: Arc<Mutex<BTreeSet<Option<IpAddr>>>>,
}

impl Demand {
    pub(crate) fn new(secret: Secret) -> Self {
        Self { secret, logged: Arc::default() }
    }

    /// Whether a peer that shows that is let in.
    pub(crate) fn admits(&self, shown: &[u8], caller: Option<&Caller>) -> bool {
        let is_known = self.secret.admits(shown);
        if !is_known {
            self.log_once(caller.and_then(|caller| caller.remote).map(|address| address.ip()));
        }
        is_known
    }

    fn log_once(&self, peer: Option<IpAddr>) {
        let mut logged = self.logged.lock();
        if logged.len() < LOGGED_MAX && logged.insert(peer) {
            let peer = peer.map_or_else(|| "an unknown address".to_owned(), |ip| ip.to_string());
            tracing::warn!(%peer, "Refusing a peer whose cluster-secret is missing or wrong");
        }
    }
}

impl Interceptor for Demand {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let shown = request.metadata().get(HEADER).map_or(&[][..], |shown| shown.as_bytes());
        let caller = request.extensions().get::<Arc<Caller>>();
        match self.admits(shown, caller.map(|caller| &**caller)) {
            true => Ok(request),
            false => Err(Status::unauthenticated("the cluster secret is missing or wrong")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(demanded: &str, shown: &str, admitted: bool) {
        let show = |request| Show(Secret::new(shown).expect("a valid secret")).call(request);
        let mut demand = Demand::new(Secret::new(demanded).expect("a valid secret"));
        let request = show(Request::new(())).expect("showing never fails");
        assert_eq!(demand.call(request).is_ok(), admitted, "{demanded:?} against {shown:?}");
    }

    #[test]
    fn only_the_same_secret_is_admitted() {
        check("", "", true);
        check("", "anything", false);
        check("swordfish", "swordfish", true);
        check("swordfish", "", false);
        check("swordfish", "sword", false);
        check("swordfish", "swordfishes", false);
        check("swordfish", "Swordfish", false);
    }

    #[test]
    fn what_no_header_can_carry_is_refused() {
        assert!(Secret::new("two words").is_err());
        assert!(Secret::new("über").is_err());
        assert!(Secret::new(&"x".repeat(513)).is_err());
    }

    #[test]
    fn the_secret_is_not_in_debug_output() {
        let secret = Secret::new("swordfish").expect("a valid secret");
        let shown = format!("{secret:?} {:?} {:?}", Show(secret.clone()), Demand::new(secret.clone()));
        assert!(!shown.contains("swordfish"), "{shown}");
    }
}
