//! Released types that cannot grow, and the released functions that take them.
//!
//! They convert and call the current code, and are re-exported at their released paths. The server uses none of them.

mod change;
pub(crate) mod messages;
pub(crate) mod planning;
pub(crate) mod topology;
