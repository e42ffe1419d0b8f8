//! Who may use the cluster port.
//!
//! With `cluster-secret`, only peers that present it. Without one, the cluster's members, and any other peer that could
//! run `CLUSTER MEET` on the client port. Members present their member key instead of a password, so changing
//! passwords never splits a cluster.
//!
//! A call is checked before its body is decoded, and a stream when it opens.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use nuthatch_acl::{DEFAULT_USER, PasswordHash};
use nuthatch_cluster::topology::{GroupId, Topology};
use nuthatch_proto::command_table::lookup;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::rpc::{PeerCredentials, PeerLogin};
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::clients::users::{Credential, Users};
use crate::cluster::metadata::shared::Shared;
use crate::telemetry::audit::{Outcome, Record};
use crate::transport::callers::Caller;
use crate::transport::credentials::{AuthOptions, LOGINS_MAX, MEMBER_HEADER, OUTDATED_KEY, Presented};

/// How many warnings are remembered so that they are not repeated.
const LOGGED_MAX: usize = 1024;

/// Why a peer is refused. The peer's operator sees the text too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Refusal {
    #[error("cluster-secret is missing or wrong")]
    Secret,
    #[error(
        "joining needs a password; set masterauth (and masteruser), or the same cluster-secret on all nodes"
    )]
    Password,
    #[error("protected mode admits only local nodes; set a password or cluster-secret")]
    ProtectedMode,
    #[error("{OUTDATED_KEY}")]
    OutdatedKey,
}

/// The peer, and why it was refused.
type Warning = (Option<IpAddr>, Refusal);

#[derive(Clone)]
pub(super) struct Admission {
    shared: Arc<Shared>,
    logged: Arc<Mutex<BTreeSet<Warning>>>,
}

impl Admission {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, logged: Arc::default() }
    }

    pub(super) fn check(&self, presented: &Presented, caller: Option<&Caller>) -> Result<(), Refusal> {
        let peer = caller.and_then(|caller| caller.remote).map(|address| address.ip().to_canonical());
        let (options, view) = (self.shared.peers.credentials.options(), self.shared.view());
        let Err(refusal) = decide(&options, &self.shared.users, &view.topology, presented, peer) else {
            return Ok(());
        };
        // Member keys differ while a node joins or leaves, and after it lost its directory. No password is at fault then.
        if refusal != Refusal::Secret && presented.is_member_call() {
            tracing::debug!(?peer, "Refusing a call from a member of another cluster");
            return Err(refusal);
        }
        self.warn_once((peer, refusal));
        if let Some(audit) = &self.shared.users.audit {
            audit.add(&Record {
                user: "",
                address: caller
                    .and_then(|caller| caller.remote)
                    .map_or_else(String::new, |address| address.to_string()),
                client: 0,
                outcome: Outcome::AuthFailed,
                command: "cluster-port".to_owned(),
                args: vec![refusal.to_string()],
            });
        }
        Err(refusal)
    }

    fn warn_once(&self, warning @ (peer, reason): Warning) {
        let mut logged = self.logged.lock();
        if logged.len() >= LOGGED_MAX {
            logged.clear();
        }
        if !logged.insert(warning) {
            return;
        }
        let peer = peer.map_or_else(|| "unknown".to_owned(), |ip| ip.to_string());
        tracing::warn!(%peer, %reason, "Refusing a peer on the cluster port");
    }
}

impl Interceptor for Admission {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let caller = request.extensions().get::<Arc<Caller>>().map(Arc::as_ref);
        let verdict = self.check(&Presented::from_headers(request.metadata()), caller);
        // A node that has lost its directory has lost the member key too, so calls count even without a password.
        if request.metadata().contains_key(MEMBER_HEADER)
            && verdict != Err(Refusal::Secret)
            && let Some(remote) = caller.and_then(|caller| caller.remote)
        {
            self.shared.membership.founding.note_call(remote.ip());
        }
        match verdict {
            Ok(()) => Ok(request),
            Err(refusal @ Refusal::Secret) => Err(Status::unauthenticated(refusal.to_string())),
            Err(refusal) => Err(Status::permission_denied(refusal.to_string())),
        }
    }
}

fn decide(
    options: &AuthOptions,
    users: &Users,
    topology: &Topology,
    presented: &Presented,
    peer: Option<IpAddr>,
) -> Result<(), Refusal> {
    let is_known = |secret: &[u8]| options.secret.matches(secret) || options.alternate_secret.matches(secret);
    if is_known(&presented.secret) || is_known(&presented.rest.alternate_secret) {
        return Ok(());
    }
    // A peer with a secret that this node lacks would refuse the calls in the other direction.
    if options.secret.is_set() || !presented.secret.is_empty() {
        return Err(Refusal::Secret);
    }
    let PeerCredentials { member_key, rotated_keys, logins, .. } = &presented.rest;
    let has_key = |key: GroupId| {
        [member_key].into_iter().chain(rotated_keys.iter().take(2)).any(|own| own.ct_eq(&key.0).into())
    };
    if topology.accepted_keys().any(has_key) {
        return Ok(());
    }
    let verdict = may_join(options, users, logins, peer);
    if verdict.is_err() && logins.is_empty() && has_key(topology.origin()) {
        Err(Refusal::OutdatedKey)
    } else {
        verdict
    }
}

/// Applies the rules of the client port.
fn may_join(
    options: &AuthOptions,
    users: &Users,
    logins: &[PeerLogin],
    peer: Option<IpAddr>,
) -> Result<(), Refusal> {
    if options.protected_mode && users.is_open() && !peer.is_some_and(|ip| ip.is_loopback()) {
        return Err(Refusal::ProtectedMode);
    }
    let meet = lookup(b"cluster").and_then(|cluster| cluster.subcommand(b"meet")).expect("a command");
    let may_meet = |name: &str, credential| {
        users
            .verify(name, credential)
            .is_some_and(|user| user.check(0, meet, OwnedArgs::default().as_args()).is_ok())
    };
    let is_valid = |login: &PeerLogin| {
        may_meet(&login.user, Credential::Password(PasswordHash::of(login.password.as_bytes())))
    };
    let is_admitted =
        may_meet(DEFAULT_USER, Credential::None) || logins.iter().take(LOGINS_MAX).any(is_valid);
    if is_admitted { Ok(()) } else { Err(Refusal::Password) }
}
