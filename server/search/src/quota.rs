//! The memory that a request may hold.

use crate::error::{Error, Result};
use crate::request::Limits;
use crate::timer::Timer;

/// Work asks before it changes anything, so it can be continued after [`Error::NoMemory`].
#[derive(Clone, Copy)]
pub(crate) struct Quota<'a> {
    pub(crate) limits: &'a Limits,
    pub(crate) timer: &'a Timer<'a>,
    /// What the request needs apart from the rows that grow.
    pub(crate) beside: usize,
    /// How often the rows are in memory at once. A reply is a second copy.
    pub(crate) copies: usize,
}

impl Quota<'_> {
    /// Fails unless the rows may take so many bytes.
    #[inline]
    pub(crate) fn ensure(self, bytes: usize) -> Result<()> {
        if bytes > self.limits.bytes {
            return Err(Error::TooLarge);
        }
        if self.timer.reserve(self.beside + self.copies * bytes) { Ok(()) } else { Err(Error::NoMemory) }
    }
}
