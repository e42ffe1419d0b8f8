//! Names the definitions that the search modules of Redis and Valkey keep beside the keys. They cannot be imported.
//!
//! A layout that is not understood costs only names, never keys.

use std::collections::BTreeSet;

use nuthatch_proto::resp::Args;

use super::rdb::printable;

const NAMES_MAX: usize = 16_384;
const UNNAMED: &str = "indexes whose names were not read (see FT._LIST at the source)";

/// The flags of an index in Redis that announce optional sections.
const HAS_STOP_WORDS: u64 = 0x8;
const HAS_SYNONYMS: u64 = 0x100;
/// From this encoding version on, an index in Redis has the number of `INDEXALL`.
const INDEX_ALL_VERSION: u16 = 24;

/// A field of a module's state in an RDB file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Token {
    Integer(u64),
    Float,
    Text(Vec<u8>),
}

/// Descriptions for an operator, such as `index 'books'`.
#[derive(Debug, Default, Clone)]
pub struct ForeignSearch(BTreeSet<String>);

/// A file has definitions that cannot be imported.
#[derive(Debug, thiserror::Error)]
#[error("it has search definitions of Redis or Valkey that cannot be imported: {0}")]
pub struct ForeignIndexes(String);

fn describe(kind: &str, name: &[u8]) -> String {
    format!("{kind} '{}'", printable(name))
}

impl ForeignSearch {
    /// In alphabetical order.
    pub fn descriptions(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Fails, with the first descriptions, if there are any.
    pub fn check(&self) -> Result<(), ForeignIndexes> {
        const LISTED_MAX: usize = 100;
        let mut list = Vec::from_iter(self.descriptions().take(LISTED_MAX)).join(", ");
        if self.0.len() > LISTED_MAX {
            list += &format!(" and {} more", self.0.len() - LISTED_MAX);
        }
        if list.is_empty() { Ok(()) } else { Err(ForeignIndexes(list)) }
    }

    pub(crate) fn add(&mut self, description: String) {
        self.0.insert(if self.0.len() < NAMES_MAX { description } else { UNNAMED.to_owned() });
    }

    /// Notes a command of an append-only file. Returns whether it changes only definitions, and so may be skipped.
    pub(crate) fn note_command(&mut self, args: Args<'_>) -> bool {
        let word = |position| args.get(position).unwrap_or_default();
        // Redis 8 replicates each under a name with a leading underscore.
        let command = word(0).strip_prefix(b"_").unwrap_or(word(0));
        if command.len() > 32 || !command.get(..3).is_some_and(|family| family.eq_ignore_ascii_case(b"ft.")) {
            return false;
        }
        let name = word(1);
        let has_option = |option: &str| word(2).eq_ignore_ascii_case(option.as_bytes());
        match &command[3..].to_ascii_uppercase()[..] {
            b"CREATE" | b"_CREATEIFNX" | b"ALTER" | b"_ALTERIFNX" | b"INTERNAL_UPDATE" => {
                self.add(describe("index", name))
            }
            b"ALIASADD" | b"_ALIASADDIFNX" | b"ALIASUPDATE" => self.add(describe("alias", name)),
            b"SYNUPDATE" => self.add(describe("synonyms of", name)),
            b"DICTADD" | b"DICTDEL" => self.add(describe("dictionary", name)),
            b"_RESTOREIFNX" => self.add(UNNAMED.to_owned()),
            // RediSearch 2.0 leaves the deletion of the documents to the replica. Later releases send DEL.
            b"DROPINDEX" | b"_DROPINDEXIFX" if has_option("DD") => return false,
            b"DROP" | b"_DROPIFX" if !has_option("KEEPDOCS") && !has_option("_FORCEKEEPDOCS") => {
                return false;
            }
            b"DROPINDEX" | b"_DROPINDEXIFX" | b"DROP" | b"_DROPIFX" => {
                _ = self.0.remove(&describe("index", name))
            }
            b"ALIASDEL" | b"_ALIASDELIFX" => _ = self.0.remove(&describe("alias", name)),
            _ => return false,
        }
        true
    }

    /// Reads the state of Redis's module: a count, and so many indexes.
    pub(crate) fn note_redis_state(&mut self, tokens: &[Token], version: u16) {
        let mut tokens = Tokens(tokens);
        for left in (0..tokens.integer().unwrap_or(0)).rev() {
            let name = tokens.text();
            if let Some(name) = name {
                self.add(describe("index", name));
            }
            if name.and_then(|name| self.note_redis_index(name, &mut tokens, version)).is_none() {
                if left > 0 || name.is_none() {
                    self.add(UNNAMED.to_owned());
                }
                return;
            }
        }
    }

    /// Reads `flags | fields | key rule | [stop words] | [synonyms] | timeout | aliases`.
    fn note_redis_index(&mut self, name: &[u8], tokens: &mut Tokens<'_>, version: u16) -> Option<()> {
        let flags = tokens.integer()?;
        // The layout of fields changes with most versions, so this searches for their end.
        *tokens = (0..tokens.0.len()).find_map(|at| Tokens(&tokens.0[at..]).after_key_rule(version))?;
        if flags & HAS_STOP_WORDS != 0 {
            tokens.list()?;
        }
        if flags & HAS_SYNONYMS != 0 {
            self.add(describe("synonyms of", name));
            for _ in 0..tokens.integer()? {
                tokens.text()?;
                tokens.list()?;
            }
        }
        tokens.integer()?;
        for alias in tokens.list()? {
            self.add(describe("alias", alias));
        }
        Some(())
    }

    /// Reads one of the Protocol Buffers messages in the state of Valkey's module.
    pub(crate) fn note_valkey_message(&mut self, message: &[u8]) {
        if let Some(name) = valkey_index_name(message) {
            self.add(describe("index", name));
        }
    }
}

struct Tokens<'a>(&'a [Token]);

impl<'a> Tokens<'a> {
    fn integer(&mut self) -> Option<u64> {
        if let Token::Integer(number) = self.0.split_off_first()? { Some(*number) } else { None }
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let Token::Text(text) = self.0.split_off_first()? else { return None };
        Some(text.strip_suffix(b"\0").unwrap_or(text))
    }

    fn list(&mut self) -> Option<Vec<&'a [u8]>> {
        (0..self.integer()?).map(|_| self.text()).collect()
    }

    /// Skips `key type | prefixes | four optional texts | score | language | [INDEXALL]`.
    fn after_key_rule(mut self, version: u16) -> Option<Self> {
        self.text().filter(|text| matches!(*text, b"HASH" | b"JSON"))?;
        for _ in 0..5 {
            self.list()?;
        }
        self.0.split_off_first().filter(|token| **token == Token::Float)?;
        self.integer()?;
        if version >= INDEX_ALL_VERSION {
            self.integer()?;
        }
        Some(self)
    }
}

/// An index's message has the kind 1 in field 1, perhaps a count in field 2, and in field 3 a schema that begins with the name.
fn valkey_index_name(message: &[u8]) -> Option<&[u8]> {
    let rest = message.strip_prefix(b"\x08\x01")?;
    let rest = varint_after(0x10, rest).map_or(rest, |(_, rest)| rest);
    let (_, schema) = varint_after(0x1A, rest)?;
    let (len, name) = varint_after(0x0A, schema)?;
    name.get(..len)
}

/// The number behind that tag, and the bytes behind the number.
fn varint_after(tag: u8, bytes: &[u8]) -> Option<(usize, &[u8])> {
    let bytes = bytes.strip_prefix(&[tag])?;
    let (digits, rest) = bytes.split_at(bytes.iter().take(4).position(|&byte| byte < 0x80)? + 1);
    Some((digits.iter().rev().fold(0, |number, byte| number << 7 | usize::from(byte & 0x7F)), rest))
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::args::OwnedArgs;
    use proptest::prelude::*;

    use super::*;

    fn tokens(text: &str) -> Vec<Token> {
        let token = |word: &str| match word.parse() {
            Ok(number) => Token::Integer(number),
            Err(_) if word == "." => Token::Float,
            Err(_) => Token::Text(format!("{word}\0").into_bytes()),
        };
        text.split_whitespace().map(token).collect()
    }

    const WORD: &str = "HASH|JSON|[a-z]{1,3}";

    proptest! {
        #[test]
        fn every_index_of_redis_is_named_or_reported_as_missing(
            indexes in prop::collection::vec((WORD, WORD, any::<bool>()), 1..5),
            version in 18..28_u16,
            cut: prop::sample::Index,
        ) {
            let mut text = indexes.len().to_string();
            let mut expected = BTreeSet::new();
            let index_all = if version >= 24 { "0" } else { "" };
            for (name, word, has_sections) in &indexes {
                let (flags, sections) = if *has_sections { (0x108, "1 HASH 1 term 2 g h") } else { (0, "") };
                let fields = format!("2 {word} 0 1 0 0 0 . {word} 1 {word} 1 0 0 1 .");
                text = format!("{text} {name} {flags} {fields} HASH 1 {word} 1 f 0 0 0 . 0 {index_all} {sections} 9 1 {word}");
                expected.extend([format!("index '{name}'"), format!("alias '{word}'")]);
                expected.extend(has_sections.then(|| format!("synonyms of '{name}'")));
            }
            let all = tokens(&text);
            let mut found = ForeignSearch::default();
            found.note_redis_state(&all, version);
            prop_assert_eq!(&found.0, &expected);

            let mut found = ForeignSearch::default();
            found.note_redis_state(&all[..=cut.index(all.len())], version);
            prop_assert!(found.0.contains(UNNAMED) || expected.difference(&found.0).all(|lost| !lost.starts_with("index")));
        }

        #[test]
        fn any_input_is_read(
            text in "((HASH|a|0|0|1|264|18446744073709551615|\\.) ){0,40}",
            bytes in prop::collection::vec(prop::sample::select(vec![0x0A_u8, 0x10, 0x1A, 1, 0xFF]), 0..12),
            command in "_?(FT\\.)?(DROP|CREATE)?( i| DD){0,2}",
        ) {
            let mut found = ForeignSearch::default();
            found.note_redis_state(&tokens(&text), 24);
            found.note_valkey_message(&[&[8, 1], &bytes[..]].concat());
            found.note_command(OwnedArgs::from_iter(command.split(' ')).as_args());
        }
    }

    #[test]
    fn a_command_that_changes_keys_is_not_skipped() {
        for line in ["FT._DROPINDEXIFX i DD", "FT._DROPIFX i", "FT.SUGADD key word 1", "SET a b"] {
            assert!(
                !ForeignSearch::default().note_command(OwnedArgs::from_iter(line.split(' ')).as_args()),
                "{line}"
            );
        }
    }
}
