//! The map while it is planned: owners by member, their loads, and the steps that put it in order.
//!
//! Members stand ascending by shard id, so the order in which the caller names them does not matter. Every choice ends in
//! a tie-breaker by position or id; nothing depends on an address or a hash seed.

use nuthatch_proto::ids::ShardId;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use nuthatch_proto::splitmix::mix;

use super::share::{Share, level};
use super::{MAX_WEIGHT, Member, Move};
use crate::topology::SlotRange;

/// Points on the ring of a member of average weight.
const POINTS: u64 = 4;
/// From how many of the fullest a hungry member takes, unless more than those are too full.
const DONORS: usize = 8;

/// Who owns a slot on the board.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    /// Nobody: to be placed.
    Orphan,
    /// A shard that is no member.
    Stranger,
    /// The member at that place.
    Member(usize),
}

/// Slots from `start` up to, not including, `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    start: usize,
    end: usize,
}

impl Run {
    fn len(self) -> usize {
        self.end - self.start
    }

    /// Takes up to that many slots off its front or its back.
    fn cut_off(&mut self, count: usize, front: bool) -> Self {
        let count = count.min(self.len());
        if front {
            self.start += count;
            Self { start: self.start - count, end: self.start }
        } else {
            self.end -= count;
            Self { start: self.end, end: self.end + count }
        }
    }
}

pub(super) struct Board {
    members: Vec<Member>,
    shares: Vec<Share>,
    /// Whether they are to be filled until they have their whole share. One that had it to begin with is not, whatever it gives.
    growing: Vec<bool>,
    loads: Vec<usize>,
    owners: Vec<Owner>,
    /// Who owned which slots to begin with, ascending.
    originals: Vec<(Run, Option<ShardId>)>,
}

impl Board {
    pub(super) fn new(
        members: &[Member],
        growing: &[ShardId],
        current: impl Fn(Slot) -> Option<ShardId>,
    ) -> Self {
        let mut members: Vec<Member> =
            members.iter().map(|m| Member { weight: m.weight.min(MAX_WEIGHT), ..*m }).collect();
        members.sort_by_key(|member| member.shard);
        members.dedup_by_key(|member| member.shard);
        let total = members.iter().map(|member| u64::from(member.weight)).sum();
        let shares = members.iter().map(|member| Share::new(member.weight, total)).collect();
        let loads = vec![0; members.len()];
        let (owners, originals) = (Vec::with_capacity(SLOT_COUNT.into()), runs(Slot::all().map(current)));
        let mut board = Self { members, shares, growing: Vec::new(), loads, owners, originals };
        for &(run, shard) in &board.originals {
            let owner = board.seat(shard);
            board.owners.resize(run.end, owner);
            if let Owner::Member(member) = owner {
                board.loads[member] += run.len();
            }
        }
        let is_short = |m: usize| board.loads[m] < board.shares[m].floor;
        let is_growing = |m: usize| growing.contains(&board.members[m].shard) && is_short(m);
        board.growing = (0..board.members.len()).map(is_growing).collect();
        board
    }

    fn seat(&self, owner: Option<ShardId>) -> Owner {
        let Some(shard) = owner else { return Owner::Orphan };
        self.members
            .binary_search_by_key(&shard, |member| member.shard)
            .map_or(Owner::Stranger, Owner::Member)
    }

    pub(super) fn has_no_shares(&self) -> bool {
        self.shares.iter().all(|share| share.ceil == 0)
    }

    /// The slots that have another owner than to begin with, ascending.
    pub(super) fn moves(&self) -> impl Iterator<Item = Move> {
        self.originals.iter().flat_map(move |&(whole, from)| {
            runs(&self.owners[whole.start..whole.end]).into_iter().filter_map(move |(run, owner)| {
                let &Owner::Member(member) = owner else { return None };
                let [first, last] = [run.start, run.end - 1].map(|slot| (whole.start + slot) as u16);
                let (slots, to) = (SlotRange::from_numbers(first, last)?, self.members[member].shard);
                (from != Some(to)).then_some(Move { slots, from, to })
            })
        })
    }

    /// Slots of shards that are no members, or of no weight, are to be placed.
    pub(super) fn release_strangers(&mut self) {
        for slot in 0..self.owners.len() {
            match self.owners[slot] {
                Owner::Stranger => self.owners[slot] = Owner::Orphan,
                Owner::Member(member) if self.shares[member].ceil == 0 => self.set(slot, Owner::Orphan),
                Owner::Member(_) | Owner::Orphan => {}
            }
        }
    }

    /// Every orphan gets an owner, and no owner more than its share by that, or a little more where it is next to them.
    pub(super) fn place_orphans(&mut self) {
        let blank = self.loads.iter().all(|&load| load == 0);
        if !blank {
            self.serve_the_hungry_first();
        }
        self.settle_free_arcs();
        self.extend_neighbours(|share| share.ceil);
        if !blank {
            self.extend_neighbours(|share| share.reach);
        }
        for run in self.runs_of(Owner::Orphan) {
            let mut rest = run;
            while rest.len() > 0 {
                let Some(member) = self.roomiest() else { return };
                let piece = rest.cut_off(self.room(member), true);
                self.give(piece, member);
            }
        }
    }

    /// What they do not get of the orphans, they would take from those who did: a second move for the same slots' worth.
    fn serve_the_hungry_first(&mut self) {
        for member in 0..self.members.len() {
            if self.is_hungry(member) {
                self.hand_over(Owner::Orphan, member, self.shares[member].floor - self.loads[member]);
            }
        }
    }

    /// An arc before a point that nobody owns any of goes to the point's member, as far as its share reaches.
    fn settle_free_arcs(&mut self) {
        let points = self.points();
        let mut start = 0;
        // The slots behind the last point belong to the first, around the ring.
        let wrapped = points.first().map(|&(_, member)| (usize::from(SLOT_COUNT) - 1, member));
        for (point, member) in points.into_iter().chain(wrapped) {
            let mut arc = Run { start, end: point + 1 };
            start = arc.end;
            if arc.start >= arc.end || self.owners[arc.start..arc.end].iter().any(|o| *o != Owner::Orphan) {
                continue;
            }
            let piece = arc.cut_off(self.room(member), false);
            self.give(piece, member);
        }
    }

    /// Orphans next to a member with room become its own; the emptier of two neighbours goes first.
    fn extend_neighbours(&mut self, bound: impl Fn(&Share) -> usize) {
        for run in self.runs_of(Owner::Orphan) {
            let mut rest = run;
            let room = |board: &Self, slot: Option<usize>| {
                let Owner::Member(member) = *board.owners.get(slot?)? else { return None };
                let room = bound(&board.shares[member]).saturating_sub(board.loads[member]);
                (room > 0).then(|| (board.shares[member].fullness(board.loads[member]), member, room))
            };
            while rest.len() > 0 {
                let left = room(self, rest.start.checked_sub(1));
                let right = room(self, Some(rest.end));
                match (left, right) {
                    (None, None) => break,
                    (Some((full, member, room)), other) if other.is_none_or(|(o, ..)| full <= o) => {
                        let piece = rest.cut_off(room, true);
                        self.give(piece, member);
                    }
                    (_, Some((_, member, room))) => {
                        let piece = rest.cut_off(room, false);
                        self.give(piece, member);
                    }
                    (Some(_), None) => break,
                }
            }
        }
    }

    /// Members with much less than their share, newcomers above all, take from the fullest.
    pub(super) fn feed_the_hungry(&mut self) {
        for member in 0..self.members.len() {
            if self.is_hungry(member) {
                self.feed(member);
            }
        }
    }

    fn is_hungry(&self, member: usize) -> bool {
        let (share, load) = (&self.shares[member], self.loads[member]);
        share.is_hungry(load) || (self.growing[member] && load < share.floor)
    }

    fn feed(&mut self, hungry: usize) {
        let mut donors: Vec<usize> =
            (0..self.members.len()).filter(|&member| !self.is_hungry(member)).collect();
        donors.sort_by_key(|&m| {
            let tie = mix(self.seed(m) ^ self.seed(hungry).rotate_left(17));
            (std::cmp::Reverse(self.shares[m].fullness(self.loads[m])), tie)
        });
        let surplus = |m: usize| self.loads[m].saturating_sub(self.shares[m].cap);
        let too_full = donors.iter().filter(|&&m| surplus(m) > 0).count();
        donors.truncate(too_full.max(DONORS));
        let share = self.shares[hungry];
        // If the first took more than their part of the surplus, the last would take it from them again.
        let eaters = (0..self.members.len()).filter(|&member| self.is_hungry(member)).count().max(1);
        let part = donors.iter().map(|&m| surplus(m)).sum::<usize>() / eaters;
        let wanted = part.min(share.cap).max(share.floor);
        let shares: Vec<_> = donors.iter().map(|&m| (self.shares[m], self.loads[m])).collect();
        let gifts = level(&shares, wanted.saturating_sub(self.loads[hungry]));
        for (donor, gift) in donors.into_iter().zip(gifts) {
            self.hand_over(Owner::Member(donor), hungry, gift);
        }
    }

    /// Whoever still owns too much gives to whoever has the most room.
    pub(super) fn relieve_the_full(&mut self) {
        for donor in 0..self.members.len() {
            while self.loads[donor] > self.shares[donor].cap {
                let Some(taker) = self.roomiest().filter(|&taker| taker != donor) else { return };
                let surplus = self.loads[donor] - self.shares[donor].cap;
                self.hand_over(Owner::Member(donor), taker, surplus.min(self.room(taker)));
            }
        }
    }

    /// Moves that many slots, off the ends of the donor's ranges: where they touch the taker's own, else nearest to one
    /// of its points, else the longest range whole.
    fn hand_over(&mut self, donor: Owner, taker: usize, mut count: usize) {
        let points: Vec<usize> = self.points_of(taker).collect();
        let far = |slot: usize| points.iter().map(|&point| distance(point, slot)).min().unwrap_or(0);
        let mut runs = self.runs_of(donor);
        while count > 0 {
            let touches = |slot: Option<usize>| {
                slot.and_then(|slot| self.owners.get(slot)) == Some(&Owner::Member(taker))
            };
            let ends = runs.iter().enumerate().flat_map(|(place, run)| {
                let front = (touches(run.start.checked_sub(1)), far(run.start), place, true);
                let back = (touches(Some(run.end)), far(run.end - 1), place, false);
                [front, back]
            });
            let best = ends.min_by_key(|&(touching, far, place, front)| {
                let len = runs[place].len();
                let missing = if len < count { usize::from(SLOT_COUNT) - len } else { 0 };
                (!touching, missing, far, place, !front)
            });
            let Some((_, _, place, front)) = best else { return };
            let piece = runs[place].cut_off(count, front);
            if runs[place].len() == 0 {
                runs.remove(place);
            }
            self.give(piece, taker);
            count -= piece.len();
        }
    }

    fn give(&mut self, run: Run, member: usize) {
        (run.start..run.end).for_each(|slot| self.set(slot, Owner::Member(member)));
    }

    fn set(&mut self, slot: usize, owner: Owner) {
        if let Owner::Member(member) = self.owners[slot] {
            self.loads[member] -= 1;
        }
        if let Owner::Member(member) = owner {
            self.loads[member] += 1;
        }
        self.owners[slot] = owner;
    }

    fn room(&self, member: usize) -> usize {
        self.shares[member].ceil.saturating_sub(self.loads[member])
    }

    /// The member that is farthest below its share, if any is below.
    fn roomiest(&self) -> Option<usize> {
        (0..self.members.len())
            .filter(|&m| self.room(m) > 0)
            .min_by_key(|&m| (self.shares[m].fullness(self.loads[m]), self.members[m].shard))
    }

    fn runs_of(&self, owner: Owner) -> Vec<Run> {
        runs(&self.owners).into_iter().filter(|(_, its)| **its == owner).map(|(run, _)| run).collect()
    }

    /// All points, ascending; of several on one slot the lowest shard's counts.
    fn points(&self) -> Vec<(usize, usize)> {
        let mut points: Vec<(usize, usize)> = (0..self.members.len())
            .flat_map(|member| self.points_of(member).map(move |point| (point, member)))
            .collect();
        points.sort_unstable();
        points.dedup_by_key(|(point, _)| *point);
        points
    }

    fn points_of(&self, member: usize) -> impl Iterator<Item = usize> + use<> {
        let total: u64 = self.members.iter().map(|member| u64::from(member.weight)).sum();
        let weighed = POINTS * u64::from(self.members[member].weight) * self.members.len() as u64;
        let count = weighed.checked_div(total).unwrap_or(0).clamp(1, 16);
        let seed = self.seed(member);
        (0..count)
            .map(move |n| usize::try_from(mix(seed.wrapping_add(n)) % u64::from(SLOT_COUNT)).unwrap_or(0))
    }

    fn seed(&self, member: usize) -> u64 {
        self.members[member].shard.0.iter().fold(0, |seed, byte| mix(seed ^ u64::from(*byte)))
    }
}

/// Where neighbours are equal, and what they are.
fn runs<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<(Run, T)> {
    let mut runs: Vec<(Run, T)> = Vec::new();
    for (place, item) in items.into_iter().enumerate() {
        match runs.last_mut() {
            Some((run, last)) if *last == item => run.end = place + 1,
            Some(_) | None => runs.push((Run { start: place, end: place + 1 }, item)),
        }
    }
    runs
}

/// How far apart two slots are on the ring.
fn distance(a: usize, b: usize) -> usize {
    let apart = a.abs_diff(b);
    apart.min(usize::from(SLOT_COUNT) - apart)
}
