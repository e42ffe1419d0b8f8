//! The user as which a connection runs its commands.

use std::mem;

use nuthatch_acl::DEFAULT_USER;

use crate::clients::Client;
use crate::clients::users::Login;

#[derive(Debug)]
pub(crate) struct Auth {
    /// Its user. None before AUTH, and on the link to a primary, which may run anything.
    login: Option<Login>,
    /// The database that its last login selected (`user-database`).
    login_db: Option<usize>,
    /// Whether commands are allowed: the password was given, or there is none.
    authenticated: bool,
    /// Whether its user lacks a permission or has a rate limit.
    is_checked: bool,
}

impl Auth {
    /// No user's rules apply.
    pub(super) const INTERNAL: Self =
        Self { login: None, login_db: None, authenticated: true, is_checked: false };

    /// For a suspended script, which the connection has already charged to the rate limit.
    pub(super) fn without_rate_limit(&self) -> Self {
        let mut login = self.login.clone();
        if let Some(login) = &mut login {
            login.rate = 0;
        }
        let mut auth = Self::INTERNAL;
        auth.set_login(login);
        auth
    }

    /// Switches to a user whose database is `login_db`, and updates the selected one.
    pub(super) fn switch(&mut self, login: Login, login_db: Option<usize>, selected: &mut usize) {
        // Clients that renew their credentials stay where they are.
        if self.login.as_ref().is_none_or(|old| old.name() != login.name()) {
            let was_implicit = mem::replace(&mut self.login_db, login_db) == Some(*selected);
            *selected = login_db.unwrap_or(if was_implicit { 0 } else { *selected });
        }
        self.set_login(Some(login));
    }

    pub(super) fn set_login(&mut self, login: Option<Login>) {
        self.authenticated = login.is_some();
        self.is_checked = login.as_ref().is_some_and(|login| login.rate > 0 || !login.user.is_unrestricted());
        self.login = login;
    }

    /// Takes over changes of its user.
    #[inline]
    pub(crate) fn refresh(&mut self, client: &Client) {
        if let Some(login) = &self.login
            && login.is_stale()
        {
            self.set_login(Some(login.renewed(client)));
        }
    }

    /// Whether commands are allowed.
    #[inline]
    pub(crate) fn authenticated(&self) -> bool {
        self.authenticated
    }

    pub(crate) fn login(&self) -> Option<&Login> {
        self.login.as_ref()
    }

    /// Its login, unless that allows everything.
    #[inline]
    pub(crate) fn restrictions(&self) -> Option<&Login> {
        if self.is_checked { self.login.as_ref() } else { None }
    }

    pub(crate) fn user_name(&self) -> &str {
        self.login().map_or(DEFAULT_USER, Login::name)
    }
}
