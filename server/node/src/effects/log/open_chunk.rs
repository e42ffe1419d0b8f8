//! The chunk at the end of the log, which threads copy to and from without holding the log's lock.
//!
//! A thread splits a [`Part`] off the chunk and locks it. Only then may it release the log's lock, which it must not take again
//! before it has unlocked the part. The next thread that needs the whole chunk joins the parts, which copies nothing.

use std::sync::Arc;

use bytes::BytesMut;
use parking_lot::Mutex;

/// Adjacent bytes of an [`OpenChunk`].
pub(super) type Part = Arc<Mutex<BytesMut>>;

#[derive(Debug, Default)]
pub(super) struct OpenChunk {
    /// The first `parts_in_use` hold the chunk's first `parts_len` bytes. The others are kept so that a split allocates nothing.
    parts: Vec<Part>,
    parts_in_use: usize,
    parts_len: usize,
    /// The bytes after the parts, and the free capacity.
    rest: BytesMut,
}

impl OpenChunk {
    /// Includes reserved bytes.
    pub(super) fn len(&self) -> usize {
        self.parts_len + self.rest.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn capacity(&self) -> usize {
        self.parts_len + self.rest.capacity()
    }

    /// Appends bytes, which must fit.
    pub(super) fn append(&mut self, bytes: &[u8]) {
        self.rest.extend_from_slice(bytes);
    }

    /// Splits off the bytes after the last part, and `reserved` more, which must fit and which the caller must append to the part.
    pub(super) fn split(&mut self, reserved: usize) -> Part {
        let len = self.rest.len() + reserved;
        let rest = self.rest.split_off(len);
        if self.parts_in_use == self.parts.len() {
            self.parts.push(Part::default());
        }
        let part = Arc::clone(&self.parts[self.parts_in_use]);
        *part.lock() = std::mem::replace(&mut self.rest, rest);
        self.parts_in_use += 1;
        self.parts_len += len;
        part
    }

    /// The whole chunk. Waits for copies in progress.
    pub(super) fn join(&mut self) -> &mut BytesMut {
        let size = (self.len(), self.capacity());
        for part in self.parts[..self.parts_in_use].iter().rev() {
            let later = std::mem::replace(&mut self.rest, std::mem::take(&mut *part.lock()));
            self.rest.unsplit(later);
        }
        self.parts_in_use = 0;
        self.parts_len = 0;
        debug_assert_eq!((self.len(), self.capacity()), size, "each part was filled, and joined in place");
        &mut self.rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_that_are_filled_in_any_order_join_in_place() {
        let mut chunk = OpenChunk::default();
        *chunk.join() = BytesMut::with_capacity(8);
        let address = chunk.join().as_ptr();
        chunk.append(b"a");
        let first = chunk.split(2);
        let second = chunk.split(1);
        chunk.append(b"e");
        let last = chunk.split(3);
        last.lock().extend_from_slice(b"fgh");
        second.lock().extend_from_slice(b"d");
        let mut copying = first.lock();
        std::thread::scope(|threads| {
            threads.spawn(|| assert_eq!(&chunk.join()[..], b"abcdefgh"));
            copying.extend_from_slice(b"bc");
            drop(copying);
        });
        assert_eq!(chunk.join().as_ptr(), address);
    }
}
