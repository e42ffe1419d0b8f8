//! Owning pointers without alignment or spare words, so that an [`Object`](super::Object) takes 16 bytes in its entry.
//!
//! A `Vec` alone takes 24 bytes, which is a sixth of what a small hash costs. These types are arrays of bytes, so the tags
//! of two nested enums fit beside them. An address takes six bytes, as in `store/entry.rs`.
//!
//! `unsafe` because they own memory through raw addresses.

use std::alloc::{self, Layout};
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::{fmt, mem, ptr, slice};

use nuthatch_slab::movable;

use crate::base::defrag_pass::Pass;
use crate::base::size_class::size_class;

/// A `u32` without alignment.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Count([u8; 4]);

impl Count {
    #[inline]
    pub(super) fn new(count: usize) -> Self {
        Self(u32::try_from(count).expect("compact collections are far below 4 GiB").to_ne_bytes())
    }

    #[inline]
    pub(super) fn get(self) -> usize {
        u32::from_ne_bytes(self.0) as usize
    }
}

#[derive(Clone, Copy)]
struct Address([u8; 6]);

impl Address {
    /// Valid for a slice of no bytes.
    const DANGLING: Self = Self([1, 0, 0, 0, 0, 0]);

    /// Ends the process if the allocation failed or lies above 48 bits, so it never unwinds.
    #[inline]
    fn new(block: *mut u8, layout: Layout) -> Self {
        match (block.expose_provenance() as u64).to_le_bytes() {
            [low @ .., 0, 0] if !block.is_null() => Self(low),
            _ => alloc::handle_alloc_error(layout),
        }
    }

    #[inline]
    fn get<T>(self) -> *mut T {
        let mut word = [0; 8];
        word[..6].copy_from_slice(&self.0);
        ptr::with_exposed_provenance_mut(u64::from_le_bytes(word) as usize)
    }
}

/// A `Box<T>` in six bytes.
pub(super) struct Boxed<T>(Address, PhantomData<Box<T>>);

impl<T> Boxed<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Address::new(Box::into_raw(movable(|| Box::new(value))).cast(), Layout::new::<T>()), PhantomData)
    }

    /// Offers the box to the pass, and has `within` offer what the value owns.
    pub(super) fn defrag(&mut self, pass: &mut Pass, within: impl FnOnce(&mut T, &mut Pass)) {
        pass.block(self.0.get(), size_of::<T>(), || {
            let mut new = Box::<T>::new_uninit();
            // SAFETY: the address is a box's. The value is moved out, and the old box is freed without dropping it. Nothing
            // unwinds before the address is replaced.
            unsafe {
                let old = Box::from_raw(self.0.get::<mem::MaybeUninit<T>>());
                new.write(old.assume_init_read());
            }
            self.0 = Address::new(Box::into_raw(new).cast(), Layout::new::<T>());
        });
        within(self, pass);
    }
}

impl<T> Deref for Boxed<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        // SAFETY: the address is that of a box which this owns.
        unsafe { &*self.0.get() }
    }
}

impl<T> DerefMut for Boxed<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: as in `deref`, and it is borrowed mutably.
        unsafe { &mut *self.0.get() }
    }
}

impl<T> Drop for Boxed<T> {
    fn drop(&mut self) {
        // SAFETY: the address came from `Box::into_raw` and is given back once.
        drop(unsafe { Box::from_raw(self.0.get::<T>()) });
    }
}

impl<T: Clone> Clone for Boxed<T> {
    fn clone(&self) -> Self {
        Self::new(T::clone(self))
    }
}

impl<T: fmt::Debug> fmt::Debug for Boxed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

/// A `Vec<u8>` in ten bytes. Its capacity is always the size class of its length; without bytes it owns nothing.
pub(super) struct Bytes {
    address: Address,
    len: Count,
}

impl Bytes {
    /// Owners change to their large form before they would pass this.
    pub(super) const MAX: usize = 1 << 30;

    #[inline]
    pub(super) fn capacity(&self) -> usize {
        size_class(self.len.get())
    }

    fn layout(capacity: usize) -> Layout {
        Layout::array::<u8>(capacity).expect("a length has 32 bits")
    }

    /// Turns the bytes `from..to` into `len` bytes, which are the caller's to fill, and moves what follows.
    #[inline]
    pub(super) fn splice(&mut self, from: usize, to: usize, len: usize) -> &mut [u8] {
        let (before, after) = (self.len(), self.len() - (to - from) + len);
        if after > before {
            self.resize(after);
        }
        if to < before && after != before {
            self.copy_within(to..before, from + len);
        }
        if after < before {
            self.resize(after);
        }
        &mut self[from..from + len]
    }

    /// New bytes are zero.
    #[inline]
    fn resize(&mut self, len: usize) {
        let (before, count) = (self.len.get(), Count::new(len));
        if size_class(len) != self.capacity() {
            self.address = movable(|| self.reallocate(size_class(len)));
        }
        self.len = count;
        // SAFETY: the allocation holds the size class of `len`.
        unsafe { self.address.get::<u8>().add(before.min(len)).write_bytes(0, len.saturating_sub(before)) };
    }

    /// The caller stores the address and a length of that size class.
    fn reallocate(&mut self, capacity: usize) -> Address {
        let (block, old, new) = (self.address.get(), Self::layout(self.capacity()), Self::layout(capacity));
        // SAFETY: a block exists unless the capacity is 0, and was allocated with `old`. No size of 0 is asked for.
        unsafe {
            match (old.size(), capacity) {
                (0, 0) => Address::DANGLING,
                (0, _) => Address::new(alloc::alloc(new), new),
                (_, 0) => {
                    alloc::dealloc(block, old);
                    Address::DANGLING
                }
                _ => Address::new(alloc::realloc(block, old, capacity), new),
            }
        }
    }

    pub(super) fn defrag(&mut self, pass: &mut Pass) {
        pass.block(self.as_ptr(), self.capacity(), || *self = self.clone());
    }
}

impl Default for Bytes {
    fn default() -> Self {
        Self { address: Address::DANGLING, len: Count::default() }
    }
}

impl Deref for Bytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: so many bytes are allocated and initialised, and the address is never null.
        unsafe { slice::from_raw_parts(self.address.get(), self.len.get()) }
    }
}

impl DerefMut for Bytes {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and it is borrowed mutably.
        unsafe { slice::from_raw_parts_mut(self.address.get(), self.len.get()) }
    }
}

impl Drop for Bytes {
    fn drop(&mut self) {
        self.reallocate(0);
    }
}

impl Clone for Bytes {
    fn clone(&self) -> Self {
        let mut copy = Self::default();
        copy.splice(0, 0, self.len()).copy_from_slice(self);
        copy
    }
}

impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        <[u8]>::fmt(self, f)
    }
}

/// A `Box<[u8]>` of less than 64 KiB in eight bytes.
pub(super) struct ShortBox {
    address: Address,
    len: [u8; 2],
}

impl ShortBox {
    pub(super) const MAX: usize = u16::MAX as usize;

    #[inline]
    pub(super) fn new(bytes: Box<[u8]>) -> Self {
        let len = u16::try_from(bytes.len()).expect("a compact list is below 64 KiB").to_ne_bytes();
        let layout = Layout::for_value(&*bytes);
        Self { address: Address::new(Box::into_raw(bytes).cast(), layout), len }
    }

    /// Leaves it empty.
    #[inline]
    pub(super) fn take(&mut self) -> Box<[u8]> {
        let bytes = self.raw();
        (self.address, self.len) = (Address::DANGLING, [0; 2]);
        // SAFETY: the pointer came from `Box::into_raw`, or dangles with a length of 0, and is no longer kept.
        unsafe { Box::from_raw(bytes) }
    }

    #[inline]
    fn raw(&self) -> *mut [u8] {
        ptr::slice_from_raw_parts_mut(self.address.get(), u16::from_ne_bytes(self.len).into())
    }
}

impl Deref for ShortBox {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the pointer is that of a box which this owns.
        unsafe { &*self.raw() }
    }
}

impl Drop for ShortBox {
    #[inline]
    fn drop(&mut self) {
        drop(self.take());
    }
}

impl Clone for ShortBox {
    fn clone(&self) -> Self {
        Self::new(Box::from(&**self))
    }
}

impl fmt::Debug for ShortBox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        <[u8]>::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_box_moves_its_value_and_drops_it_once() {
        let value = Rc::new(7);
        let mut boxed = Boxed::new(Rc::clone(&value));
        let (copy, before) = (boxed.clone(), ptr::from_ref(&*boxed));
        let mut pass = Pass::moving_everything();
        boxed.defrag(&mut pass, |_, _| {});
        assert_ne!(ptr::from_ref(&*boxed), before);
        assert_eq!((**boxed, Rc::strong_count(&value)), (7, 3));
        drop((boxed, copy));
        assert_eq!(Rc::strong_count(&value), 1);
    }

    #[test]
    fn a_short_box_gives_back_what_it_took() {
        for len in [0, 1, ShortBox::MAX] {
            let mut short = ShortBox::new(vec![7; len].into());
            assert_eq!(*short.clone(), *vec![7; len]);
            assert_eq!((short.take().len(), short.len()), (len, 0));
        }
    }

    proptest! {
        #[test]
        fn bytes_agree_with_a_vector(
            splices in prop::collection::vec((any::<[prop::sample::Index; 2]>(), 0..300usize, any::<u8>()), 0..40)
        ) {
            let (mut bytes, mut model) = (Bytes::default(), Vec::new());
            for ([from, to], len, byte) in splices {
                let from = from.index(model.len() + 1);
                let to = from + to.index(model.len() - from + 1);
                bytes.splice(from, to, len).fill(byte);
                model.splice(from..to, vec![byte; len]);
                prop_assert_eq!(&*bytes.clone(), &model[..]);
            }
            bytes.splice(0, model.len(), 0);
            prop_assert_eq!(bytes.capacity(), 0);
        }
    }
}
