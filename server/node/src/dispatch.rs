//! The data path: bytes to requests, requests to replies.
//!
//! A [`Batch`] is what one read brought. Time, configuration and topology are read once for it. [`request`] describes the phases
//! that each of its commands goes through.
//!
//! A module uses only its own group and the groups listed before it. The tidy test has the order within each group.

// A thread's state.
mod asked;
pub(crate) mod gather;
pub(crate) mod intake;
mod job;
pub(crate) mod ledger;
mod meter;
mod refusal;
mod runner;
mod scheduler;
pub(crate) mod shedding;
mod status;
pub(crate) mod thread;
mod window;

// What the phases share.
mod command;
mod env;
mod eviction;
mod receipt;
mod reply;
mod track;
mod wait;

// The phases around execution. They cannot see `Batch`.
pub(crate) mod account;
mod admit;
mod authorize;
pub(crate) mod forward;
mod reject;
mod resolve;
mod route;

// Work between batches.
mod deferred;
pub(crate) mod expiry;
pub(crate) mod memory;
mod migrate;
mod nested;

// Running one command.
mod batch;
mod block;
mod execute;
mod flush_items;
mod keys;
mod request;
mod script;
pub(crate) mod search;
mod transaction;

// Running a batch.
pub(crate) mod applied;
mod large;
mod pipeline;
pub(crate) mod resume;
#[cfg(test)]
mod tests;

pub(crate) use self::admit::freshness;
pub(crate) use self::admit::memory::copies_of;
pub(crate) use self::batch::Batch;
pub(crate) use self::deferred::Deferred;
pub(crate) use self::migrate::migrate;
pub(crate) use self::pipeline::Turn;
pub(crate) use self::resolve::TOO_LARGE;
pub(crate) use self::wait::wait_for_scripts;
pub(crate) use self::window::Window;
