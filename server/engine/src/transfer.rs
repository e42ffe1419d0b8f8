//! Moves data into and out of the engine, and compares copies: for replication, migration and loading.

pub mod aof;
pub(crate) mod apply;
pub(crate) mod audit;
pub(crate) mod digest;
mod history;
pub(crate) mod load;
mod pace;
pub(crate) mod parcel;
pub(crate) mod piece;
mod staging;
pub(crate) mod walk;
