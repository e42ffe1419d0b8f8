//! Data files: writing snapshots, loading them, and the status of saves.
//!
//! When to save is decided further up, in `ops`.

pub(crate) mod load;
pub(crate) mod permissions;
pub(crate) mod persistence;
pub(crate) mod pipe;
pub(crate) mod rdb_version;
pub(crate) mod redis_log;
pub(crate) mod rewrites;
pub(crate) mod snapshot;
pub(crate) mod stream_position;
