//! Links in buckets: all of a small index, or a part of a large one.
//!
//! A bucket is one cache line: seven links, and a byte of hash for each of them, all seven looked at with one word.
//! Buckets are searched from the home one on until one with an empty slot. A link removed from a full bucket leaves a
//! gravestone, since others may stand further on for its sake; a rebuild clears them.

use nuthatch_slab::movable;

use super::{Link, PartHash, Place, SEGMENT_BITS};
use crate::base::defrag_pass::Pass;

/// Links in a bucket.
const LINKS: usize = 7;
/// Tags of slots without a link; others are at least [`FIRST_TAG`].
const EMPTY: u8 = 0;
const GRAVE: u8 = 1;
const FIRST_TAG: u8 = 2;
/// One bit per lane of a word of tags.
const ONES: u64 = 0x0101_0101_0101_0101;
const TOPS: u64 = ONES << 7;
/// With no more buckets than these it is not worth shrinking.
const FEW: usize = 4;

#[inline]
fn tag(hash: PartHash) -> u8 {
    ((hash.0 >> 16) as u8).max(FIRST_TAG)
}

/// Seven links and their tags; the eighth tag is a gravestone for good, so that no search stops or matches there.
#[derive(Debug, Clone, Copy)]
#[repr(C, align(64))]
struct Bucket {
    tags: [u8; 8],
    links: [Link; LINKS],
}

const _: () = assert!(size_of::<Bucket>() == 64, "a bucket is one cache line");

impl Bucket {
    const EMPTY: Self =
        Self { tags: [EMPTY, EMPTY, EMPTY, EMPTY, EMPTY, EMPTY, EMPTY, GRAVE], links: [Link(0); LINKS] };

    /// The lanes whose tag is this one, a bit set in each; perhaps a lane above one of them that is not.
    #[inline]
    fn lanes(&self, tag: u8) -> u64 {
        let differing = u64::from_le_bytes(self.tags) ^ (ONES * u64::from(tag));
        differing.wrapping_sub(ONES) & !differing & TOPS
    }

    #[inline]
    fn has_empty(&self) -> bool {
        self.lanes(EMPTY) != 0
    }
}

/// Where a link stands, until the segment changes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    bucket: usize,
    lane: usize,
}

/// The links of all hashes that end in the same bits.
#[derive(Debug, Clone)]
pub(in crate::value) struct Segment {
    /// A power of two of them.
    buckets: Box<[Bucket]>,
    len: usize,
    graves: u32,
    /// Those bits, and how many they are.
    number: u16,
    bits: u16,
}

impl Segment {
    /// One for all hashes, with room for so many links.
    pub(super) fn whole(capacity: usize) -> Self {
        Self { buckets: buckets(capacity), len: 0, graves: 0, number: 0, bits: 0 }
    }

    /// One of many.
    pub(super) fn part(number: u16, capacity: usize) -> Self {
        Self { number, bits: SEGMENT_BITS, ..Self::whole(capacity) }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// How many places for links there are, used or not.
    #[inline]
    pub(super) fn slots(&self) -> usize {
        self.buckets.len() * LINKS
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.buckets)
    }

    pub(super) fn defrag(&mut self, pass: &mut Pass) {
        pass.slice(&mut self.buckets);
    }

    /// Six in seven slots are used at most, in the last of many segments five: they fill alike, and must not all grow at once.
    #[inline]
    fn capacity(&self) -> usize {
        self.buckets.len() * (LINKS - 1) - ((self.buckets.len() * usize::from(self.number)) >> SEGMENT_BITS)
    }

    /// Whether it has to be rebuilt before it takes another link.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.len + self.graves as usize >= self.capacity()
    }

    /// Whether it is worth rebuilding for the memory.
    #[inline]
    pub(super) fn is_sparse(&self) -> bool {
        self.buckets.len() > FEW && self.len < self.capacity() / 8
    }

    #[inline]
    fn home(&self, hash: PartHash) -> usize {
        (hash.0 >> self.bits) as usize & (self.buckets.len() - 1)
    }

    /// The address of the bucket where the search for a hash begins.
    #[inline]
    pub(super) fn home_address(&self, hash: PartHash) -> *const u8 {
        (&raw const self.buckets[self.home(hash)]).cast()
    }

    /// The place of the first link in the home bucket that may be of that hash.
    #[inline]
    pub(super) fn likely(&self, hash: PartHash) -> Option<Place> {
        let bucket = &self.buckets[self.home(hash)];
        let lanes = bucket.lanes(tag(hash));
        let link = bucket.links.get(lanes.trailing_zeros() as usize / 8)?;
        Some(link.place())
    }

    /// Finds the link of that hash whose place `is` accepts.
    #[inline]
    pub(super) fn find(&self, hash: PartHash, is: impl Fn(Place) -> bool) -> Option<Position> {
        let (mask, tag) = (self.buckets.len() - 1, tag(hash));
        let mut number = self.home(hash);
        // Never all slots are used, so an empty one ends the search.
        loop {
            let bucket = &self.buckets[number];
            let mut lanes = bucket.lanes(tag);
            while lanes != 0 {
                let lane = lanes.trailing_zeros() as usize / 8;
                if let Some(&link) = bucket.links.get(lane)
                    && bucket.tags[lane] == tag
                    && link.hash() == hash
                    && is(link.place())
                {
                    return Some(Position { bucket: number, lane });
                }
                lanes &= lanes - 1;
            }
            if bucket.has_empty() {
                return None;
            }
            number = (number + 1) & mask;
        }
    }

    /// See [`Links::scan`](super::Links::scan).
    pub(super) fn scan(&self, cursor: u64, mut visit: impl FnMut(Place)) -> u64 {
        let mask = self.buckets.len() - 1;
        let home = (cursor >> self.bits) as usize & mask;
        let mut number = home;
        // Links of this home stand in it and, if it was full, beyond it.
        loop {
            let bucket = &self.buckets[number];
            for (&tag, &link) in bucket.tags.iter().zip(&bucket.links) {
                if tag >= FIRST_TAG && self.home(link.hash()) == home {
                    visit(link.place());
                }
            }
            if bucket.has_empty() {
                break;
            }
            number = (number + 1) & mask;
        }
        let counted = ((self.buckets.len() as u64) << self.bits) - 1;
        (cursor | !counted).reverse_bits().wrapping_add(1).reverse_bits()
    }

    /// All links.
    pub(super) fn links(&self) -> impl Iterator<Item = Link> {
        let lanes = self.buckets.iter().flat_map(|bucket| bucket.tags.iter().zip(bucket.links));
        lanes.filter(|(tag, _)| **tag >= FIRST_TAG).map(|(_, link)| link)
    }

    /// The place in a slot, counted through all buckets, if there is such a slot and it is used.
    pub(super) fn used(&self, slot: usize) -> Option<Place> {
        let (bucket, lane) = (self.buckets.get(slot / LINKS)?, slot % LINKS);
        (bucket.tags[lane] >= FIRST_TAG).then(|| bucket.links[lane].place())
    }

    /// The place that the link at a position names.
    #[inline]
    pub(super) fn place(&self, position: Position) -> Place {
        self.buckets[position.bucket].links[position.lane].place()
    }

    /// Lets the link at a position name another place.
    pub(super) fn set_place(&mut self, position: Position, place: Place) {
        let link = &mut self.buckets[position.bucket].links[position.lane];
        *link = Link::new(link.hash(), place);
    }

    /// Puts a link into the first free slot from its home on. It must not be [full](Self::is_full).
    #[inline]
    pub(super) fn put(&mut self, link: Link) {
        let (mask, hash) = (self.buckets.len() - 1, link.hash());
        let mut number = self.home(hash);
        self.len += 1;
        loop {
            let bucket = &mut self.buckets[number];
            let free = bucket.tags[..LINKS].iter().position(|&tag| tag < FIRST_TAG);
            if let Some(lane) = free {
                self.graves -= u32::from(bucket.tags[lane] == GRAVE);
                bucket.tags[lane] = tag(hash);
                bucket.links[lane] = link;
                return;
            }
            number = (number + 1) & mask;
        }
    }

    /// Takes the link at a position away.
    pub(super) fn remove(&mut self, position: Position) {
        let bucket = &mut self.buckets[position.bucket];
        let leaves_grave = !bucket.has_empty();
        bucket.tags[position.lane] = if leaves_grave { GRAVE } else { EMPTY };
        self.graves += u32::from(leaves_grave);
        self.len -= 1;
    }

    /// Builds it anew, without graves and with room for twice its links.
    pub(super) fn rebuild(&mut self) {
        let empty = Self { buckets: buckets(2 * self.len), len: 0, graves: 0, ..*self };
        std::mem::replace(self, empty).links().for_each(|link| self.put(link));
    }
}

/// Empty buckets for so many links.
fn buckets(capacity: usize) -> Box<[Bucket]> {
    movable(|| vec![Bucket::EMPTY; capacity.div_ceil(LINKS - 1).next_power_of_two()]).into()
}
