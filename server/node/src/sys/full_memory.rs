//! Huge pages for memory that is full.
//!
//! The process gets small pages when it touches memory for the first time ([`huge_pages`] says why). Where each small page of
//! 2 MB is in use, a huge one takes no more memory, and saves the processor most of the misses of its translation buffer: a
//! sixth of what pipelined reads of small keys cost. So such places are looked for now and then, and the kernel is asked to
//! copy each into a huge page (`MADV_COLLAPSE`, Linux 6.1).
//!
//! When a part of a huge page is freed, the kernel keeps all of it until memory is short, although the process's figures no longer
//! show it. So a huge page that is no longer full is split.
//!
//! Invariants: resident memory does not grow by it; it takes a hundredth of one thread's time; where the administrator has
//! switched huge pages off, for all processes or with an inherited `PR_SET_THP_DISABLE`, nothing is done.
//!
//! Neighbours: the thread that frees ([`freeing`](super::freeing)) does it between two pieces of its work.

use std::collections::HashSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use rustix::param::page_size;

use super::before_main::huge_pages_were_on;
use super::mappings::{self, Mapping};
use super::memory::{self, BUDGET};
use super::{clock, huge_pages, os};

/// The size of a huge page, where small ones have [`SMALL`].
pub(super) const HUGE: usize = 2 * 1024 * 1024;

const SMALL: usize = 4096;

/// What is known of a small page: so many bytes, of which the highest bit says that it is in memory (`proc_pid_pagemap(5)`).
const NOTE: usize = 8;

/// How much is copied by one call: others that touch it wait meanwhile.
const AT_ONCE: usize = HUGE;

/// How long it works at a time.
const SLICE: Duration = Duration::from_millis(10);

/// Memory that was given back and taken again has small pages: after this long all of it is looked at anew.
const ANEW: Duration = Duration::from_secs(600);

/// See the module.
#[derive(Debug)]
pub(super) struct FullMemory {
    /// None where nothing can be done.
    pages: Option<File>,
    /// What the kernel has been asked to copy, by its address.
    seen: HashSet<usize>,
    since: Instant,
    /// Where to go on.
    next: usize,
    /// How much memory was resident when the last pass began.
    resident: u64,
}

impl FullMemory {
    pub(super) fn new() -> Self {
        let enabled = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default();
        let is_possible = page_size() == SMALL
            && !enabled.is_empty()
            && !enabled.contains("[never]")
            && huge_pages_were_on();
        let pages = is_possible.then(|| File::open("/proc/self/pagemap").ok()).flatten();
        Self { pages, seen: HashSet::new(), since: clock::monotonic(), next: 0, resident: 0 }
    }

    /// Goes on where it stopped, for as long as it may work at a time.
    pub(super) fn work(&mut self) {
        let began = clock::monotonic();
        // The backlog is read in order, so it gains nothing from huge pages, and each costs milliseconds.
        let is_mostly_backlog = BUDGET.backlog() > BUDGET.data();
        if self.pages.is_none() || (is_mostly_backlog && self.seen.is_empty()) {
            return;
        }
        if began.duration_since(self.since) > ANEW {
            self.seen.clear();
            (self.since, self.resident) = (began, 0);
        }
        if self.next == 0 {
            // A pass reads the page tables, which an idle node would spend much of its CPU time on.
            let resident = memory::resident();
            if resident.abs_diff(self.resident) < HUGE as u64 / 2 && resident > 0 {
                return;
            }
            self.resident = resident;
        }
        let own = Vec::from_iter(mappings::all().into_iter().filter(is_own));
        // A collapse turns huge pages on for a moment. A fault elsewhere would then take 2 MiB at once.
        if huge_pages::are_off() {
            for mapping in &own {
                let _ = advise(mapping.start, mapping.end - mapping.start, os::MADV_NOHUGEPAGE);
            }
        }
        for Mapping { start, end, .. } in own {
            let mut at = start.next_multiple_of(HUGE).max(self.next);
            while at + HUGE <= end {
                if began.elapsed() > SLICE {
                    self.next = at;
                    return;
                }
                at = if is_mostly_backlog && !self.seen.contains(&at) {
                    at + HUGE
                } else {
                    self.copy_from(at, end)
                };
            }
        }
        self.next = 0;
    }

    /// Copies what is full from there on, and says where to go on.
    fn copy_from(&mut self, start: usize, end: usize) -> usize {
        if self.seen.contains(&start) && !self.is_full(start) {
            self.seen.remove(&start);
            // The kernel splits a huge page of which only a part is advised to be cold.
            for half in [start, start + HUGE / 2] {
                let _ = advise(half, HUGE / 2, os::MADV_COLD);
            }
        }
        let mut at = start;
        while at + HUGE <= end && at < start + AT_ONCE && !self.seen.contains(&at) && self.is_full(at) {
            at += HUGE;
        }
        if at == start {
            return start + HUGE;
        }
        // A kernel that cannot do it now, or at all, is asked again when all is looked at anew.
        if let Err(error) = collapse(start, at - start) {
            tracing::debug!(address = format_args!("{start:#x}"), %error, "Cannot collapse memory into huge pages");
        }
        self.seen.extend((start..at).step_by(HUGE));
        at
    }

    /// Whether each small page there is in memory.
    fn is_full(&self, at: usize) -> bool {
        let Some(pages) = &self.pages else { return false };
        let are_present = |notes: &mut [u8]| {
            pages.read_exact_at(notes, (at / SMALL * NOTE) as u64).is_ok()
                && notes.chunks_exact(NOTE).all(|note| note[NOTE - 1] & 0x80 != 0)
        };
        // Most of the allocator's address space is untouched, which the first page shows.
        are_present(&mut [0; NOTE]) && are_present(&mut [0; HUGE / SMALL * NOTE])
    }
}

/// Whether what lies there is the process's own memory and no file.
fn is_own(mapping: &Mapping) -> bool {
    let is_nameless = mapping.name.is_empty() || mapping.name.starts_with("[anon");
    mapping.access == "rw-p" && !mapping.is_file && is_nameless
}

fn collapse(start: usize, length: usize) -> std::io::Result<()> {
    if !huge_pages::are_off() {
        return advise(start, length, os::MADV_COLLAPSE);
    }
    advise(start, length, os::MADV_HUGEPAGE)?;
    let collapsed = huge_pages::while_on(|| advise(start, length, os::MADV_COLLAPSE));
    advise(start, length, os::MADV_NOHUGEPAGE).and(collapsed)
}

/// `advice` is one of those in [`os`], where the system has it.
fn advise(start: usize, length: usize, advice: Option<std::ffi::c_int>) -> std::io::Result<()> {
    let advice = advice.ok_or(std::io::ErrorKind::Unsupported)?;
    // SAFETY: these advices change which pages hold the bytes, not the bytes, and addresses that are not mapped any more are an
    // error.
    let refused = unsafe { libc::madvise(std::ptr::without_provenance_mut(start), length, advice) };
    if refused == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_processs_own_memory_counts() {
        for (rest, expected) in [
            ("rw-p 00000000 00:00 0", true),
            ("rw-p 00000000 00:00 0 [anon:heap]", true),
            ("rw-p 00000000 00:00 0 [stack]", false),
            ("r--p 00000000 00:00 0", false),
            ("rw-p 00000000 08:01 77 /usr/lib/a", false),
        ] {
            let mapping = Mapping::read(&format!("7f0000000000-7f0000400000 {rest}")).expect("a mapping");
            assert_eq!((mapping.start, mapping.end), (0x7f00_0000_0000, 0x7f00_0040_0000));
            assert_eq!(is_own(&mapping), expected, "{rest}");
        }
    }

    #[test]
    fn what_is_full_stays_as_it_is() {
        let bytes: Vec<u8> = (0..4 * HUGE).map(|place| (place / 7) as u8).collect();
        let mut memory = FullMemory::new();
        let start = bytes.as_ptr().addr().next_multiple_of(HUGE);
        if memory.pages.is_some() {
            assert!(memory.is_full(start));
            assert!(memory.copy_from(start, start + 2 * HUGE) > start);
            assert!(memory.seen.contains(&start));
        }
        assert!(bytes.iter().enumerate().all(|(place, byte)| *byte == (place / 7) as u8));
    }
}
