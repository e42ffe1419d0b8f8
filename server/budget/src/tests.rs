//! The budget with a seeded model of a process: its slabs, its clients and the background thread.

use std::cell::Cell;
use std::task::Waker;
use std::time::Duration;

use super::*;
use crate::limits::MIB;

/// The most that a short command allocates.
const WRITE: u64 = 64 * 1024;

/// What becomes of the memory of evicted keys.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Workload {
    /// New values take it.
    #[default]
    Uniform,
    /// It is left as holes in slabs, because new values have other sizes.
    ShiftingSizes,
    /// It is left as holes that nothing can remove.
    Immovable,
}

#[derive(Debug, Default)]
struct Heap {
    allocated: Cell<u64>,
    promised: Cell<u64>,
    idle: Cell<u64>,
    sparse: Cell<u64>,
    fixed: Cell<u64>,
    workload: Cell<Workload>,
    /// How many steps the running walk has left.
    walk: Cell<u64>,
    steps: Cell<u32>,
    evicted: Cell<u64>,
    tenants: Tenants,
    /// The data that no eviction frees: stale hints of the time wheels, and the growth of values that are plain for now.
    hints: Cell<u64>,
    plain: Cell<u64>,
    /// The parts of slabs that no block has touched.
    unwritten: Cell<u64>,
    /// A blocked thread's rounds of eviction end early.
    has_busy_slots: Cell<bool>,
}

/// What writes add beside their values.
#[derive(Debug, Default, Clone, Copy)]
struct Tenants {
    databases: u64,
    /// How many TTLs each write renews.
    renewals: u64,
    compresses: bool,
}

impl Tenants {
    /// Their lists of occupied slots.
    fn bytes(self) -> u64 {
        self.databases * 2300
    }
}

impl Process for Heap {
    fn allocated(&self) -> u64 {
        self.allocated.get()
    }

    fn exempt(&self) -> u64 {
        0
    }

    fn committed(&self) -> u64 {
        self.allocated.get() + self.idle.get() + self.sparse.get() + self.unwritten.get()
    }

    fn promised(&self) -> u64 {
        self.promised.get()
    }

    fn resident(&self) -> u64 {
        self.committed() - self.unwritten.get() + self.fixed.get()
    }

    fn take_turnover(&self, _bytes: u64) -> bool {
        true
    }

    fn wake(&self) {}
}

type Model = Budget<Heap>;

fn random(seed: &mut u64, below: u64) -> u64 {
    *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*seed >> 33) % below
}

impl Model {
    fn with_limit(process: u64, evicts: bool) -> Self {
        Self::with_tenants(process, evicts, Tenants::default())
    }

    fn with_tenants(process: u64, evicts: bool, tenants: Tenants) -> Self {
        let model = Self::new(Heap { fixed: Cell::new(18 * MIB), tenants, ..Heap::default() });
        model.configure(Limits { process, evicts, ..Limits::NONE });
        model.allocate(tenants.bytes());
        model
    }

    fn evictable(&self) -> u64 {
        let heap = &self.process;
        self.data() - heap.tenants.bytes() - heap.hints.get() - heap.plain.get()
    }

    fn full(process: u64, evicts: bool) -> Self {
        let model = Self::with_limit(process, evicts);
        model.fill();
        model
    }

    fn now(&self) -> Duration {
        Duration::from_millis(10) * self.process.steps.get()
    }

    fn allocate(&self, bytes: u64) {
        self.process.allocated.update(|all| all + bytes);
        self.process.promised.update(|promised| promised.saturating_sub(bytes));
        self.process.idle.update(|idle| idle.saturating_sub(bytes));
        assert!(self.process.resident() <= self.limits().process, "{self:?}");
    }

    fn free(&self, bytes: u64, workload: Workload) {
        self.process.allocated.update(|all| all - bytes);
        let holes = match workload {
            Workload::Uniform => &self.process.idle,
            Workload::ShiftingSizes => &self.process.sparse,
            Workload::Immovable => &self.process.fixed,
        };
        holes.update(|holes| holes + bytes);
    }

    fn evict(&self, most: u64) {
        if self.limits().evicts {
            let bytes = self.data().saturating_sub(self.data_limit(0)).min(most).min(self.evictable());
            self.free(bytes, self.process.workload.get());
            self.process.evicted.update(|evicted| evicted + bytes);
        }
    }

    fn write(&self) -> Admission {
        let admission = self.admit(true);
        if admission == Admission::Run {
            self.evict(2 * WRITE);
            if !self.limits().evicts && self.is_full(0) {
                return Admission::Refuse;
            }
            self.allocate(WRITE);
            let heap = &self.process;
            heap.hints.update(|hints| hints + 8 * heap.tenants.renewals);
            if heap.tenants.compresses {
                heap.plain.update(|plain| plain + WRITE / 2);
            }
        }
        admission
    }

    /// One round of the background thread.
    fn work(&self) {
        let heap = &self.process;
        self.evict(MIB);
        // A rebuild of the wheels and a sweep each free their part at once, which leaves holes.
        for (garbage, bound) in [(&heap.hints, self.data() / 16), (&heap.plain, self.limits().lowest() / 12)]
        {
            if garbage.get() > bound {
                self.free(garbage.take(), Workload::ShiftingSizes);
            }
        }
        let before = self.process_state();
        heap.steps.update(|steps| steps + 1);
        heap.walk.update(|walk| walk.saturating_sub(1));
        let event = if before == ProcessState::Compacting && heap.walk.get() == 0 {
            heap.idle.update(|idle| idle + heap.sparse.take());
            Event::Compacted { stuck: 0 }
        } else if before == ProcessState::Releasing || heap.steps.get().is_multiple_of(100) {
            heap.idle.set(0);
            Event::Released
        } else {
            Event::Progress
        };
        let report =
            Report { now: self.now(), idle: heap.idle.get(), sparse: heap.sparse.get(), ..Report::default() };
        if self.step(&report, event) != before {
            heap.walk.set(20);
        }
    }

    fn settle(&self) {
        for _ in 0..2050 {
            self.work();
        }
    }

    fn fill(&self) {
        for _ in 0..2 * self.limits().process / WRITE {
            self.write();
            self.work();
        }
    }
}

/// A large request, which learns its size only as it grows.
struct Request<'m> {
    model: &'m Model,
    reservation: Reservation<'m, Heap>,
    held: u64,
    size: u64,
}

impl<'m> Request<'m> {
    fn new(model: &'m Model, size: u64) -> Self {
        Self { model, reservation: model.reservation(Lane::Client), held: 0, size }
    }

    fn grow(&mut self, most: u64) -> Admission {
        let more = most.min(self.size - self.held);
        let admission = self.reservation.poll(self.held, more, self.model.now(), Waker::noop());
        if admission == Admission::Run {
            self.reservation.spend(more);
            self.model.replace(Account::Buffers, 0, more);
            self.model.allocate(more);
            self.held += more;
            self.reservation.await_client();
        }
        admission
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        self.model.replace(Account::Buffers, self.held, 0);
        self.model.free(self.held, Workload::Uniform);
    }
}

/// A thread during one attempt of a request.
struct Attempt<'m> {
    model: &'m Model,
    growth: u64,
}

impl Thread for Attempt<'_> {
    fn promised(&self) -> usize {
        self.model.process.promised.get() as usize
    }

    fn set_promised(&mut self, bytes: usize) {
        self.model.process.promised.set(bytes as u64);
    }

    fn growth(&self) -> isize {
        self.growth as isize
    }

    fn system_has(&self, _bytes: usize) -> bool {
        true
    }

    fn evict(&mut self, _has_written: bool) -> bool {
        self.model.evict(MIB);
        self.model.limits().evicts && !self.model.process.has_busy_slots.get()
    }

    fn pause(&mut self) {
        self.model.work();
    }

    fn now(&self) -> Duration {
        self.model.now()
    }
}

impl Attempt<'_> {
    /// Grows a buffer to `size` in the steps of a reply.
    fn grow(
        &mut self,
        memory: &mut RequestMemory<'_, Heap>,
        size: u64,
        on_shortage: OnShortage,
    ) -> Result<(), Shortage> {
        while self.growth < size {
            let more = (self.growth / 4).max(MIB).min(size - self.growth);
            memory.reserve(more.max(MIB) as usize, on_shortage, self)?;
            self.model.replace(Account::Buffers, 0, more);
            self.model.allocate(more);
            self.growth += more;
        }
        Ok(())
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.set_promised(0);
        self.model.replace(Account::Buffers, self.growth, 0);
        self.model.free(self.growth, Workload::Uniform);
    }
}

/// A read with a long reply, which runs again after each shortage.
struct Read<'m> {
    model: &'m Model,
    memory: RequestMemory<'m, Heap>,
    reservation: Reservation<'m, Heap>,
    size: u64,
}

impl<'m> Read<'m> {
    fn new(model: &'m Model, size: u64) -> Self {
        Self { model, memory: RequestMemory::new(model), reservation: model.reservation(Lane::Client), size }
    }

    fn advance(&mut self) -> Admission {
        let now = self.model.now();
        if let Demand::Asked(bytes) = self.memory.demand() {
            let outcome = match self.reservation.poll(0, bytes as u64, now, Waker::noop()) {
                Admission::Run => Demand::Granted(bytes),
                Admission::Wait => return Admission::Wait,
                Admission::Refuse => Demand::Refused,
            };
            self.reservation.spend(bytes as u64);
            self.memory.set_demand(outcome, now);
        }
        let mut attempt = Attempt { model: self.model, growth: 0 };
        self.memory.begin_attempt(&mut attempt);
        let Err(shortage) = attempt.grow(&mut self.memory, self.size, OnShortage::Retry) else {
            return Admission::Run;
        };
        let retries = self.memory.plan_retry(shortage, Some(self.size as usize), now);
        if retries { Admission::Wait } else { Admission::Refuse }
    }
}

#[test]
fn a_read_asks_for_its_length_also_after_it_has_lost_that_memory() {
    let model = Model::full(160 * MIB, true);
    let mut memory = RequestMemory::new(&model);
    let len = 20 * MIB as usize;
    for _ in 0..3 {
        assert!(memory.plan_retry(Shortage { needed: MIB as usize }, Some(len), model.now()));
        let Demand::Asked(bytes) = memory.demand() else { panic!("{:?}", memory.demand()) };
        assert!((len..len + len / 16).contains(&bytes), "{bytes}");
        memory.set_demand(Demand::Granted(bytes), model.now());
    }
}

#[test]
fn an_unread_reply_delays_only_those_that_nearly_fill_the_clients_share() {
    for (mebibytes, is_queued) in [(10, false), (19, true), (40, true)] {
        let model = Model::full(160 * MIB, true);
        let mut unread = model.reservation(Lane::Client);
        unread.hold(19 * MIB);
        let mut next = model.reservation(Lane::Client);
        next.set_reply(true);
        next.poll(0, mebibytes * MIB, model.now(), Waker::noop());
        assert_eq!(next.is_queued(), is_queued, "{mebibytes} MiB");
    }
}

/// Runs a script that has written, and so blocks its thread. Returns whether it got its memory.
fn run_script(model: &Model, size: u64) -> bool {
    let mut memory = RequestMemory::new(model);
    memory.note_write();
    Attempt { model, growth: 0 }.grow(&mut memory, size, OnShortage::Evict).is_ok()
}

#[test]
fn the_process_stays_within_its_limit_and_a_cache_serves_every_request() {
    for seed in 0..100 {
        let rng = &mut { seed };
        let limit = [96, 160, 512][random(rng, 3) as usize] * MIB;
        let evicts = seed % 4 > 0;
        let tenants = Tenants {
            databases: [1, 16, 1000][random(rng, 3) as usize],
            renewals: [0, 100, 2000][random(rng, 3) as usize],
            compresses: random(rng, 2) == 0,
        };
        let model = Model::with_tenants(limit, evicts, tenants);
        let mut requests = Vec::new();
        let mut reads = Vec::new();
        let mut waited = 0;
        for step in 0..9000 {
            if step % 500 == 0 && step < 6000 {
                model
                    .process
                    .workload
                    .set([Workload::Uniform, Workload::ShiftingSizes][random(rng, 2) as usize]);
                model.free(
                    model.evictable() * [0, 0, 0, 3][random(rng, 4) as usize] / 4,
                    Workload::ShiftingSizes,
                );
                for _ in 0..random(rng, 12) {
                    let most = if random(rng, 8) == 0 { limit / 3 } else { limit / 10 };
                    requests.push(Request::new(&model, 1 + random(rng, most)));
                }
                for _ in 0..random(rng, 4) {
                    let most = if random(rng, 8) == 0 { limit / 3 } else { limit / 10 };
                    reads.push(Read::new(&model, 1 + random(rng, most)));
                }
            }
            if evicts && step < 6000 && random(rng, 400) == 0 {
                let has_finished = run_script(&model, 1 + random(rng, limit / 10));
                assert!(has_finished, "seed {seed}: a script stops halfway: {model:?}");
            }
            reads.retain_mut(|read| {
                let admission = read.advance();
                assert!(
                    admission != Admission::Refuse || !evicts,
                    "seed {seed}: a read is refused: {model:?}"
                );
                admission == Admission::Wait
            });
            requests.retain_mut(|request| {
                let is_done = request.held == request.size && random(rng, 10) == 0;
                let is_refused = request.grow(request.held.max(WRITE)) == Admission::Refuse;
                assert!(!(is_refused && evicts), "seed {seed}: a cache refuses a request: {model:?}");
                !is_done && !is_refused
            });
            let evicted = model.process.evicted.get();
            let needed = model.data() + model.reservations.size.get() + model.process.fixed.get();
            // The background thread may get little CPU time.
            for _ in 0..random(rng, 40) {
                match model.write() {
                    Admission::Run => waited = 0,
                    Admission::Wait => {
                        waited += 1;
                        break;
                    }
                    Admission::Refuse => {
                        assert!(!evicts, "seed {seed}: a cache refuses a write: {model:?}");
                        waited = 0;
                    }
                }
            }
            model.work();
            assert!(waited < 300, "seed {seed}: a writer waits without end: {model:?}");
            let is_full = needed + limit / 20 + 10 * MIB > limit;
            assert!(
                model.process.evicted.get() == evicted || is_full,
                "seed {seed}: memory is free: {model:?}"
            );
        }
        assert!(requests.is_empty() || !evicts, "seed {seed}: a request waits without end: {model:?}");
        assert!(reads.is_empty(), "seed {seed}: a read waits without end: {model:?}");
        drop((requests, reads));
        assert_eq!((model.reservations.size.get(), model.reservations.wanted.get()), (0, 0));
    }
}

#[test]
fn a_full_cache_uses_most_of_its_limit_and_gives_way_to_its_container() {
    let model = Model::full(512 * MIB, true);
    assert!(model.data() > 460 * MIB, "{model:?}");
    model.configure(Limits { container: 512 * MIB, external: 100 * MIB, ..model.limits() });
    model.settle();
    assert!((380..412).contains(&(model.process.resident() / MIB)), "{model:?}");
    assert_eq!(model.overdraft(), model.available());
    model.configure(Limits { external: 0, ..model.limits() });
    model.fill();
    assert!(model.data() > 460 * MIB, "{model:?}");
}

#[test]
fn files_in_memory_take_only_what_the_data_leaves_of_the_container() {
    // The process's limit, its data, and the space for files, in MiB.
    for (process, data, space) in
        [(512, 0, 380..=384), (512, 300, 154..=184), (512, 512, 0..=8), (200, 200, 304..=314)]
    {
        let model = Model::with_limit(process * MIB, true);
        model.configure(Limits { container: 512 * MIB, ..model.limits() });
        model.settle();
        if data == process {
            model.fill();
        } else {
            model.allocate(data * MIB);
        }
        model.settle();
        let held = model.data();
        let files = (0..512).take_while(|_| model.charge_file(MIB)).count();
        model.settle();
        assert!(space.contains(&files) && model.data() == held, "{files} MiB: {model:?}");
    }
}

#[test]
fn large_requests_take_turns_and_small_ones_pass_them() {
    use Admission::{Run, Wait};
    let model = Model::full(256 * MIB, true);
    let full = model.data();
    let mut requests = Vec::from([35, 35, 35, 2].map(|size| Request::new(&model, size * MIB)));
    let run = |requests: &mut [Request<'_>], steps| {
        let mut admissions = Vec::new();
        for _ in 0..steps {
            model.work();
            admissions = Vec::from_iter(requests.iter_mut().map(|request| request.grow(UNLIMITED)));
        }
        admissions
    };
    assert_eq!(run(&mut requests, 100), [Run, Wait, Wait, Run]);
    assert!(model.data() >= full - 38 * MIB, "{model:?}");
    requests.remove(0);
    assert_eq!(run(&mut requests, 100), [Run, Wait, Run]);
    // A slow leader does not keep the next one waiting for good.
    assert_eq!(run(&mut requests, 600), [Run; 3]);
    requests.push(Request::new(&model, MIB));
    assert_eq!(run(&mut requests, 1), [Run; 4]);
    // One within the clients' share delays nobody.
    requests.clear();
    requests.extend([25; 3].map(|size| Request::new(&model, size * MIB)));
    assert_eq!(run(&mut requests, 100), [Run, Run, Wait]);
}

#[test]
fn a_read_evicts_about_its_length_and_one_beyond_the_bound_nothing() {
    for (size, outcome, evicted) in
        [(12, Admission::Run, 0..=15), (80, Admission::Run, 70..=86), (90, Admission::Refuse, 0..=0)]
    {
        let model = Model::full(256 * MIB, true);
        model.settle();
        let before = model.process.evicted.get();
        let mut read = Read::new(&model, size * MIB);
        let mut admissions = std::iter::repeat_with(|| {
            model.work();
            read.advance()
        });
        assert_eq!(admissions.find(|&admission| admission != Admission::Wait), Some(outcome));
        let found = (model.process.evicted.get() - before) / MIB;
        assert!(evicted.contains(&found), "{found} MiB for {size}");
    }
}

#[test]
fn subscriptions_have_a_bound_and_messages_a_higher_one_after_a_burst() {
    let model = Model::full(240 * MIB, true);
    assert_eq!([80, 81].map(|size| model.admits_subscriptions(size * MIB)), [true, false]);
    model.set(Account::Pushes, 70 * MIB);
    model.set(Account::Buffers, 70 * MIB);
    assert!(model.excess_of_queues() > 0);
    model.note_burst(model.now());
    assert!(model.excess_of_queues() == 0 && model.has_many_pushes());
    model.free(5 * MIB, Workload::Uniform);
    for _ in 0..310 {
        model.work();
    }
    assert!(!model.is_burst());
}

#[test]
fn a_primary_evicts_for_the_clients_of_its_replica() {
    let [primary, replica] = [(); 2].map(|()| Model::full(256 * MIB, true));
    let full = primary.data_limit(0);
    let mut request = Request::new(&replica, 25 * MIB);
    assert_eq!(request.grow(UNLIMITED), Admission::Wait);
    primary.note_replica_demand(replica.demand_for_primary(), primary.now());
    primary.note_replica_demand(MIB, primary.now());
    assert_eq!((full - primary.data_limit(0)) / MIB, 19);
    primary.settle();
    assert_eq!(primary.data_limit(0), full);
}

#[test]
fn only_a_container_needs_a_margin_for_code() {
    let ceiling = |process, container| Limits { process, container, ..Limits::NONE }.ceiling(process);
    let alone = ceiling(256 * MIB, UNLIMITED);
    assert_eq!(ceiling(256 * MIB, 256 * MIB), alone - CODE_MARGIN);
    assert_eq!(ceiling(256 * MIB, 256 * MIB + CODE_MARGIN), alone);

    let replica = Model::with_limit(256 * MIB, true);
    replica.configure(Limits { container: 256 * MIB, ..replica.limits() });
    assert_eq!(replica.demand_for_primary(), 0, "its primary keeps the same margin");
}

#[test]
fn what_the_console_allocates_is_no_excess_while_it_fits_its_margin() {
    for console in [0, CONSOLE_MARGIN] {
        let model = Model::with_limit(48 * MIB, true);
        model.configure(Limits { console, ..model.limits() });
        model.fill();
        model.settle();
        // A full cache may be anywhere below its target.
        let spare = model.limits().marks(0).target - model.process.resident();
        model.process.fixed.update(|fixed| fixed + spare);
        model.note_inspection();
        model.allocate(MIB / 2);
        assert_eq!(model.has_excess(0), console == 0);
        assert_eq!(model.process.resident() > model.limits().marks(0).target, console == 0);
        assert!(model.has_excess(model.data() - 1), "maxmemory has no margin");
        model.allocate(CONSOLE_MARGIN);
        assert!(model.has_excess(0));
    }
}

#[test]
fn an_eviction_during_a_measurement_is_not_taken_for_overhead() {
    let model = Model::full(160 * MIB, true);
    model.settle();
    let mut reservation = model.reservation(Lane::Client);
    reservation.poll(0, 20 * MIB, model.now(), Waker::noop());
    let before = Report { now: model.now(), ..Report::default() };
    model.step(&before, Event::Progress);
    let limit = model.data_limit(0);
    model.evict(UNLIMITED);
    model.step(&before, Event::Released);
    assert_eq!(model.data_limit(0), limit);
}

#[test]
fn a_transaction_evicts_keys_that_no_other_thread_can_reach() {
    let model = Model::with_limit(128 * MIB, true);
    model.configure(Limits { container: 128 * MIB, ..model.limits() });
    model.fill();
    model.set_nothing_to_evict(true);
    model.process.has_busy_slots.set(true);
    // The controller has stalled before the thread has evicted anything.
    let mut earlier = model.reservation(Lane::Client);
    earlier.poll(0, 30 * MIB, model.now(), Waker::noop());
    let has_stalled = (0..5).any(|_| {
        model.work();
        model.process_state().is_stalled()
    });
    assert!(has_stalled);
    drop(earlier);
    let mut memory = RequestMemory::new(&model);
    memory.note_write();
    // Its own eviction outlasts several steps of the controller.
    let mut attempt = Attempt { model: &model, growth: 0 };
    assert_eq!(memory.reserve(20 * MIB as usize, OnShortage::Evict, &mut attempt), Ok(()));
}

#[test]
fn the_controller_frees_what_a_request_waits_for_also_if_it_is_not_resident() {
    let model = Model::full(160 * MIB, true);
    model.process.unwritten.set(model.process.fixed.get() + 8 * MIB);
    let mut memory = RequestMemory::new(&model);
    let mut attempt = Attempt { model: &model, growth: 0 };
    let began = model.now();
    assert_eq!(memory.reserve(20 * MIB as usize, OnShortage::Evict, &mut attempt), Ok(()));
    assert!(model.now() < began + Duration::from_secs(1));
}

#[test]
fn a_replicas_refusal_is_outdated_until_the_first_step_after_its_promotion() {
    let model = Model::full(160 * MIB, true);
    model.settle();
    model.process.fixed.update(|fixed| fixed + 7 * MIB);
    let replica = Report { now: model.now(), is_loading: true, ..Report::default() };
    assert!((0..9).any(|_| model.step(&replica, Event::Released).is_stalled()));
    assert!(model.refuses_writes() && model.was_eviction_suspended());
    model.step(&Report { is_loading: false, ..replica }, Event::Progress);
    assert!(!model.refuses_writes() && !model.was_eviction_suspended());
}

#[test]
fn a_block_that_is_being_allocated_is_not_taken_for_overhead() {
    let model = Model::full(160 * MIB, true);
    model.settle();
    let limit = model.data_limit(0);
    model.process.unwritten.set(model.process.fixed.get() + 20 * MIB);
    model.settle();
    assert_eq!(model.data_limit(0), limit);
}

#[test]
fn eviction_that_frees_nothing_stops() {
    let model = Model::full(160 * MIB, true);
    let full = model.data();
    model.process.workload.set(Workload::Immovable);
    model.process.fixed.update(|fixed| fixed + 7 * MIB);
    model.settle();
    assert!(model.data() > full - 8 * MIB, "{model:?}");
    assert!(model.process_state().is_stalled(), "{model:?}");
}

#[test]
fn a_store_refuses_writes_at_its_limit_and_recovers_after_deletions() {
    let model = Model::full(160 * MIB, false);
    assert_eq!(model.write(), Admission::Refuse);
    assert_eq!(Request::new(&model, 20 * MIB).grow(UNLIMITED), Admission::Run);
    let mut request = Request::new(&model, 30 * MIB);
    assert_eq!(request.grow(UNLIMITED), Admission::Wait);
    model.settle();
    assert_eq!(request.grow(UNLIMITED), Admission::Refuse);
    model.free(model.data() / 2, Workload::ShiftingSizes);
    model.settle();
    assert_eq!((model.write(), model.process.sparse.get()), (Admission::Run, 0));
}

#[test]
fn maxmemory_alone_keeps_holes_small_unless_that_is_turned_off() {
    for compacts_routinely in [true, false] {
        let model = Model::with_limit(UNLIMITED, true);
        model.configure(Limits { maxmemory: 640 * MIB, compacts_routinely, ..Limits::NONE });
        model.process.sparse.set(11 * MIB);
        model.settle();
        assert_eq!(model.process.sparse.get() == 0, compacts_routinely);
    }
}

#[test]
fn a_cache_compacts_before_it_evicts_for_holes_even_if_routine_compaction_is_off() {
    let model = Model::full(160 * MIB, true);
    let full = model.data();
    model.configure(Limits { compacts_routinely: false, ..model.limits() });
    model.process.workload.set(Workload::ShiftingSizes);
    model.fill();
    model.settle();
    assert!(model.data() > full - 4 * MIB, "{model:?}");
}

#[test]
fn the_reserve_grows_as_keys_that_cannot_be_evicted_fill_a_cache() {
    let model = Model::with_limit(160 * MIB, true);
    let reserve = |evictable| Limits { evictable: evictable * MIB, ..model.limits() }.reserve() / MIB;
    assert_eq!([100, 40, 20, 0].map(reserve), [0, 0, 10, 20]);
}

#[test]
fn writers_go_on_as_fast_as_compression_frees_memory() {
    let report = &Report { compressing_for: Some(64 * MIB), is_compressing: true, ..Report::default() };
    assert_eq!(DataState::Serving.admit(200 * MIB, false), Admission::Wait);
    assert_eq!(DataState::Serving.admit(64 * MIB, true), Admission::Run);
    let state = DataState::Serving.next(200 * MIB, report).next(150 * MIB, report).next(151 * MIB, report);
    assert_eq!([151, 152].map(|data| state.admit(data * MIB, true)), [Admission::Run, Admission::Wait]);
    assert_eq!(state.next(64 * MIB, &Report { compressing_for: None, ..*report }), DataState::Serving);

    let loaded = DataState::Loading.next(64 * MIB, report).next(65 * MIB, report);
    assert_eq!(loaded, DataState::Settling { ceiling: 65 * MIB });
    assert_eq!(loaded.next(66 * MIB, report), DataState::Compressing { ceiling: 67 * MIB });
}

#[test]
fn the_default_backlog_of_a_large_shard_may_grow_but_keeps_no_more_history() {
    let size_in_mib = |process, has_default_backlog| {
        let model = Model::with_limit(process, true);
        model.configure(Limits { has_default_backlog, ..model.limits() });
        let size = model.shard_backlog_size(64 << 20);
        [size.history >> 20, size.most >> 20]
    };
    assert_eq!(size_in_mib(1_024 * MIB, true), [8, 64]);
    assert_eq!(size_in_mib(100_000 * MIB, true), [64, 5_000]);
    assert_eq!(size_in_mib(100_000 * MIB, false), [64, 64]);
    assert_eq!(size_in_mib(Limits::NONE.process, true), [64, 64]);
}
