//! The definition of an index.

use crate::Args;

/// What [`Client::ft_create`](crate::Client::ft_create) creates.
#[derive(Debug, Clone)]
#[must_use]
pub struct Index {
    name: String,
    kind: &'static str,
    prefixes: Vec<String>,
    fields: Vec<Field>,
}

impl Index {
    /// An index of hashes.
    pub fn of_hashes(name: impl Into<String>) -> Self {
        Self { name: name.into(), kind: "HASH", prefixes: Vec::new(), fields: Vec::new() }
    }

    /// An index of JSON documents. Its fields are paths, and need an [alias](Field::alias).
    pub fn of_json(name: impl Into<String>) -> Self {
        Self { kind: "JSON", ..Self::of_hashes(name) }
    }

    /// Covers the keys that start with `prefix`. Without any prefix, the index covers all keys.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefixes.push(prefix.into());
        self
    }

    /// Adds a field.
    pub fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    pub(super) fn command(&self) -> Args {
        let mut args = Args::new("FT.CREATE").args([&self.name, "ON", self.kind]);
        if !self.prefixes.is_empty() {
            args = args.arg("PREFIX").arg(self.prefixes.len()).args(&self.prefixes);
        }
        args.arg("SCHEMA").args(self.fields.iter().map(Field::words))
    }
}

/// How far two vectors are apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Metric {
    /// 1 minus the cosine of their angle.
    Cosine,
    /// 1 minus their inner product.
    InnerProduct,
    /// The square of their Euclidean distance.
    L2,
}

/// A field of an index. The server refuses an option that does not suit its type.
#[derive(Debug, Clone)]
#[must_use]
pub struct Field {
    name: String,
    alias: Option<String>,
    /// The type and its options.
    definition: Args,
    is_sortable: bool,
}

impl Field {
    fn new(name: impl Into<String>, definition: Args) -> Self {
        Self { name: name.into(), alias: None, definition, is_sortable: false }
    }

    /// Words, which match by their stems.
    pub fn text(name: impl Into<String>) -> Self {
        Self::new(name, Args::new("TEXT"))
    }

    /// Whole strings. In a hash, commas separate them.
    pub fn tag(name: impl Into<String>) -> Self {
        Self::new(name, Args::new("TAG"))
    }

    /// A number.
    pub fn numeric(name: impl Into<String>) -> Self {
        Self::new(name, Args::new("NUMERIC"))
    }

    /// A place, as `longitude,latitude`.
    pub fn geo(name: impl Into<String>) -> Self {
        Self::new(name, Args::new("GEO"))
    }

    /// A [`Vector`](super::Vector) of 32-bit floats, which queries search exactly.
    pub fn vector(name: impl Into<String>, dimensions: usize, metric: Metric) -> Self {
        let metric = match metric {
            Metric::Cosine => "COSINE",
            Metric::InnerProduct => "IP",
            Metric::L2 => "L2",
        };
        Self::new(
            name,
            Args::new("VECTOR FLAT 6 TYPE FLOAT32 DIM").arg(dimensions).args(["DISTANCE_METRIC", metric]),
        )
    }

    /// The field's name in queries.
    pub fn alias(self, alias: impl Into<String>) -> Self {
        Self { alias: Some(alias.into()), ..self }
    }

    /// Makes sorting by this field ignore case. Redis also sorts faster by it.
    pub fn sortable(self) -> Self {
        Self { is_sortable: true, ..self }
    }

    /// How much a word of this text field counts for the score; 1 by default.
    pub fn weight(self, weight: f64) -> Self {
        Self { definition: self.definition.arg("WEIGHT").arg(weight), ..self }
    }

    /// Matches only the exact words of this text field.
    pub fn no_stem(self) -> Self {
        Self { definition: self.definition.arg("NOSTEM"), ..self }
    }

    /// What separates the tags of this field.
    pub fn separator(self, separator: char) -> Self {
        Self { definition: self.definition.arg("SEPARATOR").arg(separator.to_string()), ..self }
    }

    /// Matches the tags of this field with their case.
    pub fn case_sensitive(self) -> Self {
        Self { definition: self.definition.arg("CASESENSITIVE"), ..self }
    }

    /// Lets `ismissing(@field)` find the documents without this field.
    pub fn index_missing(self) -> Self {
        Self { definition: self.definition.arg("INDEXMISSING"), ..self }
    }

    pub(super) fn words(&self) -> Args {
        let mut args = Args::default().arg(&self.name);
        if let Some(alias) = &self.alias {
            args = args.args(["AS", alias]);
        }
        args.arg(&self.definition).args(self.is_sortable.then_some("SORTABLE"))
    }
}
