//! Lets the engine's owner slow a load down while it frees memory.
//!
//! Loads count the bytes that they make, not those that they read: a compressed value may be a hundred times its encoding.

use std::cell::Cell;

use crate::engine::Engine;

/// How many bytes a load makes between two pauses.
const PAUSE_EVERY: usize = 128 * 1024;

impl Engine {
    /// Sets what loads call regularly, with no slot locked. Only the first call counts.
    pub fn set_loading_pause(&self, pause: fn()) {
        self.loading_pause.get_or_init(|| pause);
    }

    /// Calls that function.
    pub fn pause_loading(&self) {
        if let Some(pause) = self.loading_pause.get() {
            pause();
        }
    }
}

/// A function that admits any bytes, and calls `pause` when that is due.
pub(super) fn paced(pause: impl Fn()) -> impl Fn(usize) -> bool {
    let made = Cell::new(0_usize);
    move |bytes| {
        made.set(made.get().saturating_add(bytes));
        if made.get() >= PAUSE_EVERY {
            made.set(0);
            pause();
        }
        true
    }
}
