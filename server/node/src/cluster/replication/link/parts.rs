//! What is long and comes in parts: records, or the keys of a slot.
//!
//! Room for all of it is made before the first part: to move what has come already would take longer the more it is, and nobody
//! would be heard meanwhile. Of that memory the system gives what is written to, so a length that is not true costs nothing.
//!
//! Invariant: no more is kept than was announced, and there was room for.

use bytes::Bytes;

use super::Ended;
use crate::sys::headroom;

/// The beginning of something.
#[derive(Debug, Default)]
pub(super) struct Parts(Vec<u8>);

impl Parts {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// So many bytes are to come.
    pub(super) fn expect(&mut self, length: u64) -> Result<(), Ended> {
        let length = usize::try_from(length).ok();
        let _promised = headroom::scope();
        headroom::reserve(length.unwrap_or(0), headroom::SHORT_WAIT).unwrap_or_else(headroom::log_overrun);
        let room = length.and_then(|length| self.0.try_reserve_exact(length).ok());
        room.ok_or(Ended::Misfit("message too large for the available memory"))
    }

    pub(super) fn add(&mut self, part: &[u8]) -> Result<(), Ended> {
        if self.0.capacity() - self.0.len() < part.len() {
            return Err(Ended::Misfit("fragment exceeds the announced length"));
        }
        self.0.extend_from_slice(part);
        Ok(())
    }

    /// The whole, which is its end alone if no part came before.
    pub(super) fn end_with(&mut self, end: Bytes) -> Result<Bytes, Ended> {
        if self.is_empty() {
            return Ok(end);
        }
        self.add(&end)?;
        Ok(std::mem::take(&mut self.0).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_put_together_where_there_is_room_for_all() {
        let mut parts = Parts::default();
        let short = Bytes::from_static(b"short");
        let whole = parts.end_with(short.clone()).expect("it is whole");
        assert_eq!(whole.as_ptr(), short.as_ptr(), "it is not copied");
        parts.expect(6).expect("there is room");
        let place = parts.0.as_ptr();
        parts.add(b"lo").expect("it was announced");
        parts.add(b"ng").expect("it was announced");
        let whole = parts.end_with(Bytes::from_static(b"er")).expect("it was announced");
        assert_eq!((&whole[..], whole.as_ptr()), (&b"longer"[..], place));
        assert_eq!((parts.is_empty(), parts.end_with(short.clone()).ok()), (true, Some(short)));
    }

    #[test]
    fn nothing_is_kept_that_was_not_announced() {
        let mut parts = Parts::default();
        assert!(parts.add(b"a").is_err());
        assert!(parts.expect(u64::MAX).is_err());
        parts.expect(2).expect("there is room");
        parts.add(b"ab").expect("it was announced");
        assert!(parts.end_with(Bytes::from_static(&[0; 1000])).is_err());
    }
}
