//! What only Nuthatch's own crates use. It may change in any release.

#[cfg(feature = "rpc")]
pub mod forwarding;
mod issuer;
pub mod item;
#[cfg(feature = "rpc")]
pub mod rpc;
mod slot_set;

#[cfg(feature = "rpc")]
pub use crate::generated::standby_messages;

pub use issuer::Issuer;
pub use slot_set::SlotSet;

/// The current command table.
pub mod command_table {
    pub use crate::commands::*;
}

/// Conversions from and to the released command types.
pub mod released_commands {
    pub use crate::compat::commands::convert::*;
}

#[doc(hidden)]
impl crate::resp::ReplyWriter<'_> {
    /// Changes the bound of [`Self::up_to`], and returns the former one.
    #[inline]
    pub fn replace_bound(&mut self, most: usize) -> usize {
        std::mem::replace(&mut self.most, most)
    }
}
