//! The controller with a seeded model of a process: its slabs, its heap, its clients and the background thread.

use nuthatch_engine::Rng;

use super::*;

/// The most that a command allocates, and that the process grows by between two measurements.
const WRITE: u64 = 64 * 1024;

/// What becomes of the memory of evicted keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Workload {
    /// New values take it.
    Uniform,
    /// It is left as holes in slabs, because new values have other sizes.
    ShiftingSizes,
    /// It is left as holes that defragmentation can remove.
    Collections,
    /// The same, but only once they are an eighth of the data. New values take those beyond that.
    Scattered,
    /// It is left as holes that nothing can remove.
    Immovable,
}

#[derive(Debug)]
struct Model {
    controller: Controller,
    limits: Limits,
    /// `resident` is computed.
    usage: Usage,
    fixed: u64,
    heap_holes: u64,
    workload: Workload,
    /// How many steps the running walk has left.
    walk: u64,
    evicted: u64,
}

impl Model {
    fn new(process: u64, can_evict: bool) -> Self {
        Self {
            controller: Controller::NEW,
            limits: Limits { process, ..Limits::NONE },
            usage: Usage { can_evict, ..Usage::default() },
            fixed: 18 * MIB,
            heap_holes: 0,
            workload: Workload::Uniform,
            walk: 0,
            evicted: 0,
        }
    }

    fn resident(&self) -> u64 {
        self.usage.allocated() + self.usage.idle + self.usage.sparse + self.heap_holes + self.fixed
    }

    fn marks(&self) -> Marks {
        Marks::new(self.limits.process, self.usage.demand)
    }

    fn data_limit(&self) -> u64 {
        let budget = self.controller.budget(self.limits, self.usage.demand);
        self.marks().data_limit(budget, self.usage.backlog, self.usage.buffers)
    }

    fn remove(&mut self, bytes: u64) {
        self.usage.data -= bytes;
        *match self.workload {
            Workload::Uniform => &mut self.usage.idle,
            Workload::ShiftingSizes => &mut self.usage.sparse,
            Workload::Collections | Workload::Scattered => &mut self.heap_holes,
            Workload::Immovable => &mut self.fixed,
        } += bytes;
    }

    fn evict(&mut self, most: u64) {
        let bytes = self.usage.data.saturating_sub(self.data_limit()).min(most);
        if self.usage.can_evict {
            self.remove(bytes);
            self.evicted += bytes;
        }
    }

    fn write(&mut self) -> Admission {
        let mut admission = Admission::Run;
        if self.resident() > self.marks().gate {
            admission = self.controller.process.admit(true);
        }
        self.evict(2 * WRITE);
        if !self.usage.can_evict && self.usage.data > self.data_limit() {
            admission = Admission::Refuse;
        }
        if admission == Admission::Run {
            self.usage.data += WRITE;
            self.usage.idle = self.usage.idle.saturating_sub(WRITE);
            if self.workload == Workload::Scattered && self.heap_holes > self.usage.data / 8 {
                self.heap_holes -= WRITE;
            }
        }
        admission
    }

    /// One round of the background thread.
    fn step(&mut self, is_second_over: bool) {
        self.evict(MIB);
        let before = self.controller.process;
        self.walk = self.walk.saturating_sub(1);
        let event = if before == ProcessState::Compacting && self.walk == 0 {
            self.usage.idle += std::mem::take(&mut self.usage.sparse);
            Event::Compacted { stuck: 0 }
        } else if before == ProcessState::Defragmenting && self.walk == 0 {
            if self.workload != Workload::Scattered || self.heap_holes > self.usage.data / 7 {
                self.heap_holes = 0;
            }
            Event::Defragmented
        } else if before == ProcessState::Releasing || is_second_over {
            self.usage.idle = 0;
            Event::Released
        } else {
            Event::Progress
        };
        self.usage.resident = self.resident();
        self.controller = self.controller.next(self.limits, &self.usage, event);
        if self.controller.process != before {
            self.walk = 20;
        }
    }

    fn settle(&mut self) {
        for step in 0..2050 {
            self.step(step % 100 == 99);
        }
    }

    fn fill(&mut self) {
        for step in 0..2 * self.limits.process / WRITE {
            self.write();
            self.step(step % 100 == 99);
        }
    }
}

#[test]
fn the_process_stays_within_its_limit_and_evicts_only_when_it_is_full() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let limit = [64, 160, 512][rng.below(3)] * MIB;
        let mut model = Model::new(limit, seed % 4 > 0);
        let mut waited = 0;
        for step in 0..6000 {
            if step % 500 == 0 {
                model.workload =
                    [Workload::Uniform, Workload::ShiftingSizes, Workload::Collections][rng.below(3)];
                model.usage.demand = [0, 0, limit / 8][rng.below(3)];
                model.remove(model.usage.data * [0, 0, 0, 3][rng.below(4)] / 4);
            }
            let (evicted, allocated) = (model.evicted, model.usage.allocated());
            // The background thread may get little CPU time.
            for _ in 0..rng.below(40) {
                match model.write() {
                    Admission::Run => waited = 0,
                    Admission::Wait => {
                        waited += 1;
                        break;
                    }
                    Admission::Refuse => {
                        assert!(!model.usage.can_evict, "seed {seed}: a cache refuses: {model:?}")
                    }
                }
                if model.resident() <= model.marks().gate && rng.below(8) == 0 {
                    model.usage.buffers = (model.usage.buffers + WRITE) % (limit / 16);
                    model.usage.backlog = (model.usage.backlog + WRITE) % (limit / 8);
                }
                assert!(model.resident() <= limit, "seed {seed}: {model:?}");
            }
            model.step(step % 100 == 99);
            assert!(waited < 300, "seed {seed}: a writer waits without end: {model:?}");
            let needed = allocated + model.fixed + model.usage.demand + model.heap_holes;
            let is_full = needed + model.controller.defragmented + limit / 8 > limit;
            assert!(model.evicted == evicted || is_full, "seed {seed}: memory is free: {model:?}");
        }
    }
}

#[test]
fn a_full_cache_uses_most_of_its_limit() {
    let mut model = Model::new(512 * MIB, true);
    model.fill();
    assert!(model.usage.data > 460 * MIB, "{model:?}");
}

#[test]
fn a_cache_whose_holes_are_scattered_refuses_no_write() {
    let mut model = Model::new(256 * MIB, true);
    model.fill();
    let full = model.usage.data;
    model.workload = Workload::Scattered;
    for step in 0..20_000 {
        assert_ne!(model.write(), Admission::Refuse, "{model:?}");
        model.step(step % 100 == 99);
    }
    assert!(model.usage.data > full / 4 * 3, "{model:?}");
}

#[test]
fn eviction_that_frees_nothing_stops() {
    let mut model = Model::new(160 * MIB, true);
    model.fill();
    let full = model.usage.data;
    model.workload = Workload::Immovable;
    model.fixed += 7 * MIB;
    model.settle();
    assert!(model.usage.data > full / 4 * 3 - 8 * MIB, "{model:?}");
    assert!(matches!(model.controller.process, ProcessState::Tight | ProcessState::Exhausted), "{model:?}");
}

#[test]
fn a_store_refuses_writes_at_its_limit_and_recovers_after_deletions() {
    let mut model = Model::new(160 * MIB, false);
    model.fill();
    assert_eq!((model.write(), model.evicted), (Admission::Refuse, 0));
    model.usage.demand = 30 * MIB;
    assert!(!model.controller.refuses_demand(30 * MIB));
    model.settle();
    assert!(model.controller.refuses_demand(30 * MIB));
    model.workload = Workload::ShiftingSizes;
    model.remove(model.usage.data / 2);
    model.settle();
    assert_eq!((model.write(), model.usage.sparse), (Admission::Run, 0));
}

#[test]
fn maxmemory_alone_keeps_holes_small_unless_that_is_turned_off() {
    for may_compact in [true, false] {
        let mut model = Model::new(UNLIMITED, true);
        model.limits = Limits { maxmemory: 640 * MIB, may_compact, ..model.limits };
        model.usage.sparse = 11 * MIB;
        model.settle();
        assert_eq!(model.usage.sparse == 0, may_compact);
    }
}

#[test]
fn writers_go_on_as_fast_as_compression_frees_memory() {
    let limit = 64 * MIB;
    let usage = |data| Usage {
        data: data * MIB,
        compressing_for: Some(limit),
        is_compressing: true,
        ..Usage::default()
    };
    assert_eq!(DataState::Serving.admit(200 * MIB), Admission::Wait);
    let state = DataState::Serving.next(&usage(200)).next(&usage(150)).next(&usage(151));
    assert_eq!([151, 152].map(|data| state.admit(data * MIB)), [Admission::Run, Admission::Wait]);
    assert_eq!(state.next(&Usage { compressing_for: None, ..usage(64) }), DataState::Serving);

    let loaded = DataState::Loading.next(&usage(64)).next(&usage(65));
    assert_eq!(loaded, DataState::Settling { ceiling: 65 * MIB });
    assert_eq!(loaded.next(&usage(66)), DataState::Compressing { ceiling: 67 * MIB });
}
