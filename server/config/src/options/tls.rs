//! The TLS options. They are checked against each other only while something uses TLS.

use std::path::PathBuf;
use std::time::Duration;

use super::declare::milliseconds;
use super::{Kind, PORT, works};
use crate::{ConfigError, Settings};

settings! {
    /// The TLS options.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct TlsSettings {
        /// Client port for TLS. With `port 0`, the node opens no plaintext port. 0: none.
        pub port: u16 = works("tls-port", PORT, "0").alone();
        /// The node's PEM certificate, followed by any intermediates. TLS files are reloaded when they change; relative
        /// paths start at `dir`.
        cert_file: Option<PathBuf> = works("tls-cert-file", Kind::Text, "").in_dir();
        /// The unencrypted PEM key of `tls-cert-file`.
        key_file: Option<PathBuf> = works("tls-key-file", Kind::Text, "").in_dir();
        /// The certificate for outgoing connections. Empty: `tls-cert-file`.
        client_cert_file: Option<PathBuf> = works("tls-client-cert-file", Kind::Text, "").in_dir();
        /// The key of `tls-client-cert-file`.
        client_key_file: Option<PathBuf> = works("tls-client-key-file", Kind::Text, "").in_dir();
        /// The CA certificates that verify clients and other servers.
        pub ca_file: Option<PathBuf> = works("tls-ca-cert-file", Kind::Text, "").in_dir();
        /// A directory of further CA certificates.
        pub ca_dir: Option<PathBuf> = works("tls-ca-cert-dir", Kind::Text, "").in_dir();
        /// Whether clients must present a certificate. Other nodes always must.
        pub auth_clients: AuthClients = works("tls-auth-clients", AuthClients::KIND, "yes");
        /// Log a client in as the user named by this field of its certificate.
        pub user_field: Option<UserField> = works("tls-auth-clients-user", Kind::Word(&["CN", "URI", "off"]), "off")
            => user_field;
        /// Use mutual TLS for all traffic between nodes, and TLS for MIGRATE.
        pub cluster: bool = works("tls-cluster", Kind::Bool, "no").alone();
        /// Use TLS to connect to the primary of REPLICAOF or of an import.
        pub replication: bool = works("tls-replication", Kind::Bool, "no");
        /// `TLSv1.2`, `TLSv1.3` or both. Empty: both.
        protocols: Vec<String> = works("tls-protocols", Kind::Words, "");
        /// Accept both plaintext and TLS on the cluster port, while a running cluster changes `tls-cluster`.
        pub cluster_allows_plaintext: bool = works("tls-cluster-allow-plaintext", Kind::Bool, "no");
        /// On outgoing connections, require a certificate for the dialled host. With `no`, any certificate of the CA is
        /// accepted.
        pub verify_hostname: bool = works("tls-verify-hostname", Kind::Bool, "no");
        /// Milliseconds that a client may take for its TLS handshake.
        pub handshake_timeout: Duration = works("tls-handshake-timeout", Kind::Integer(1, 600_000), "10000")
            => milliseconds;
    }
    derived {
        /// `tls-cert-file` and `tls-key-file`.
        pub server_files: Option<(PathBuf, PathBuf)>;
        /// `tls-client-cert-file` and `tls-client-key-file`.
        pub client_files: Option<(PathBuf, PathBuf)>;
        /// `http-tls`.
        pub http: bool;
        /// `tls-protocols` allows TLS 1.2.
        pub tls12: bool;
        /// `tls-protocols` allows TLS 1.3.
        pub tls13: bool;
    }
}

words! {
    /// Whether clients must present a certificate.
    pub enum AuthClients { No = "no", Yes = "yes", Optional = "optional" }
}

/// The field of a client's certificate that names its user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserField {
    /// The subject's common name.
    CommonName,
    /// A URI among the subject's alternative names.
    Uri,
}

fn user_field(word: &str) -> Option<UserField> {
    match word {
        "CN" => Some(UserField::CommonName),
        "URI" => Some(UserField::Uri),
        _ => None,
    }
}

impl TlsSettings {
    /// Whether anything uses TLS.
    pub fn is_enabled(&self) -> bool {
        self.port != 0 || self.accepts_peers() || self.replication || self.http
    }

    /// Whether the cluster port accepts TLS.
    pub fn accepts_peers(&self) -> bool {
        self.cluster || self.cluster_allows_plaintext
    }

    fn allows(&self, version: &str) -> bool {
        self.protocols.is_empty() || self.protocols.iter().any(|word| word.eq_ignore_ascii_case(version))
    }
}

impl Settings {
    /// The client port of that kind, or the other one if there is none.
    pub fn client_port(&self, tls: bool) -> u16 {
        if self.tls.port != 0 && (tls || self.port == 0) { self.tls.port } else { self.port }
    }

    pub(crate) fn derive_tls(&mut self) {
        let tls = &mut self.tls;
        tls.server_files = tls.cert_file.clone().zip(tls.key_file.clone());
        tls.client_files = tls.client_cert_file.clone().zip(tls.client_key_file.clone());
        tls.http = self.http_tls;
        tls.tls12 = tls.allows("TLSv1.2");
        tls.tls13 = tls.allows("TLSv1.3");
    }

    pub(crate) fn check_tls(&self) -> Result<(), ConfigError> {
        let tls = &self.tls;
        if !tls.is_enabled() {
            return Ok(());
        }
        if tls.cert_file.is_some() != tls.key_file.is_some() {
            return option!("tls-key-file").conflict("it must be set together with tls-cert-file");
        }
        if tls.client_cert_file.is_some() != tls.client_key_file.is_some() {
            return option!("tls-client-key-file")
                .conflict("it must be set together with tls-client-cert-file");
        }
        if tls.server_files.is_none() && (tls.port != 0 || tls.accepts_peers()) {
            return option!("tls-cert-file")
                .conflict("tls-port and tls-cluster need a certificate and its tls-key-file");
        }
        if tls.server_files.is_none() && tls.http {
            return option!("tls-cert-file").conflict("http-tls needs a certificate and its tls-key-file");
        }
        let verifies = tls.accepts_peers() || tls.replication || tls.auth_clients != AuthClients::No;
        if verifies && tls.ca_file.is_none() && tls.ca_dir.is_none() {
            return option!("tls-ca-cert-file")
                .conflict("tls-auth-clients, tls-cluster and tls-replication need a CA");
        }
        // A Redis configuration may list the two old versions as well. They are never offered.
        let known = ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"];
        let is_known = |word: &String| known.iter().any(|version| version.eq_ignore_ascii_case(word));
        if !(tls.protocols.iter().all(is_known) && (tls.tls12 || tls.tls13)) {
            return option!("tls-protocols").conflict("expected TLSv1.2, TLSv1.3 or both");
        }
        if tls.port != 0 && tls.port == self.port {
            return option!("tls-port").conflict("it is the same as port; set `port 0` to serve only TLS");
        }
        if tls.port != 0 && self.port == 0 && self.cluster.enabled && !tls.cluster {
            return option!("tls-cluster")
                .conflict("set it to yes, or the cluster port of this TLS-only node is plaintext");
        }
        Ok(())
    }
}
