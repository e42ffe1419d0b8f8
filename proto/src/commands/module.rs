//! The families of commands that Redis implements as modules. Here they are built in.

use super::{Acl, CommandSpec};

/// A built-in module, as clients discover it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Module {
    /// Its name in MODULE LIST.
    pub name: &'static str,
    /// The version of Redis's module whose behaviour it follows: 20803 is 2.8.3.
    pub version: u32,
    /// The ACL category of its commands.
    pub category: Acl,
    /// The part of its commands' names before the dot.
    pub prefix: &'static str,
}

/// All built-in modules.
pub const MODULES: &[Module] = &[
    Module { name: "ReJSON", version: 20803, category: Acl::JSON, prefix: "json" },
    Module { name: "bf", version: 20802, category: Acl::BLOOM, prefix: "bf" },
    Module { name: "search", version: 21005, category: Acl::SEARCH, prefix: "ft" },
];

impl CommandSpec {
    /// The module that the command belongs to.
    #[inline]
    pub fn module(&self) -> Option<&'static Module> {
        let categories = self.subcommands.iter().fold(self.acl, |all, sub| all | sub.acl);
        MODULES.iter().find(|module| categories.contains(module.category))
    }
}
