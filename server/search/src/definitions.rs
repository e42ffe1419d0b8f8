//! The definitions of all indexes, as files, logs and standby links carry them.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;
use std::sync::Arc;

use crate::error::{Error, Result, invalid};
use crate::schema::Schema;

/// Each write to a hash or a JSON document is compared with the prefixes of its database's indexes.
const COUNT_MAX: usize = 1024;
const BYTES_MAX: usize = 1 << 20;

/// Schemas by database and name.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct Definitions(BTreeMap<(usize, Vec<u8>), Arc<Schema>>);

impl Definitions {
    /// Adds a definition, unless its name is taken or a limit is reached.
    pub fn create(&mut self, db: usize, schema: Arc<Schema>) -> Result<()> {
        if self.get(db, schema.name()).is_some() {
            return Err(Error::IndexExists);
        }
        let bytes: usize = self.iter().map(|(_, other)| other.encode().len()).sum();
        if self.0.len() >= COUNT_MAX || bytes + schema.encode().len() > BYTES_MAX {
            return invalid(format!(
                "The limit is {COUNT_MAX} indexes with {BYTES_MAX} bytes of definitions"
            ));
        }
        self.insert(db, schema);
        Ok(())
    }

    /// Adds a definition that has been accepted before, in place of one of that name.
    pub fn insert(&mut self, db: usize, schema: Arc<Schema>) {
        self.0.insert((db, schema.name().to_vec()), schema);
    }

    /// Adds all of `other`, in place of those of the same names.
    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Removes a definition, which must exist.
    pub fn remove(&mut self, db: usize, name: &[u8]) -> Result<()> {
        self.0.remove(&(db, name.to_vec())).map(drop).ok_or(Error::UnknownIndex)
    }

    /// Removes the definitions of these databases.
    pub fn clear(&mut self, databases: Range<usize>) {
        self.0.retain(|(db, _), _| !databases.contains(db));
    }

    /// The definition of that name.
    pub fn get(&self, db: usize, name: &[u8]) -> Option<&Arc<Schema>> {
        self.0.get(&(db, name.to_vec()))
    }

    /// Ascending by database and name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (usize, &Arc<Schema>)> {
        self.0.iter().map(|((db, _), schema)| (*db, schema))
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A line for each index: its database, and [`Schema::encode`].
    pub fn encode(&self) -> String {
        let mut text = String::new();
        for (db, schema) in self.iter() {
            let _ = writeln!(text, "{db} {}", schema.encode());
        }
        text
    }

    /// The inverse of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let damaged = || Error::Invalid("An index definition is damaged".to_owned());
        let mut definitions = Self::default();
        for line in str::from_utf8(bytes).map_err(|_| damaged())?.lines() {
            let (db, text) = line.split_once(' ').ok_or_else(damaged)?;
            definitions.create(db.parse().map_err(|_| damaged())?, Schema::decode(text)?.into())?;
        }
        Ok(definitions)
    }
}
