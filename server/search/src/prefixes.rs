//! Finds the indexes that cover a key, in a time that hardly depends on how many others there are.

use crate::schema::Schema;

/// The prefixes of several schemas, sorted by database and text.
#[derive(Default)]
pub struct Prefixes(Vec<Prefix>);

struct Prefix {
    db: usize,
    text: Box<[u8]>,
    /// The position of its schema among those given.
    schema: usize,
    /// The nearest earlier entry that is a prefix of this one.
    parent: Option<usize>,
}

impl Prefix {
    fn covers(&self, db: usize, key: &[u8]) -> bool {
        self.db == db && key.starts_with(&self.text)
    }
}

impl Prefixes {
    /// Takes each schema with its database.
    pub fn new<'a>(schemas: impl Iterator<Item = (usize, &'a Schema)>) -> Self {
        let mut sorted = Vec::new();
        for (position, (db, schema)) in schemas.enumerate() {
            let mut own = Vec::from_iter(schema.prefixes());
            own.sort_unstable();
            // A key must find a schema only once.
            own.dedup_by(|longer, shorter| longer.starts_with(shorter));
            sorted.extend(own.into_iter().map(|text| (db, text, position)));
        }
        sorted.sort_unstable();
        let mut all = Self(Vec::with_capacity(sorted.len()));
        for (db, text, schema) in sorted {
            let parent = all.longest_before(all.0.len(), db, text);
            all.0.push(Prefix { db, text: text[..].into(), schema, parent });
        }
        all
    }

    /// The positions of the schemas that cover the key.
    #[inline]
    pub fn covering(&self, db: usize, key: &[u8]) -> impl Iterator<Item = usize> {
        let end = self.0.partition_point(|prefix| (prefix.db, &*prefix.text) <= (db, key));
        std::iter::successors(self.longest_before(end, db, key), |&at| self.0[at].parent)
            .map(|at| self.0[at].schema)
    }

    /// Every prefix of a key is also a prefix of the last entry that sorts before the key.
    fn longest_before(&self, end: usize, db: usize, key: &[u8]) -> Option<usize> {
        let mut candidates = std::iter::successors(end.checked_sub(1), |&at| self.0[at].parent);
        candidates.find(|&at| self.0[at].covers(db, key))
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::args::OwnedArgs;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_finds_what_a_comparison_with_each_schema_finds(
            indexes in prop::collection::vec((0..2_usize, ["[ab]{0,3}", "[ab]{1,3}"]), 0..12),
            db in 0..2_usize,
            key in "[abc]{0,5}",
        ) {
            let schema = |[one, two]: &[String; 2]| {
                let words = OwnedArgs::from_iter(["i", "PREFIX", "2", one, two, "SCHEMA", "f", "TAG"]);
                Schema::parse(words.as_args()).unwrap()
            };
            let schemas = Vec::from_iter(indexes.iter().map(|(db, prefixes)| (*db, schema(prefixes))));
            let prefixes = Prefixes::new(schemas.iter().map(|(db, schema)| (*db, schema)));
            let mut found = Vec::from_iter(prefixes.covering(db, key.as_bytes()));
            found.sort_unstable();
            let expected = (0..schemas.len()).filter(|&at| schemas[at].0 == db && schemas[at].1.covers(key.as_bytes()));
            prop_assert_eq!(found, Vec::from_iter(expected));
        }
    }
}
