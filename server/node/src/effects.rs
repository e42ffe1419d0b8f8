//! Where the effects of writes go after the engine emits them.
//!
//! [`log`] keeps them as records for replicas and migrations. [`feed`] renders them as commands for Redis replicas.
//! [`disk`] makes the records durable.

pub(crate) mod disk;
pub(crate) mod feed;
pub(crate) mod log;
