//! Defragmentation: moving keys and values out of sparse pages, so that the allocator can return those to the system.
//!
//! A walk offers all blocks to a [`Pass`], in steps that hold one slot's lock for a bounded effort.
//! Only addresses change, so a step needs no execution guard and has no effects. The caller decides when steps run.

use std::mem::take;

use crate::base::defrag_pass::Pass;
use crate::base::work;
use crate::engine::Engine;
use crate::engine::cursor::Cursor;
use crate::engine::locked::Guard;
use crate::store::slot::{Place, SlotRef};
use crate::store::table::Position;

/// What steps did, under the names of Redis's INFO.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct DefragCounts {
    /// Blocks that were moved.
    pub hits: u64,
    /// Blocks that stayed.
    pub misses: u64,
    /// Keys of which a block was moved.
    pub key_hits: u64,
    /// Keys that stayed as they were.
    pub key_misses: u64,
}

impl DefragCounts {
    /// Adds what later steps did.
    pub fn add(&mut self, more: Self) {
        self.hits += more.hits;
        self.misses += more.misses;
        self.key_hits += more.key_hits;
        self.key_misses += more.key_misses;
    }
}

/// Which blocks a walk visits.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    #[default]
    Everything,
    /// Only the buckets, which are one block for up to thousands of keys.
    Tables,
}

/// One cycle of defragmentation.
#[derive(Debug, Default)]
pub(super) struct Defrag {
    pub(super) pass: Pass,
    pub(super) scope: Scope,
    cursor: Cursor,
    /// The slot that the following fields are about.
    place: Option<Place>,
    within: Position,
    /// How many blocks of the table or key there are behind.
    blocks: usize,
    /// Whether one of those was moved.
    has_moved: bool,
    /// Without the blocks that the pass has counted.
    pub(super) counts: DefragCounts,
}

impl Defrag {
    /// Works on one slot, for about as long as it takes to look at `effort` blocks. A slot that `lock` refuses is left out.
    /// Returns whether more may be left.
    pub(super) fn step<'e>(
        &mut self,
        engine: &'e Engine,
        effort: usize,
        lock: impl FnOnce(SlotRef<'e>) -> Option<Guard<'e>>,
    ) -> bool {
        let Some((place, cell)) = self.cursor.seek(engine) else { return false };
        if self.place.replace(place) != Some(place) {
            self.within = Position::default();
            self.blocks = 0;
            self.has_moved = false;
        }
        let Some(mut data) = lock(cell) else {
            self.cursor.skip_slot();
            return true;
        };
        let _step = work::Step::with_budget("defragmentation", effort);
        self.pass.grant(effort.max(1));
        while let Some(mut part) = data.part(&mut self.within) {
            let moved = self.pass.moved;
            let rest = self.pass.resume(self.blocks, |pass| part.defrag(pass));
            self.has_moved |= self.pass.moved > moved;
            self.blocks = rest.unwrap_or(0);
            if rest.is_some() {
                return true;
            }
            if take(&mut self.has_moved) {
                self.counts.key_hits += u64::from(part.is_key());
            } else {
                self.counts.key_misses += u64::from(part.is_key());
            }
            match self.scope {
                Scope::Everything => self.within.advance(),
                Scope::Tables => self.within.skip_segment(),
            }
        }
        self.cursor.skip_slot();
        true
    }

    pub(super) fn restart(&mut self, scope: Scope) {
        self.scope = scope;
        self.cursor = Cursor::ALL;
        self.place = None;
    }

    /// What was done since the last call.
    pub(crate) fn take_counts(&mut self) -> DefragCounts {
        self.counts.hits += take(&mut self.pass.moved);
        self.counts.misses += take(&mut self.pass.kept);
        take(&mut self.counts)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nuthatch_proto::slot::Slot;

    use super::*;
    use crate::store::mark::Respect;
    use crate::testing::Bench;

    fn try_lock(slot: SlotRef<'_>) -> Option<Guard<'_>> {
        slot.lock(Duration::ZERO, Respect::ALL)
    }

    fn moving_everything() -> Defrag {
        Defrag { pass: Pass::moving_everything(), ..Defrag::default() }
    }

    /// Keys of every type and encoding, and the commands that read them whole.
    fn fill(bench: &mut Bench) -> Vec<String> {
        let mut reads = Vec::new();
        for size in [3, 3000] {
            for n in 0..size {
                bench.run(&format!("HSET h{size} f{n} value{n}"));
                bench.run(&format!("HSETEX e{size} EX 100 FIELDS 1 f{n} value{n}"));
                bench.run(&format!("SADD s{size} m{n}"));
                bench.run(&format!("SADD i{size} {n}"));
                bench.run(&format!("ZADD z{size} {n} m{n}"));
                bench.run(&format!("RPUSH l{size} element{n}"));
                bench.run(&format!("XADD x{size} {}-1 field value{n}", n + 1));
                bench.run(&format!("XGROUP CREATE x{size} g{} 0", n % 2));
                bench.run(&format!("XREADGROUP GROUP g0 c{} STREAMS x{size} >", n % 2));
                bench.run(&format!("BF.ADD b{size} {n}"));
                bench.run(&format!("JSON.MERGE j{size} $ {{\"f{n}\":[{n}]}}"));
                bench.run(&format!("APPEND a{size} piece{n}"));
                bench.run(&format!("SET {{crowded}}{size}:{n} {n} EX 100"));
            }
            let all =
                ["HGETALL h#", "HGETALL e#", "HTTL e# FIELDS 1 f2", "SMEMBERS s#", "SMEMBERS i#", "GET a#"];
            let more = ["ZRANGE z# 0 -1 WITHSCORES", "LRANGE l# 0 -1", "XRANGE x# - +", "TTL {crowded}#:2"];
            reads.extend(
                all.into_iter()
                    .chain(more)
                    .chain(["DUMP b#", "DUMP x#", "JSON.GET j#"])
                    .map(|read| read.replace('#', &size.to_string())),
            );
        }
        reads
    }

    #[test]
    fn every_key_moves_and_reads_the_same() {
        let mut bench = Bench::new();
        let reads = fill(&mut bench);
        let before: Vec<_> = reads.iter().map(|read| bench.run(read)).collect();
        assert!(before.iter().all(|reply| !reply.starts_with('-') && reply != "[]"));
        let counts = [1, 7, 1000].map(|effort| {
            let mut defrag = moving_everything();
            while defrag.step(&bench.engine, effort, try_lock) {}
            defrag.take_counts()
        });
        assert_eq!((counts[0].key_hits, counts[0].key_misses), (3003 + 20, 0));
        assert_eq!(counts, [counts[0]; 3], "the effort of a step changes what is visited");
        assert_eq!(reads.iter().map(|read| bench.run(read)).collect::<Vec<_>>(), before);
    }

    #[test]
    fn data_may_change_between_steps() {
        let (mut bench, mut model) = (Bench::new(), Bench::new());
        let reads = fill(&mut bench);
        fill(&mut model);
        let mut defrag = moving_everything();
        for n in 0..3000 {
            if !defrag.step(&bench.engine, 5, try_lock) {
                defrag = moving_everything();
            }
            let writes =
                ["HDEL h3000 f#", "ZREM z3000 m#", "LPOP l3000", "DEL {crowded}3000:#", "SADD s3 n#"];
            for write in writes.map(|write| write.replace('#', &n.to_string())) {
                assert_eq!(bench.run(&write), model.run(&write));
            }
        }
        reads.iter().for_each(|read| assert_eq!(bench.run(read), model.run(read), "{read}"));
    }

    /// The steps assert their own bounds.
    #[test]
    fn a_crowded_slot_moves_and_is_freed_in_short_steps() {
        let mut bench = Bench::new();
        let element = "x".repeat(8200);
        for n in 0..work::STEP_MAX + 2000 {
            bench.run(&format!("SET {{strings}}{n} {n}"));
            bench.run_words(&["RPUSH", "list", &element]);
            bench.run(&format!("XADD {{streams}}{} * field value", n % 20));
        }
        for n in 0..20 {
            bench.check(&format!("XGROUP CREATE {{streams}}{n} group 0"), "+OK");
            bench.run(&format!("XREADGROUP GROUP group consumer STREAMS {{streams}}{n} >"));
        }
        for mut defrag in [Defrag::default(), moving_everything()] {
            while defrag.step(&bench.engine, 1000, try_lock) {}
        }
        bench.check("FLUSHALL", "+OK");
        while bench.engine.reclaim(512) > 0 {}
        assert_eq!(bench.engine.lazyfree().pending, 0);
    }

    #[test]
    fn a_locked_slot_is_left_out() {
        let mut bench = Bench::new();
        bench.check("MSET a 1 b 2", "+OK");
        let _held = bench.engine.slot(Place { db: 0, slot: Slot::of_key(b"a") }).force_lock();
        let mut defrag = moving_everything();
        let mut refused = 0;
        while defrag.step(&bench.engine, 100, |slot| {
            let guard = try_lock(slot);
            refused += usize::from(guard.is_none());
            guard
        }) {}
        assert_eq!(refused, 1);
        assert_eq!(defrag.take_counts().key_hits, 1);
    }
}
