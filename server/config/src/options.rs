//! Every option: its name, what values it takes, its default, whether CONFIG SET may change it, and what it is for.
//!
//! This table feeds the parsing of files and flags, CONFIG GET, SET and REWRITE, and the documentation. The row of an option
//! that does something also declares its field in [`Settings`]. Options of Redis that have no meaning here yet are in
//! [`redis`]: they are taken, kept and shown, because tools set and read them, and the node says once that they do nothing.

#[macro_use]
mod declare;

pub(crate) mod acl;
pub(crate) mod cluster;
pub(crate) mod consequences;
pub(crate) mod databases;
pub(crate) mod defrag;
pub(crate) mod listeners;
pub(crate) mod observation;
pub(crate) mod own;
mod peers;
pub(crate) mod persistence;
pub(crate) mod protections;
mod redis;
pub(crate) mod replication;
pub(crate) mod tls;
pub(crate) mod values;

use std::sync::LazyLock;

pub(crate) use self::declare::FromValue;
use crate::kind::Kind;
use crate::{ConfigError, Settings};

/// When an option may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// At any time.
    Anytime,
    /// At any time, if `enable-protected-configs` allows it.
    Protected,
    /// At any time; in a cluster, for all its nodes at once.
    Together,
    /// At any time, unless the node is one of a cluster: then only before the start.
    Alone,
    /// Redis changes it at any time, and this node only before the start.
    Restart,
    /// Only before the start.
    AtStart,
}

/// What an option does here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// What its documentation says.
    Works,
    /// Nothing; it is kept for tools that know it from Redis.
    Kept,
}

/// When CONFIG GET shows an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shown {
    /// When a pattern matches its name.
    ByPattern,
    /// When it is asked for by its name.
    ByName,
    /// Never: it is a line of the file that may stand there several times.
    Never,
}

/// One option. Code names one with [`option!`](crate::option).
#[derive(Debug)]
pub struct OptionSpec {
    /// Its name.
    pub name: &'static str,
    /// Another name for it, from Valkey or earlier versions of Redis.
    pub(crate) alias: Option<&'static str>,
    pub(crate) kind: Kind,
    pub(crate) default: &'static str,
    /// Its default with `preset cache`.
    pub(crate) cache_default: Option<&'static str>,
    pub(crate) change: Change,
    pub(crate) effect: Effect,
    pub(crate) shown: Shown,
    /// A relative path starts at `dir`.
    pub(crate) is_in_dir: bool,
    /// It describes one member of a cluster, although neither its kind nor its name shows that.
    pub(crate) is_of_one_member: bool,
    /// Setting it to its default differs from not setting it, so CONFIG REWRITE keeps it.
    pub(crate) matters_if_given: bool,
    /// The help text.
    pub(crate) doc: &'static str,
}

impl PartialEq for OptionSpec {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

const PORT: Kind = Kind::Integer(0, 65535);
const INT: Kind = Kind::Integer(0, i32::MAX as u64);
const COUNT: Kind = Kind::Integer(0, i64::MAX as u64);

/// An option that does what its documentation says.
const fn works(name: &'static str, kind: Kind, default: &'static str) -> OptionSpec {
    OptionSpec {
        name,
        alias: None,
        kind,
        default,
        cache_default: None,
        change: Change::Anytime,
        effect: Effect::Works,
        shown: Shown::ByPattern,
        is_in_dir: false,
        is_of_one_member: false,
        matters_if_given: false,
        doc: "",
    }
}

/// An option that is known from Redis.
const fn kept(name: &'static str, kind: Kind, default: &'static str) -> OptionSpec {
    OptionSpec { effect: Effect::Kept, ..works(name, kind, default) }
}

impl OptionSpec {
    /// With another name.
    const fn alias(self, alias: &'static str) -> Self {
        Self { alias: Some(alias), ..self }
    }

    /// That stays as it is at the start.
    const fn fixed(self) -> Self {
        Self { change: Change::AtStart, ..self }
    }

    /// That stays as it is at the start, unlike in Redis.
    const fn only_restart(self) -> Self {
        Self { change: Change::Restart, ..self }
    }

    /// That the other nodes of a cluster go by.
    const fn alone(self) -> Self {
        Self { change: Change::Alone, ..self }
    }

    /// That changes only if protected options may.
    const fn protected(self) -> Self {
        Self { change: Change::Protected, ..self }
    }

    /// That the nodes of a cluster have in common.
    const fn together(self) -> Self {
        Self { change: Change::Together, ..self }
    }

    /// That no pattern finds.
    const fn hidden(self) -> Self {
        Self { shown: Shown::ByName, ..self }
    }

    /// That CONFIG does not know.
    const fn only_in_files(self) -> Self {
        Self { shown: Shown::Never, ..self }
    }

    const fn for_cache(self, default: &'static str) -> Self {
        Self { cache_default: Some(default), ..self }
    }

    const fn in_dir(self) -> Self {
        Self { is_in_dir: true, ..self }
    }

    const fn of_one_member(self) -> Self {
        Self { is_of_one_member: true, ..self }
    }

    const fn matters_if_given(self) -> Self {
        Self { matters_if_given: true, ..self }
    }

    /// With the lines of a doc comment, each of which begins with a space.
    const fn described(self, doc: &'static str) -> Self {
        Self { doc: doc.trim_ascii_start(), ..self }
    }

    /// The option of that name or alias, in any case.
    pub const fn find(name: &str) -> Option<&'static Self> {
        TABLE.find(name)
    }

    /// Refuses the option's value.
    pub(crate) fn conflict<T>(&self, reason: impl Into<String>) -> Result<T, ConfigError> {
        Err(ConfigError::Conflict { name: self.name, reason: reason.into() })
    }
}

/// A part of the table, which is a tree like the settings.
pub(crate) enum Row {
    Options(&'static [OptionSpec]),
    Group(&'static [Self]),
}

static TABLE: Row =
    Row::Group(&[Row::Group(Settings::ROWS), Row::Options(redis::OPTIONS), Row::Options(peers::OPTIONS)]);

impl Row {
    // Without iterators, because `option!` runs it in the compiler.
    const fn find(&self, name: &str) -> Option<&'static OptionSpec> {
        match *self {
            Self::Options(mut options) => {
                while let [option, rest @ ..] = options {
                    let is_alias = matches!(option.alias, Some(alias) if alias.eq_ignore_ascii_case(name));
                    if is_alias || option.name.eq_ignore_ascii_case(name) {
                        return Some(option);
                    }
                    options = rest;
                }
            }
            Self::Group(mut rows) => {
                while let [row, rest @ ..] = rows {
                    if let Some(option) = row.find(name) {
                        return Some(option);
                    }
                    rows = rest;
                }
            }
        }
        None
    }

    fn options(&self) -> Vec<&'static OptionSpec> {
        match *self {
            Self::Options(options) => options.iter().collect(),
            Self::Group(rows) => rows.iter().flat_map(Self::options).collect(),
        }
    }
}

/// All options, in the order of their rows.
pub(crate) fn all() -> impl Iterator<Item = &'static OptionSpec> {
    static ALL: LazyLock<Vec<&OptionSpec>> = LazyLock::new(|| TABLE.options());
    ALL.iter().copied()
}

/// All names of options, aliases among them.
pub(crate) fn names() -> impl Iterator<Item = (&'static OptionSpec, &'static str)> {
    all().flat_map(|option| {
        [Some(option.name), option.alias].into_iter().flatten().map(move |name| (option, name))
    })
}

/// What to do about a name that is no option.
pub(crate) fn advice_for_unknown(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    if name == "sentinel" {
        return "Nuthatch needs no Sentinel processes. Remove this service, and give the data nodes \
                `cluster-enabled yes`, `cluster-layout single` and `sentinel-port`"
            .to_owned();
    }
    match similar(&name, name.len().div_ceil(4).min(3)) {
        Some(known) => format!("did you mean '{known}'?"),
        None => "see `nuthatch server --help`".to_owned(),
    }
}

/// The option that is nearest to a name in lower case, within so many edits.
pub(crate) fn similar(name: &str, edits_max: usize) -> Option<&'static str> {
    let candidates = names().filter(|(_, known)| known.len().abs_diff(name.len()) <= edits_max);
    let (edits, known) =
        candidates.map(|(_, known)| (strsim::damerau_levenshtein(name, known), known)).min()?;
    (edits <= edits_max).then_some(known)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn names_are_unique_and_defaults_valid() {
        let mut names = HashSet::new();
        for spec in all() {
            assert!(names.insert(spec.name), "{}", spec.name);
            assert!(spec.alias.is_none_or(|alias| names.insert(alias)), "{}", spec.name);
            let normalized = spec.kind.normalize(spec.default, spec.default);
            assert_eq!(normalized.as_deref(), Ok(spec.default), "{}", spec.name);
            assert!(
                spec.doc.is_empty() == (spec.effect == Effect::Kept) && !spec.doc.ends_with(' '),
                "{}",
                spec.name
            );
        }
    }

    #[test]
    fn options_are_found_by_any_of_their_names() {
        let find = OptionSpec::find;
        assert_eq!(find("PORT").map(|option| option.name), Some("port"));
        assert_eq!(find("slaveof"), find("replicaof"));
        assert!(find("slaveof").is_some());
        assert_eq!(find("nonsense"), None);
    }
}
