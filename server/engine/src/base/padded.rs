//! Padding against false sharing.

use std::ops::Deref;

/// A value on cache lines of its own, so that writing it does not slow the threads that use its neighbours.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct Padded<T>(T);

impl<T> Deref for Padded<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}
