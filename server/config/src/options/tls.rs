//! The TLS options.
//!
//! Names and defaults are those of Redis and Valkey, except for the last three, which are Nuthatch's own.

use super::{Kind, OptionSpec, PORT, works};

/// The rows.
#[rustfmt::skip]
pub(super) static OPTIONS: &[OptionSpec] = &[
    works("tls-port", PORT, "0", "Client port for TLS. With `port 0`, the node opens no plaintext port. 0: none.").alone(),
    works("tls-cert-file", Kind::Text, "", "The node's PEM certificate, followed by any intermediates. TLS files are reloaded when they change; relative paths start at `dir`."),
    works("tls-key-file", Kind::Text, "", "The unencrypted PEM key of `tls-cert-file`."),
    works("tls-client-cert-file", Kind::Text, "", "The certificate for outgoing connections. Empty: `tls-cert-file`."),
    works("tls-client-key-file", Kind::Text, "", "The key of `tls-client-cert-file`."),
    works("tls-ca-cert-file", Kind::Text, "", "The CA certificates that verify clients and other servers."),
    works("tls-ca-cert-dir", Kind::Text, "", "A directory of further CA certificates."),
    works("tls-auth-clients", Kind::Word(&["no", "yes", "optional"]), "yes", "Whether clients must present a certificate. Other nodes always must."),
    works("tls-auth-clients-user", Kind::Word(&["CN", "URI", "off"]), "off", "Log a client in as the user named by this field of its certificate."),
    works("tls-cluster", Kind::Bool, "no", "Use mutual TLS for all traffic between nodes, and TLS for MIGRATE.").alone(),
    works("tls-replication", Kind::Bool, "no", "Use TLS to connect to the primary of REPLICAOF or of an import."),
    works("tls-protocols", Kind::Words, "", "`TLSv1.2`, `TLSv1.3` or both. Empty: both."),
    works("tls-cluster-allow-plaintext", Kind::Bool, "no", "Accept both plaintext and TLS on the cluster port, while a running cluster changes `tls-cluster`."),
    works("tls-verify-hostname", Kind::Bool, "no", "On outgoing connections, require a certificate for the dialled host. With `no`, any certificate of the CA is accepted."),
    works("tls-handshake-timeout", Kind::Integer(1, 600_000), "10000", "Milliseconds that a client may take for its TLS handshake."),
];
