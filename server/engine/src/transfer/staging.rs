//! Slots behind shut gates: those that arrive from another shard, and what is left of those that went.
//!
//! A slot that arrives is built up in its own place, from records ([`Engine::apply`]). Nobody sees its keys before its gate
//! opens: no command runs on it, and those on whole databases pass it over. Nor does this node's clock take any of them: that
//! is for who owns the slot to say, and comes as a record. Their deadlines are noted all the same, and looked after again
//! within a second ([`crate::upkeep::expiry`]) when the gate is open.
//!
//! A slot that went is emptied in one step, whose effect replicas apply. The memory comes back later.

use nuthatch_proto::slot::Slot;

use crate::base::work;
use crate::engine::{Engine, Removed, flush_locked};
use crate::store::context::Context;
use crate::store::slot::{Gate, Place};

impl Engine {
    /// Removes the keys of a slot whose gate is shut, in all databases; how many there were. None are removed if it is open. In
    /// a turn, as any command; the locks are held for no longer than by one, however many keys there are, which are
    /// freed by [`Self::reclaim`].
    pub fn purge_slot(&self, cx: &mut Context<'_>, slot: Slot) -> usize {
        let mut data = self.cell(slot).force_lock();
        if data.gate() == Gate::Open {
            return 0;
        }
        let _step = work::Step::begin("purging a slot");
        let mut removed = Vec::new();
        for place in data.databases().into_iter().map(|db| Place { db, slot }) {
            removed.extend(flush_locked(cx, self, place, data.select(self.shared(), place)));
        }
        drop(data);
        let keys = removed.iter().map(Removed::keys).sum();
        self.shared().reclaim.tables(removed.into_iter().map(|removed| removed.table).collect());
        keys
    }

    /// Empties a slot in all databases at one moment, its gate open or shut, and emits no effect. Those who watch its keys hear that
    /// they changed; they are freed later.
    pub fn clear_slot(&self, cx: &mut Context<'_>, slot: Slot) {
        let mut data = self.cell(slot).force_lock();
        let _step = work::Step::begin("clearing a slot");
        let mut tables = Vec::new();
        for place in data.databases().into_iter().map(|db| Place { db, slot }) {
            data.select(self.shared(), place).touch_live(self.shared(), cx.now);
            tables.push(self.preserve_table(place, data.clear(self.shared(), place)));
        }
        drop(data);
        self.shared().reclaim.tables(tables);
        self.tell_observer(|observer| observer.slot_changed(slot));
        self.serve_anew(cx, slot);
    }

    /// How many keys a slot has in all databases, its gate open or shut, with what `at` says at that moment.
    pub fn count_slot<T>(&self, slot: Slot, at: impl Fn() -> T) -> (usize, T) {
        let data = self.cell(slot).force_lock();
        (data.total_len(), at())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::record::append;
    use crate::store::effect::Effect;
    use crate::testing::Bench;
    use nuthatch_proto::ids::Timestamp;

    /// An engine with a slot that arrives: a key that stays, one that expires soon and a hash of which a field does.
    fn staged() -> (Bench, Slot) {
        let (mut bench, slot) = (Bench::new(), Slot::of_key(b"t"));
        bench.engine.set_gate(slot, Gate::Shut);
        bench.check("SET other 1", "+OK");
        bench.effects();
        let soon = Some(Timestamp(bench.now + 50));
        let mut records = Vec::new();
        for effect in [
            Effect::Set { key: b"{t}stays", value: b"1", deadline: None },
            Effect::Set { key: b"{t}goes", value: b"1", deadline: soon },
            Effect::HashSet { key: b"{t}hash", field: b"f", value: b"1" },
            Effect::HashSet { key: b"{t}hash", field: b"g", value: b"1" },
            Effect::HashDeadline { key: b"{t}hash", field: b"f", deadline: soon },
        ] {
            append(&mut records, 0, slot, &effect).expect("it is short");
        }
        let (engine, mut cx) = bench.parts();
        assert_eq!(engine.apply(&mut cx, &records), Ok(records.len()));
        (bench, slot)
    }

    #[test]
    fn keys_behind_a_shut_gate_do_not_show() {
        let (mut bench, slot) = staged();
        let now = Timestamp(bench.now);
        bench.check_all(&[("DBSIZE", ":1"), ("KEYS *", "[other]"), ("SCAN 0 COUNT 100000", "[0 [other]]")]);
        (0..50).for_each(|_| bench.check("RANDOMKEY", "other"));
        let stats = bench.engine.database_stats(0, now);
        assert_eq!((stats.keys, stats.expires), (1, 0));
        assert_eq!(bench.engine.count_slot(slot, || 7), (3, 7));
        bench.check_all(&[("FLUSHALL", "+OK"), ("DBSIZE", ":0")]);
        assert_eq!(bench.engine.count_slot(slot, || ()).0, 3);
        assert!(!bench.engine.serves(slot));
        bench.engine.set_gate(slot, Gate::Open);
        bench.check("DBSIZE", ":3");
        assert_eq!(bench.engine.database_stats(0, now).expires, 1);
    }

    #[test]
    fn keys_behind_a_shut_gate_stay_past_their_deadline_until_it_opens() {
        let (mut bench, slot) = staged();
        let before = bench.engine.digest_slot(slot, || ());
        for _ in 0..5 {
            bench.now += 700;
            bench.expire(100);
        }
        assert_eq!(bench.engine.digest_slot(slot, || ()), before);
        assert!(bench.effects().is_empty());
        bench.engine.set_gate(slot, Gate::Open);
        bench.now += 1100;
        bench.expire(100);
        let mut effects = bench.effects();
        effects.sort();
        assert_eq!(effects, ["delete {t}goes", "hdel {t}hash f"]);
        bench.check_all(&[("HGETALL {t}hash", "[g 1]"), ("GET {t}stays", "1")]);
    }

    #[test]
    fn a_slot_is_emptied_in_every_database_if_its_gate_is_shut() {
        let mut bench = Bench::new();
        let slot = Slot::of_key(b"t");
        for db in [0, 3] {
            bench.db = db;
            (0..100).for_each(|n| bench.check(&format!("SET {{t}}{n} 1"), "+OK"));
        }
        bench.effects();
        let purge = |bench: &mut Bench| {
            let (engine, mut cx) = bench.parts();
            engine.purge_slot(&mut cx, slot)
        };
        assert_eq!(purge(&mut bench), 0);
        bench.engine.set_gate(slot, Gate::Shut);
        assert_eq!((purge(&mut bench), purge(&mut bench)), (200, 0));
        assert_eq!(bench.effects(), ["flush", "flush"]);
        assert_eq!(bench.engine.lazyfree().pending, 200);
    }

    #[test]
    fn who_moves_or_copies_a_slot_does_not_wait_for_a_slow_command() {
        let (mut bench, slot) = (Bench::new(), Slot::of_key(b"a"));
        bench.run("SET a 1");
        let engine = &bench.engine;
        let all_are_done = |done: bool| {
            let piece =
                engine.walk_on(&mut engine.walk([slot]), &mut Vec::new(), || (), |_, (), _| Ok::<_, ()>(()));
            let sum = engine.audit_on(&mut crate::Audit::new([slot]), || ());
            assert_eq!([piece != Ok(0), sum.is_some(), engine.try_shut(slot)], [done; 3]);
        };
        let command = engine.open_slot(0, slot);
        all_are_done(false);
        drop(command);
        assert!(engine.serves(slot));
        all_are_done(true);
        assert!(!engine.serves(slot));
    }

    /// DBSIZE held up a thread of the target for as long as the one that staged had no core.
    #[test]
    fn who_goes_through_a_database_does_not_wait_for_a_slot_that_arrives() {
        let (bench, slot) = staged();
        let (engine, (tell, told)) = (&bench.engine, std::sync::mpsc::channel());
        std::thread::scope(|threads| {
            let _staging = engine.cell(slot).force_lock();
            threads.spawn(move || tell.send(engine.slots(0).count()));
            assert_eq!(told.recv_timeout(std::time::Duration::from_secs(60)), Ok(1));
        });
    }
}
