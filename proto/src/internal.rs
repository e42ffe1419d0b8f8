//! What only Nuthatch's own crates use. It may change in any release.

/// The current command table.
pub mod command_table {
    pub use crate::commands::*;
}

/// Conversions from and to the released command types.
pub mod released_commands {
    pub use crate::compat::commands::convert::*;
}
