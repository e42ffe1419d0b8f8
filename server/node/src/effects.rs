//! Where the effects of writes go after the engine emits them.
//!
//! [`log`] keeps them as records for replicas and migrations. [`feed`] renders them as commands for Redis replicas.

pub(crate) mod feed;
pub(crate) mod log;
