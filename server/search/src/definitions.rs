//! The definitions of all indexes and aliases, as files, logs and standby links carry them.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;
use std::sync::Arc;

use nuthatch_proto::resp::args::OwnedArgs;

use crate::error::{Error, Result, invalid};
use crate::schema::{self, NAME_MAX, Schema};

/// Each change stores all definitions again.
const COUNT_MAX: usize = 1024;
const BYTES_MAX: usize = 1 << 20;

/// The version of an alias's text. An index's is 1, which earlier releases read.
const ALIAS_VERSION: &str = "2";

/// Schemas and aliases by database and name.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct Definitions {
    indexes: BTreeMap<(usize, Vec<u8>), Arc<Schema>>,
    /// No alias has the name of an index.
    aliases: BTreeMap<(usize, Vec<u8>), Alias>,
}

#[derive(Debug, Clone, PartialEq)]
struct Alias {
    index: Vec<u8>,
    encoded: String,
}

impl Alias {
    fn new(name: &[u8], index: &[u8]) -> Result<Self> {
        let encoded = schema::encode(ALIAS_VERSION, OwnedArgs::from_iter([name, b"ALIAS", index]).as_args())?;
        Ok(Self { index: index.to_vec(), encoded })
    }
}

fn damaged() -> Error {
    Error::Invalid("An index definition is damaged".to_owned())
}

impl Definitions {
    /// Adds a definition, unless its name is taken or a limit is reached.
    pub(crate) fn create(&mut self, db: usize, schema: Arc<Schema>) -> Result<()> {
        if self.resolve(db, schema.name()).is_some() {
            return Err(Error::IndexExists);
        }
        self.replace(db, schema)
    }

    /// [`Self::insert`], unless a limit is reached.
    pub(crate) fn replace(&mut self, db: usize, schema: Arc<Schema>) -> Result<()> {
        self.check_capacity(db, schema.name(), schema.encode())?;
        self.insert(db, schema);
        Ok(())
    }

    /// Checks the limits for a text that takes the place of whatever has that name.
    fn check_capacity(&self, db: usize, name: &[u8], text: &str) -> Result<()> {
        let old_alias = self.aliases.get(&(db, name.to_vec())).map(|alias| &*alias.encoded);
        let old = self.get(db, name).map(|schema| schema.encode()).or(old_alias);
        let bytes: usize = self.texts().map(|(_, other)| other.len()).sum();
        check_limits(self.count() + usize::from(old.is_none()), bytes + text.len() - old.map_or(0, str::len))
    }

    fn count(&self) -> usize {
        self.indexes.len() + self.aliases.len()
    }

    /// Adds a definition that has been accepted before, in place of one of that name.
    pub fn insert(&mut self, db: usize, schema: Arc<Schema>) {
        let key = (db, schema.name().to_vec());
        self.aliases.remove(&key);
        self.indexes.insert(key, schema);
    }

    /// Adds all of `other`, in place of those of the same names.
    pub fn merge(&mut self, other: Self) {
        self.indexes.retain(|key, _| !other.aliases.contains_key(key));
        self.aliases.retain(|key, _| !other.indexes.contains_key(key));
        self.indexes.extend(other.indexes);
        self.aliases.extend(other.aliases);
        self.remove_dangling_aliases();
    }

    /// Removes a definition, which must exist, and its aliases.
    pub fn remove(&mut self, db: usize, name: &[u8]) -> Result<()> {
        self.indexes.remove(&(db, name.to_vec())).ok_or(Error::UnknownIndex)?;
        self.remove_dangling_aliases();
        Ok(())
    }

    /// Removes the definitions of these databases.
    pub fn clear(&mut self, databases: Range<usize>) {
        self.indexes.retain(|(db, _), _| !databases.contains(db));
        self.remove_dangling_aliases();
    }

    /// The definition of that name.
    pub fn get(&self, db: usize, name: &[u8]) -> Option<&Arc<Schema>> {
        self.indexes.get(&(db, name.to_vec()))
    }

    /// Ascending by database and name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (usize, &Arc<Schema>)> {
        self.indexes.iter().map(|((db, _), schema)| (*db, schema))
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// A line for each index: its database, and [`Schema::encode`]. Then a line for each alias.
    pub fn encode(&self) -> String {
        let mut lines = String::new();
        for (db, text) in self.texts() {
            let _ = writeln!(lines, "{db} {text}");
        }
        lines
    }

    /// The inverse of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut definitions = Self::default();
        for (before, line) in str::from_utf8(bytes).map_err(|_| damaged())?.lines().enumerate() {
            let (db, text) = line.split_once(' ').ok_or_else(damaged)?;
            definitions.insert_text(db.parse().map_err(|_| damaged())?, text)?;
            if definitions.count() == before {
                return Err(Error::IndexExists);
            }
            check_limits(before + 1, definitions.texts().map(|(_, text)| text.len()).sum())?;
        }
        definitions.remove_dangling_aliases();
        Ok(definitions)
    }
}

impl Definitions {
    /// The index that has this name or alias.
    pub fn resolve(&self, db: usize, name: &[u8]) -> Option<&Arc<Schema>> {
        if name.len() > NAME_MAX {
            return None;
        }
        self.get(db, self.alias_target(db, name).unwrap_or(name))
    }

    pub(crate) fn alias_target(&self, db: usize, name: &[u8]) -> Option<&[u8]> {
        self.aliases.get(&(db, name.to_vec())).map(|alias| &alias.index[..])
    }

    /// The database, name and index of each alias.
    pub fn aliases(&self) -> impl Iterator<Item = (usize, &[u8], &[u8])> {
        self.aliases.iter().map(|((db, name), alias)| (*db, &name[..], &alias.index[..]))
    }

    pub(crate) fn set_alias(&mut self, db: usize, name: &[u8], index: &[u8]) -> Result<()> {
        self.get(db, index).ok_or(Error::UnknownIndex)?;
        if self.get(db, name).is_some() {
            return invalid("An alias cannot have the name of an index");
        }
        let alias = Alias::new(name, index)?;
        self.check_capacity(db, name, &alias.encoded)?;
        self.aliases.insert((db, name.to_vec()), alias);
        Ok(())
    }

    pub(crate) fn remove_alias(&mut self, db: usize, name: &[u8]) -> Result<()> {
        self.aliases.remove(&(db, name.to_vec())).map(drop).ok_or(Error::UnknownAlias)
    }

    /// Removes the aliases whose index is gone.
    pub fn remove_dangling_aliases(&mut self) {
        self.aliases.retain(|(db, _), alias| self.indexes.contains_key(&(*db, alias.index.clone())));
    }

    /// The database and stored text of each index, and then of each alias. A text's second word is the encoded name.
    pub fn texts(&self) -> impl DoubleEndedIterator<Item = (usize, &str)> {
        let indexes = self.indexes.iter().map(|((db, _), schema)| (*db, schema.encode()));
        indexes.chain(self.aliases.iter().map(|((db, _), alias)| (*db, &*alias.encoded)))
    }

    /// Adds one of [`Self::texts`]. An alias may come before its index.
    pub fn insert_text(&mut self, db: usize, text: &str) -> Result<()> {
        if text.split(' ').next() != Some(ALIAS_VERSION) {
            self.insert(db, Schema::decode(text)?.into());
            return Ok(());
        }
        let words = schema::decode(ALIAS_VERSION, text)?;
        let [name, b"ALIAS", index] = Vec::from_iter(words.as_args().iter())[..] else {
            return Err(damaged());
        };
        self.aliases.insert((db, name.to_vec()), Alias::new(name, index)?);
        self.indexes.remove(&(db, name.to_vec()));
        Ok(())
    }
}

fn check_limits(count: usize, bytes: usize) -> Result<()> {
    if count > COUNT_MAX || bytes > BYTES_MAX {
        return invalid(format!(
            "The limit is {COUNT_MAX} indexes with {BYTES_MAX} bytes of definitions, including aliases"
        ));
    }
    Ok(())
}
