//! Writes real files from an engine, interrupts or damages them, and loads them into another engine.
//!
//! `fixtures/v1` holds files of format version 1, which every later release must load.

#![cfg(test)]

mod store;

use std::path::Path;
use std::{fs, io};

use nuthatch_engine::{Outline, Rng};
use nuthatch_storage::{
    Directory, Durability, Fsync, Origin, Position, Problem, SnapshotReader, SnapshotWriter,
};
use store::{KEYS, Store};

const COMMANDS: [&str; 18] = [
    "SET @ 1 PX 3",
    "INCR @",
    "APPEND @ 1",
    "DEL @",
    "PEXPIRE @ 2",
    "RPUSH @ x y",
    "LPOP @",
    "SADD @ 1 x",
    "SPOP @",
    "HSET @ f 1 g 2",
    "HPEXPIRE @ 2 FIELDS 1 f",
    "ZINCRBY @ 1.5 m",
    "XADD @ * f v",
    "RENAME @ a",
    "MOVE @ 1",
    "SCAN 0",
    "RANDOMKEY",
    "GET @",
];

fn fixture() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/v1"))
}

#[test]
fn a_crash_at_any_stage_of_a_rewrite_keeps_what_was_written() {
    let (mut store, mut rng) = (Store::logging(), Rng::new(7));
    for round in 0..12 {
        let mut work_and_crash = || {
            for _ in 0..20 {
                *store.now.lock() += 1;
                let mut pick = |all: &[&'static str]| all[rng.next_u64() as usize % all.len()];
                store.run(&pick(&COMMANDS).replace('@', pick(&KEYS)));
            }
            store.log.try_write();
            assert_eq!(store.restarted().digests(), store.digests(), "round {round}");
        };
        store.rewrite(&mut work_and_crash).unwrap();
        store.run(["SWAPDB 0 1", "FLUSHDB", "DBSIZE"][round % 3]);
        work_and_crash();
        assert_eq!(fs::read_dir(store.dir()).unwrap().count(), 3, "old files are removed");
        store = store.restarted();
    }
}

#[test]
fn a_key_that_expires_during_a_rewrite_is_in_the_base() {
    let ways: [fn(&Store); 2] = [
        |store| _ = store.run("SCAN 0"),
        |store| _ = store.with_context(|cx| store.engine.expire_due(cx, 9)),
    ];
    for expire in ways {
        let store = Store::logging();
        store.run("SET a 1 PX 1500");
        let meanwhile = || {
            *store.now.lock() += 1000;
            expire(&store);
        };
        store.rewrite(meanwhile).unwrap();
        assert_eq!(store.restarted().run("DBSIZE"), ":0");
    }
}

/// The second and the last of the five groups have no records.
#[test]
fn groups_with_receipts_are_applied_and_loaded_whole() {
    let groups = include_bytes!("../fixtures/receipts-v1");
    let replica = Store::off();
    assert_eq!(replica.with_context(|cx| replica.engine.apply(cx, groups)), Ok(groups.len()));
    let store = Store::logging();
    store.log.append(groups, groups.len() as u64);
    store.log.try_write();
    let store = store.restarted();
    assert_eq!((store.position.offset, store.digests()), (groups.len() as u64, replica.digests()));
    assert_eq!([store.run("GET a"), store.run("INCR b")], ["3", ":5"]);
    store.log.try_write();
    assert_eq!(store.restarted().run("GET b"), "5");
}

#[test]
fn a_torn_tail_is_cut_and_the_log_continues() {
    let store = Store::logging();
    for command in ["SET a 1", "MSET a 2 b 2"] {
        store.run(command);
        store.log.try_write();
    }
    let file = fs::File::options().write(true).open(store.dir().join("nuthatch-1.log")).unwrap();
    file.set_len(file.metadata().unwrap().len() - 1).unwrap();
    let store = store.restarted();
    assert_eq!([store.run("INCR a"), store.run("EXISTS b")], [":2", ":0"]);
    store.log.try_write();
    assert_eq!(store.restarted().run("GET a"), "2");
}

#[test]
fn replies_wait_as_the_policy_says_and_the_files_tell_whether_they_did() {
    let store = Store::logging();
    let write = || {
        store.run("INCR a");
        let ticket = store.log.ticket();
        let queued = store.log.durability(ticket, true);
        store.log.try_write();
        let written = store.log.durability(ticket, true);
        assert!(!store.log.is_synced(ticket));
        store.log.sync().unwrap();
        assert_eq!(store.log.durability(ticket, true), Durability::Reached);
        (queued, written, store.restarted().position.complete)
    };
    assert_eq!(write(), (Durability::NeedsWrite, Durability::Reached, false));
    store.log.set_fsync(Fsync::Always);
    assert_eq!(write(), (Durability::NeedsSync, Durability::NeedsSync, true));
    store.log.set_fsync(Fsync::Never);
    assert_eq!(write(), (Durability::NeedsSync, Durability::NeedsSync, false), "until the files say so");
    assert_eq!(write(), (Durability::NeedsWrite, Durability::Reached, false));
    store.log.close().unwrap();
    let next = store.restarted();
    assert!(next.position.complete && !next.restarted().position.complete);
}

#[test]
fn a_write_waits_while_the_log_has_lost_its_base() {
    let store = Store::logging();
    store.log.detach();
    store.run("INCR a");
    store.log.sync().unwrap();
    let ticket = store.log.ticket();
    assert_eq!(store.log.durability(ticket, true), Durability::NeedsSync);
    assert_eq!(store.log.durability(ticket, false), Durability::Reached);
}

#[test]
fn an_orderly_stop_does_not_make_an_incomplete_copy_complete() {
    let store = Store::logging();
    store.log.set_label(b"first".to_vec());
    store.log.sync().unwrap();
    let store = store.restarted();
    store.log.close().unwrap();
    assert_eq!(store.restarted().position, Position { label: b"first".to_vec(), offset: 0, complete: false });
}

#[test]
fn the_old_copy_stays_until_the_base_after_a_resync_is_committed() {
    let store = Store::logging();
    store.log.set_fsync(Fsync::Always);
    store.log.set_label(b"old".to_vec());
    store.run("SET a old");
    assert_eq!(store.rewrite(|| store.log.detach()).unwrap_err().kind(), io::ErrorKind::Interrupted);
    store.run("SET a new");
    store.log.set_label(b"new".to_vec());
    let check = |name: &str, is_current| {
        store.log.sync().unwrap();
        let copy = store.restarted();
        assert_eq!((&*copy.run("GET a"), &*copy.position.label), (name, name.as_bytes()));
        assert_eq!(copy.position.complete, is_current);
        assert_eq!(store.log.synced_offset(), is_current.then_some(copy.position.offset));
    };
    store.log.rewrite(&store.dir(), |_| Err(io::ErrorKind::StorageFull.into())).unwrap_err();
    assert!(store.log.is_failing());
    store.rewrite(|| check("old", false)).unwrap();
    check("new", true);
    assert!(!store.log.is_failing());
}

#[test]
fn a_missing_or_damaged_file_is_named() {
    let store = Store::open(fixture()).unwrap();
    for entry in fs::read_dir(store.dir()).unwrap().flatten().collect::<Vec<_>>() {
        let (path, bytes) = (entry.path(), fs::read(entry.path()).unwrap());
        let problem = || {
            let error = Store::open(&store.dir()).err().unwrap();
            assert!(Directory::has_log(&store.dir()) && error.path.ends_with(entry.file_name()), "{error}");
            error.problem
        };
        let mut damaged = bytes.clone();
        damaged[bytes.len() / 2] ^= 1;
        fs::write(&path, damaged).unwrap();
        assert!(matches!(problem(), Problem::Damaged { .. }));
        fs::remove_file(&path).unwrap();
        assert!(matches!(problem(), Problem::Io(_)));
        fs::write(&path, bytes).unwrap();
    }
    let error = Store::off().loader().log(&store.dir(), true, |_, _| {}).unwrap_err();
    assert!(error.to_string().contains("another process"), "{error}");
}

#[test]
fn every_flipped_bit_and_truncation_of_a_snapshot_is_detected() {
    let is_valid = |bytes: &[u8]| {
        let mut reader = SnapshotReader::new(bytes);
        matches!(reader.origin(), Ok(Origin::Positioned(_)))
            && std::iter::from_fn(|| reader.next_block().transpose()).all(|block| block.is_ok())
    };
    let file = fs::read(fixture().join("nuthatch-2.rdb")).unwrap();
    assert!(is_valid(&file));
    for bit in 0..file.len() * 8 {
        let mut damaged = file.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(!is_valid(&damaged) && !is_valid(&file[..bit / 8]), "bit {bit}");
    }
}

/// A snapshot that takes several rounds to load, with one key in each block. One block is too long to be held.
fn long_snapshot(blocks: u8) -> Vec<u8> {
    let mut writer =
        SnapshotWriter::new(Vec::new(), &Outline::default(), &[], Some(&Position::default())).unwrap();
    for name in 0..blocks {
        let len: u32 = if name == 4 { 2_200_000 } else { 270_000 };
        let key = [&[0, 1, name, 0x80][..], &len.to_be_bytes(), &vec![name; len as usize]].concat();
        writer.put(usize::from(name % 2), &key, false).unwrap();
    }
    writer.finish().unwrap().0
}

#[test]
fn the_earliest_damage_of_a_snapshot_is_named() {
    let load = |file: &[u8]| {
        let store = Store::off();
        fs::write(store.dir(), file).unwrap();
        match store.loader().snapshot(&store.dir(), true).map_err(|error| error.problem) {
            Ok((_, loaded)) => Ok(loaded.keys),
            Err(Problem::Damaged { offset, .. }) => Err(offset),
            Err(problem) => panic!("{problem}"),
        }
    };
    let mut file = long_snapshot(20);
    assert_eq!(load(&file), Ok(20));
    let mut reader = SnapshotReader::new(&file[..]);
    reader.origin().unwrap();
    let offsets = Vec::from_iter(std::iter::from_fn(|| reader.next_block().unwrap()).map(|block| block.at));
    // Only the file's checksum covers the number of a block's database.
    file[offsets[9] as usize + 1] ^= 1;
    assert_eq!(load(&file), Err(file.len() as u64 - 8));
    file.truncate(file.len() - 100);
    assert!(load(&file).is_err_and(|offset| offset > offsets[19]));
    for block in [18, 12, 7, 4, 2] {
        file[offsets[block] as usize + 1000] ^= 1;
        assert_eq!(load(&file), Err(offsets[block]));
    }
}

#[test]
fn a_frame_of_many_rounds_is_replayed_in_order() {
    let store = Store::logging();
    for (number, len) in [9, 300_000, 300_000, 300_000, 600_000, 9].into_iter().enumerate() {
        for key in &KEYS[..2] {
            store.run(&format!("RPUSH {key} {}", number.to_string().repeat(len)));
        }
    }
    store.log.try_write();
    assert_eq!(store.restarted().digests(), store.digests());
}

#[test]
fn the_earliest_record_that_does_not_apply_is_named() {
    for first in 0..KEYS.len() {
        let store = Store::off();
        for key in KEYS {
            store.run(&format!("RPUSH {key} x y"));
        }
        store.log.enable();
        // The base lacks the lists.
        let mut calls = 0;
        let lose_keys = || {
            calls += 1;
            if calls == 2 {
                store.engine.end_snapshot();
            }
        };
        store.rewrite(lose_keys).unwrap();
        store.log.try_write();
        let expected = fs::metadata(store.dir().join("nuthatch-1.log")).unwrap().len();
        for key in KEYS.iter().cycle().skip(first).take(KEYS.len()) {
            store.run(&format!("LPOP {key}"));
            store.log.try_write();
        }
        let problem = Store::open(&store.dir()).err().unwrap().problem;
        assert!(matches!(problem, Problem::Damaged { offset, .. } if offset == expected), "{problem}");
    }
}

#[test]
fn hidden_keys_are_only_loaded_into_an_exact_copy() {
    let mut writer =
        SnapshotWriter::new(Vec::new(), &Outline::default(), &[], Some(&Position::default())).unwrap();
    writer.put(0, b"\0\x01a\x011", false).unwrap();
    writer.put(0, b"\0\x01b\x012", true).unwrap();
    let (bytes, store) = (writer.finish().unwrap().0, Store::off());
    assert_eq!(store.with_context(|cx| store.engine.load(cx, &bytes[..])).unwrap().keys, 1);
    fs::write(store.dir(), bytes).unwrap();
    let keys = |exact| Store::off().loader().snapshot(&store.dir(), exact).unwrap().1.keys;
    assert_eq!((keys(false), keys(true)), (1, 2));
}

#[test]
fn version_1_loads() {
    let store = Store::open(fixture()).unwrap();
    assert_eq!((&*store.position.label, store.position.complete), (&b"second"[..], true));
    for (command, reply) in [
        ("GET a", "12"),
        ("PEXPIRETIME a", ":4102444800000"),
        ("LINDEX b -1", "z"),
        ("LLEN b", ":2"),
        ("HGET c g", "2"),
        ("HPEXPIRETIME c FIELDS 1 f", ":4102444800000"),
        ("XLEN d", ":2"),
        ("SCARD e", ":2"),
        ("ZSCORE f m", "1.5"),
    ] {
        assert_eq!(store.run(command), reply, "{command}");
    }
}
