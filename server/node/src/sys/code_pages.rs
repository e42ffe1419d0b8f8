//! Keeps few pages of the program and its libraries resident.
//!
//! Mapped pages count as the process's memory. A page fault maps at least 64 KiB around the page (fault-around), so the 3 MiB of code
//! that a node runs would take four times that. Fault-around stops at the end of a mapping, so the mappings are split into small ones.

use std::ffi::c_int;
use std::ops::Range;
use std::sync::LazyLock;

use nuthatch_budget::Share;

use super::mappings::{self, Mapping};
use super::memory::BUDGET;
use super::os;

/// Each part takes about 200 bytes in the kernel, so there are few enough, and none is smaller than this.
const PART_MIN: usize = 8 * 1024;
const PARTS_MAX: usize = 4096;

/// A trim costs about a thousand page faults.
const TRIM_PERIODS: u64 = 15;

/// The mappings before they were split.
static CODE: LazyLock<Vec<Range<usize>>> =
    LazyLock::new(|| mappings::matching(is_code).iter().map(|code| code.start..code.end).collect());

/// Splits the mappings by giving every other part a flag that changes nothing: core dumps omit these pages anyway.
pub(crate) fn limit_fault_around() {
    let Some(flag) = os::MADV_DONTDUMP else { return };
    let least = PART_MIN.max(rustix::param::page_size());
    for code in CODE.iter() {
        let part = code.len().div_ceil(PARTS_MAX).next_multiple_of(least);
        // The first part stays as it is, because a core dump has the file's header.
        for start in (code.start + part..code.end).step_by(2 * part) {
            advise(start..code.end.min(start + part), flag);
        }
    }
    unmap();
}

/// Unmaps all pages. The kernel maps those in use again, from its cache of the file.
pub(crate) fn unmap() {
    for code in CODE.iter() {
        advise(code.clone(), libc::MADV_DONTNEED);
    }
}

/// Regularly unmaps the code of a small node, so that what has run only once, such as a failover, leaves its memory to keys.
#[derive(Debug, Default)]
pub(super) struct Trimmer {
    periods: u64,
}

impl Trimmer {
    /// Call it after a measurement, because the code that is in use returns at once.
    pub(super) fn trim(&mut self, resident: u64, is_period_over: bool) {
        self.periods += u64::from(is_period_over);
        if self.periods >= TRIM_PERIODS && resident > BUDGET.share(Share::Code) as u64 {
            self.periods = 0;
            unmap();
        }
    }
}

fn advise(code: Range<usize>, advice: c_int) {
    // SAFETY: these pages are a file's and cannot be written to, so one that is dropped is read again as it was.
    if unsafe { libc::madvise(std::ptr::without_provenance_mut(code.start), code.len(), advice) } != 0 {
        tracing::debug!(error = %std::io::Error::last_os_error(), "Cannot advise on the program's pages");
    }
}

/// Whether it is code or constants of the program or of a library. The loader has written to later read-only parts of a file.
fn is_code(mapping: &Mapping) -> bool {
    mapping.is_file && (mapping.access == "r-xp" || (mapping.access == "r--p" && mapping.offset == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_goes_on_without_its_pages() {
        let here = (unmap as fn() as *const ()).addr();
        assert!(CODE.iter().any(|code| code.contains(&here)), "the program's own code is not found");
        limit_fault_around();
        let parts = mappings::matching(|mapping| CODE.iter().any(|code| code.contains(&mapping.start)));
        assert!((CODE.len() * 2..=CODE.len() * PARTS_MAX).contains(&parts.len()), "{} parts", parts.len());
    }

    #[test]
    fn only_code_of_files_is_given_back() {
        for (rest, expected) in [
            ("r-xp 00001000 08:01 77 /opt/nuthatch", true),
            ("r--p 00001000 08:01 77 /opt/nuthatch", false),
            ("r--p 00000000 08:01 77 /opt/nuthatch", true),
            ("rw-p 00001000 08:01 77 /opt/nuthatch", false),
            ("r-xp 00000000 00:00 0 [vdso]", false),
        ] {
            let mapping = Mapping::read(&format!("550000001000-550000003000 {rest}")).expect("a mapping");
            assert_eq!(is_code(&mapping), expected, "{rest}");
        }
    }
}
