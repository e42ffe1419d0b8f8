//! A string that is too long to lie inside its entry.
//!
//! From [`SHARED_MIN`] bytes on it is reference counted, which saves both copies of a large value: a SET adopts the buffer
//! that its request was read into, and a reply holds a [`Loan`] and is written after the slot's lock is released. A write to a
//! string that is on loan changes a copy.

use std::mem;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use nuthatch_proto::resp::Loan;
use nuthatch_slab::{movable, usable_size};

use crate::base::defrag_pass::Pass;

/// Shorter strings are cheaper to copy than to share.
pub(crate) const SHARED_MIN: usize = 16 * 1024;

/// From this length on, one more page is no reason to copy a value.
const SPARSE_MIN: usize = 128 * 1024;

/// Process-wide, like the allocator's count that it corrects.
static ORPHANED: AtomicUsize = AtomicUsize::new(0);

/// The bytes of strings that were overwritten or deleted and that only unsent replies keep. They are no reason to evict keys.
pub fn orphaned_bytes() -> usize {
    ORPHANED.load(Relaxed)
}

#[derive(Debug)]
struct Buffer {
    bytes: Vec<u8>,
    is_orphaned: AtomicBool,
}

impl Buffer {
    fn new(bytes: Vec<u8>) -> Arc<Self> {
        Arc::new(Self { bytes, is_orphaned: AtomicBool::new(false) })
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if *self.is_orphaned.get_mut() {
            ORPHANED.fetch_sub(self.bytes.capacity(), Relaxed);
        }
    }
}

/// The bytes of a request, which the store may keep if nearly all of them are one value.
#[derive(Debug, Clone)]
pub struct SharedRequest(Arc<Buffer>);

impl SharedRequest {
    /// Takes the buffer as it is.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(Buffer::new(bytes))
    }

    /// Whether a value of `len` bytes fills enough of a buffer to be stored in it.
    pub fn is_worth_keeping(len: usize, capacity: usize) -> bool {
        len >= SHARED_MIN && capacity.saturating_sub(len) <= len / 32
    }

    /// The string of those very bytes, if they lie in the request and keeping it wastes little.
    fn adopt(&self, value: &[u8]) -> Option<Shared> {
        let (all, len) = (&self.0.bytes, value.len());
        let head = value.as_ptr().addr().checked_sub(all.as_ptr().addr())?;
        let tail = all.len().checked_sub(head + len)?;
        let fits = len >= SPARSE_MIN || usable_size(all.capacity()) == usable_size(len);
        let (head, tail) = (head.try_into().ok()?, tail.try_into().ok()?);
        (fits && Self::is_worth_keeping(len, all.capacity())).then(|| Shared {
            buffer: Arc::clone(&self.0),
            head,
            tail,
        })
    }
}

impl Deref for SharedRequest {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// A buffer without so many bytes at its ends.
pub(super) struct Shared {
    buffer: Arc<Buffer>,
    head: u32,
    tail: u32,
}

impl Drop for Shared {
    fn drop(&mut self) {
        if Arc::strong_count(&self.buffer) > 1 && !self.buffer.is_orphaned.swap(true, Relaxed) {
            ORPHANED.fetch_add(self.buffer.bytes.capacity(), Relaxed);
        }
    }
}

pub(super) enum Text {
    Own(Vec<u8>),
    Shared(Shared),
}

const _: () = assert!(size_of::<Text>() == size_of::<Vec<u8>>());

impl From<Vec<u8>> for Text {
    fn from(bytes: Vec<u8>) -> Self {
        match bytes.len() {
            ..SHARED_MIN => Self::Own(bytes),
            _ => Self::Shared(Shared { buffer: Buffer::new(bytes), head: 0, tail: 0 }),
        }
    }
}

impl Deref for Text {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(Shared { buffer, head, tail }) => {
                &buffer.bytes[*head as usize..buffer.bytes.len() - *tail as usize]
            }
        }
    }
}

impl Text {
    /// Copies the value unless it can stay in the request.
    pub(super) fn new(value: &[u8], request: Option<&SharedRequest>) -> Self {
        request
            .and_then(|request| request.adopt(value))
            .map_or_else(|| movable(|| value.to_vec()).into(), Self::Shared)
    }

    /// A loan of a part of it, if it is shared. A small part is better copied: its loan would keep all the rest.
    pub(super) fn lend(&self, part: &[u8]) -> Option<Loan> {
        match self {
            Self::Shared(shared) if part.len() >= self.len() / 2 => Loan::within(&shared.buffer, part),
            Self::Own(_) | Self::Shared(_) => None,
        }
    }

    /// How long it can become without being copied: 0 while it is on loan.
    pub(super) fn capacity(&self) -> usize {
        match self {
            Self::Own(bytes) => bytes.capacity(),
            Self::Shared(shared) if Arc::strong_count(&shared.buffer) > 1 => 0,
            Self::Shared(shared) => shared.buffer.bytes.capacity() - shared.head as usize,
        }
    }

    /// Lets `change` work on a vector that ends with the string, and tells it where the string begins.
    pub(super) fn edit(&mut self, change: impl FnOnce(&mut Vec<u8>, usize)) {
        if let Self::Shared(Shared { buffer, head, tail }) = self
            && let Some(Buffer { bytes, .. }) = Arc::get_mut(buffer)
        {
            bytes.truncate(bytes.len() - mem::take(tail) as usize);
            return change(bytes, *head as usize);
        }
        let mut bytes = match self {
            Self::Own(bytes) => mem::take(bytes),
            Self::Shared(_) => self.to_vec(),
        };
        change(&mut bytes, 0);
        *self = bytes.into();
    }

    pub(super) fn defrag(&mut self, pass: &mut Pass) {
        // A shared string has pages of its own.
        if let Self::Own(bytes) = self {
            pass.vec(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request around a value of `len` bytes.
    fn request(len: usize) -> SharedRequest {
        SharedRequest::new([&b"head"[..], &vec![7; len], b"\r\n"].concat())
    }

    #[test]
    fn a_value_stays_in_its_request_unless_that_wastes_memory() {
        let is_adopted = |len, stored: usize| {
            let request = request(len);
            let value = &request[4..][..stored];
            let text = Text::new(value, Some(&request));
            assert_eq!(*text, *value);
            text.as_ptr() == value.as_ptr()
        };
        assert!(is_adopted(20_000, 20_000) && is_adopted(1 << 18, 1 << 18));
        assert!(!is_adopted(10_000, 10_000), "short");
        assert!(!is_adopted(1 << 14, 1 << 14), "in the next size class");
        assert!(!is_adopted(1 << 19, 1 << 18), "half of the request");
        let elsewhere = vec![1; 20_000];
        assert_eq!(*Text::new(&elsewhere, Some(&request(20_000))), *elsewhere);
    }

    #[test]
    fn an_adopted_value_grows_over_the_end_of_its_request() {
        let request = request(20_000);
        let mut text = Text::new(&request[4..20_004], Some(&request));
        drop(request);
        text.edit(|bytes, head| {
            bytes[head] = 1;
            bytes.push(2);
        });
        text.defrag(&mut Pass::moving_everything());
        assert_eq!((text.len(), text[0], &text[19_999..]), (20_001, 1, &[7, 2][..]));
    }

    #[test]
    fn a_loan_keeps_its_bytes_and_they_count_as_orphaned() {
        let mut text = Text::from(vec![7; 40 << 20]);
        assert!(text.lend(&text[..1 << 20]).is_none());
        let loan = text.lend(&text[1..]).unwrap();
        assert_eq!(text.capacity(), 0);
        text.edit(|bytes, head| bytes[head + 1] = 1);
        assert_eq!((text[1], loan[0], loan.len()), (1, 7, (40 << 20) - 1));
        // Other tests add a little.
        assert!(orphaned_bytes() >= 40 << 20);
        drop(loan);
        assert!(orphaned_bytes() < 40 << 20);
    }
}
