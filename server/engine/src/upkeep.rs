//! Background work that frees memory, in bounded steps between commands.

pub(crate) mod accounting;
pub(crate) mod compaction;
pub(crate) mod compression;
pub(crate) mod defrag;
pub(crate) mod eviction;
pub(crate) mod expiry;
pub(crate) mod insight;
mod statistics;
