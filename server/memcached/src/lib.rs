//! Translates Memcached's text, meta and binary protocols to RESP, and the replies back. It does no IO.
//!
//! ```text
//! client ──> text, meta, binary ──> request ──> GET, MC.READ, MC.UPDATE, MC.WRITE, ...
//!                                      │ queue
//! client <── text, meta, binary <──  reply  <── RESP
//! ```
//!
//! Every request leaves an entry in the queue, also one that is silent or invalid, so replies keep their order.

/// The release of memcached whose protocol this follows. Clients choose features by it.
macro_rules! version {
    () => {
        "1.6.45"
    };
}

mod binary;
mod codec;
mod meta;
mod queue;
mod reply;
mod request;
mod stats;
#[cfg(test)]
mod tests;
mod text;
mod words;

pub use self::codec::{Codec, Progress};
pub use self::stats::{Counter, Host, StatsGroup};

/// The reply of `version`.
pub const VERSION: &str = version!();
