//! What only Nuthatch's own crates use. It may change in any release.

pub use crate::cache::{declared_flags, names_keyspace_command};
