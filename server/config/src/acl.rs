//! The configuration of access control: `user` and `rename-command` lines, the ACL file, and limits per user.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::str::FromStr;

use nuthatch_acl::{DEFAULT_USER, Options, Renames, Users, file};
use nuthatch_proto::command_table::is_peer_name;

use crate::error::{ConfigError, Place};
use crate::source::Line;
use crate::{AclSettings, OptionSpec};

const FILE_BYTES_MAX: u64 = 64 << 20;

/// A limit for each user, written as pairs of a name and a number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PerUser(BTreeMap<String, u32>);

impl PerUser {
    /// The limit of a user; 0 if there is none.
    pub fn of(&self, user: &str) -> u32 {
        self.get(user).unwrap_or(0)
    }

    /// Checks the numbers as those of databases.
    pub fn check_databases(&self, count: usize) -> Result<(), String> {
        match self.0.iter().find(|(_, db)| **db as usize >= count) {
            Some((user, db)) => {
                Err(format!("user '{user}' has database {db}, but the last is {}", count.saturating_sub(1)))
            }
            None => Ok(()),
        }
    }

    /// The number of a user, if it has one.
    pub fn get(&self, user: &str) -> Option<u32> {
        // Connections pass through the default user on their way to AUTH.
        let fallback = self.0.get("*").filter(|_| user != DEFAULT_USER);
        self.0.get(user).or(fallback).copied()
    }
}

impl FromStr for PerUser {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut words, mut limits) = (text.split_ascii_whitespace(), BTreeMap::new());
        while let Some(name) = words.next() {
            let limit = words.next().and_then(|number| number.parse().ok());
            limits.insert(
                name.to_owned(),
                limit.ok_or_else(|| format!("user '{name}' must be followed by a number"))?,
            );
        }
        Ok(Self(limits))
    }
}

/// Reads an ACL file. The error names the file and the line.
pub fn read_acl_file(path: &Path, options: Options) -> Result<Users, String> {
    let (mut text, name) = (Vec::new(), path.display());
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text))
        .map_err(|error| format!("Error loading ACLs, opening file '{name}': {error}"))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{name} is larger than {FILE_BYTES_MAX} bytes"));
    }
    file::parse(&crate::text::normalize(&text), options).map_err(|error| format!("{name}:{error}"))
}

/// What the configuration declared at startup.
#[derive(Debug, Default)]
pub struct Declared {
    /// The users of the `user` lines or the ACL file.
    pub users: Users,
    /// The `rename-command` lines.
    pub renames: Renames,
}

impl Declared {
    pub(crate) fn read(lines: &[Line], settings: &AclSettings, errors: &mut Vec<ConfigError>) -> Self {
        let mut declared = Self { users: users(lines, settings, errors), ..Self::default() };
        for Line { words, place, .. } in named(lines, option!("rename-command")) {
            let invalid = |reason: &str| ConfigError::Conflict {
                name: "rename-command",
                reason: format!("{place}: {reason}"),
            };
            let [old, new] = &words[..] else {
                errors.push(invalid("expected a command and its new name, or \"\" to disable it"));
                continue;
            };
            match declared.renames.rename(old, new) {
                Ok(true) => {}
                // Only Redis or Valkey has it, so nothing stays open.
                Ok(false) if is_peer_name(&old.to_ascii_lowercase()) => {}
                Ok(false) => errors.push(invalid(&format!("there is no command '{old}'"))),
                Err(error) => errors.push(invalid(&error.to_string())),
            }
        }
        declared
    }
}

fn named<'a>(lines: &'a [Line], option: &'a OptionSpec) -> impl Iterator<Item = &'a Line> {
    lines.iter().filter(move |line| {
        line.name.eq_ignore_ascii_case(option.name) && line.words.iter().any(|word| !word.is_empty())
    })
}

fn users(lines: &[Line], settings: &AclSettings, errors: &mut Vec<ConfigError>) -> Users {
    let lines: Vec<_> = named(lines, option!("user")).collect();
    if let Some(path) = &settings.file {
        let users = match lines.first() {
            Some(line) => Err(format!("{} declares a user too; move it to the ACL file", line.place)),
            None => read_acl_file(path, settings.options),
        };
        return users
            .map_err(|reason| errors.push(ConfigError::Conflict { name: "aclfile", reason }))
            .unwrap_or_default();
    }
    let source = |line: &Line| match &line.place {
        Place::File { path, .. } => Some(path.clone()),
        Place::Stdin { .. } | Place::Arguments => None,
    };
    // A later source overrides an earlier one, because CONFIG REWRITE copies users from flags and included files.
    let mut all = Users::new();
    for lines in lines.chunk_by(|a, b| source(a) == source(b)) {
        let mut users = Users::new();
        for Line { words, place, .. } in lines {
            if let Err(reason) =
                file::declare(words.iter().map(String::as_bytes), settings.options, &mut users)
            {
                errors.push(ConfigError::Conflict { name: "user", reason: format!("{place}: {reason}") });
            }
        }
        all.extend(users);
    }
    all
}
