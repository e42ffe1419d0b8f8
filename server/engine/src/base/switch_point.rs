//! Places at which a test's scheduler may run another thread. Release builds have none.
//!
//! That scheduler sees only calls into the C library, so it would never interrupt a thread between two slot locks.

use std::sync::OnceLock;

static HOOK: OnceLock<fn()> = OnceLock::new();

/// Calls `hook` at every switch point from now on. Only the first hook counts.
pub fn set_hook(hook: fn()) {
    let _ = HOOK.set(hook);
}

/// Marks a switch point.
#[inline]
pub fn reach() {
    if cfg!(debug_assertions)
        && let Some(hook) = HOOK.get()
    {
        hook();
    }
}
