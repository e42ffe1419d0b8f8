//! Who may use the HTTP port, and what each user may see.
//!
//! The rules are those of the client port: a request acts as the user of its Basic credentials or its certificate, or as
//! the default user if that needs no password. Data is shown only to a user who could run the command that returns it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use nuthatch_acl::{DEFAULT_USER, User, basic_credentials};
use nuthatch_config::{AuthClients, Program};
use nuthatch_proto::command_table::{CommandSpec, lookup};
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_tls::Certificate;

use super::Failure;
use crate::clients::users::Credential;
use crate::state::Node;
use crate::sys::clock;
use crate::telemetry::acl_log::{Event, Reason};
use crate::telemetry::audit::{Outcome, Record};
use crate::transport::stream::certificate_users;

/// The other end of a connection.
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    /// Verified by the TLS handshake.
    pub(super) certificate: Option<Certificate>,
}

/// The user of a request.
#[derive(Clone)]
pub(super) struct Viewer(pub(super) Arc<User>);

impl Viewer {
    /// Whether the user may run a command without keys, named as in an ACL rule: `slowlog|get`.
    pub(super) fn may_run(&self, command: &str) -> bool {
        let words: OwnedArgs = command.split('|').collect();
        command_of(words.as_args()).is_some_and(|spec| self.0.check(0, spec, words.as_args()).is_ok())
    }

    pub(super) fn require(&self, command: &str) -> Result<(), Failure> {
        if self.may_run(command) {
            return Ok(());
        }
        Err(Failure::new(StatusCode::FORBIDDEN, format!("This user lacks the permission +{command}.")))
    }
}

/// The command or subcommand that the words name, whatever their number.
pub(super) fn command_of(words: Args<'_>) -> Option<&'static CommandSpec> {
    let command = lookup(words.get(0)?)?;
    Some(words.get(1).and_then(|name| command.subcommand(name)).unwrap_or(command))
}

pub(super) async fn authenticate(
    State(node): State<Arc<Node>>,
    Extension(peer): Extension<Arc<Peer>>,
    mut request: Request,
    next: Next,
) -> Result<Response, Failure> {
    check_peer(&node, &peer, request.headers())?;
    let missing = "Log in with a user and password of this node. For requirepass, the user is `default`.";
    let user = user(&node, &peer, request.headers());
    let viewer = Viewer(user.ok_or_else(|| Failure::new(StatusCode::UNAUTHORIZED, missing))?);
    viewer.require("info")?;
    request.extensions_mut().insert(viewer);
    Ok(next.run(request).await)
}

fn check_peer(node: &Node, peer: &Peer, headers: &HeaderMap) -> Result<(), Failure> {
    let settings = node.config.settings();
    let forbid = |message| Err(Failure::new(StatusCode::FORBIDDEN, message));
    if settings.tls.http && settings.tls.auth_clients == AuthClients::Yes && peer.certificate.is_none() {
        return forbid("This node has tls-auth-clients yes: present a client certificate.");
    }
    let host = headers.get(header::HOST).map(|host| host.as_bytes());
    let is_local = peer.address.ip().to_canonical().is_loopback() && host.is_none_or(is_literal_host);
    if settings.protected_mode && node.users.is_open() && !is_local {
        return forbid(
            "Protected mode admits only local requests for localhost or an IP address. Set a password, or \
             protected-mode no.",
        );
    }
    // `dev --expose` turns protected mode off for a container's port, which is often published on loopback only.
    let is_open_dev_node = node.config.program() == Program::DevNode && node.users.is_open();
    if is_open_dev_node && !host.is_none_or(|host| is_literal_host(host) || is_private_name(host)) {
        return forbid(
            "Without a password, this console refuses domain names. Use localhost or an IP address.",
        );
    }
    Ok(())
}

/// Any other name may belong to a web page that has pointed it at this machine (DNS rebinding).
fn is_literal_host(host: &[u8]) -> bool {
    Authority::try_from(host).is_ok_and(|authority| {
        let host = authority.host();
        host.eq_ignore_ascii_case("localhost") || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

/// A name that public DNS cannot answer, such as that of a Compose service.
fn is_private_name(host: &[u8]) -> bool {
    Authority::try_from(host).is_ok_and(|authority| {
        let host = authority.host();
        !host.contains('.') || host.ends_with(".localhost") || host.ends_with(".internal")
    })
}

fn user(node: &Node, peer: &Peer, headers: &HeaderMap) -> Option<Arc<User>> {
    if let Some(authorization) = headers.get(header::AUTHORIZATION) {
        let (name, password) = basic_credentials(authorization.as_bytes())?;
        let user = node.users.verify(&name, Credential::Password(password));
        if user.is_none() {
            record_failure(node, peer, name);
        }
        return user;
    }
    let names = certificate_users(peer.certificate.clone(), node.config.settings().tls.user_field);
    let by_certificate = names.iter().find_map(|name| node.users.verify(name, Credential::Certificate));
    by_certificate.or_else(|| node.users.verify(DEFAULT_USER, Credential::None))
}

fn record_failure(node: &Node, peer: &Peer, user: String) {
    let address = peer.address.to_string();
    if let Some(audit) = &node.users.audit {
        let (address, command) = (address.clone(), "http-port".to_owned());
        audit.add(&Record {
            user: &user,
            address,
            client: 0,
            outcome: Outcome::AuthFailed,
            command,
            args: vec![],
        });
    }
    let event = Event { reason: Reason::Auth, context: "toplevel", object: "HTTP".to_owned(), user };
    node.acl_log.add(event, format!("addr={address}"), clock::now(), node.config.settings().acl.log_max_len);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_localhost_and_addresses_are_literal_hosts() {
        for host in ["localhost", "LOCALHOST:8001", "127.0.0.1:8001", "[::1]:8001"] {
            assert!(is_literal_host(host.as_bytes()), "{host}");
        }
        for host in ["", "cache.example", "localhost.example:8001", "127.0.0.1.example"] {
            assert!(!is_literal_host(host.as_bytes()), "{host}");
        }
    }
}
