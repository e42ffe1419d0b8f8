//! Operations that span several parts of a node: saving, importing, inspecting and shutting down.
//!
//! They know no protocol: commands, signals and timers all call the same functions.

pub(crate) mod append_log;
pub(crate) mod clock;
pub(crate) mod cluster_options;
pub(crate) mod failover;
pub(crate) mod file_edits;
pub(crate) mod import;
pub(crate) mod indexes;
pub(crate) mod inspect;
pub(crate) mod libraries;
pub(crate) mod maintenance;
pub(crate) mod proxy_only;
pub(crate) mod readiness;
pub(crate) mod reconnect;
pub(crate) mod replica_slots;
pub(crate) mod save;
pub(crate) mod sentinel;
pub(crate) mod shutdown;
pub(crate) mod standby;
