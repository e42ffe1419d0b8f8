//! The tests have no slabs, so each entry stands for a slab of one block.

use std::os::unix::fs::FileExt;

use nuthatch_slab::{SLAB, usable_size};

use super::*;
use crate::base::rng::Rng;
use crate::testing::Bench;

#[expect(clippy::disallowed_types, reason = "it stands for the node")]
fn copy(address: usize, bytes: &mut [u8]) -> bool {
    std::fs::File::open("/proc/self/mem").unwrap().read_at(bytes, address as u64).is_ok()
}

fn blocks(engine: &Engine) -> Vec<Draining> {
    let mut blocks = Vec::new();
    for slot in engine.used_databases().flat_map(|db| engine.existing_in(db)) {
        for entry in slot.force_lock().iter() {
            let start = entry.address().addr();
            let block_size = usable_size(entry.prefetch_body());
            blocks.push(Draining { blocks: start..start + block_size, block_size, live: 1 });
        }
    }
    blocks
}

fn filled() -> Bench {
    let mut bench = Bench::new();
    for db in [0, 3] {
        bench.db = db;
        for n in 0..3000 {
            bench.run(&format!("SET {{crowded}}{n} {n:0n$} EX 100"));
            bench.run(&format!("HSETEX {n} EX 100 FIELDS 1 field {n}"));
        }
    }
    bench
}

#[test]
#[ignore = "needs /proc/self/mem"]
fn exactly_the_entries_of_the_given_slabs_move() {
    let mut bench = filled();
    let before = blocks(&bench.engine);
    let mut compaction = Compaction::new(&bench.engine, |_| false);
    for block in before.iter().step_by(2) {
        assert!(!compaction.move_entries(&bench.engine, &mut block.clone(), copy));
    }
    assert_eq!(compaction.take_counts().key_hits, 6000);
    for (index, after) in blocks(&bench.engine).iter().enumerate() {
        assert_eq!(after.blocks != before[index].blocks, index % 2 == 0);
    }
    bench.check_all(&[
        ("GET {crowded}7", "0000007"),
        ("TTL {crowded}7", ":100"),
        ("HTTL 7 FIELDS 1 field", "[:100]"),
    ]);
}

#[test]
#[ignore = "needs /proc/self/mem"]
fn a_stale_or_torn_copy_moves_nothing() {
    let bench = filled();
    let mut compaction = Compaction::new(&bench.engine, |_| false);
    let mut rng = Rng::new(1);
    for block in blocks(&bench.engine) {
        let mut elsewhere = Draining { blocks: 64..64 + block.block_size, ..block };
        compaction.move_entries(&bench.engine, &mut elsewhere, |_, bytes| {
            assert!(copy(block.blocks.start, bytes));
            bytes[rng.below(16)] = rng.next_u64() as u8;
            true
        });
    }
    assert_eq!(compaction.take_counts().hits, 0);
}

#[test]
fn the_walks_empty_slabs_that_cannot_be_copied() {
    let bench = filled();
    let mut chosen = blocks(&bench.engine);
    chosen.retain(|block| (block.blocks.start / SLAB).is_multiple_of(2));
    let mut compaction = Compaction::new(&bench.engine, |_| false);
    for block in &mut chosen {
        assert!(!compaction.move_entries(&bench.engine, block, |_, _| false));
    }
    while compaction.move_tables(&bench.engine, 1) {}
    let counts = compaction.take_counts();
    assert!(counts.hits > 0 && counts.key_hits + counts.key_misses == 0, "{counts:?}");
    while compaction.move_values(&bench.engine, 1000) {}
    assert!(compaction.take_counts().key_hits >= chosen.len() as u64);
}

#[test]
#[ignore = "needs /proc/self/mem"]
fn a_held_slot_is_waited_for_once() {
    let bench = filled();
    let all = blocks(&bench.engine);
    let cell = || bench.engine.slot(Place { db: 0, slot: Slot::of_key(b"crowded") });
    let slot = cell().force_lock();
    let mut compaction = Compaction::new(&bench.engine, |_| false);
    for block in &all {
        compaction.move_entries(&bench.engine, &mut block.clone(), copy);
    }
    // The lock covers the slot in both databases, which have the same keys.
    assert_eq!(compaction.take_counts().key_hits as usize, all.len() - 2 * slot.len());
    assert_eq!(compaction.held.0.len(), 1);
    drop(slot);
    assert!(compaction.held.lock(cell()).is_some() && compaction.held.0.is_empty());
}
