//! A time wheel of hints: when to look for an expired key, and roughly where.
//!
//! A hint is eight bytes: a slot within the wheel's group of slots, a tick, and the leading bits of a key's hash. It
//! owns nothing and promises nothing. Whoever sets a deadline pushes a hint for it; nobody takes hints back. When its
//! tick has come, whoever polls looks into the slot at that place, and if there is no expired key the hint was stale.
//!
//! The wheel has six levels; a position of a level spans 64 of the level below. A hint begins on the level of the highest
//! bits in which its tick differs from the wheel's. Ticks count from the wheel's first use, and six levels last
//! for 34 years; a deadline beyond gets no hint and is found when its key is next used.
//!
//! A position can hold nearly all hints. So it cascades to the level below in slices, and begins early enough to finish before
//! its first hint is due. Each level has positions for two rounds to that end.
//!
//! Hints lie in chunks of thirty, so that a wheel of few hints is small and one of many wastes little.

use nuthatch_proto::ids::Timestamp;

use crate::base::work;

/// Milliseconds per tick: how late at most a hint comes due, besides the time between polls.
const TICK: u64 = 16;
const LEVELS: usize = 6;
/// Bits of a tick per level.
const BITS: u32 = 6;
const POSITIONS: usize = 2 << BITS;

/// A position begins to cascade so many positions of the level below before its first tick.
const LEAD: u64 = 4;
/// Ticks at this distance or beyond get no hint.
const HORIZON: u64 = 1 << (BITS * LEVELS as u32);

/// How many slots share a wheel, in bits.
pub(crate) const GROUP_BITS: u32 = 8;
/// How many bits of the hash a hint keeps.
pub(crate) const PLACE_BITS: u32 = 26;
/// Low bits of the tick that a hint keeps: its position on the top level says the rest.
const DUE_BITS: u32 = 64 - GROUP_BITS - PLACE_BITS;
const _: () = assert!(DUE_BITS == BITS * (LEVELS as u32 - 1));

/// A slot of the group, and the leading bits of the order of a key's hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hint {
    pub(crate) slot: u8,
    pub(crate) place: u32,
}

/// A hint with its tick, packed.
#[derive(Clone, Copy, Default)]
struct Packed(u64);

impl Packed {
    fn new(hint: Hint, due: u64) -> Self {
        let due = due & ((1 << DUE_BITS) - 1);
        Self(u64::from(hint.slot) << (64 - GROUP_BITS) | due << PLACE_BITS | u64::from(hint.place))
    }

    fn hint(self) -> Hint {
        let slot = (self.0 >> (64 - GROUP_BITS)) as u8;
        Hint { slot, place: (self.0 & ((1 << PLACE_BITS) - 1)) as u32 }
    }

    /// Its tick, which is not before `tick` and less than a position of the top level away.
    fn due_after(self, tick: u64) -> u64 {
        let mask = (1 << DUE_BITS) - 1;
        tick + ((self.0 >> PLACE_BITS).wrapping_sub(tick) & mask)
    }
}

const CHUNK: usize = 30;

/// Hints of one position; a list of chunks, the newest first.
struct Chunk {
    next: Option<Box<Self>>,
    len: usize,
    hints: [Packed; CHUNK],
}

const _: () = assert!(size_of::<Chunk>() == 256, "a chunk fills a size class");

impl Drop for Chunk {
    fn drop(&mut self) {
        // One after the other: dropping a long list recursively would exhaust the stack.
        let mut next = self.next.take();
        while let Some(mut chunk) = next {
            next = chunk.next.take();
        }
    }
}

/// One level: its positions, and which of them have hints.
#[derive(Default)]
struct Level {
    occupied: u128,
    /// Absent while it has no hints, so that a wheel of few is small.
    positions: Option<Box<[Option<Box<Chunk>>; POSITIONS]>>,
}

impl Level {
    /// Out of line, because the array would make the caller's stack frame large.
    #[cold]
    fn no_positions() -> Box<[Option<Box<Chunk>>; POSITIONS]> {
        Box::new([const { None }; POSITIONS])
    }

    fn push(&mut self, position: usize, hint: Packed) {
        let head = &mut self.positions.get_or_insert_with(Self::no_positions)[position];
        match head {
            Some(chunk) if chunk.len < CHUNK => {
                chunk.hints[chunk.len] = hint;
                chunk.len += 1;
            }
            _ => {
                self.occupied |= 1 << position;
                let mut hints = [Packed::default(); CHUNK];
                hints[0] = hint;
                *head = Some(Box::new(Chunk { next: head.take(), len: 1, hints }));
            }
        }
    }

    fn pop(&mut self, position: usize) -> Option<Packed> {
        let chunk = self.positions.as_mut()?[position].as_mut()?;
        work::visit(1);
        // A chunk in the list has at least one hint.
        chunk.len -= 1;
        let hint = chunk.hints[chunk.len];
        if chunk.len == 0 {
            self.pop_chunk(position);
        }
        Some(hint)
    }

    fn pop_chunk(&mut self, position: usize) -> Option<Box<Chunk>> {
        let head = &mut self.positions.as_mut()?[position];
        let mut chunk = head.take()?;
        *head = chunk.next.take();
        if head.is_none() {
            self.occupied &= !(1 << position);
        }
        if self.occupied == 0 {
            self.positions = None;
        }
        Some(chunk)
    }
}

/// The hints of one group of slots.
pub(crate) struct Wheel {
    /// The time of tick 0.
    start: Timestamp,
    /// Every hint before this tick was taken.
    tick: u64,
    len: usize,
    levels: [Level; LEVELS],
}

fn position(tick: u64, level: usize) -> usize {
    (tick >> (BITS * level as u32)) as usize % POSITIONS
}

impl Wheel {
    pub(crate) fn new(start: Timestamp) -> Self {
        Self { start, tick: 0, len: 0, levels: std::array::from_fn(|_| Level::default()) }
    }

    /// How many hints there are, stale ones too.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether it was started on another clock, as when a replica adopts its primary's. Hints then come late or never.
    pub(crate) fn is_on_other_clock(&self, now: Timestamp) -> bool {
        // Another thread may have polled with a later reading.
        const SLACK: u64 = 5_000;
        let (own, now) = (self.start.0.saturating_add(self.tick * TICK), now.0.saturating_add(SLACK));
        now < own || (now - self.start.0) / TICK > HORIZON / 2
    }

    /// Adds a hint that comes due at the deadline, or up to a tick later.
    #[inline]
    pub(crate) fn push(&mut self, hint: Hint, deadline: Timestamp) {
        let due = deadline.0.saturating_sub(self.start.0).div_ceil(TICK).max(self.tick);
        if (due ^ self.tick) < HORIZON {
            self.len += 1;
            self.put(Packed::new(hint, due), due);
        }
    }

    fn put(&mut self, hint: Packed, due: u64) {
        let differing = (due ^ self.tick) | 1;
        let level = (differing.ilog2() / BITS) as usize;
        self.levels[level].push(position(due, level), hint);
    }

    /// Takes one hint that is due, unless it has yet to [cascade](Self::cascade).
    pub(crate) fn poll(&mut self, now: Timestamp) -> Option<Hint> {
        if self.tick > self.tick_at(now) {
            return None;
        }
        if self.first_occupied(0) != Some(self.tick) {
            self.advance(now);
        }
        let hint = self.levels[0].pop(position(self.tick, 0))?;
        self.len -= 1;
        Some(hint.hint())
    }

    /// Moves up to `budget` hints one level down, the most urgent first. Returns how many.
    pub(crate) fn cascade(&mut self, now: Timestamp, budget: usize) -> usize {
        let mut moved = 0;
        while moved < budget {
            self.advance(now);
            let next = (1..LEVELS).find_map(|level| {
                let first = self.first_occupied(level)?;
                (first <= self.tick + lead(level)).then_some((level, first))
            });
            let Some((level, first)) = next else { break };
            while moved < budget
                && let Some(hint) = self.levels[level].pop(position(first, level))
            {
                self.levels[level - 1].push(position(hint.due_after(first), level - 1), hint);
                moved += 1;
            }
        }
        moved
    }

    /// Drops up to `budget` chunks of hints, and returns how many.
    pub(crate) fn discard(&mut self, budget: usize) -> usize {
        let mut dropped = 0;
        for level in &mut self.levels {
            while dropped < budget
                && level.occupied != 0
                && let Some(chunk) = level.pop_chunk(level.occupied.trailing_zeros() as usize)
            {
                self.len -= chunk.len;
                dropped += 1;
            }
        }
        work::visit(dropped);
        dropped
    }

    /// `false` if no hint comes due or cascades up to that time.
    pub(crate) fn may_be_due_by(&self, time: Timestamp) -> bool {
        let tick = self.tick_at(time);
        (0..LEVELS).any(|level| self.first_occupied(level).is_some_and(|first| first <= tick + lead(level)))
    }

    fn tick_at(&self, time: Timestamp) -> u64 {
        time.0.saturating_sub(self.start.0) / TICK
    }

    /// Goes on to `now`, but passes no position with hints.
    fn advance(&mut self, now: Timestamp) {
        if self.tick < self.tick_at(now) {
            self.tick =
                (0..LEVELS).filter_map(|level| self.first_occupied(level)).fold(self.tick_at(now), u64::min);
        }
    }

    /// The first tick of a level's earliest position with hints.
    fn first_occupied(&self, level: usize) -> Option<u64> {
        let ahead = self.levels[level].occupied.rotate_right(position(self.tick, level) as u32);
        let shift = BITS * level as u32;
        (ahead != 0).then(|| ((self.tick >> shift) + u64::from(ahead.trailing_zeros())) << shift)
    }
}

/// How many ticks ahead of its time a position of that level begins to cascade.
fn lead(level: usize) -> u64 {
    LEAD << (BITS * level as u32) >> BITS
}

impl Drop for Wheel {
    fn drop(&mut self) {
        work::visit(self.len);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Cascades in the smallest slices.
    fn poll(wheel: &mut Wheel, now: Timestamp) -> Option<Hint> {
        loop {
            let hint = wheel.poll(now);
            if hint.is_some() || wheel.cascade(now, 1) == 0 {
                return hint;
            }
        }
    }

    #[test]
    fn a_crowded_position_cascades_before_its_first_hint_is_due() {
        let first = TICK << (3 * BITS);
        let mut wheel = Wheel::new(Timestamp(0));
        for place in 0..100_000 {
            wheel.push(Hint { slot: 0, place }, Timestamp(first + u64::from(place) * 40));
        }
        for now in (0..first).step_by(64) {
            assert!(wheel.cascade(Timestamp(now), 100) <= 100);
        }
        assert_eq!(wheel.poll(Timestamp(first)), Some(Hint { slot: 0, place: 0 }));
    }

    #[test]
    fn hints_keep_what_they_are_given() {
        let hint = Hint { slot: 255, place: (1 << PLACE_BITS) - 1 };
        let packed = Packed::new(hint, 0x1234_5678);
        assert_eq!((packed.hint(), packed.due_after(0x1234_0000)), (hint, 0x1234_5678));
        assert_eq!(packed.due_after((1 << DUE_BITS) + 0x1234_5678), (1 << DUE_BITS) + 0x1234_5678);
    }

    #[test]
    fn a_hint_is_announced_before_it_is_due_and_seldom_otherwise() {
        for due in [0, 17, 1_024, 70_000, 5_000_000] {
            let (mut wheel, mut announced) = (Wheel::new(Timestamp(0)), 0);
            wheel.push(Hint { slot: 0, place: 0 }, Timestamp(due));
            for now in (0..due + 1_000).step_by(500).map(Timestamp) {
                let is_announced = wheel.may_be_due_by(now);
                announced += usize::from(is_announced);
                assert!(poll(&mut wheel, now).is_none() || is_announced);
            }
            assert!((1..=LEVELS).contains(&announced), "{announced} times for {due}");
        }
    }

    #[test]
    fn a_long_list_is_dropped_without_recursion() {
        let mut wheel = Wheel::new(Timestamp(0));
        (0..1_000_000).for_each(|place| wheel.push(Hint { slot: 0, place }, Timestamp(1_000_000)));
        assert_eq!(wheel.len(), 1_000_000);
        drop(wheel);
    }

    #[test]
    fn what_lies_beyond_the_horizon_gets_no_hint() {
        let mut wheel = Wheel::new(Timestamp(5));
        wheel.push(Hint { slot: 0, place: 0 }, Timestamp(u64::MAX));
        assert_eq!(wheel.len(), 0);
        wheel.push(Hint { slot: 0, place: 1 }, Timestamp(0));
        assert_eq!(wheel.poll(Timestamp(5)), Some(Hint { slot: 0, place: 1 }));
    }

    proptest! {
        /// Every hint comes once, not before its deadline and at most a tick after the first poll that could give it.
        #[test]
        fn hints_come_on_time(
            start in 0..2_000_000_000_000u64,
            steps in proptest::collection::vec((0..40u32, 0..3u8, 0..5_000u64), 1..120),
        ) {
            let mut wheel = Wheel::new(Timestamp(start));
            let mut now = start;
            let mut waiting: Vec<(u64, u32)> = Vec::new();
            for (number, (magnitude, what, amount)) in (0u32..).zip(steps) {
                if what < 2 {
                    // Deadlines from milliseconds to decades away, and some past.
                    let deadline = (now + (amount << magnitude)).saturating_sub(20);
                    if (deadline.saturating_sub(start) / TICK + 1) ^ wheel.tick < HORIZON {
                        wheel.push(Hint { slot: 7, place: number }, Timestamp(deadline));
                        waiting.push((deadline, number));
                    }
                } else {
                    now += amount << (magnitude / 2);
                    while let Some(hint) = poll(&mut wheel, Timestamp(now)) {
                        let found = waiting.iter().position(|&(_, number)| number == hint.place);
                        let (deadline, _) = waiting.swap_remove(found.expect("a hint comes once"));
                        prop_assert!(deadline <= now);
                    }
                    prop_assert!(waiting.iter().all(|&(deadline, _)| deadline + TICK > now));
                    prop_assert_eq!(wheel.len(), waiting.len());
                }
            }
        }
    }
}
