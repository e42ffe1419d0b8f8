//! Released types that cannot grow, and the released functions that take them.
//!
//! They convert and call the current code, and are re-exported at their released paths. The server uses none of them.

pub(crate) mod messages;
