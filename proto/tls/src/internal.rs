//! Items that only Nuthatch's own crates use. They may change in any release.

pub use crate::diagnose::unusable_authorities;
