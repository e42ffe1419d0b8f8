//! A client's KEYS command between two of its steps.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_engine::internal::KeysProgress;

use crate::sys::memory::Exempt;

#[derive(Debug, Default)]
pub(crate) struct Keys {
    pub(crate) progress: KeysProgress,
    /// The reply so far, without its header.
    pub(crate) reply: Vec<u8>,
    /// Keeps `maxmemory` from evicting for that.
    pub(crate) exempt: Exempt,
    /// Its right to build a long reply.
    pub(crate) permit: Option<Arc<()>>,
    /// The time of its earlier steps.
    pub(crate) spent: Duration,
}
