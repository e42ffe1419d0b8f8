//! The commands of a selector: its `+` and `-` rules in order, and the bit set that they amount to.
//!
//! Only the rules are stored, so a category also covers the commands that a later release adds to it.

use std::{fmt, iter};

use nuthatch_proto::command_table::{Acl, CommandSpec, Handler, commands, is_peer_name, lookup};
use nuthatch_proto::resp::Args;

use crate::{Dialect, RuleError, push_bounded, sentinel};

/// Commands of Redis 7.2 that this server lacks. Rules may name them, so that existing ACL files load.
const UNIMPLEMENTED: [&str; 12] = [
    "failover",
    "fcall",
    "fcall_ro",
    "function|delete",
    "function|dump",
    "function|kill",
    "function|load",
    "function|restore",
    "function|stats",
    "module|load",
    "module|loadex",
    "module|unload",
];

const WORDS: usize = (Handler::INDEXES as usize).div_ceil(64);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Commands {
    allowed: [u64; WORDS],
    /// Commands that are allowed with a certain first argument, as in `+select|0`.
    first_arguments: Vec<(u16, String)>,
    sentinel: sentinel::Permissions,
    starts_with_all: bool,
    rules: Vec<(bool, String)>,
}

/// The command and its subcommands, without a container that cannot run.
fn family(spec: &'static CommandSpec) -> impl Iterator<Item = &'static CommandSpec> {
    iter::once(spec).chain(spec.subcommands).filter(|spec| spec.handler != Handler::Container)
}

/// The commands and subcommands of a category.
pub fn commands_in(category: Acl) -> impl Iterator<Item = &'static CommandSpec> {
    commands().iter().flat_map(family).filter(move |spec| spec.categories().contains(category))
}

/// The name of a command in rules and errors: `get`, `client|list`.
pub fn full_name(spec: &CommandSpec) -> String {
    let container =
        commands().iter().find(|other| other.subcommands.iter().any(|sub| sub.index() == spec.index()));
    container.map_or_else(|| spec.name.to_owned(), |container| format!("{}|{}", container.name, spec.name))
}

#[inline]
fn bit(spec: &CommandSpec) -> (usize, u64) {
    let index = usize::from(spec.index());
    (index / 64, 1 << (index % 64))
}

impl Commands {
    /// All commands, or none.
    pub(crate) fn new(all: bool) -> Self {
        let allowed = [if all { u64::MAX } else { 0 }; WORDS];
        let sentinel = sentinel::Permissions::new(all);
        Self { allowed, first_arguments: Vec::new(), sentinel, starts_with_all: all, rules: Vec::new() }
    }

    pub(crate) fn is_all(&self) -> bool {
        self.allowed == [u64::MAX; WORDS] && self.sentinel.is_all()
    }

    #[inline]
    pub(crate) fn allows(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        let (word, mask) = bit(spec);
        let is_allowed = self.allowed[word] & mask != 0;
        if let Some(subcommand) = sentinel::Subcommand::of_request(spec, args) {
            return self.sentinel.allows(subcommand, is_allowed);
        }
        is_allowed
            || self.first_arguments.iter().any(|(index, allowed)| {
                *index == spec.index()
                    && args.get(1).is_some_and(|first| first.eq_ignore_ascii_case(allowed.as_bytes()))
            })
    }

    /// Applies `+name` or `-name`. The name is in lower case.
    pub(crate) fn apply(&mut self, allow: bool, name: &str, dialect: Dialect) -> Result<(), RuleError> {
        if name == "@all" {
            *self = Self::new(allow);
            return Ok(());
        }
        let is_sentinel = name.split('|').next() == Some("sentinel");
        // Naming a subcommand of SENTINEL changes what later rules do to it.
        let is_redundant = allow && self.is_all() && !is_sentinel;
        let compiled = if is_sentinel { self.sentinel.apply(allow, name) } else { self.compile(allow, name) };
        match compiled {
            Err(RuleError::UnknownCommand) if UNIMPLEMENTED.contains(&name) || is_peer_name(name) => {}
            compiled => compiled?,
        }
        if is_redundant && dialect == Dialect::Redis70 {
            return Ok(());
        }
        let is_overridden = |earlier: &str| {
            earlier.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.rules.retain(|(_, earlier)| !is_overridden(earlier));
        push_bounded(&mut self.rules, (allow, name.to_owned()))
    }

    /// The rules on what only Redis or Valkey has. They are kept, and apply once a release adds the command.
    pub(crate) fn ignored_rules(&self) -> impl Iterator<Item = &str> {
        let is_unknown =
            |name: &&str| Self::new(false).compile(false, name) == Err(RuleError::UnknownCommand);
        let is_listed = |name: &&str| UNIMPLEMENTED.contains(name) || is_peer_name(name);
        self.rules.iter().map(|(_, name)| name.as_str()).filter(is_listed).filter(is_unknown)
    }

    fn compile(&mut self, allow: bool, name: &str) -> Result<(), RuleError> {
        if let Some(category) = name.strip_prefix('@') {
            let category = Acl::by_name(category.as_bytes()).ok_or(RuleError::UnknownCommand)?;
            self.sentinel.set_category(category, allow);
            commands_in(category).for_each(|spec| self.set(spec, allow));
            return Ok(());
        }
        let mut parts = name.split('|');
        let spec = parts.next().and_then(|name| lookup(name.as_bytes())).ok_or(RuleError::UnknownCommand)?;
        let Some(second) = parts.next() else {
            family(spec).for_each(|spec| self.set(spec, allow));
            return Ok(());
        };
        match (spec.subcommand(second.as_bytes()), parts.next()) {
            (Some(subcommand), None) => self.set(subcommand, allow),
            (Some(_), Some(_)) if allow => return Err(RuleError::SubcommandArgument),
            (None, None) if allow && second.is_empty() => return Err(RuleError::Syntax),
            (None, None) if allow && spec.subcommands.is_empty() => {
                let entry = (spec.index(), second.to_owned());
                self.first_arguments.retain(|earlier| *earlier != entry);
                self.first_arguments.push(entry);
            }
            _ => return Err(RuleError::UnknownCommand),
        }
        Ok(())
    }

    fn set(&mut self, spec: &CommandSpec, allow: bool) {
        let (word, mask) = bit(spec);
        self.allowed[word] = if allow { self.allowed[word] | mask } else { self.allowed[word] & !mask };
        self.first_arguments.retain(|(index, _)| *index != spec.index());
        self.sentinel.set_row(spec, allow);
    }
}

impl fmt::Display for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = |allow| if allow { '+' } else { '-' };
        write!(f, "{}@all", sign(self.starts_with_all))?;
        self.rules.iter().try_for_each(|(allow, name)| write!(f, " {}{name}", sign(*allow)))
    }
}
