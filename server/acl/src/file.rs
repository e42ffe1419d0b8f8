//! ACL files: a line `user NAME RULES...` for each user, without quoting.
//!
//! Comments, tabs, any line ending and a byte order mark are accepted but never written, so Redis reads what is saved.

use std::sync::Arc;

use crate::{Options, User, Users, user_name, words};

/// The first invalid line of a file. The reason never contains a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{line}: {reason}")]
pub struct InvalidLine {
    /// Its number, from 1.
    pub line: usize,
    /// What is wrong.
    pub reason: String,
}

/// The users of a file.
pub fn parse(text: &[u8], options: Options) -> Result<Users, InvalidLine> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let lines =
        text.split(|&byte| byte == b'\n').flat_map(|line| line.trim_ascii_end().split(|&byte| byte == b'\r'));
    let mut users = Users::new();
    for (index, line) in lines.enumerate() {
        parse_line(line, options, &mut users).map_err(|reason| InvalidLine { line: index + 1, reason })?;
    }
    Ok(users)
}

fn parse_line(line: &[u8], options: Options, users: &mut Users) -> Result<(), String> {
    if line.contains(&0) {
        return Err("the line contains a NUL byte; save the file as UTF-8, not UTF-16".to_owned());
    }
    let mut words = words(line);
    match words.next() {
        None | Some([b'#', ..]) => Ok(()),
        Some(keyword) if keyword.eq_ignore_ascii_case(b"user") => declare(words, options, users),
        Some(_) => Err("should start with user keyword followed by the username".to_owned()),
    }
}

/// Adds the user that the words after the keyword `user` declare.
pub fn declare<'a>(
    mut words: impl Iterator<Item = &'a [u8]>,
    options: Options,
    users: &mut Users,
) -> Result<(), String> {
    let name = user_name(words.next().unwrap_or_default()).map_err(|error| error.redacted())?;
    if users.contains_key(name) {
        return Err(format!("Duplicate user '{name}' found"));
    }
    let user = User::new(options).apply(words, options).map_err(|error| error.redacted())?;
    users.insert(name.to_owned(), Arc::new(user));
    Ok(())
}

/// The lines of a file, without line endings.
pub fn lines(users: &Users) -> impl ExactSizeIterator<Item = String> {
    users.iter().map(|(name, user)| format!("user {name} {user}"))
}
