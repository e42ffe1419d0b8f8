//! Small types and helpers that know nothing of values or the store.

pub(crate) mod charge;
pub(crate) mod defrag_pass;
pub(crate) mod error;
pub(crate) mod json_dialect;
pub(crate) mod murmur;
pub mod notice;
pub(crate) mod padded;
pub(crate) mod prefetch;
pub(crate) mod rng;
pub(crate) mod size_class;
pub mod switch_point;
pub(crate) mod time_shift;
pub(crate) mod work;

/// One end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// Where LPUSH pushes.
    Left,
    /// Where RPUSH pushes.
    Right,
}
