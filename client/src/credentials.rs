//! Logins, and providers of secrets that change while a client lives.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::error::ErrorKind;

/// A user and a password; see [`Builder::credentials`](crate::Builder::credentials).
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub(crate) username: Option<String>,
    pub(crate) password: String,
}

impl Credentials {
    /// The login of an ACL user.
    pub fn new(username: impl Into<String>, password: impl Into<String>) -> Self {
        Self { username: Some(username.into()), password: password.into() }
    }

    /// The password of the default user.
    pub fn password(password: impl Into<String>) -> Self {
        Self { username: None, password: password.into() }
    }

    pub(crate) fn auth_command(&self) -> Vec<&str> {
        match &self.username {
            Some(user) => vec!["AUTH", user, &self.password],
            None => vec!["AUTH", &self.password],
        }
    }

    /// A user without a password must still be sent, or the connection would belong to the default user.
    pub(crate) fn from_parts(username: Option<String>, password: Option<String>) -> Option<Self> {
        (username.is_some() || password.is_some())
            .then(|| Self { username, password: password.unwrap_or_default() })
    }
}

impl fmt::Debug for Credentials {
    /// Leaves out the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("username", &self.username).finish_non_exhaustive()
    }
}

/// Why a provider of credentials or certificates failed.
pub type ProviderError = Box<dyn std::error::Error + Send + Sync>;

/// Called for each new connection, and regularly for credentials.
pub(crate) type Provider<T> = Arc<dyn Fn() -> BoxFuture<'static, Result<T, ErrorKind>> + Send + Sync>;

pub(crate) fn provider<T, F: Future<Output = Result<T, ProviderError>> + Send + 'static>(
    what: &'static str,
    provide: impl Fn() -> F + Send + Sync + 'static,
) -> Provider<T> {
    Arc::new(move || {
        let provided = provide();
        Box::pin(async move {
            provided.await.map_err(|error| ErrorKind::Connect(format!("the {what} provider failed: {error}")))
        })
    })
}
