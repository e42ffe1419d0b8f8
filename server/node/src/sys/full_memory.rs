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
//! During a copy the kernel holds the process's mmap lock, and threads that touch the page wait. So copies are made one at a time, into
//! a page that was [prepared](FullMemory::prepare_page) without that lock.
//!
//! Invariants: resident memory grows by one huge page at most, for a moment; it takes 1 to 10 % of one thread's time; where the
//! administrator has switched huge pages off, for all processes or with an inherited `PR_SET_THP_DISABLE`, nothing is done.
//!
//! Neighbours: the thread that frees ([`freeing`](super::freeing)) does it between two pieces of its work.

use std::collections::HashSet;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use nuthatch_budget::ProcessState;
use rustix::param::page_size;

use super::before_main::huge_pages_were_on;
use super::duty_cycle::DutyCycle;
use super::memory::{self, BUDGET};
use super::reclaim::PERIOD;
use super::{clock, huge_pages, mappings, os, slabs};

/// The size of a huge page, where small ones have [`SMALL`].
pub(super) const HUGE: usize = 2 * 1024 * 1024;

const SMALL: usize = 4096;

/// What is known of a small page: so many bytes, of which the highest bit says that it is in memory (`proc_pid_pagemap(5)`).
const NOTE: usize = 8;

/// How long it works at a time. One copy takes longer.
const SLICE: Duration = Duration::from_micros(250);

/// It takes a percent of a core for so many resident bytes, so that a pass over a large node lasts no longer than one over this much.
const BYTES_PER_PERCENT: u64 = 8 << 30;
const PERCENT_MAX: u64 = 10;

/// Memory that was given back and taken again has small pages: after this long for each percent, all of it is looked at anew.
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
    /// When the next slice may begin.
    due: Instant,
    /// When the controller was last seen compacting. The pages that it frees would split new huge pages again.
    compacted: Option<Instant>,
    /// The process's own mappings, and the size of its address space when they were read.
    own: Vec<Range<usize>>,
    mapped: u64,
}

impl FullMemory {
    pub(super) fn new() -> Self {
        let enabled = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default();
        let is_possible = page_size() == SMALL
            && !enabled.is_empty()
            && !enabled.contains("[never]")
            && huge_pages_were_on();
        let pages = is_possible.then(|| File::open("/proc/self/pagemap").ok()).flatten();
        let now = clock::monotonic();
        Self {
            pages,
            seen: HashSet::new(),
            since: now,
            next: 0,
            resident: 0,
            due: now,
            compacted: None,
            own: Vec::new(),
            mapped: 0,
        }
    }

    /// Works for a slice if one is due. A pass begins only when a [`PERIOD`] is over. Returns when to call again.
    pub(super) fn work(&mut self, is_period_over: bool) -> Duration {
        let now = clock::monotonic();
        if BUDGET.process_state() == ProcessState::Compacting {
            self.compacted = Some(now);
        }
        if self.pages.is_some() && now >= self.due && (self.next > 0 || is_period_over) {
            let cpu_before = clock::thread_cpu();
            self.slice();
            let work = clock::thread_cpu().saturating_sub(cpu_before);
            let pause = DutyCycle::percent(self.percent()).pause_after(work);
            self.due = clock::monotonic() + pause.min(PERIOD);
        }
        if self.next == 0 { PERIOD } else { self.due.saturating_duration_since(clock::monotonic()) }
    }

    fn percent(&self) -> u32 {
        self.resident.div_ceil(BYTES_PER_PERCENT).clamp(1, PERCENT_MAX) as u32
    }

    fn slice(&mut self) {
        // The backlog is read in order, so it gains nothing from huge pages, and each costs milliseconds.
        let may_collapse = BUDGET.backlog() <= BUDGET.data() && BUDGET.above_target(HUGE as u64) == 0;
        if self.next == 0 && !self.begin_pass(may_collapse) {
            return;
        }
        // Reading the mappings takes far longer than a slice.
        let mapped = memory::Statm::read().mapped;
        if std::mem::replace(&mut self.mapped, mapped) != mapped {
            self.own = mappings::anonymous();
        }
        let own = self.own.clone();
        let began = clock::monotonic();
        for mapping in &own {
            let mut at = mapping.start.next_multiple_of(HUGE).max(self.next);
            while at + HUGE <= mapping.end {
                if self.seen.contains(&at) {
                    self.split_unless_full(at);
                } else if may_collapse && self.compacted.is_none() && self.is_full(at) {
                    self.copy(at, &own);
                }
                at += HUGE;
                if began.elapsed() > SLICE {
                    self.next = at;
                    return;
                }
            }
        }
        self.next = 0;
    }

    /// Returns whether a pass is worthwhile. It reads the page tables, which an idle node would spend much of its CPU time on.
    fn begin_pass(&mut self, may_collapse: bool) -> bool {
        if self.since.elapsed() > ANEW * self.percent() {
            self.seen.clear();
            self.since = clock::monotonic();
            self.resident = 0;
        }
        if self.compacted.take_if(|time| time.elapsed() > PERIOD).is_some() {
            self.resident = 0;
        }
        if self.seen.is_empty() && (!may_collapse || self.compacted.is_some()) {
            return false;
        }
        let resident = memory::anonymous();
        if resident.abs_diff(self.resident) < HUGE as u64 / 2 && resident > 0 {
            return false;
        }
        self.resident = resident;
        true
    }

    fn split_unless_full(&mut self, start: usize) {
        if !self.is_full(start) {
            self.seen.remove(&start);
            // The kernel splits a huge page of which only a part is advised to be cold.
            for half in [start, start + HUGE / 2] {
                let _ = advise(half, HUGE / 2, os::MADV_COLD);
            }
        }
    }

    /// A kernel that cannot do it now, or at all, is asked again when all is looked at anew.
    fn copy(&mut self, start: usize, own: &[Range<usize>]) {
        self.seen.insert(start);
        let are_off = huge_pages::are_off();
        if are_off {
            // Huge pages are on for a moment, and a fault elsewhere would take 2 MiB at once. The slabs' regions have this advice.
            for mapping in own.iter().filter(|mapping| !slabs::contains(mapping.start)) {
                let _ = advise(mapping.start, mapping.end - mapping.start, os::MADV_NOHUGEPAGE);
            }
            let _ = advise(start, HUGE, os::MADV_HUGEPAGE);
        }
        let collapsed = huge_pages::while_on(|| {
            self.prepare_page()?;
            advise(start, HUGE, os::MADV_COLLAPSE)
        });
        if are_off {
            let _ = advise(start, HUGE, os::MADV_NOHUGEPAGE);
        }
        if let Err(error) = collapsed {
            tracing::debug!(address = format_args!("{start:#x}"), %error, "Cannot collapse memory into huge pages");
        }
    }

    /// Touches a huge page and frees it, so that the kernel hands it out next. In a virtual machine the first touch can take tens
    /// of milliseconds. Fails if the kernel has none: unlike a collapse, a fault compacts only as far as the administrator allows.
    fn prepare_page(&self) -> std::io::Result<()> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: the mapping is new, has an aligned huge page within it, and is not used after it is removed.
        unsafe {
            let mapped = libc::mmap(std::ptr::null_mut(), 2 * HUGE, access, flags, -1, 0);
            if mapped == libc::MAP_FAILED {
                return Err(std::io::Error::last_os_error());
            }
            let page = mapped.map_addr(|address| address.next_multiple_of(HUGE));
            let _ = advise(page.addr(), HUGE, os::MADV_HUGEPAGE);
            page.cast::<u8>().write_volatile(1);
            let is_huge = self.is_full(page.addr());
            libc::munmap(mapped, 2 * HUGE);
            if is_huge { Ok(()) } else { Err(std::io::ErrorKind::OutOfMemory.into()) }
        }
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
    fn what_is_full_stays_as_it_is() {
        let bytes: Vec<u8> = (0..4 * HUGE).map(|place| (place / 7) as u8).collect();
        let mut memory = FullMemory::new();
        let start = bytes.as_ptr().addr().next_multiple_of(HUGE);
        if memory.pages.is_some() {
            assert!(memory.is_full(start));
            memory.copy(start, &[]);
            assert!(memory.seen.contains(&start));
        }
        assert!(bytes.iter().enumerate().all(|(place, byte)| *byte == (place / 7) as u8));
    }
}
