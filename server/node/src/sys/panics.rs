//! What a panic does: it ends the process, whatever thread it is on, unless the caller has said that it goes on ([`caught`]).
//!
//! A node that has lost one of its threads would go on answering pings, and nothing would take its place. Only two places have
//! something better to do than to end there and then: a damaged file can make the library that reads it panic, and the user
//! is told what to do; and a metadata machine that panics says so in the log first.
//!
//! So the programs unwind, and a hook aborts. Tests do not install it: there a panic is a failed test.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::process::abort;
use std::thread;

#[cfg(panic = "abort")]
compile_error!("Nuthatch needs unwinding to report damaged files: remove `panic` from the profile");

thread_local! {
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// From now on a panic that nobody catches by [`caught`] ends the process, after it was told on the standard error.
pub(crate) fn end_the_process() {
    let tell = take_hook();
    set_hook(Box::new(move |panic| {
        tell(panic);
        if !IS_CAUGHT.get() {
            abort();
        }
    }));
}

/// Does something that may panic, and says whether it did. What it changed must not be used after a panic.
pub(crate) fn caught<T>(work: impl FnOnce() -> T) -> thread::Result<T> {
    let before = IS_CAUGHT.replace(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    IS_CAUGHT.set(before);
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_caught_lets_the_process_go_on() {
        assert_eq!(caught(|| 5).expect("no panic"), 5);
        let nested = caught(|| {
            assert!(caught(|| panic!("within")).is_err());
            IS_CAUGHT.get()
        });
        assert!(nested.expect("it was caught within"), "the outer one is still caught");
        assert!(!IS_CAUGHT.get());
    }
}
