//! Transparent huge pages: the process does without them unless it is told otherwise (`disable-thp`).
//!
//! Where the kernel gives huge pages to everybody, the first touch of any address may make it find and clear 2 MB before
//! the instruction goes on. A cache touches fresh memory all the time, so these are milliseconds taken from some request
//! or other; and a page that one small key keeps occupied is 2 MB kept. What huge pages save, misses of the translation
//! buffer, is had where memory is full ([`full_memory`](super::full_memory)).
//!
//! The switch is the whole process's and holds for memory touched later, so it was thrown before `main`
//! ([`crate::sys::before_main`]), and is thrown back here if the options say so. Children of the process inherit it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use super::before_main::huge_pages_were_on;
use super::os;

/// Who throws the switch for a moment holds it.
static SWITCH: Mutex<()> = Mutex::new(());

/// `disable-thp no`.
static ARE_WANTED: AtomicBool = AtomicBool::new(false);

pub(super) fn are_wanted() -> bool {
    ARE_WANTED.load(Relaxed)
}

/// Has the kernel give this process small pages only, or what it gave when the process was started. A kernel that does
/// not know how is told of, not fatal.
pub(crate) fn set(disable: bool) {
    let _one_at_a_time = SWITCH.lock();
    ARE_WANTED.store(!disable, Relaxed);
    if !disable && !huge_pages_were_on() {
        return;
    }
    if let Err(error) = os::disable_huge_pages(disable) {
        tracing::warn!(%error, "Cannot configure transparent huge pages; latency may suffer");
    }
}

pub(super) fn are_off() -> bool {
    os::huge_pages_are_disabled().is_ok_and(|disabled| disabled)
}

/// Does something that takes huge pages, and has the process have them for that long if it goes without.
pub(super) fn while_on<T>(work: impl FnOnce() -> T) -> T {
    let _one_at_a_time = SWITCH.lock();
    let are_off = are_off();
    if are_off {
        let _ = os::disable_huge_pages(false);
    }
    let done = work();
    if are_off {
        let _ = os::disable_huge_pages(true);
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs THP_enabled in /proc/self/status, as in Linux 5.0"]
    fn the_kernel_shows_that_they_are_off() {
        let _still = SWITCH.lock();
        let status = std::fs::read_to_string("/proc/self/status").expect("the process's own status");
        let shown = status.lines().find_map(|line| line.strip_prefix("THP_enabled:"));
        assert_eq!(shown.map(str::trim), Some("0"));
    }
}
