//! The login flags of command-line tools, named as in redis-cli.

use std::fmt;

use crate::tool_address::ToolAddress;
use crate::{Builder, Client, tls};

/// How a tool logs in. Flatten it into the tool's clap arguments.
#[derive(Clone, clap::Args)]
pub struct Login {
    /// The user to log in as
    #[arg(long)]
    pub user: Option<String>,
    /// The user's password [default: $REDISCLI_AUTH]
    #[arg(long, short = 'a')]
    password: Option<String>,
    #[command(flatten)]
    tls: nuthatch_tls::Flags,
}

impl fmt::Debug for Login {
    /// Leaves out the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Login {
    /// Whether `--tls` was given.
    pub fn is_tls(&self) -> bool {
        self.tls.is_enabled()
    }

    /// A builder for that server. Reads the TLS files.
    ///
    /// # Errors
    /// A TLS file cannot be used.
    pub fn builder(&self, address: &str) -> Result<Builder, tls::Error> {
        self.complete(Client::builder([address]))
    }

    /// A builder for the server at `address`, with any login and TLS settings of `given`. Flags override them.
    #[doc(hidden)]
    pub fn builder_like(&self, given: &ToolAddress, address: &str) -> Result<Builder, tls::Error> {
        let mut builder = Builder::clone(&given.builder);
        builder.options.seeds = vec![address.into()];
        // Tools work on all databases.
        builder.options.database = None;
        self.complete(builder)
    }

    fn complete(&self, mut builder: Builder) -> Result<Builder, tls::Error> {
        if let Some(connector) = self.tls.connector()? {
            builder = builder.tls(connector);
        }
        if builder.options.password.is_none() {
            builder = builder.password_from_env("REDISCLI_AUTH");
        }
        if let Some(user) = &self.user {
            builder = builder.username(user);
        }
        if let Some(password) = &self.password {
            builder = builder.password(password);
        }
        Ok(builder)
    }
}
