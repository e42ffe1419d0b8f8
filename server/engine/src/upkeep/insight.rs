//! Predicts the misses of caches with more or less memory, and finds the causes of the real ones.
//!
//! The [trace](crate::store::trace) reports what happens to a sample of the keys. A [`Simulation`] replays that in five
//! [miniature](super::eviction::Miniature) caches, between commands. A write stores its key in all of them. A
//! real hit stores it in those that miss, as the application would.
//!
//! The capacities come from what the real cache holds of the sample, in proportion to its memory. So they need no model of
//! the allocator, of compression or of indexes.

mod history;
mod names;
mod records;
#[cfg(test)]
mod tests;
mod walk;
mod window;

use nuthatch_proto::ids::Timestamp;

pub use self::names::{Logged, NameLog};
use self::records::{RECORD_BYTES, Record, Records, Status};
pub use self::window::{Counts, Period};
use self::window::{LENGTH_MAX_MS, Mark, Window};
use super::eviction::{Among, Eviction, Rules};
use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::engine::cursor::Cursor;
use crate::store::mark::{OnBusy, Respect};
use crate::store::slot::{Gate, Place};
use crate::store::trace::{Action, Event, Item, KeyId, Queue};

/// The simulated sizes, as multiples of the real one.
pub const FACTORS: [f64; 5] = [0.25, 0.5, 1.0, 2.0, 4.0];
/// Where the real size is among them.
pub const REAL_SIZE: usize = 2;
/// Why a read missed. `new` means that no write of the key is remembered.
pub const CAUSES: [&str; 4] = ["new", "deleted", "expired", "evicted"];
/// The fewest sampled misses from which a prediction is made.
pub const MISSES_MIN: u64 = 1000;

/// At most one key in this many is sampled.
const STRIDE_MIN: u64 = 16;
/// At this stride the simulation costs under 1% of the requests. A lower one is only for a cache that, when full, would
/// otherwise have fewer than `KEYS_ENOUGH` sampled keys.
const STRIDE_CHEAP: u64 = 110;
const KEYS_ENOUGH: u64 = 384;
/// How many keys tell the mean size.
const SIZE_SAMPLES: usize = 16;
/// Gives about 4,096 stored keys. More would cost time and gain no accuracy.
const RECORDS_MAX: usize = 20_480;
const QUEUE_BYTES_MAX: usize = 48 << 10;
const LOG_BYTES_MAX: usize = 192 << 10;
/// The models of the policies, their candidates, and the window.
const FIXED_BYTES: usize = 48 << 10;
/// At most one record in this many may be wrong.
const LOST_SHARE: u64 = 50;
/// The scale is measured afresh when the real cache has grown or shrunk by one part in this many.
const RESCALE_SHARE: u64 = 16;
/// How many slots one step of seeding reads.
const SLOTS_PER_STEP: usize = 256;
/// Further repeats of a merged event count as no use.
const USES_MAX: u8 = 4;

/// The memory of the real cache, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Memory {
    /// What counts towards the limit.
    pub used: u64,
    /// Above this, keys are evicted.
    pub limit: u64,
    /// The part of both that a cache of any size needs.
    pub fixed: u64,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// The stored keys are being read, from here on. No cache evicts yet.
    Seeding(Cursor),
    /// Since that time.
    Running(Timestamp),
}

/// See the module. An engine has at most one at a time.
#[derive(Debug)]
pub struct Simulation {
    phase: Phase,
    /// One key in this many is sampled.
    stride: u64,
    records: Records,
    among: Among,
    memory: Memory,
    /// The cost of the sampled keys for each byte of the real cache.
    scale: f64,
    /// The real cache's memory when `scale` was last replaced rather than averaged.
    scaled_at: u64,
    capacities: [u64; FACTORS.len()],
    now: Mark,
    window: Window,
    /// Random reads, weighted only against each other. The tag is 1 for a hit.
    reads: NameLog,
    /// Misses of sampled keys. The tag is the position of the cause in [`CAUSES`].
    misses: NameLog,
    spare_queue: Queue,
    /// How many records may be wrong, because the queue lost their events.
    lost_changes: u64,
    rng: Rng,
}

impl Simulation {
    /// Starts the trace. The simulation takes at most `bytes` bytes. Without `eviction` it only finds the causes of misses.
    pub fn start(engine: &Engine, bytes: usize, eviction: Option<Eviction>, memory: Memory) -> Self {
        let shared = engine.shared();
        let queue_bytes = QUEUE_BYTES_MAX.min(bytes / 24);
        let log_bytes = LOG_BYTES_MAX.min(bytes / 11);
        let record_bytes = bytes.saturating_sub(FIXED_BYTES + 2 * queue_bytes + 2 * log_bytes);
        let rules = eviction.map(|eviction| Rules {
            eviction,
            uses: shared.uses(0),
            counting: shared.tuned.counting(),
        });
        let simulation = Self {
            phase: Phase::Seeding(Cursor::ALL),
            stride: STRIDE_MIN,
            records: Records::new(RECORDS_MAX.min(record_bytes / RECORD_BYTES), rules),
            among: eviction.map_or(Among::All, |eviction| eviction.among),
            memory,
            scale: 1.0 / STRIDE_MIN as f64,
            scaled_at: 0,
            capacities: [u64::MAX; FACTORS.len()],
            now: Mark::default(),
            window: Window::new(Mark::default()),
            reads: NameLog::new(log_bytes),
            misses: NameLog::new(log_bytes),
            spare_queue: Queue::with_bytes(queue_bytes),
            lost_changes: 0,
            rng: Rng::new(shared.hash.of(b"")),
        };
        shared.trace.swap(&mut Queue::with_bytes(queue_bytes));
        simulation.set_bounds(engine);
        simulation
    }

    /// Ends the trace.
    pub fn stop(self, engine: &Engine) {
        engine.shared().trace.set_bounds(0, 0);
        engine.shared().trace.swap(&mut Queue::default());
    }

    /// Whether events wait for [`Self::replay`].
    #[inline]
    pub fn is_due(engine: &Engine) -> bool {
        engine.shared().trace.is_due()
    }

    /// Changes when keys come or go in a way that the trace does not report. The simulation must then restart.
    pub fn bulk_changes(engine: &Engine) -> u64 {
        engine.shared().trace.bulk_changes()
    }

    /// Whether the keys that were stored at the start are still being read.
    pub fn is_seeding(&self) -> bool {
        matches!(self.phase, Phase::Seeding(..))
    }

    fn key_bound(&self) -> u64 {
        u64::MAX / self.stride
    }

    fn set_bounds(&self, engine: &Engine) {
        engine.shared().trace.set_bounds(self.key_bound(), self.reads.bound());
    }

    /// Adds the stored keys of some slots. Returns whether any slot is left.
    fn seed(&mut self, engine: &Engine, mut cursor: Cursor, now: Timestamp) -> bool {
        for _ in 0..SLOTS_PER_STEP {
            let Some((Place { db, .. }, slot)) = cursor.seek(engine) else { break };
            cursor.skip_slot();
            // The keys of a busy slot are added when they are used.
            let data = slot.lock(OnBusy::Defer, Respect::Nobody);
            let Some(data) = data.filter(|data| data.gate() == Gate::Open) else { continue };
            engine.visit_below(db, &data, self.key_bound(), |key, entry| {
                if self.records.find(key).is_none() {
                    let item = Item::of(entry);
                    let event = Event { key, time: now, item, action: Action::Peek, count: 1, name_len: 0 };
                    self.store(None, &event);
                }
                self.key_bound()
            });
        }
        self.set_bounds(engine);
        self.phase = Phase::Seeding(cursor);
        cursor.seek(engine).is_some()
    }

    /// Ends the seeding, and starts the period.
    fn begin(&mut self) {
        self.phase = Phase::Running(self.now.time);
        self.calibrate(1.0);
        for size in 0..self.records.caches.len() {
            self.trim(size, self.now.time);
        }
        self.window = Window::new(self.now);
    }

    /// Moves the period on. `hits` and `misses` are the totals of the real cache. To be called about once a second, before a
    /// report, and again at once while [`Self::is_seeding`].
    pub fn tick(&mut self, engine: &Engine, now: Timestamp, memory: Memory, hits: u64, misses: u64) {
        self.memory = memory;
        self.replay(engine, memory.used);
        self.now.time = now;
        self.now.counts.reads = self.now.counts.reads.max(hits + misses);
        self.now.counts.misses = self.now.counts.misses.max(misses);
        if let Phase::Seeding(cursor) = self.phase {
            if !self.seed(engine, cursor, now) {
                self.begin();
            }
            return;
        }
        self.window.advance(self.now, |step| {
            self.reads.forget(step);
            self.misses.forget(step);
        });
        self.reads.widen();
        self.misses.widen();
        self.set_bounds(engine);
    }

    /// Simulates the events in the queue. `used` is as in [`Memory`].
    pub fn replay(&mut self, engine: &Engine, used: u64) {
        let mut queue = std::mem::take(&mut self.spare_queue);
        engine.shared().trace.swap(&mut queue);
        let bounds = (self.stride, self.reads.bound());
        let mut names = queue.names.as_slice();
        let mut writes = 0;
        for event in &queue.events {
            let (name, rest) = names.split_at(event.name_len.into());
            names = rest;
            self.apply(event, name);
            writes += usize::from(event.action == Action::Write);
        }
        self.now.counts.events += queue.events.len() as u64;
        self.now.counts.lost_events += std::mem::take(&mut queue.lost);
        self.lost_changes += std::mem::take(&mut queue.lost_changes);
        queue.events.clear();
        queue.names.clear();
        self.spare_queue = queue;
        // The bounds share a cache line with what every command reads.
        if bounds != (self.stride, self.reads.bound()) {
            self.set_bounds(engine);
        }
        self.memory.used = used;
        if !self.is_seeding() {
            self.calibrate(writes as f64 / self.records.stored_keys.max(1) as f64);
        }
    }

    /// Moves the capacities towards what the real cache holds now, by the fraction `weight`.
    fn calibrate(&mut self, mut weight: f64) {
        let Memory { used, limit, fixed } = self.memory;
        // The share of fixed overheads falls as the cache fills, and an average would lag behind it.
        if used.abs_diff(self.scaled_at) > used / RESCALE_SHARE {
            self.scaled_at = used;
            weight = 1.0;
        }
        self.scale += (self.measure_scale() - self.scale) * weight.min(1.0);
        self.capacities = FACTORS.map(|factor| ((factor * limit as f64 - fixed as f64) * self.scale) as u64);
    }

    fn measure_scale(&self) -> f64 {
        let Memory { used, limit, fixed } = self.memory;
        // A nearly empty cache says little, so the nominal rate counts too.
        let prior = (limit / 64) as f64 + 1.0;
        let sampled = self.records.stored_bytes as f64 + prior / self.stride as f64;
        sampled / (used.saturating_sub(fixed) as f64 + prior)
    }

    fn apply(&mut self, event: &Event, name: &[u8]) {
        match event.action {
            Action::RandomHit | Action::RandomMiss => {
                let tag = u8::from(event.action == Action::RandomHit);
                for _ in 0..event.count {
                    self.reads.push(name, tag, self.window.step(), &mut self.rng);
                }
            }
            Action::Flush | Action::FlushAll => {
                let keys_before = self.records.stored_keys;
                self.remove_all(|key| event.action == Action::FlushAll || key.has_database_of(event.key));
                // The history does not know databases, so it follows the majority of the keys.
                if self.records.stored_keys <= keys_before / 2 {
                    self.records.history.clear();
                }
                for (cache, (has_filled, capacity)) in
                    self.records.caches.iter().zip(self.now.has_filled.iter_mut().zip(self.capacities))
                {
                    *has_filled &= cache.bytes > capacity / 2;
                }
            }
            // The key has left the sample since the event was queued.
            _ if event.key.0 >= self.key_bound() => {}
            Action::Hit | Action::Peek => self.hit(event),
            Action::Write | Action::Expire => {
                let number = self.find_live(event);
                self.store(number, event);
            }
            Action::Resize => {
                if let Some(number) = self.records.find(event.key)
                    && self.records.all[number].status.is_stored()
                {
                    self.records.update(number, self.records.all[number].status, self.capped(event.item));
                }
            }
            Action::Miss => self.miss(event, name),
            Action::Delete => {
                if let Some(number) = self.find_live(event) {
                    self.records.remove(number, Status::Deleted);
                } else if self.records.history.remove(event.key) {
                    self.records.history.insert(event.key, Status::Deleted, None, event.time);
                }
            }
            Action::Evict => {
                if let Some(number) = self.find_live(event)
                    && self.records.all[number].status.is_stored()
                {
                    self.records.update(number, Status::Evicted, self.records.all[number].item);
                }
            }
        }
    }

    /// The record of the event's key, after its expiry time has been checked.
    #[inline]
    fn find_live(&mut self, event: &Event) -> Option<usize> {
        let number = self.records.find(event.key)?;
        self.records.expire(number, event.time);
        Some(number)
    }

    fn hit(&mut self, event: &Event) {
        let number = self.find_live(event);
        let Some(number) = number.filter(|&number| self.records.all[number].status.is_stored()) else {
            // Seeding has not reached the key, or its write was lost. No cache has been offered it, so none misses.
            let item = Item::permanent_string(self.records.mean_cost());
            return self.store(number, &Event { item, ..*event });
        };
        let mut uses = 0;
        if event.action == Action::Hit {
            self.records.all[number].status = Status::Read;
            uses = event.count.min(USES_MAX);
        }
        for size in 0..self.records.caches.len() {
            let cache = &mut self.records.caches[size];
            if cache.holds(number) {
                cache.renew(number, uses, event.time, &mut self.rng);
            } else {
                self.count_simulated_miss(size, 1);
                self.offer(size, number, uses, event.time);
            }
        }
    }

    /// Records a key that the real cache stores, and offers it to the simulated ones.
    fn store(&mut self, number: Option<usize>, event: &Event) {
        let is_known = number.is_some_and(|number| self.records.all[number].status.is_stored());
        if !is_known {
            self.records.expire_some(event.time);
        }
        let Some(number) = number.or_else(|| self.add_record(event.key, event.time)) else { return };
        let before = self.records.all[number].status;
        let status = if event.action == Action::Write {
            Status::Unread
        } else if event.action == Action::Hit {
            Status::Read
        } else if is_known {
            before
        } else {
            Status::Seeded
        };
        self.records.update(number, status, self.capped(event.item));

        let is_refill = before == Status::Missed && event.action == Action::Write;
        let uses =
            if event.action == Action::Peek { 0 } else { event.count.min(USES_MAX) - u8::from(is_refill) };
        for size in 0..self.records.caches.len() {
            self.offer(size, number, uses, event.time);
        }
    }

    /// Limits the cost, because one huge key would otherwise stand for many.
    fn capped(&self, mut item: Item) -> Item {
        let cost_max = (self.memory.limit / self.stride / 16).clamp(1, u32::MAX.into()) as u32;
        item.cost = cost_max.min(item.cost);
        item
    }

    /// Stores a key in one cache. If the key is new there, that counts as the first of its uses.
    fn offer(&mut self, size: usize, number: usize, mut uses: u8, now: Timestamp) {
        if !self.records.caches[size].holds(number) {
            if !self.can_store(size) {
                self.now.counts.refused[size] += 1;
                return;
            }
            self.records.insert(size, number, now);
            uses = uses.saturating_sub(1);
        }
        self.records.caches[size].renew(number, uses, now, &mut self.rng);
        self.trim(size, now);
    }

    fn can_store(&self, size: usize) -> bool {
        let pinned = if self.among == Among::Expiring { self.records.permanent_bytes } else { 0 };
        pinned < self.capacities[size]
    }

    #[inline]
    fn trim(&mut self, size: usize, now: Timestamp) {
        if self.records.caches[size].bytes > self.capacities[size] {
            self.now.has_filled[size] = true;
            self.records.trim(size, self.capacities[size], now, &mut self.rng);
        }
    }

    fn count_simulated_miss(&mut self, size: usize, count: u64) {
        self.now.counts.simulated[size] += count * self.stride;
        if size == REAL_SIZE {
            self.now.counts.samples += count;
        }
    }

    fn miss(&mut self, event: &Event, name: &[u8]) {
        let number = self.find_live(event);
        if let Some(number) = number {
            let Record { status, item, .. } = self.records.all[number];
            if status == Status::Evicted {
                self.records.update(number, Status::Missed, item);
            } else if status.is_stored() {
                // A stored key vanishes unreported only when its last field expires.
                self.records.remove(number, Status::Expired);
            }
        }
        let status = number.map(|number| self.records.all[number].status);
        let cause = match status.or_else(|| self.records.history.get(event.key, event.time)) {
            None => 0,
            Some(Status::Deleted) => 1,
            Some(Status::Expired) => 2,
            Some(_) => 3,
        };
        self.now.counts.causes[cause] += u64::from(event.count) * self.stride;
        for size in 0..self.records.caches.len() {
            match number.filter(|&number| self.records.caches[size].holds(number)) {
                Some(number) => self.records.caches[size].renew(number, 1, event.time, &mut self.rng),
                None => self.count_simulated_miss(size, event.count.into()),
            }
        }
        for _ in 0..event.count {
            if self.rng.next_u64() <= self.misses.bound() {
                self.misses.push(name, cause as u8, self.window.step(), &mut self.rng);
            }
        }
    }

    /// Whether fewer sampled keys would be enough, and their cost matters.
    fn is_costly(&self) -> bool {
        let knows_sizes = self.records.stored_keys >= SIZE_SAMPLES;
        let keys_when_full = self.memory.limit / self.stride / u64::from(self.records.mean_cost());
        self.stride < STRIDE_CHEAP && knows_sizes && keys_when_full > KEYS_ENOUGH
    }

    /// Adds a record, and first samples fewer keys if records are scarce. Returns `None` if that leaves the key out.
    fn add_record(&mut self, key: KeyId, now: Timestamp) -> Option<usize> {
        self.records.history.remove(key);
        while key.0 < self.key_bound() {
            if !self.records.is_crowded()
                && !self.is_costly()
                && let Some(number) = self.records.add(key, now)
            {
                return Some(number);
            }
            let scale_before = self.measure_scale();
            self.stride = self.stride.saturating_add(self.stride / 8);
            let bound = self.key_bound();
            self.remove_all(|key| key.0 >= bound);
            self.scale *= self.measure_scale() / scale_before;
            if !self.is_seeding() {
                self.calibrate(0.0);
            }
        }
        None
    }

    fn remove_all(&mut self, is_removed: impl Fn(KeyId) -> bool) {
        for number in 0..self.records.all.len() {
            if is_removed(self.records.all[number].key) {
                self.records.remove(number, Status::Deleted);
            }
        }
    }

    /// The counts since the simulation began. Those of the real cache include earlier reads.
    pub fn totals(&self) -> Counts {
        self.now.counts
    }

    /// The recent period, as of the last [`Self::tick`].
    pub fn period(&self) -> Period {
        self.window.period(&self.now)
    }

    /// How many sampled keys the real cache stores.
    pub fn sampled_keys(&self) -> usize {
        self.records.stored_keys
    }

    /// Whether so many writes or deletions were lost that the simulation must restart. A key that it takes for stored would
    /// distort the capacities for ever.
    pub fn has_diverged(&self) -> bool {
        self.lost_changes > self.records.stored_keys as u64 / LOST_SHARE
    }

    /// Whether a restart would sample at least four times as many keys, because the real cache has lost most of its own.
    pub fn is_sparse(&self) -> bool {
        self.stride >= 4 * STRIDE_CHEAP && self.records.stored_keys < self.records.capacity() / 32
    }

    /// Whether a stored key was read since it was last written, if that is known. A key that was written before the simulation
    /// began counts as unread after an hour without a read.
    pub fn was_read(&self, key: KeyId) -> Option<bool> {
        let is_old =
            matches!(self.phase, Phase::Running(began) if self.now.time.0 >= began.0 + LENGTH_MAX_MS);
        match self.records.all[self.records.find(key)?].status {
            Status::Read => Some(true),
            Status::Unread => Some(false),
            Status::Seeded if is_old => Some(false),
            Status::Seeded | Status::Evicted | Status::Missed | Status::Expired | Status::Deleted => None,
        }
    }

    /// Random reads of the period. The tag is 1 for a hit.
    pub fn reads(&self) -> impl Iterator<Item = Logged<'_>> {
        self.reads.iter()
    }

    /// Misses of sampled keys in the period. The tag is the position of the cause in [`CAUSES`].
    pub fn misses(&self) -> impl Iterator<Item = Logged<'_>> {
        self.misses.iter()
    }
}
