//! The memory that a request may hold.

use crate::error::{Error, Result};
use crate::request::Limits;

/// What the server has granted so far. Asking it is slow, so the request asks in steps.
#[derive(Default)]
pub(crate) struct Quota(usize);

impl Quota {
    /// Fails unless the request may hold so many bytes.
    pub(crate) fn ensure(&mut self, limits: &Limits, bytes: usize) -> Result<()> {
        if bytes > limits.bytes {
            return Err(Error::TooLarge);
        }
        if bytes > self.0 {
            let granted = bytes + bytes / 8;
            // The reply and its encoding between nodes are further copies.
            if !(limits.can_allocate)(3 * granted) {
                return Err(Error::NoMemory);
            }
            self.0 = granted;
        }
        Ok(())
    }
}
