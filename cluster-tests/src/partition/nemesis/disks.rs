//! Disks that are full, do not sync, or do not give back what was written. The victim has a voice in the metadata group.
//!
//! A node whose disk fails must end rather than go on, and nothing that was agreed may be lost by it. What fails is the process'
//! calls, by a library that it is started with (`disk.c`); the disk of the machine is left alone. Where syncs are what it is about, a
//! process that ends also loses what it had not synced, as if the machine had lost its power ([`unsynced`]).

use std::fs;
use std::time::Duration;

use super::{Nemesis, Victims};
use crate::conformance::Trouble;
use crate::partition::health::{self, Holders, Patience};
use crate::partition::history::Means;
use crate::partition::interruption;
use crate::partition::preload::METADATA_FILE;
use crate::partition::scenario::Harm;

mod unsynced;

/// How many bytes are changed.
const FLIPS: usize = 16;

/// How long a process may take to notice that its file is not what it was.
const NOTICE: Duration = Duration::from_secs(2);

/// How long a process may take to end when its disk has refused something: it does so at once, but the machine may be busy.
const END_LIMIT: Duration = Duration::from_secs(10);

/// How many times a disk may fail without being written to.
const TRIES: usize = 5;

/// How long the cluster may take to be ready for the next time.
const BETWEEN_LIMIT: Duration = Duration::from_secs(30);

impl Nemesis<'_> {
    /// Harms the disk of a replica, or of who leads the metadata group.
    pub(super) fn harm(
        &mut self,
        harm: Harm,
        victims: Victims,
        holders: &[Holders],
        hold: Duration,
    ) -> Result<String, Trouble> {
        if harm == Harm::Sync && self.random.chance(500) {
            return self.cut_power();
        }
        let node = if self.random.chance(500) { self.leader()? } else { victims.replica };
        match harm {
            Harm::Full => self.refuse("full", node, holders, hold),
            Harm::Sync => self.refuse("sync", node, holders, hold),
            Harm::Flip => self.flip(node),
        }
    }

    /// Has a disk fail in that way until it has refused something, and sees whether the node ends for that. It is started again.
    fn refuse(
        &mut self,
        how: &str,
        first: usize,
        holders: &[Holders],
        hold: Duration,
    ) -> Result<String, Trouble> {
        let node = self.fail_disk(how, first, holders, hold)?;
        let ends = Patience::new(END_LIMIT)
            .wait(&format!("node {node} ends"), || self.cluster.fallen().contains(&node));
        if interruption::has_come() {
            // Then nobody has waited, and that it goes on says nothing.
            return ends.map(|()| format!("the disk of node {node} fails ({how})"));
        }
        self.noted.stopped = Some(ends.is_ok());
        if ends.is_ok() {
            self.begin(Means::End, &[node]);
        } else {
            // Nobody can rely on what it has now, and the next fault is to find a sound cluster.
            self.down(node);
        }
        let lost = if how == "sync" { self.lose_unsynced(node)? } else { 0 };
        self.up(node)?;
        self.end(Means::Disk, &[node]);
        let then = if ends.is_ok() { "it ended" } else { "it WENT ON" };
        let lost = if lost > 0 { format!(" and lost {lost} blocks") } else { String::new() };
        Ok(format!("the disk of node {node} fails ({how}), and {then}{lost}"))
    }

    /// The node whose disk has refused something: the first, or else who leads the metadata group. Not every node writes what that
    /// agrees on.
    fn fail_disk(
        &mut self,
        how: &str,
        first: usize,
        holders: &[Holders],
        hold: Duration,
    ) -> Result<usize, Trouble> {
        let mut node = first;
        for _ in 0..TRIES {
            self.begin(Means::Disk, &[node]);
            self.cluster.set_disk(node, Some(how))?;
            // A replica leaves an in-sync set and returns: that is to be written down. None of the same shard, which could lose its last copy.
            let home = self.cluster.home(node);
            let mut replicas = holders.iter().filter_map(|holders| holders.replicas.first().copied());
            let other = replicas.find(|&other| self.cluster.home(other) != home);
            self.stop_while_ending(other.unwrap_or(node), node, hold);
            self.cluster.set_disk(node, None)?;
            if self.cluster.has_refused(node) {
                return Ok(node);
            }
            self.end(Means::Disk, &[node]);
            // Who was stopped may have left its shard to a single copy, and that one may be hit next.
            Patience::new(BETWEEN_LIMIT).wait("all copies are in sync between two tries", || {
                health::is_staffed(self.cluster).is_ok()
            })?;
            node = self.leader()?;
        }
        Err(Trouble(format!("disks failed {TRIES} times ({how}), and refused nothing: nobody wrote to them")))
    }

    /// Stops a node, and notes when another one ends meanwhile, if it does.
    fn stop_while_ending(&mut self, stopped: usize, ends: usize, hold: Duration) {
        let patience = Patience::new(hold);
        self.begin(Means::Stop, &[stopped]);
        self.cluster.pause(stopped);
        let ended = patience.wait("it ends", || self.cluster.fallen().contains(&ends));
        if ended.is_ok() {
            self.begin(Means::End, &[ends]);
            // The others go on without either.
            let _ = patience.wait("the time is over", || false);
        }
        self.cluster.resume(stopped);
        self.end(Means::Stop, &[stopped]);
    }

    /// Ends a node and changes its file. If it does not start with that, it gets back what it had.
    fn flip(&mut self, node: usize) -> Result<String, Trouble> {
        self.down(node);
        self.begin(Means::Disk, &[node]);
        let file = self.cluster.directory(node).join(METADATA_FILE);
        let sound = fs::read(&file).map_err(Trouble::when("reading a metadata file"))?;
        let mut bytes = sound.clone();
        let what = if self.random.chance(500) {
            bytes.truncate(self.random.below(sound.len()));
            "a part"
        } else {
            for _ in 0..FLIPS {
                let place = self.random.below(bytes.len());
                bytes[place] ^= 1 << self.random.below(8);
            }
            "flipped bits"
        };
        let put = |bytes: &[u8]| fs::write(&file, bytes).map_err(Trouble::when("writing a metadata file"));
        put(&bytes)?;
        self.up(node)?;
        interruption::sleep(NOTICE);
        let has_ended = || self.cluster.fallen().contains(&node);
        Patience::new(END_LIMIT)
            .wait("it starts or ends", || has_ended() || self.cluster.ask(node, "PING").is_ok())?;
        if !has_ended() {
            return Ok(format!("{what} of the metadata file of node {node}: it starts"));
        }
        put(&sound)?;
        self.up(node)?;
        Ok(format!("{what} of the metadata file of node {node}: it refuses, and starts with the old file"))
    }
}
