//! What this node's files say of users, and of the options that a cluster can share.
//!
//! A shared user or option overrides the files. The cluster keeps digests of the definitions that it has replaced, so that
//! `ops/file_edits` can tell a later edit from what the files said before, or from a copy of a shared definition.

use std::collections::BTreeMap;

use nuthatch_acl::{self as acl, DEFAULT_USER, User};
use nuthatch_config::Config;

/// How this node has written or read its files since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Update {
    /// `ACL SAVE` or `ACL LOAD`: that file is the only source of users.
    AclFile,
    /// `CONFIG REWRITE`: a flag or a variable may still override the file at the next start.
    Rewrite,
}

/// The definitions of one kind, by name.
#[derive(Default)]
pub(crate) struct Definitions {
    at_startup: BTreeMap<String, String>,
    rewritten: BTreeMap<String, String>,
}

impl Definitions {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.rewritten.get(name).or(self.at_startup.get(name)).map(String::as_str)
    }

    pub(crate) fn digest(&self, name: &str) -> u64 {
        self.get(name).map_or(0, acl::digest)
    }

    /// The digests that a restart without an edit may find.
    pub(crate) fn digests(&self, name: &str) -> Vec<u64> {
        let mut digests = vec![self.digest(name)];
        digests.extend(self.at_startup.get(name).map(|text| acl::digest(text)));
        digests.dedup();
        digests
    }
}

#[derive(Default)]
pub(crate) struct Files {
    pub(crate) users: Definitions,
    pub(crate) options: Definitions,
    /// The default user that `requirepass` gave at startup.
    implied_default: Option<String>,
    /// How often this node has written or read them since.
    pub(crate) updates: u64,
}

fn texts(users: &acl::Users) -> BTreeMap<String, String> {
    users.iter().map(|(name, user)| (name.clone(), user.to_string())).collect()
}

impl Files {
    pub(super) fn new(config: &Config) -> Self {
        let settings = config.settings();
        let implied = |password| User::unrestricted(Some(password), settings.acl.options).to_string();
        let mut files =
            Self { implied_default: settings.requirepass.as_deref().map(implied), ..Self::default() };
        files.set_users(&config.declared().users);
        files.options.at_startup = config.configured_shared_options();
        files
    }

    fn set_users(&mut self, users: &acl::Users) {
        let mut at_startup =
            BTreeMap::from_iter(self.implied_default.clone().map(|text| (DEFAULT_USER.to_owned(), text)));
        at_startup.extend(texts(users));
        self.users = Definitions { at_startup, rewritten: BTreeMap::new() };
    }

    pub(super) fn update(&mut self, update: Update, users: &acl::Users, config: &Config) {
        self.updates += 1;
        if update == Update::AclFile {
            return self.set_users(users);
        }
        self.options.rewritten = config.configured_shared_options();
        // Beside an ACL file, a rewrite stores only `requirepass`.
        let has_acl_file = config.settings().acl.file.is_some();
        self.users
            .rewritten
            .extend(texts(users).into_iter().filter(|(name, _)| !has_acl_file || name == DEFAULT_USER));
    }
}
