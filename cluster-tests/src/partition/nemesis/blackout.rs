//! All nodes stop at once, and the cluster must return from its disks without an operator.
//!
//! `kill -9` leaves the page cache, so the files are then cut as a power failure might have left them. `disk.c` records
//! how long each file was at its last sync.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::thread;
use std::time::Duration;

use super::{Nemesis, TAKEOVER_LIMIT, list};
use crate::conformance::Trouble;
use crate::partition::health::{self, Patience};
use crate::partition::history::Means;
use crate::partition::interruption;
use crate::partition::preload::UNDO_FILE;
use crate::partition::scenario::Blackout;

impl Nemesis<'_> {
    pub(super) fn black_out(&mut self, kind: Blackout) -> Result<String, Trouble> {
        match kind {
            Blackout::Orderly => return self.stop_all(),
            Blackout::PowerFailure => self.slow_disks()?,
            Blackout::Rewriting => {
                self.slow_disks()?;
                self.start_rewrites()?;
            }
        }
        self.wait(100..400);
        self.cut_all_power()
    }

    /// Otherwise a node would rarely be between a write and its sync.
    fn slow_disks(&self) -> Result<(), Trouble> {
        (0..self.cluster.len()).try_for_each(|node| self.cluster.set_disk(node, Some("late")))
    }

    fn start_rewrites(&mut self) -> Result<(), Trouble> {
        for node in self.shuffled() {
            // Refused only if one is running already.
            let _ = self.cluster.command(node, "BGREWRITEAOF");
        }
        let is_rewriting = |node| {
            health::text(self.cluster.ask(node, "INFO persistence")).contains("aof_rewrite_in_progress:1")
        };
        Patience::new(TAKEOVER_LIMIT)
            .wait("a rewrite is running", || (0..self.cluster.len()).any(is_rewriting))
    }

    /// Kills all nodes, drops what they had not synced, and starts them again.
    pub(super) fn cut_all_power(&mut self) -> Result<String, Trouble> {
        self.slow_disks()?;
        let all = self.shuffled();
        for &node in &all {
            self.begin(Means::Kill, &[node]);
            // Stopping is quicker than killing, so no node outlives another.
            self.cluster.pause(node);
        }
        let mut lost = 0;
        for &node in &all {
            self.down(node);
            self.lose_unsynced(node)?;
            lost += self.tear_log(node).map_err(Trouble::when("cutting an append log"))?;
            self.cluster.set_disk(node, None)?;
        }
        self.start_all()?;
        Ok(format!("all nodes lose power, and {lost} bytes of append log"))
    }

    /// Cuts each segment somewhere in its unsynced part. Returns the number of bytes cut.
    fn tear_log(&mut self, node: usize) -> io::Result<u64> {
        let (directory, mut lost) = (self.cluster.directory(node), 0);
        for entry in fs::read_dir(directory.join("appendonlydir"))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "log") {
                let written = path.metadata()?;
                let note = directory.join(format!("{UNDO_FILE}.{}", written.ino()));
                let synced = note.metadata().map_or(0, |note| note.len()).min(written.len());
                let kept = if self.random.chance(500) {
                    synced
                } else {
                    self.random.within(synced..written.len() + 1)
                };
                File::options().write(true).open(path)?.set_len(kept)?;
                lost += written.len() - kept;
            }
        }
        Ok(lost)
    }

    /// Sends SIGTERM to all nodes in a random order: at once, or some time apart.
    fn stop_all(&mut self) -> Result<String, Trouble> {
        let (all, cluster) = (self.shuffled(), self.cluster);
        let apart_ms = [0, 30, 700][self.strikes % 3];
        thread::scope(|scope| {
            let mut stops = Vec::new();
            for &node in &all {
                self.begin(Means::Term, &[node]);
                stops.push(scope.spawn(move || cluster.terminate(node, TAKEOVER_LIMIT)));
                interruption::sleep(Duration::from_millis(apart_ms));
            }
            stops.into_iter().try_for_each(|stop| stop.join().expect("stopping a node does not panic"))
        })?;
        self.start_all()?;
        Ok(format!("SIGTERM of node {}, {apart_ms} ms apart, and a new start", list(&all)))
    }

    fn start_all(&mut self) -> Result<(), Trouble> {
        self.shuffled().into_iter().try_for_each(|node| {
            self.wait(0..200);
            self.up(node)
        })
    }

    fn shuffled(&mut self) -> Vec<usize> {
        let mut nodes: Vec<usize> = (0..self.cluster.len()).collect();
        nodes.sort_by_cached_key(|_| self.random.bits());
        nodes
    }
}
