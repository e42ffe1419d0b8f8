//! The command-line options that backup and restore share.

use std::num::NonZeroUsize;
use std::time::Duration;

use nuthatch_client::{Builder, Client, ErrorKind, Login, ToolAddress};
use tokio::runtime::Handle;

use crate::error::Error;

const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(2);
/// A line of `CLUSTER INFO`.
const NO_MAJORITY: &str = "cluster_metadata_majority:missing";

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// A standalone server, or any node of the cluster; a `redis://` URL works too. Without --flush or --merge, the default is 127.0.0.1:6379
    #[arg(value_name = "HOST:PORT")]
    address: ToolAddress,
    #[command(flatten)]
    pub(crate) login: Login,
    /// How many files to transfer at a time
    #[arg(long, value_name = "N", default_value = "4")]
    pub(crate) jobs: NonZeroUsize,
    /// How long to wait for a shard or S3 while it is unavailable
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u32).range(2..))]
    timeout: u32,
    /// Without S3 credentials in the environment, use the EC2 instance's role
    #[arg(long)]
    pub(crate) s3_instance_role: bool,
}

impl Options {
    pub(crate) fn address(&self) -> &str {
        self.address.as_str()
    }

    /// Whether it may log in as another user than `default`.
    pub(crate) fn names_user(&self) -> bool {
        self.login.user.is_some() || self.address.has_login()
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout.into())
    }

    pub(crate) fn client(&self) -> Result<Builder, Error> {
        let timeout = self.timeout();
        let builder = self.login.builder_like(&self.address, self.address())?;
        Ok(builder.deadline(timeout).stall_timeout(timeout).connect_timeout(timeout / 3))
    }

    /// Adds the cause and the remedy to an error if the cluster has lost its majority, or the port is a Sentinel port.
    pub(crate) fn explain(&self, error: Error, runtime: &Handle) -> Error {
        let ask = async |command: &[&str]| {
            let client = self.client().ok()?.direct().deadline(DIAGNOSIS_TIMEOUT).connect().await.ok()?;
            client.command_at(self.address(), command).await.ok()
        };
        let lacks_majority = || {
            let info = runtime.block_on(ask(&["CLUSTER", "INFO"]));
            info.is_some_and(|info| info.as_text().is_some_and(|text| text.contains(NO_MAJORITY)))
        };
        let is_sentinel = || {
            let info = runtime.block_on(ask(&["INFO", "server"]));
            info.is_some_and(|info| info.as_text().is_some_and(|text| text.contains("_mode:sentinel")))
        };
        if matches!(&error, Error::Node(cause) if cause.to_string().starts_with("ERR unknown"))
            && is_sentinel()
        {
            return Error::SentinelPort(self.address().to_owned());
        }
        let is_from_cluster = matches!(
            error,
            Error::Connect { .. }
                | Error::Node(_)
                | Error::Key { .. }
                | Error::Incomplete { .. }
                | Error::PartlyRestored(_)
        );
        if is_from_cluster && lacks_majority() { Error::NoMajority(Box::new(error)) } else { error }
    }

    pub(crate) fn connect(&self, runtime: &Handle) -> Result<Client, Error> {
        if self.address.database() != 0 {
            return Err(Error::DatabaseInUrl);
        }
        runtime.block_on(self.client()?.connect()).map_err(|source| {
            let address = self.address().to_owned();
            if matches!(source.kind(), ErrorKind::Handshake(text) if text.starts_with("NOAUTH")) {
                return Error::PasswordRequired(address);
            }
            Error::Connect { address, source: ToolAddress::explain(source) }
        })
    }
}
