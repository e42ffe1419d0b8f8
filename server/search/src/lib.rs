//! Indexes over hashes and JSON documents, and the queries of the `FT.*` commands.
//!
//! An [`Index`] is derived from the keys, and is never stored or sent. The engine *marks* the keys that change, and a *refresh*
//! reads them again through a [`Store`]. A query refreshes first, so it sees every earlier write.
//!
//! Long work is divided into steps, which end with a [`Halt`] when the [`Timer`] says so. Each shard runs a [`Scan`], and one
//! node [merges](Merge) their [`Hits`].

mod cursors;
mod definitions;
mod document;
#[expect(missing_docs, reason = "many names need no comment")]
mod edit;
mod error;
mod expression;
mod group;
mod hits;
mod index;
mod info;
mod marks;
mod matcher;
mod merge;
mod part;
mod pipeline;
mod prefixes;
mod query;
mod quota;
mod request;
#[expect(missing_docs, reason = "many names need no comment")]
mod round;
mod scan;
mod schema;
mod score;
mod selection;
mod shape;
mod sweep;
mod text;
mod timer;
mod value;
mod vector;
mod words;

pub use cursors::{Cursors, Owner};
pub use definitions::Definitions;
pub use document::{Document, Growth, Item, NEVER, Store, Visit};
pub use edit::Edit;
pub use error::Error;
pub use hits::Hits;
pub use index::{Extent, Index};
pub use info::{Summary, Survey};
pub use marks::Change;
pub use merge::{Answer, Merge};
pub use pipeline::Table;
pub use prefixes::Prefixes;
pub use request::{Limits, Request};
pub use round::Round;
pub use scan::Scan;
pub use schema::{KeyType, Schema};
pub use sweep::Sweep;
pub use timer::{Halt, Timer};
