//! The released types that cannot grow, and the released functions that take them.
//!
//! Each function converts its arguments and calls the current code. `lib.rs` exports them at their released paths.

mod commands;
pub(crate) mod effects;
pub(crate) mod eviction;
