//! Slots of later databases come and go, and behave as if they had always been there.

use super::*;
use crate::testing::Bench;

fn allocated(bench: &Bench, db: usize) -> usize {
    bench.engine.occupied(db, 0).count()
}

#[test]
fn reads_allocate_no_database() {
    let mut bench = Bench::new();
    bench.db = 1;
    for command in ["GET a", "HGETALL a", "TTL a", "EXISTS a", "DBSIZE", "SCAN 0", "KEYS *", "RANDOMKEY"] {
        bench.run(command);
        assert!(bench.engine.databases.existing(1).is_none(), "{command}");
    }
}

#[test]
fn slots_go_with_their_keys() {
    let mut bench = Bench::new();
    bench.db = 1;
    for removal in ["DEL a b", "FLUSHDB", "SWAPDB 1 2"] {
        bench.check("MSET a 1 b 2", "+OK");
        assert_eq!(allocated(&bench, 1), 8);
        bench.run("MGET c d e");
        bench.run(removal);
        assert_eq!(allocated(&bench, 1), 0, "{removal}");
    }
    assert_eq!(allocated(&bench, 2), 8);
}

#[test]
fn a_slot_that_does_not_exist_has_the_gate_and_the_mark_of_the_others() {
    let bench = Bench::new();
    let place = Place { db: 1, slot: Slot::of_key(b"a") };
    let engine = &bench.engine;
    assert!(engine.try_shut(place.slot));
    assert_eq!(engine.slot(place).force_lock().gate, Gate::Shut);
    engine.set_gate(place.slot, Gate::Open);
    assert_eq!(engine.slot(place).force_lock().gate, Gate::Open);
    engine.reserve_all(&mut engine.reservation()).unwrap();
    assert!(engine.slot(place).lock(Duration::ZERO, Respect::ALL).is_none());
}

#[test]
fn a_database_with_many_keys_keeps_its_slots_within_a_limit() {
    let mut bench = Bench::new();
    bench.engine.limit_permanent_slots(1);
    for db in [1, 2] {
        bench.db = db;
        let keys =
            (0..).map(|number| format!("k{number}")).filter(|key| Slot::of_key(key.as_bytes()).index() < 256);
        for key in keys.take(256 * 16) {
            bench.check(&format!("SET {key} 1"), "+OK");
        }
    }
    assert!(bench.engine.databases.permanent_slot(Place { db: 1, slot: Slot::new(0).unwrap() }).is_some());
    bench.check("FLUSHALL", "+OK");
    assert_eq!((allocated(&bench, 1), allocated(&bench, 2)), (256, 0));
}
