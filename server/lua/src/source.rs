//! A script's text: what it is known by, and what its first line says about it.
//!
//! A script is known by the SHA1 of its whole text. Its first line may be `#!lua flags=...`; then Redis holds it to what it
//! declares, and otherwise it may do everything, as scripts always could.
//!
//! Source: the documentation of Redis, "Eval flags" and "Script flags".

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bitflags::bitflags;
use nuthatch_proto::command_table::{Handler, lookup};
use nuthatch_proto::resp::Args;

use crate::confinement;
use crate::register::Declaration;

/// The SHA1 of a script's text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Digest([u8; 20]);

impl Digest {
    /// The digest of a text.
    pub fn of(text: &[u8]) -> Self {
        Self(sha1_smol::Sha1::from(text).digest().bytes())
    }

    /// Reads forty hexadecimal digits in any case.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
        let mut bytes = [0; 20];
        if text.len() != 2 * bytes.len() {
            return None;
        }
        for (byte, pair) in bytes.iter_mut().zip(text.chunks_exact(2)) {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
        }
        Some(Self(bytes))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

bitflags! {
    /// What a script declares.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct ScriptFlags: u8 {
        /// It does not write.
        const NO_WRITES = 1 << 0;
        /// It runs when there is no memory left.
        const ALLOW_OOM = 1 << 1;
        /// It runs on a replica that is out of date.
        const ALLOW_STALE = 1 << 2;
        /// It does not run in a cluster.
        const NO_CLUSTER = 1 << 3;
        /// It uses keys of several slots.
        const ALLOW_CROSS_SLOT_KEYS = 1 << 4;
    }
}

const FLAGS: [(&str, ScriptFlags); 5] = [
    ("no-writes", ScriptFlags::NO_WRITES),
    ("allow-oom", ScriptFlags::ALLOW_OOM),
    ("allow-stale", ScriptFlags::ALLOW_STALE),
    ("no-cluster", ScriptFlags::NO_CLUSTER),
    ("allow-cross-slot-keys", ScriptFlags::ALLOW_CROSS_SLOT_KEYS),
];

impl ScriptFlags {
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        FLAGS.into_iter().find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name)).map(|(_, flag)| flag)
    }

    /// The names by which they are declared.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        FLAGS.into_iter().filter(move |(_, flag)| self.contains(*flag)).map(|(name, _)| name)
    }
}

/// A script or a function that the server knows.
#[derive(Debug)]
pub struct Source {
    /// What it is known by.
    pub digest: Digest,
    text: Box<[u8]>,
    /// It is a function of a library, and `text` is its name.
    pub is_function: bool,
    /// Where Lua begins: at the end of the first line, if that is not Lua.
    begin: usize,
    /// What it declares; nothing if it has no such line.
    pub flags: Option<ScriptFlags>,
    /// Its text shows that its commands name no keys but those in `KEYS`.
    pub uses_only_declared_keys: bool,
    /// Its text names a command on the whole keyspace.
    pub(crate) names_keyspace_command: bool,
    /// When it was last used, by the cache's count; 0 while it is not in the cache.
    pub(crate) used: AtomicU64,
}

impl Source {
    /// Reads the first line; an error is a reply.
    pub fn new(digest: Digest, text: &[u8]) -> Result<Self, String> {
        let (begin, flags) = match shebang(text)? {
            None => (0, None),
            Some((begin, flags)) => (begin, Some(flags)),
        };
        Ok(Self {
            digest,
            text: text.into(),
            is_function: false,
            begin,
            flags,
            uses_only_declared_keys: confinement::uses_only_declared_keys(&text[begin..]),
            names_keyspace_command: names_keyspace_command(text),
            used: AtomicU64::new(0),
        })
    }

    /// The functions of a library with that code.
    pub(crate) fn of_functions(code: &[u8], functions: &[Declaration]) -> Vec<Arc<Self>> {
        let names_keyspace_command = names_keyspace_command(code);
        let source = |Declaration { name, flags, .. }: &Declaration| Self {
            digest: Digest::of(name.as_bytes()),
            text: name.as_bytes().into(),
            is_function: true,
            begin: 0,
            flags: Some(*flags),
            uses_only_declared_keys: false,
            names_keyspace_command,
            used: AtomicU64::new(0),
        };
        functions.iter().map(source).map(Arc::new).collect()
    }

    /// What errors call it.
    pub(crate) fn label(&self) -> String {
        if self.is_function {
            String::from_utf8_lossy(&self.text).into_owned()
        } else {
            self.digest.to_string()
        }
    }

    /// The whole text.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Whether it or one of these arguments names a command on the whole keyspace, such as SCAN.
    pub fn may_run_keyspace_command(&self, args: Args<'_>) -> bool {
        self.names_keyspace_command || args.iter().any(is_keyspace_command)
    }

    /// What Lua is to compile.
    pub(crate) fn lua(&self) -> &[u8] {
        &self.text[self.begin..]
    }

    /// How many bytes it takes, roughly.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.text.len()
    }
}

/// What a script's first line declares, if it has such a line and that is right.
pub(crate) fn declared(text: &[u8]) -> Option<ScriptFlags> {
    shebang(text).ok().flatten().map(|(_, flags)| flags)
}

/// Whether a script has the name of a command on the whole keyspace in quotes.
pub(super) fn names_keyspace_command(text: &[u8]) -> bool {
    text.split(|byte| matches!(byte, b'\'' | b'"')).any(is_keyspace_command)
}

pub(super) fn is_keyspace_command(name: &[u8]) -> bool {
    lookup(name).is_some_and(|spec| matches!(spec.handler, Handler::Keyspace(_)))
}

fn shebang(text: &[u8]) -> Result<Option<(usize, ScriptFlags)>, String> {
    if !text.starts_with(b"#!") {
        return Ok(None);
    }
    let Some(end) = text.iter().position(|&byte| byte == b'\n') else {
        return Err("ERR Invalid script shebang".to_owned());
    };
    let line = String::from_utf8_lossy(&text[..end]);
    let mut words = line.split_ascii_whitespace();
    match words.next() {
        Some("#!lua") => {}
        Some(engine) => return Err(format!("ERR Unexpected engine in script shebang: {engine}")),
        None => return Err("ERR Invalid engine in script shebang".to_owned()),
    }
    let mut flags = ScriptFlags::empty();
    for word in words {
        let Some(names) = word.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {word}"));
        };
        for name in names.split(',').filter(|name| !name.is_empty()) {
            match FLAGS.into_iter().find(|(known, _)| *known == name) {
                Some((_, flag)) => flags |= flag,
                None => return Err(format!("ERR Unexpected flag in script shebang: {name}")),
            }
        }
    }
    Ok(Some((end, flags)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_read_as_it_is_written_and_in_capitals() {
        let digest = Digest::of(b"return 1");
        assert_eq!(digest.to_string(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(Digest::parse(digest.to_string().to_uppercase().as_bytes()), Some(digest));
        for wrong in ["", "e0e1", "e0e1f9fabfc9d4800c877a703b823ac0578ff8dg", "\u{660}"] {
            assert_eq!(Digest::parse(wrong.as_bytes()), None);
        }
    }

    #[track_caller]
    fn check(text: &str, expected: Result<(&str, Option<ScriptFlags>), &str>) {
        let source = Source::new(Digest::of(b""), text.as_bytes());
        let read = source.as_ref().map(|source| (str::from_utf8(source.lua()).expect("text"), source.flags));
        assert_eq!(read.map_err(String::as_str), expected);
    }

    #[test]
    fn the_first_line_says_what_a_script_declares() {
        check("return 1", Ok(("return 1", None)));
        check("#!lua\nreturn 1", Ok(("\nreturn 1", Some(ScriptFlags::empty()))));
        let both = ScriptFlags::NO_WRITES | ScriptFlags::ALLOW_STALE;
        check("#!lua flags=no-writes,allow-stale\n", Ok(("\n", Some(both))));
        check("#!lua flags=\n", Ok(("\n", Some(ScriptFlags::empty()))));
        check("#!lua return 1", Err("ERR Invalid script shebang"));
        check("#!not-lua\nreturn 1", Err("ERR Unexpected engine in script shebang: #!not-lua"));
        check("#!lua name=x\n", Err("ERR Unknown lua shebang option: name=x"));
        check("#!lua flags=bad\n", Err("ERR Unexpected flag in script shebang: bad"));
    }
}
