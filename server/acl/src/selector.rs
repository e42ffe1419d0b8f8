//! A selector: commands together with the keys and channels that they may use.

use std::collections::BTreeSet;
use std::fmt;

use nuthatch_proto::command_table::{CommandSpec, Handler, NodeCommand, lookup};
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;

use crate::commands::Commands;
use crate::databases::Databases;
use crate::patterns::{Access, Pattern};
use crate::{Denial, Options, RuleError, is_separator, push_bounded, request, words};

/// One set of permissions. A request is allowed if one selector of its user allows all of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    pub(crate) commands: Commands,
    keys: Vec<(Access, Pattern)>,
    channels: Vec<Pattern>,
    pub(crate) databases: Databases,
}

impl Selector {
    pub(crate) fn new(options: Options) -> Self {
        let channels = options.all_channels.then(|| Pattern::new("*")).into_iter().collect();
        Self { commands: Commands::new(false), keys: Vec::new(), channels, databases: Databases::All }
    }

    pub(crate) fn unrestricted() -> Self {
        let all = Pattern::new("*");
        Self {
            commands: Commands::new(true),
            keys: vec![(Access::FULL, all.clone())],
            channels: vec![all],
            databases: Databases::All,
        }
    }

    /// Parses the text between parentheses.
    pub(crate) fn parse(text: &[u8], options: Options) -> Result<Self, RuleError> {
        let mut selector = Self::new(options);
        for rule in words(text) {
            // In an ACL file it would end the selector.
            if rule.ends_with(b")") {
                return Err(RuleError::Syntax);
            }
            selector.apply(rule, options)?;
        }
        Ok(selector)
    }

    pub(crate) fn apply(&mut self, rule: &[u8], options: Options) -> Result<(), RuleError> {
        if rule.iter().any(is_separator) {
            return Err(RuleError::Syntax);
        }
        let rule = str::from_utf8(rule).map_err(|_| RuleError::Encoding)?;
        let lower = rule.to_ascii_lowercase();
        match (lower.as_str(), rule.split_at_checked(1).ok_or(RuleError::Syntax)?) {
            ("allkeys", _) => self.add_keys(Access::FULL, "*")?,
            ("resetkeys", _) => self.keys.clear(),
            ("allchannels" | "&*", _) => self.channels = vec![Pattern::new("*")],
            ("resetchannels", _) => self.channels.clear(),
            ("allcommands", _) => self.commands = Commands::new(true),
            ("nocommands", _) => self.commands = Commands::new(false),
            ("alldbs", _) => self.databases = Databases::All,
            ("resetdbs", _) => self.databases = Databases::Only(BTreeSet::new()),
            _ if lower.starts_with("db=") => self.databases = Databases::parse(&lower[3..])?,
            (_, ("~", pattern)) => self.add_keys(Access::FULL, pattern)?,
            (_, ("%", rest)) => {
                let (letters, pattern) = rest.split_once('~').unwrap_or((rest, ""));
                self.add_keys(Access::parse(letters)?, pattern)?;
            }
            (_, ("&", _)) if self.has_all_channels() => return Err(RuleError::AfterAllChannels),
            (_, ("&", pattern)) if self.channels.iter().any(|known| known.text == pattern) => {}
            (_, ("&", pattern)) => push_bounded(&mut self.channels, Pattern::new(pattern))?,
            (_, (sign @ ("+" | "-"), _)) => self.commands.apply(sign == "+", &lower[1..], options.dialect)?,
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn add_keys(&mut self, access: Access, text: &str) -> Result<(), RuleError> {
        let known = self.keys.iter().position(|(_, pattern)| pattern.text == text);
        let merged = known.map_or(access, |index| self.keys[index].0.union(access));
        match known {
            _ if self.has_all_keys() && (access, text) != (Access::FULL, "*") => {
                return Err(RuleError::AfterAllKeys);
            }
            _ if (merged, text) == (Access::FULL, "*") => self.keys = vec![(merged, Pattern::new(text))],
            Some(index) => self.keys[index].0 = merged,
            None => push_bounded(&mut self.keys, (access, Pattern::new(text)))?,
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn has_all_keys(&self) -> bool {
        matches!(&self.keys[..], [(Access::FULL, pattern)] if pattern.is_all())
    }

    fn has_all_channels(&self) -> bool {
        self.channels.first().is_some_and(Pattern::is_all)
    }

    pub(crate) fn is_unrestricted(&self) -> bool {
        self.commands.is_all() && self.has_all_keys() && self.has_all_channels() && self.databases.is_all()
    }

    /// A pattern subscription must equal a rule, because one glob cannot be tested against another.
    pub(crate) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows =
            |rule: &Pattern| if is_pattern { rule.text.as_bytes() == name } else { rule.matches(name) };
        self.has_all_channels() || self.channels.iter().any(allows)
    }

    pub(crate) fn allows_subscription(&self, name: &[u8], is_pattern: bool) -> bool {
        let spec = lookup(if is_pattern { b"psubscribe" } else { b"subscribe" });
        self.allows_channel(name, is_pattern)
            && spec.is_some_and(|spec| self.commands.allows(spec, OwnedArgs::default().as_args()))
    }

    #[inline]
    pub(crate) fn check(&self, db: usize, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denial> {
        self.databases.check(db, spec, args)?;
        if !self.commands.allows(spec, args) {
            return Err(Denial::Command);
        }
        if !self.has_all_keys() {
            request::each_key(spec, args, |position, needed| {
                let key = args.get(position).unwrap_or_default();
                let allowed =
                    self.keys.iter().any(|(access, pattern)| access.covers(needed) && pattern.matches(key));
                if allowed { Ok(()) } else { Err(Denial::Key(position)) }
            })?;
            if let Some(option) = request::sort_pattern(spec, args)
                && !self.may_read_all()
            {
                return Err(Denial::SortPattern(option));
            }
        }
        let is_pattern = spec.handler == Handler::Node(NodeCommand::PSubscribe);
        let denied = request::channels(spec, args)
            .find(|&position| !self.allows_channel(args.get(position).unwrap_or_default(), is_pattern));
        denied.map_or(Ok(()), |position| Err(Denial::Channel(position)))
    }

    pub(crate) fn may_read(&self, key: &[u8]) -> bool {
        self.keys.iter().any(|(access, pattern)| access.covers(Access::READ) && pattern.matches(key))
    }

    pub(crate) fn covers_prefix(&self, prefix: &[u8], needed: Access) -> bool {
        self.keys.iter().any(|(access, pattern)| access.covers(needed) && pattern.covers(prefix))
    }

    pub(crate) fn may_read_all(&self) -> bool {
        self.keys.iter().any(|(access, pattern)| access.covers(Access::READ) && pattern.is_all())
    }

    /// Its command rules.
    pub fn commands(&self) -> String {
        self.commands.to_string()
    }

    /// Its key rules.
    pub fn keys(&self) -> String {
        let rules = self.keys.iter().map(|(access, pattern)| format!("{}{}", access.sigil(), pattern.text));
        rules.collect::<Vec<_>>().join(" ")
    }

    /// Its database rule; empty if it has no database.
    pub fn databases(&self) -> String {
        Some(self.databases.to_string()).filter(|rule| rule != "resetdbs").unwrap_or_default()
    }

    /// Its channel rules.
    pub fn channels(&self) -> String {
        self.channels.iter().map(|pattern| format!("&{}", pattern.text)).collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // With the reset, the text means the same under any `acl-pubsub-default`.
        let reset = if self.has_all_channels() { "" } else { "resetchannels" };
        for part in [&self.keys(), reset, &self.channels()] {
            if !part.is_empty() {
                write!(f, "{part} ")?;
            }
        }
        // Redis cannot read `alldbs`.
        if !self.databases.is_all() {
            write!(f, "{} ", self.databases)?;
        }
        self.commands.fmt(f)
    }
}
