//! What this node presents to other nodes. `cluster/control/admission` decides what is enough.
//!
//! `cluster-secret` has a header of its own, which every release reads. The rest is one [`PeerCredentials`] message.
//! Passwords go only with calls to nodes that may not be members. Without TLS, all of it travels in the clear.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use nuthatch_cluster::topology::{Topology, property};
use nuthatch_config::Settings;
use nuthatch_proto::rpc::{PeerCredentials, PeerLogin};
use parking_lot::RwLock;
use prost::Message;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::secret::{InvalidSecret, Secret};

const SECRET_HEADER: &str = "nuthatch-secret";
const CREDENTIALS_HEADER: &str = "nuthatch-credentials-bin";
/// Present if the caller's cluster has more than one node.
pub(crate) const MEMBER_HEADER: &str = "nuthatch-member";
/// Present unless a call is [`with_logins`], which may be none.
const NO_LOGIN_HEADER: &str = "nuthatch-no-login";

/// The refusal of a caller that has only a retired member key.
pub(crate) const OUTDATED_KEY: &str = "this member key was retired; joining needs a password";

/// `masterauth` and `requirepass`.
pub(crate) const LOGINS_MAX: usize = 2;

/// The options that decide what this node presents and demands.
#[derive(Clone, Default)]
pub(crate) struct AuthOptions {
    pub(crate) secret: Secret,
    pub(crate) alternate_secret: Secret,
    pub(crate) logins: Vec<PeerLogin>,
    pub(crate) protected_mode: bool,
}

impl AuthOptions {
    pub(crate) fn new(settings: &Settings) -> Result<Self, InvalidSecret> {
        let secret = |value: &Option<String>| Secret::new(value.as_deref().unwrap_or_default());
        let login = |(user, password): (Option<&str>, &Option<String>)| {
            Some(PeerLogin { user: user.unwrap_or("default").to_owned(), password: password.clone()? })
        };
        let logins: [_; LOGINS_MAX] = [
            (settings.replication.user.as_deref(), &settings.replication.password),
            (None, &settings.requirepass),
        ];
        Ok(Self {
            secret: secret(&settings.cluster.secret)?,
            alternate_secret: secret(&settings.cluster.alternate_secret)?,
            logins: logins.into_iter().filter_map(login).collect(),
            protected_mode: settings.protected_mode,
        })
    }
}

/// What a node presents with a call or a replica's handshake.
#[derive(Default)]
pub(crate) struct Presented {
    pub(crate) secret: Bytes,
    pub(crate) rest: PeerCredentials,
    /// Whether the caller says that it takes the callee for a member.
    no_login: bool,
}

impl Presented {
    pub(crate) fn from_handshake(secret: Bytes, rest: PeerCredentials) -> Self {
        Self { secret, rest, no_login: true }
    }

    /// A header that cannot be decoded counts as absent.
    pub(crate) fn from_headers(headers: &MetadataMap) -> Self {
        let secret = headers.get(SECRET_HEADER).map(|value| Bytes::copy_from_slice(value.as_bytes()));
        let rest = headers.get_bin(CREDENTIALS_HEADER).and_then(|value| value.to_bytes().ok());
        let rest = rest.and_then(|bytes| PeerCredentials::decode(bytes).ok());
        let no_login = headers.contains_key(NO_LOGIN_HEADER);
        Self { secret: secret.unwrap_or_default(), rest: rest.unwrap_or_default(), no_login }
    }

    /// Whether the caller relies on its member key, and tries no password.
    pub(crate) fn is_member_call(&self) -> bool {
        self.no_login && self.rest.logins.is_empty() && !self.rest.member_key.is_empty()
    }

    fn into_headers(self, headers: &mut MetadataMap) {
        if !self.secret.is_empty()
            && let Ok(mut secret) = MetadataValue::try_from(self.secret)
        {
            secret.set_sensitive(true);
            headers.insert(SECRET_HEADER, secret);
        }
        if self.no_login {
            headers.insert(NO_LOGIN_HEADER, MetadataValue::from_static("1"));
        }
        let mut rest = MetadataValue::from_bytes(&self.rest.encode_to_vec());
        rest.set_sensitive(true);
        headers.insert_bin(CREDENTIALS_HEADER, rest);
    }
}

#[derive(Clone)]
struct WithLogins;

/// A request that also carries this node's passwords, for a node that may not know it as a member.
pub(crate) fn with_logins<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(WithLogins);
    request
}

/// This node's current credentials. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Credentials(Arc<RwLock<Current>>);

#[derive(Default)]
struct Current {
    options: Arc<AuthOptions>,
    member_key: Bytes,
    rotated_keys: Vec<Bytes>,
    has_peers: bool,
    /// A member has refused those keys as outdated, so every call carries the logins until they change.
    is_outdated: bool,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    pub(crate) fn options(&self) -> Arc<AuthOptions> {
        Arc::clone(&self.0.read().options)
    }

    pub(crate) fn set_options(&self, options: AuthOptions) {
        self.0.write().options = Arc::new(options);
    }

    pub(crate) fn set_membership(&self, topology: &Topology, is_proxy_only: bool) {
        let mut current = self.0.write();
        current.member_key = Bytes::copy_from_slice(&topology.origin().0);
        let keys = property::member_keys(topology).into_iter().flat_map(|keys| [keys.current, keys.previous]);
        let keys = Vec::from_iter(keys.map(|key| Bytes::copy_from_slice(&key.0)));
        current.is_outdated &= current.rotated_keys == keys && topology.nodes().len() > 1;
        current.rotated_keys = keys;
        // A proxy-only node that outlives its cluster must not keep the seeds from founding another.
        current.has_peers = topology.nodes().len() > 1 && !is_proxy_only;
    }

    /// A node that has missed a whole rotation, such as a forgotten one, must still learn what has become of it.
    pub(super) fn note_refusal(&self, status: &Status) {
        if status.message() == OUTDATED_KEY {
            self.0.write().is_outdated = true;
        }
    }

    /// What members are shown.
    pub(crate) fn presented(&self) -> Presented {
        let Current { options, member_key, rotated_keys, .. } = &*self.0.read();
        let alternate_secret = options.alternate_secret.shown();
        let rest = PeerCredentials {
            alternate_secret,
            member_key: member_key.clone(),
            rotated_keys: rotated_keys.clone(),
            logins: Vec::new(),
        };
        Presented::from_handshake(options.secret.shown(), rest)
    }
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        super::version::announce(&mut request);
        if self.0.read().has_peers {
            request.metadata_mut().insert(MEMBER_HEADER, MetadataValue::from_static("1"));
        }
        let mut presented = self.presented();
        let needs_logins = request.extensions().get::<WithLogins>().is_some() || self.0.read().is_outdated;
        if presented.secret.is_empty() && needs_logins {
            presented.no_login = false;
            presented.rest.logins.clone_from(&self.options().logins);
        }
        presented.into_headers(request.metadata_mut());
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_caller_that_says_so_makes_a_member_call() {
        let mut credentials = Credentials::default();
        credentials.0.write().member_key = Bytes::from_static(b"key");
        let is_member_call =
            |request: &Request<()>| Presented::from_headers(request.metadata()).is_member_call();
        assert!(!is_member_call(&credentials.call(with_logins(())).unwrap()));

        let mut request = credentials.call(Request::new(())).unwrap();
        assert!(is_member_call(&request));
        request.metadata_mut().remove(NO_LOGIN_HEADER);
        assert!(!is_member_call(&request), "an older release may be trying to join");
    }
}
