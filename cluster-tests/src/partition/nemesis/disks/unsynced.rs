//! A machine that loses its power: what a process wrote and did not sync is on its disk in parts, if at all.
//!
//! A process that is killed leaves all that it wrote, because the system has it. So the library that it ran with keeps what was there
//! before (`disk.c`), and here the file is made what it may have been on the disk: of each block, either what was synced or what was
//! written last.

use std::fs;
use std::io::ErrorKind;

use crate::conformance::Trouble;
use crate::partition::health;
use crate::partition::history::Means;
use crate::partition::nemesis::{Nemesis, list};
use crate::partition::preload::{METADATA_FILE, UNDO_FILE};
use crate::sim::random::Random;

/// What a disk writes whole or not at all.
const BLOCK: usize = 4096;

/// For how many milliseconds disks are slow before that.
const LATE: std::ops::Range<u64> = 300..800;

/// How long the three numbers before each part are.
const HEAD: usize = 24;

impl Nemesis<'_> {
    /// Kills all replicas at once, in the middle of what they write, and starts them again with what was on their disks. Every shard
    /// keeps its primary, and the metadata group must still know what it has agreed on, although most of it may be gone at a time.
    pub(super) fn cut_power(&mut self) -> Result<String, Trouble> {
        let holders = (0..self.cluster.len()).find_map(|node| health::told_by(self.cluster, node).ok());
        let holders = holders.ok_or_else(|| Trouble("nobody tells who holds the shards".to_owned()))?;
        let replicas: Vec<usize> = holders.into_iter().flat_map(|holders| holders.replicas).collect();
        // Else they would hardly ever be killed between a write and its sync.
        for &node in &replicas {
            self.begin(Means::Disk, &[node]);
            self.cluster.set_disk(node, Some("late"))?;
        }
        self.wait(LATE);
        replicas.iter().for_each(|&node| self.down(node));
        let mut lost = 0;
        for &node in &replicas {
            lost += self.lose_unsynced(node)?;
            self.cluster.set_disk(node, None)?;
        }
        replicas.iter().try_for_each(|&node| self.up(node))?;
        Ok(format!("node {} lose their power, and {lost} blocks that were not synced", list(&replicas)))
    }

    /// Takes from the file of a node that has ended what a disk may not have had; how many blocks that were.
    pub(in super::super) fn lose_unsynced(&mut self, node: usize) -> Result<usize, Trouble> {
        let file = self.cluster.directory(node).join(METADATA_FILE);
        let undo = self.cluster.directory(node).join(UNDO_FILE);
        let doing = "taking what was not synced from a metadata file";
        let changes = match fs::read(&undo) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
            read => read.map_err(Trouble::when(doing))?,
        };
        let written = fs::read(&file).map_err(Trouble::when(doing))?;
        let (left, lost) = what_is_left(&written, &changes, &mut self.random);
        fs::write(&file, left).map_err(Trouble::when(doing))?;
        fs::remove_file(&undo).map_err(Trouble::when(doing))?;
        Ok(lost)
    }
}

/// A file as a disk may have it, and how many blocks it lacks.
fn what_is_left(written: &[u8], changes: &[u8], random: &mut Random) -> (Vec<u8>, usize) {
    let mut left = synced(written, changes);
    let mut lost = 0;
    for (old, new) in left.chunks_mut(BLOCK).zip(written.chunks(BLOCK)).filter(|(old, new)| old != new) {
        if random.chance(500) {
            let both = old.len().min(new.len());
            old[..both].copy_from_slice(&new[..both]);
        } else {
            lost += 1;
        }
    }
    (left, lost)
}

/// The file as it was synced last: all changes are taken back, the last one first.
fn synced(written: &[u8], mut changes: &[u8]) -> Vec<u8> {
    let mut parts = Vec::new();
    // A part that is not whole is of a change that was not made any more.
    while let Some((head, rest)) = changes.split_at_checked(HEAD) {
        let number = |place: usize| {
            let bytes: [u8; 8] = head[8 * place..][..8].try_into().unwrap_or_default();
            usize::try_from(u64::from_ne_bytes(bytes)).unwrap_or(usize::MAX)
        };
        let [from, count, length] = [0, 1, 2].map(number);
        let Some((bytes, rest)) = rest.split_at_checked(count) else { break };
        parts.push((from, bytes, length));
        changes = rest;
    }
    let mut file = written.to_vec();
    for (from, bytes, length) in parts.into_iter().rev() {
        file.resize(length, 0);
        if !bytes.is_empty() {
            file[from..][..bytes.len()].copy_from_slice(bytes);
        }
    }
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(from: u64, bytes: &[u8], length: u64) -> Vec<u8> {
        let head = [from, bytes.len() as u64, length].map(u64::to_ne_bytes).concat();
        [&head, bytes].concat()
    }

    #[test]
    fn changes_are_taken_back_in_their_order() {
        // abcd, then aXYd, then aXYdZ, then aX.
        let changes = [change(1, b"bc", 4), change(4, b"", 4), change(2, b"YdZ", 5)].concat();
        assert_eq!(synced(b"aX", &changes), b"abcd");
        assert_eq!(synced(b"aXYdZ", &changes[..changes.len() - 1]), b"abcd", "the last one was not made");
        assert_eq!(synced(b"abcd", b""), b"abcd");
    }

    #[test]
    fn a_disk_has_each_block_old_or_new() {
        let (old, new) = (vec![1; 20 * BLOCK], vec![2; 20 * BLOCK]);
        let (left, lost) = what_is_left(&new, &change(0, &old, old.len() as u64), &mut Random::new(1));
        let is_old = |block: &&[u8]| block.iter().all(|byte| *byte == 1);
        assert_eq!(left.chunks(BLOCK).filter(is_old).count(), lost);
        assert!(
            (1..20).contains(&lost) && left.chunks(BLOCK).all(|block| block.iter().all(|b| *b == block[0]))
        );
    }
}
