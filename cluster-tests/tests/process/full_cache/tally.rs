//! Collects the faults of a run, so that one failure shows them all.

use std::collections::BTreeMap;
use std::thread;

use nuthatch_harness::Server;
use parking_lot::Mutex;

/// Prints its faults when the test fails, for whatever reason.
pub(super) struct Tally<'a> {
    nodes: &'a [Server],
    /// The size in bytes, if any, of each occurrence.
    faults: Mutex<BTreeMap<String, Vec<Option<usize>>>>,
}

impl<'a> Tally<'a> {
    pub(super) fn new(nodes: &'a [Server]) -> Self {
        Self { nodes, faults: Mutex::default() }
    }

    pub(super) fn add(&self, fault: String, size: Option<usize>) {
        let mut faults = self.faults.lock();
        if faults.is_empty() {
            self.print_memory(&format!("after the first fault ({fault})"));
        }
        faults.entry(fault).or_default().push(size);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.faults.lock().is_empty()
    }

    fn print_memory(&self, when: &str) {
        for node in self.nodes {
            let reply = node.try_command(&["INFO", "memory"]).ok();
            let info = reply.as_ref().and_then(|reply| reply.as_text()).unwrap_or("no answer");
            let fields = Vec::from_iter(info.lines().filter(|line| !line.contains("_human")));
            println!("--- port {} {when}: peak:{} {}", node.port, node.peak_resident(), fields.join(" "));
        }
    }
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        self.print_memory("at the end");
        for (fault, sizes) in &*self.faults.lock() {
            let range = sizes.iter().flatten().min().zip(sizes.iter().flatten().max());
            let range = range.map(|(least, most)| format!(" [{least} to {most} bytes]"));
            println!("FAULT {:5} x {fault}{}", sizes.len(), range.unwrap_or_default());
        }
    }
}
