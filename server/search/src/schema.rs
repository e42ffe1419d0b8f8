//! An index's definition: the arguments of `FT.CREATE`.

use std::time::Duration;

use bitflags::bitflags;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;

use crate::error::{Error, Result, invalid, quote};
use crate::text::{self, Stopwords};
use crate::vector::VectorField;
use crate::words::{Words, check_language, keyword, parse, unexpected};

/// The version of [`Schema::encode`].
const VERSION: &str = "1";
pub(crate) const ENCODED_MAX: usize = 64 * 1024;
pub(crate) const NAME_MAX: usize = 256;
pub(crate) const FIELDS_MAX: usize = 1024;

/// The type of the keys that an index covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the type of its name")]
pub enum KeyType {
    Hash,
    Json,
}

bitflags! {
    /// A field's options, under their names in `FT.CREATE` and in the order of `FT.INFO`.
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct Options: u8 {
        const CASESENSITIVE = 1;
        const SORTABLE = 1 << 1;
        const UNF = 1 << 2;
        const NOSTEM = 1 << 3;
        const NOINDEX = 1 << 4;
        const WITHSUFFIXTRIE = 1 << 5;
        const INDEXEMPTY = 1 << 6;
        const INDEXMISSING = 1 << 7;
    }
}

#[derive(Debug)]
pub(crate) enum Kind {
    Text { weight: f64 },
    Tag { separator: Option<u8> },
    Numeric,
    Geo,
    Vector(VectorField),
}

#[derive(Debug)]
pub(crate) struct Field {
    /// The hash field, or the JSON path.
    pub(crate) identifier: Vec<u8>,
    /// What queries call it.
    pub(crate) name: Vec<u8>,
    pub(crate) kind: Kind,
    pub(crate) options: Options,
}

/// A valid definition. Two are equal if their arguments were.
#[derive(Debug)]
pub struct Schema {
    encoded: String,
    name: Vec<u8>,
    key_type: KeyType,
    prefixes: Vec<Vec<u8>>,
    /// The positions of the option `SKIPINITIALSCAN` among the arguments.
    skip_options: Vec<usize>,
    idle_timeout: Option<Duration>,
    pub(crate) score: f64,
    pub(crate) stopwords: Stopwords,
    pub(crate) fields: Vec<Field>,
}

impl PartialEq for Schema {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Schema {
    /// Parses what follows `FT.CREATE`.
    pub fn parse(args: Args<'_>) -> Result<Self> {
        let mut words = Words(args);
        let name = words.value("FT.CREATE")?.to_vec();
        if name.len() > NAME_MAX {
            return invalid(format!("An index name is limited to {NAME_MAX} bytes"));
        }
        let mut schema = Self {
            encoded: encode(VERSION, args)?,
            name,
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            skip_options: Vec::new(),
            idle_timeout: None,
            score: 1.0,
            stopwords: Stopwords::English,
            fields: Vec::new(),
        };
        while !words.accept("SCHEMA") {
            let Some(option) = words.keyword() else { return invalid("No schema found") };
            if option == "SKIPINITIALSCAN" {
                schema.skip_options.push(args.len() - words.0.len() - 1);
            } else {
                schema.parse_option(&option, &mut words)?;
            }
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        while let Some(identifier) = words.next() {
            let field = Field::parse(identifier, schema.key_type, &mut words)?;
            if schema.field(&field.name).is_some() {
                return invalid(format!("Duplicate field in schema: {}", quote(&field.name)));
            }
            schema.fields.push(field);
        }
        if !(1..=FIELDS_MAX).contains(&schema.fields.len()) {
            return invalid(format!("A schema needs 1 to {FIELDS_MAX} fields"));
        }
        Ok(schema)
    }

    fn parse_option(&mut self, option: &str, words: &mut Words<'_>) -> Result<()> {
        match option {
            "ON" if words.accept("HASH") => self.key_type = KeyType::Hash,
            "ON" if words.accept("JSON") => self.key_type = KeyType::Json,
            "ON" => return invalid("ON needs HASH or JSON"),
            "PREFIX" => self.prefixes.extend(words.list(option)?.map(Vec::from)),
            "SCORE" => {
                self.score = words.number(option)?;
                if !(0.0..=1.0).contains(&self.score) {
                    return invalid("SCORE must be between 0 and 1");
                }
            }
            "STOPWORDS" => {
                let mut list: Vec<_> = words.list(option)?.map(text::lowercase).collect();
                list.sort_unstable();
                self.stopwords = Stopwords::Custom(list);
            }
            "LANGUAGE" => check_language(words.value(option)?)?,
            "TEMPORARY" => match words.number(option)? {
                0 => return invalid("TEMPORARY needs at least 1 second"),
                seconds => self.idle_timeout = Some(Duration::from_secs(seconds)),
            },
            // These save memory or time in Redis.
            "NOOFFSETS" | "NOHL" | "NOFIELDS" | "NOFREQS" | "MAXTEXTFIELDS" => {}
            _ => {
                let left_out = ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD", "INDEXALL"];
                return Err(unexpected(option, &left_out));
            }
        }
        Ok(())
    }

    /// One line of printable ASCII: a version, and the percent-encoded arguments.
    pub fn encode(&self) -> &str {
        &self.encoded
    }

    /// The inverse of [`Self::encode`].
    pub fn decode(text: &str) -> Result<Self> {
        Self::parse(decode(VERSION, text)?.as_args())
    }

    /// What followed `FT.CREATE`.
    pub(crate) fn arguments(&self) -> OwnedArgs {
        decode(VERSION, &self.encoded).unwrap_or_default()
    }

    /// `TEMPORARY`: the index and its documents are deleted when it was not used for so long.
    pub fn idle_timeout(&self) -> Option<Duration> {
        self.idle_timeout
    }

    /// Whether it has `SKIPINITIALSCAN`. Every node still derives the index from all its keys.
    pub fn skips_initial_scan(&self) -> bool {
        !self.skip_options.is_empty()
    }

    /// [`Self::arguments`] without `SKIPINITIALSCAN`.
    pub fn client_arguments(&self) -> OwnedArgs {
        let arguments = self.arguments();
        let numbered = arguments.as_args().iter().enumerate();
        numbered
            .filter(|(at, _)| self.skip_options.binary_search(at).is_err())
            .map(|(_, word)| word)
            .collect()
    }

    fn parse_fields(&self, fields: Args<'_>) -> Result<Vec<Field>> {
        let mut words = Words(fields);
        let mut parsed = Vec::new();
        while let Some(identifier) = words.next() {
            parsed.push(Field::parse(identifier, self.key_type, &mut words)?);
        }
        Ok(parsed)
    }

    /// Whether it has a field of each of these names.
    pub(crate) fn has_fields(&self, fields: Args<'_>) -> bool {
        self.parse_fields(fields).is_ok_and(|all| all.iter().all(|field| self.field(&field.name).is_some()))
    }

    /// The definition after `FT.ALTER`: the same arguments, followed by those of the new fields.
    pub(crate) fn with_fields(&self, fields: Args<'_>) -> Result<Self> {
        let added = self.parse_fields(fields)?;
        let arguments = OwnedArgs::from_iter(self.arguments().as_args().iter().chain(fields.iter()));
        let altered = Self::parse(arguments.as_args())?;
        let expected = self.fields.iter().chain(&added).map(|field| (&field.identifier, &field.name));
        if expected.ne(altered.fields.iter().map(|field| (&field.identifier, &field.name))) {
            return invalid("A field's name would be read as an option of the field before it");
        }
        Ok(altered)
    }

    /// The inverse of [`Self::with_fields`].
    pub(crate) fn fields_added_to(&self, old: &Self) -> Option<OwnedArgs> {
        let fields = decode("", self.encoded.strip_prefix(&old.encoded)?).ok()?;
        old.with_fields(fields.as_args()).is_ok().then_some(fields)
    }

    /// The index's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The type of its keys.
    pub fn key_type(&self) -> KeyType {
        self.key_type
    }

    /// At least one. The empty prefix stands for all keys.
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.prefixes
    }

    /// Whether the key has one of the prefixes.
    #[inline]
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The hash fields or JSON paths that it reads.
    pub fn identifiers(&self) -> impl Iterator<Item = &[u8]> {
        self.fields.iter().map(|field| &field.identifier[..])
    }

    pub(crate) fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }
}

impl Field {
    fn parse(identifier: &[u8], key_type: KeyType, words: &mut Words<'_>) -> Result<Self> {
        let name = if words.accept("AS") { words.value("AS")? } else { identifier };
        let of_tags = Options::CASESENSITIVE | Options::WITHSUFFIXTRIE | Options::INDEXEMPTY;
        let of_text = Options::NOSTEM | Options::WITHSUFFIXTRIE | Options::INDEXEMPTY;
        let (mut kind, specific) = match words.keyword().as_deref() {
            Some("TEXT") => (Kind::Text { weight: 1.0 }, of_text),
            Some("TAG") => (Kind::Tag { separator: (key_type == KeyType::Hash).then_some(b',') }, of_tags),
            Some("NUMERIC") => (Kind::Numeric, Options::empty()),
            Some("GEO") => (Kind::Geo, Options::empty()),
            Some("VECTOR") => (Kind::Vector(VectorField::parse(words)?), Options::empty()),
            Some("GEOSHAPE") => return Err(Error::Unsupported("GEOSHAPE".to_owned())),
            Some(_) | None => return invalid(format!("Invalid field type for field {}", quote(name))),
        };
        let allowed = specific | Options::SORTABLE | Options::UNF | Options::NOINDEX | Options::INDEXMISSING;
        let mut options = Options::empty();
        loop {
            let mut rest = *words;
            let option = rest.keyword().unwrap_or_default();
            // A field may have the name of an option.
            if rest.0.get(0).is_some_and(is_type) && !rest.0.get(1).is_some_and(is_type) {
                break;
            }
            match (option.as_str(), &mut kind) {
                ("WEIGHT", Kind::Text { weight }) => {
                    *weight = rest.number("WEIGHT")?;
                    if !(weight.is_finite() && *weight >= 0.0) {
                        return invalid("WEIGHT must not be negative");
                    }
                }
                ("SEPARATOR", Kind::Tag { separator }) => {
                    let &[byte] = rest.value("SEPARATOR")? else {
                        return invalid("A tag separator must be a single character");
                    };
                    *separator = Some(byte);
                }
                ("PHONETIC", Kind::Text { .. }) => return Err(Error::Unsupported(option)),
                _ => match Options::from_name(&option).filter(|&option| allowed.contains(option)) {
                    Some(option) => options |= option,
                    None => break,
                },
            }
            *words = rest;
        }
        Ok(Self { identifier: identifier.to_vec(), name: name.to_vec(), kind, options })
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self.kind {
            Kind::Text { .. } => "TEXT",
            Kind::Tag { .. } => "TAG",
            Kind::Numeric => "NUMERIC",
            Kind::Geo => "GEO",
            Kind::Vector(_) => "VECTOR",
        }
    }

    /// What a term of this field counts for in scores.
    pub(crate) fn weight(&self) -> f64 {
        if let Kind::Text { weight } = self.kind { weight } else { 0.0 }
    }
}

/// Whether the word follows a field's identifier.
fn is_type(word: &[u8]) -> bool {
    matches!(keyword(word).as_str(), "AS" | "TEXT" | "TAG" | "NUMERIC" | "GEO" | "VECTOR")
}

pub(crate) fn encode(version: &str, args: Args<'_>) -> Result<String> {
    let mut text = version.to_owned();
    for word in args.iter() {
        text.push(' ');
        for &byte in word.iter().take(ENCODED_MAX) {
            if byte.is_ascii_graphic() && byte != b'%' {
                text.push(byte.into());
            } else {
                text.push_str(&format!("%{byte:02X}"));
            }
        }
        if text.len() > ENCODED_MAX {
            return invalid(format!("A definition is limited to {ENCODED_MAX} bytes"));
        }
    }
    Ok(text)
}

pub(crate) fn decode(version: &str, text: &str) -> Result<OwnedArgs> {
    let mut words = text.split(' ');
    if words.next() != Some(version) || text.len() > ENCODED_MAX {
        let version = text.split(' ').next().and_then(|word| parse::<u32>(word.as_bytes()));
        return invalid(format!("Cannot read an index definition of version {}", version.unwrap_or(0)));
    }
    let mut args = OwnedArgs::default();
    for word in words {
        let mut pieces = word.split('%');
        let mut bytes = Vec::from(pieces.next().unwrap_or_default());
        for piece in pieces {
            let Some(byte) = piece.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok()) else {
                return invalid("An index definition is damaged");
            };
            bytes.push(byte);
            bytes.extend_from_slice(&piece.as_bytes()[2..]);
        }
        args.push(&bytes);
    }
    Ok(args)
}
