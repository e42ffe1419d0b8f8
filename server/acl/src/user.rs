//! A user: whether and how it logs in, and its selectors.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, iter};

use nuthatch_proto::command_table::{CommandSpec, Flags};
use nuthatch_proto::resp::Args;

use crate::patterns::Access;
use crate::{
    Denial, Dialect, Error, Options, PasswordHash, RuleError, Selector, is_separator, push_bounded, request,
    words,
};

const NAME_MAX: usize = 256;
const SANITIZE: &str = "sanitize-payload";
const SKIP_SANITIZE: &str = "skip-sanitize-payload";

/// Users by name.
pub type Users = BTreeMap<String, Arc<User>>;

/// Checks that a name can stand in an ACL file.
pub fn user_name(name: &[u8]) -> Result<&str, Error> {
    if name.iter().any(is_separator) {
        return Err(Error::NameWithSpace);
    }
    str::from_utf8(name).ok().filter(|name| (1..=NAME_MAX).contains(&name.len())).ok_or(Error::InvalidName)
}

/// Credentials and permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    enabled: bool,
    nopass: bool,
    /// Only shown: payloads are always validated.
    payload_flag: Option<&'static str>,
    passwords: Vec<PasswordHash>,
    root: Selector,
    selectors: Vec<Selector>,
}

impl User {
    /// A disabled user that may run nothing.
    pub fn new(options: Options) -> Self {
        Self {
            enabled: false,
            nopass: false,
            payload_flag: (options.dialect == Dialect::Redis72).then_some(SANITIZE),
            passwords: Vec::new(),
            root: Selector::new(options),
            selectors: Vec::new(),
        }
    }

    /// The default user of a server without ACL rules.
    pub fn unrestricted(requirepass: Option<&str>, options: Options) -> Self {
        Self { enabled: true, root: Selector::unrestricted(), ..Self::new(options) }
            .with_password(requirepass)
    }

    /// The same user with only this password, or with `nopass`.
    #[must_use]
    pub fn with_password(&self, password: Option<&str>) -> Self {
        let passwords = password.iter().map(|password| PasswordHash::of(password.as_bytes())).collect();
        Self { nopass: password.is_none(), passwords, ..self.clone() }
    }

    /// A new user from rules that are separated by white space.
    pub fn parse(rules: &[u8], options: Options) -> Result<Self, Error> {
        Self::new(options).apply(words(rules), options)
    }

    /// The user after these rules. A selector may be spread over several of them.
    pub fn apply<'a>(
        &self,
        rules: impl IntoIterator<Item = &'a [u8]>,
        options: Options,
    ) -> Result<Self, Error> {
        let rules = join_selectors(rules)?;
        let last = |names: [&str; 2]| {
            rules.iter().rposition(|rule| names.iter().any(|name| rule.eq_ignore_ascii_case(name.as_bytes())))
        };
        let (all_keys, all_channels) = (last(["~*", "allkeys"]), last(["&*", "allchannels"]));
        // Also by other spellings, such as `%R~* %W~*`.
        let grants_all_keys = LazyCell::new(|| {
            let mut fresh = Self::new(options);
            rules.iter().all(|rule| fresh.apply_one(rule, options) != Err(RuleError::AfterAllKeys))
                && fresh.root.has_all_keys()
        });
        let mut user = self.clone();
        for (index, rule) in rules.iter().enumerate() {
            let Err(reason) = user.apply_one(rule, options) else { continue };
            let follows_from_repeating = reason == RuleError::NoSuchPassword
                || (reason == RuleError::AfterAllKeys && (Some(index) < all_keys || *grants_all_keys))
                || (reason == RuleError::AfterAllChannels && Some(index) < all_channels);
            if !(options.idempotent && follows_from_repeating) {
                return Err(Error::Rule {
                    rule: String::from_utf8_lossy(rule).into_owned(),
                    number: index + 1,
                    reason,
                });
            }
        }
        Ok(user)
    }

    fn apply_one(&mut self, rule: &[u8], options: Options) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        match rule {
            [] => {}
            [b'>', password @ ..] => self.add_password(PasswordHash::of(password))?,
            [b'#', hash @ ..] => self.add_password(PasswordHash::from_hex(hash)?)?,
            [b'<', password @ ..] => self.remove_password(PasswordHash::of(password))?,
            [b'!', hash @ ..] => self.remove_password(PasswordHash::from_hex(hash)?)?,
            [b'(', text @ .., b')'] => {
                let selector = Selector::parse(text, options)?;
                if !(options.idempotent && self.selectors.contains(&selector)) {
                    push_bounded(&mut self.selectors, selector)?;
                }
            }
            _ if is("on") || is("off") => self.enabled = is("on"),
            _ if is("nopass") || is("resetpass") => {
                (self.nopass, self.passwords) = (is("nopass"), Vec::new())
            }
            _ if is(SANITIZE) => self.payload_flag = Some(SANITIZE),
            _ if is(SKIP_SANITIZE) => self.payload_flag = Some(SKIP_SANITIZE),
            _ if is("clearselectors") => self.selectors.clear(),
            _ if is("reset") => *self = Self { payload_flag: Some(SANITIZE), ..Self::new(options) },
            _ => self.root.apply(rule, options)?,
        }
        Ok(())
    }

    fn add_password(&mut self, hash: PasswordHash) -> Result<(), RuleError> {
        self.nopass = false;
        if self.passwords.contains(&hash) { Ok(()) } else { push_bounded(&mut self.passwords, hash) }
    }

    fn remove_password(&mut self, hash: PasswordHash) -> Result<(), RuleError> {
        let index =
            self.passwords.iter().position(|known| *known == hash).ok_or(RuleError::NoSuchPassword)?;
        self.passwords.remove(index);
        Ok(())
    }

    /// Whether it may log in at all.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether any password is right.
    pub fn is_nopass(&self) -> bool {
        self.nopass
    }

    /// Whether it may log in with this password.
    pub fn accepts(&self, password: &PasswordHash) -> bool {
        self.enabled && (self.nopass || self.passwords.contains(password))
    }

    /// Whether every check succeeds, so that none is needed.
    pub fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    #[inline(never)]
    fn check_selectors(
        &self,
        db: usize,
        spec: &CommandSpec,
        args: Args<'_>,
        mut furthest: Denial,
    ) -> Result<(), Denial> {
        for selector in &self.selectors {
            let Err(denial) = selector.check(db, spec, args) else { return Ok(()) };
            furthest = furthest.max(denial);
        }
        if spec.flags.contains(Flags::NO_AUTH) { Ok(()) } else { Err(furthest) }
    }

    /// Whether it may stay subscribed to a channel or pattern.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        iter::once(&self.root)
            .chain(&self.selectors)
            .any(|selector| selector.allows_channel(name, is_pattern))
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        iter::once(&self.root).chain(&self.selectors)
    }

    /// Whether any of its rules names databases.
    pub fn is_confined(&self) -> bool {
        self.all_selectors().any(|selector| !selector.databases.is_all())
    }

    /// Whether its subscription to a channel or pattern receives the keyspace events of a database.
    pub fn may_hear_events(&self, db: usize, name: &[u8], is_pattern: bool) -> bool {
        let allows = |selector: &Selector| {
            selector.databases.contains(db) && selector.allows_subscription(name, is_pattern)
        };
        !self.is_confined() || self.all_selectors().any(allows)
    }

    /// Whether a key pattern gives it read access to the key in that database.
    pub fn may_read_key_in(&self, db: usize, key: &[u8]) -> bool {
        self.all_selectors().any(|selector| selector.databases.contains(db) && selector.may_read(key))
    }

    /// Whether a key pattern gives it read access to the key in every database.
    pub fn may_read_key(&self, key: &[u8]) -> bool {
        self.all_selectors().any(|selector| selector.databases.is_all() && selector.may_read(key))
    }

    /// Whether it has read access to every key.
    pub fn may_read_all_keys(&self) -> bool {
        self.all_selectors().any(|selector| selector.databases.is_all() && selector.may_read_all())
    }

    /// Its flags, as ACL GETUSER lists them.
    pub fn flags(&self) -> Vec<&'static str> {
        let state = if self.enabled { "on" } else { "off" };
        iter::once(state).chain(self.nopass.then_some("nopass")).chain(self.payload_flag).collect()
    }

    /// The hashes of its passwords.
    pub fn passwords(&self) -> &[PasswordHash] {
        &self.passwords
    }

    /// The permissions outside parentheses.
    pub fn root(&self) -> &Selector {
        &self.root
    }

    /// The permissions in parentheses.
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Checks a request of a connection that has selected `db`. `spec` is the subcommand's, if there is one.
    #[inline]
    pub fn check(&self, db: usize, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denial> {
        self.root.check(db, spec, args).or_else(|denial| self.check_selectors(db, spec, args, denial))
    }

    /// Whether one selector allows the request, and access to every key under every prefix.
    pub fn may_access_prefixes(
        &self,
        db: usize,
        spec: &CommandSpec,
        args: Args<'_>,
        prefixes: &[Vec<u8>],
        writes: bool,
    ) -> bool {
        let needed = if writes { Access::FULL } else { Access::READ };
        [&self.root].into_iter().chain(&self.selectors).any(|selector| {
            selector.check(db, spec, args).is_ok()
                && prefixes.iter().all(|prefix| selector.covers_prefix(prefix, needed))
        })
    }

    /// The commands and categories in the user's rules that this server lacks.
    pub fn ignored_rules(&self) -> impl Iterator<Item = &str> {
        iter::once(&self.root).chain(&self.selectors).flat_map(|selector| selector.commands.ignored_rules())
    }

    /// Whether it has read access to all keys that a request names, whoever may run that request.
    pub fn may_read_keys_of(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        let check = |position, _| {
            let is_readable = args.get(position).is_some_and(|key| self.may_read_key(key));
            if is_readable { Ok(()) } else { Err(Denial::Key(position)) }
        };
        request::each_key(spec, args, check).is_ok()
            && (request::sort_pattern(spec, args).is_none() || self.may_read_all_keys())
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.flags().join(" "))?;
        self.passwords.iter().try_for_each(|hash| write!(f, " #{hash}"))?;
        write!(f, " {}", self.root)?;
        self.selectors.iter().try_for_each(|selector| write!(f, " ({selector})"))
    }
}

/// Makes one rule of the words from `(` to `)`.
fn join_selectors<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Vec<u8>>, Error> {
    let (mut words, mut rules) = (words.into_iter(), Vec::new());
    while let Some(first) = words.next() {
        let mut rule = first.to_vec();
        while rule.starts_with(b"(") && !rule.ends_with(b")") {
            let unmatched = || Error::Unmatched(String::from_utf8_lossy(first).into_owned());
            rule.push(b' ');
            rule.extend(words.next().ok_or_else(unmatched)?);
        }
        rules.push(rule);
    }
    Ok(rules)
}
