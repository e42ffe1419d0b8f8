//! The execution guards that this thread holds, so that a debug build panics where it would deadlock.
//!
//! A count would not do: a thread may hold a guard of one engine and take the global lock of another.

use std::cell::RefCell;

use parking_lot::Mutex;
use smallvec::SmallVec;

thread_local! {
    /// The addresses of their locks. Accesses use `try_with`, because a guard may outlive this list when its thread ends.
    static HELD: RefCell<SmallVec<[usize; 4]>> = RefCell::default();
}

/// Lists a guard until it is dropped.
#[derive(Debug)]
pub(super) struct Entry(usize);

impl Entry {
    pub(super) fn new(lock: &Mutex<()>) -> Self {
        let _ = HELD.try_with(|held| held.borrow_mut().push(address(lock)));
        Self(address(lock))
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let _ = HELD.try_with(|held| held.borrow_mut().retain(|other| *other != self.0));
    }
}

/// Whether this thread holds a guard of that lock.
pub(super) fn contains(lock: &Mutex<()>) -> bool {
    HELD.try_with(|held| held.borrow().contains(&address(lock))).unwrap_or(false)
}

fn address(lock: &Mutex<()>) -> usize {
    std::ptr::from_ref(lock).addr()
}
