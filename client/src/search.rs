//! Search indexes, with queries by text, tags, numbers and vectors.
//!
//! ```no_run
//! # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
//! use nuthatch_client::cmd;
//! use nuthatch_client::search::{Field, Index, Metric, Query, Vector};
//!
//! let index = Index::of_hashes("books")
//!     .prefix("book:")
//!     .field(Field::text("title"))
//!     .field(Field::tag("genre"))
//!     .field(Field::vector("embedding", 3, Metric::Cosine));
//! client.ft_create(&index).await?;
//!
//! let text = cmd::hset("book:1", [("title", "The Time Machine"), ("genre", "science fiction")]);
//! client.atomic((text, cmd::hset("book:1", [("embedding", Vector([0.1, 0.9, 0.2]))]))).await?;
//!
//! let query = Query::new("@genre:{$genre}")
//!     .param("genre", "science fiction")
//!     .nearest("embedding", 5, Vector([0.0, 1.0, 0.0]))
//!     .returning(["title"]);
//! for hit in client.ft_search("books", &query).await?.hits {
//!     println!("{:?} at {:?}", hit.fields.get::<String>("title")?, hit.distance);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! So that users' text cannot change the query, pass it through [`words`], or a single word or tag through [`Query::param`] or [`escape`].
//! In a cluster, any node answers for all shards. Queries use dialect 2.

mod index;
mod query;
mod results;

use std::time::Duration;

use bytes::Bytes;
use nuthatch_proto::resp::Frame;

pub use self::index::{Field, Index, Metric};
pub use self::query::{Aggregation, Order, Query, Reducer};
pub use self::results::{Fields, Hit, Hits};
use crate::{Args, Client, Command, Error, FromReply, ToArg};

/// Nuthatch's default `search-timeout`.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The numbers of a [vector field](Field::vector) in a hash or a query. A JSON document has an array instead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Vector<T = Vec<f32>>(pub T);

impl<T: AsRef<[f32]>> ToArg for Vector<T> {
    fn write(&self, args: &mut Args) {
        args.push(&Vec::from_iter(self.0.as_ref().iter().flat_map(|number| number.to_le_bytes())));
    }
}

impl FromReply for Vector {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        let bytes = Bytes::from_reply(reply)?;
        let (numbers, []) = bytes.as_chunks() else {
            return Err(Error::unexpected("a vector of 32-bit floats"));
        };
        Ok(Self(numbers.iter().copied().map(f32::from_le_bytes).collect()))
    }
}

/// Makes text one literal tag, word or field name in a query.
///
/// ```
/// assert_eq!(nuthatch_client::search::escape("a@b.c | *"), r"a\@b\.c\ \|\ \*");
/// ```
#[must_use]
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if !is_in_word(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// Makes text a condition that matches the documents with all its words. Text without a word matches none.
///
/// ```
/// use nuthatch_client::search::{Query, words};
///
/// assert_eq!(words("time-machine | *"), "(time machine)");
/// let query = Query::new(format!("@title:{} @year:[1890 1900]", words("time machine")));
/// ```
#[must_use]
pub fn words(text: &str) -> String {
    let words =
        Vec::from_iter(text.split(|character| !is_in_word(character)).filter(|word| !word.is_empty()));
    if words.is_empty() { "(-*)".to_owned() } else { format!("({})", words.join(" ")) }
}

/// As an index splits text.
fn is_in_word(character: char) -> bool {
    !character.is_ascii() || character.is_ascii_alphanumeric() || character == '_'
}

impl Client {
    /// Creates an index, which the servers then build in the background.
    ///
    /// # Errors
    /// The server refuses a name that is taken, and an invalid schema. See also [`Error`].
    pub async fn ft_create(&self, index: &Index) -> Result<(), Error> {
        self.run(Command::new(index.command())).await
    }

    /// Adds a field to an index, which rebuilds it.
    #[doc = call_errors!()]
    pub async fn ft_alter(&self, index: &str, field: &Field) -> Result<(), Error> {
        self.run(Command::new(Args::new("FT.ALTER").arg(index).args(["SCHEMA", "ADD"]).arg(field.words())))
            .await
    }

    /// Drops an index, and keeps its documents.
    #[doc = call_errors!()]
    pub async fn ft_drop_index(&self, index: &str) -> Result<(), Error> {
        self.run(Command::new(Args::new("FT.DROPINDEX").arg(index))).await
    }

    /// Creates an alias of an index, or moves it there.
    #[doc = call_errors!()]
    pub async fn ft_alias_update(&self, alias: &str, index: &str) -> Result<(), Error> {
        self.run(Command::new(Args::new("FT.ALIASUPDATE").args([alias, index]))).await
    }

    /// The names of the database's indexes.
    #[doc = call_errors!()]
    pub async fn ft_list(&self) -> Result<Vec<String>, Error> {
        self.run(Command::new(Args::new("FT._LIST"))).await
    }

    /// The documents that match. The query's [timeout](Query::timeout), or else 2 seconds, is added to the deadline.
    ///
    /// # Errors
    /// The server refuses an unknown index and a malformed query, and ends a query at its timeout. See also [`Error`].
    pub async fn ft_search(&self, index: &str, query: &Query) -> Result<Hits, Error> {
        let reply = self.query(query.command(index), query.filter.timeout).await?;
        results::hits(reply, query.with_scores)
    }

    /// The rows of an aggregation. The deadline is as for [`Self::ft_search`].
    ///
    /// # Errors
    /// As for [`Self::ft_search`].
    pub async fn ft_aggregate(&self, index: &str, aggregation: &Aggregation) -> Result<Vec<Fields>, Error> {
        results::rows(self.query(aggregation.command(index), aggregation.filter.timeout).await?)
    }

    async fn query(&self, command: Args, timeout: Option<Duration>) -> Result<Frame, Error> {
        let deadline = self.settings.deadline.saturating_add(timeout.unwrap_or(SERVER_TIMEOUT));
        self.with_deadline(deadline).run(Command::new(command)).await
    }
}
