//! How the nodes of a local cluster are reached: their password, and with `--tls` their certificates.

use std::path::{Path, PathBuf};

use nuthatch_client::Builder;
use nuthatch_config::{Config, Request};
use nuthatch_tls::{Connector, authority};

use super::DevError;
use crate::transport::tls::Context;

#[derive(Clone, Default)]
pub(super) struct Access {
    pub(super) password: Option<String>,
    certificates: Option<PathBuf>,
    connector: Option<Connector>,
}

impl Access {
    /// Reads the nodes' options; an error if they are wrong.
    pub(super) fn new(
        port: u16,
        dir: &Path,
        certificates: Option<PathBuf>,
        options: &[String],
    ) -> Result<Self, DevError> {
        let mut access = Self { certificates, ..Self::default() };
        let mut words = access.listen_options(port);
        words.extend(["--cluster-enabled", "yes", "--dir", &dir.to_string_lossy()].map(str::to_owned));
        words.extend_from_slice(options);
        if let Request::Run(config) = Config::from_arguments(&words)? {
            let settings = config.settings();
            access.password.clone_from(&settings.requirepass);
            if access.certificates.is_some() {
                access.connector = Context::load(&settings.tls)?.and_then(|context| context.connector);
            }
        }
        Ok(access)
    }

    /// The options that make a node listen on that port.
    pub(super) fn listen_options(&self, port: u16) -> Vec<String> {
        let port = port.to_string();
        let Some(certificates) = &self.certificates else { return vec!["--port".to_owned(), port] };
        let options = ["--port", "0", "--tls-port", &port, "--tls-cluster", "yes"].map(str::to_owned);
        options.into_iter().chain(authority::server_options(certificates)).collect()
    }

    pub(super) fn configure(&self, mut builder: Builder) -> Builder {
        if let Some(password) = &self.password {
            builder = builder.password(password);
        }
        builder.tls(self.connector.clone())
    }

    /// The flags that redis-cli needs, each after a space.
    pub(super) fn cli_flags(&self) -> String {
        let ask = if self.password.is_some() { " --askpass" } else { "" };
        let Some(dir) = &self.certificates else { return ask.to_owned() };
        let mut dir = dir.display().to_string();
        if !dir.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
            dir = format!("'{}'", dir.replace('\'', r"'\''"));
        }
        format!("{ask} --tls --cacert {dir}/ca.crt --cert {dir}/tls.crt --key {dir}/tls.key")
    }
}
