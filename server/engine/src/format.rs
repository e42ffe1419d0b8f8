//! Values, effects and function libraries as bytes. Nothing here locks or changes a slot.

pub(crate) mod foreign_search;
pub mod libraries;
pub(crate) mod rdb;
pub mod record;
