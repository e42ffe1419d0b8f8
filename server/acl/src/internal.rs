//! What only Nuthatch's own crates use. It may change in any release.

pub use crate::commands::{commands_in, full_name};
pub use crate::denial::{denial_message, denied_object, explain_denial};
pub use crate::user::{check, check_in, ignored_rules, may_access_prefixes, may_read_keys_of};
