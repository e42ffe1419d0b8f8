//! Operations that span several parts of a node: saving, importing and shutting down.
//!
//! They know no protocol: commands, signals and timers all call the same functions.

pub(crate) mod append_log;
pub(crate) mod failover;
pub(crate) mod import;
pub(crate) mod save;
pub(crate) mod shutdown;
