//! The typed form of the TLS options.
//!
//! `options/tls` has their rows. They are checked against each other only while something uses TLS.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::ConfigError;
use crate::settings::Settings;
use crate::values::Values;

/// Whether clients present a certificate (`tls-auth-clients`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthClients {
    /// They are not asked.
    No,
    /// They may.
    Optional,
    /// They must.
    Yes,
}

/// The field of a client's certificate that names its user (`tls-auth-clients-user`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserField {
    /// The subject's common name.
    CommonName,
    /// A URI among the subject's alternative names.
    Uri,
}

/// What concerns TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSettings {
    /// `tls-port`; 0 for none.
    pub port: u16,
    /// `cluster-announce-tls-port`.
    pub announce_port: u16,
    /// `tls-cert-file` and `tls-key-file`.
    pub server_files: Option<(PathBuf, PathBuf)>,
    /// `tls-client-cert-file` and `tls-client-key-file`.
    pub client_files: Option<(PathBuf, PathBuf)>,
    /// `tls-ca-cert-file`.
    pub ca_file: Option<PathBuf>,
    /// `tls-ca-cert-dir`.
    pub ca_dir: Option<PathBuf>,
    /// `tls-auth-clients`.
    pub auth_clients: AuthClients,
    /// `tls-auth-clients-user`.
    pub user_field: Option<UserField>,
    /// `tls-cluster`.
    pub cluster: bool,
    /// `tls-cluster-allow-plaintext`.
    pub cluster_allows_plaintext: bool,
    /// `tls-replication`.
    pub replication: bool,
    /// `http-tls`.
    pub http: bool,
    /// `tls-protocols` allows TLS 1.2.
    pub tls12: bool,
    /// `tls-protocols` allows TLS 1.3.
    pub tls13: bool,
    /// `tls-verify-hostname`.
    pub verify_hostname: bool,
    /// `tls-handshake-timeout`.
    pub handshake_timeout: Duration,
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
}

impl Settings {
    /// The client port of that kind, or the other one if there is none.
    pub fn client_port(&self, tls: bool) -> u16 {
        if self.tls.port != 0 && (tls || self.port == 0) { self.tls.port } else { self.port }
    }
}

impl Values {
    pub(crate) fn tls(&self) -> Result<TlsSettings, ConfigError> {
        let path = |name| self.optional::<PathBuf>(name).map(|path| Path::new(self.text("dir")).join(path));
        let protocols = self.text("tls-protocols");
        let allows = |version| {
            protocols.is_empty() || protocols.split(' ').any(|word| word.eq_ignore_ascii_case(version))
        };
        let tls = TlsSettings {
            port: self.number("tls-port"),
            announce_port: self.number("cluster-announce-tls-port"),
            server_files: path("tls-cert-file").zip(path("tls-key-file")),
            client_files: path("tls-client-cert-file").zip(path("tls-client-key-file")),
            ca_file: path("tls-ca-cert-file"),
            ca_dir: path("tls-ca-cert-dir"),
            auth_clients: match self.text("tls-auth-clients") {
                "no" => AuthClients::No,
                "optional" => AuthClients::Optional,
                _ => AuthClients::Yes,
            },
            user_field: match self.text("tls-auth-clients-user") {
                "CN" => Some(UserField::CommonName),
                "URI" => Some(UserField::Uri),
                _ => None,
            },
            cluster: self.yes("tls-cluster"),
            cluster_allows_plaintext: self.yes("tls-cluster-allow-plaintext"),
            replication: self.yes("tls-replication"),
            http: self.yes("http-tls"),
            tls12: allows("TLSv1.2"),
            tls13: allows("TLSv1.3"),
            verify_hostname: self.yes("tls-verify-hostname"),
            handshake_timeout: Duration::from_millis(self.number("tls-handshake-timeout")),
        };
        if tls.is_enabled() {
            self.check_tls(&tls)?;
        }
        Ok(tls)
    }

    fn check_tls(&self, tls: &TlsSettings) -> Result<(), ConfigError> {
        let conflict = |name, reason: &str| Err(ConfigError::Conflict { name, reason: reason.to_owned() });
        for (cert, key) in
            [("tls-cert-file", "tls-key-file"), ("tls-client-cert-file", "tls-client-key-file")]
        {
            if self.text(cert).is_empty() != self.text(key).is_empty() {
                return conflict(key, &format!("it must be set together with {cert}"));
            }
        }
        if tls.server_files.is_none() && (tls.port != 0 || tls.accepts_peers()) {
            return conflict(
                "tls-cert-file",
                "tls-port and tls-cluster need a certificate and its tls-key-file",
            );
        }
        if tls.server_files.is_none() && tls.http {
            return conflict("tls-cert-file", "http-tls needs a certificate and its tls-key-file");
        }
        let verifies = tls.accepts_peers() || tls.replication || tls.auth_clients != AuthClients::No;
        if verifies && tls.ca_file.is_none() && tls.ca_dir.is_none() {
            return conflict(
                "tls-ca-cert-file",
                "tls-auth-clients, tls-cluster and tls-replication need a CA",
            );
        }
        // A Redis configuration may list the two old versions as well. They are never offered.
        let known = ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"];
        let is_known = |word: &str| known.iter().any(|version| version.eq_ignore_ascii_case(word));
        if !(self.text("tls-protocols").split_whitespace().all(is_known) && (tls.tls12 || tls.tls13)) {
            return conflict("tls-protocols", "expected TLSv1.2, TLSv1.3 or both");
        }
        let port: u16 = self.number("port");
        if tls.port != 0 && tls.port == port {
            return conflict("tls-port", "it is the same as port; set `port 0` to serve only TLS");
        }
        if tls.port != 0 && port == 0 && self.yes("cluster-enabled") && !tls.cluster {
            return conflict(
                "tls-cluster",
                "set it to yes, or the cluster port of this TLS-only node is plaintext",
            );
        }
        Ok(())
    }
}
