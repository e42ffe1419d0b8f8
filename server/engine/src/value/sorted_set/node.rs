//! The nodes of a sorted set's [`Tree`](super::tree::Tree), and where they are kept.
//!
//! Nodes name each other by number: links may then go both ways, and a freed node's number is used again.

use std::ops::Range;

use nuthatch_slab::movable;

use super::super::arena::Place;
use crate::base::defrag_pass::Pass;
use crate::base::prefetch;

/// How many entries a leaf holds: with its links it fills half a kibibyte, all of which a change may wait for.
pub(super) const LEAF: usize = 31;
/// How many children an inner node has at most. A way down reads all their scores, which more levels would outweigh only in
/// the largest sets.
pub(super) const FANOUT: usize = 34;
/// No node.
pub(super) const NONE: u32 = u32::MAX;

/// A member with its score, as the tree keeps it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    /// Its score.
    pub(super) score: f64,
    /// Its record, which holds the member.
    pub(super) place: Place,
}

/// How many scores are compared together.
const BLOCK: usize = 8;

/// How many of the scores, which ascend, are at most this one. The last score of each block tells which block has the border,
/// and that one is counted: nothing branches.
#[inline]
fn at_most<const N: usize>(scores: &[f64; N], score: f64) -> usize {
    let count = |scores: &[f64]| scores.iter().map(|&other| usize::from(other <= score)).sum::<usize>();
    let blocks: usize = (1..=N / BLOCK).map(|block| usize::from(scores[block * BLOCK - 1] <= score)).sum();
    // The last block may be a short one: it is filled up with scores before it.
    let begin = (blocks * BLOCK).min(N - BLOCK);
    begin + count(&scores[begin..begin + BLOCK])
}

/// Which of the scores, which ascend, are equal to `score`; if none is, where it would stand. What lies beyond the last is never
/// less than infinite.
#[inline]
fn ties<const N: usize>(scores: &[f64; N], score: f64, len: usize) -> Range<usize> {
    let end = at_most(scores, score).min(len);
    let tied = scores[..end].iter().rev().take_while(|&&other| other == score).count();
    end - tied..end
}

/// Fills what lies beyond the last score.
const BLANK: f64 = f64::INFINITY;

/// Puts an item at an index of the first `len`, of which the later ones make way.
#[inline]
fn put<T: Copy>(items: &mut [T], len: usize, at: usize, item: T) {
    items.copy_within(at..len, at + 1);
    items[at] = item;
}

/// Entries in order, linked to the leaves on both sides.
#[derive(Debug, Clone)]
#[repr(align(64))]
pub(super) struct Leaf {
    scores: [f64; LEAF],
    places: [Place; LEAF],
    len: u16,
    /// The leaf before.
    pub(super) previous: u32,
    /// The leaf after.
    pub(super) next: u32,
}

const _: () = assert!(size_of::<Leaf>() == 512 && size_of::<Inner>() == 960, "no room is wasted");

impl Leaf {
    /// An empty leaf between two others.
    pub(super) fn new(previous: u32, next: u32) -> Self {
        Self { scores: [BLANK; LEAF], places: [Place(0); LEAF], len: 0, previous, next }
    }

    /// How many entries it has.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// The entry at an index.
    #[inline]
    pub(super) fn get(&self, at: usize) -> Option<Entry> {
        (at < self.len()).then(|| Entry { score: self.scores[at], place: self.places[at] })
    }

    /// Which entries have this score; if none has, where one would stand.
    #[inline]
    pub(super) fn ties(&self, score: f64) -> Range<usize> {
        ties(&self.scores, score, self.len())
    }

    /// The places of these entries.
    #[inline]
    pub(super) fn places(&self, range: Range<usize>) -> &[Place] {
        &self.places[range]
    }

    /// Puts another entry in the place of one, which must not change the order.
    #[inline]
    pub(super) fn set(&mut self, at: usize, entry: Entry) {
        (self.scores[at], self.places[at]) = (entry.score, entry.place);
    }

    /// Puts an entry at an index; there must be room.
    #[inline]
    pub(super) fn insert(&mut self, at: usize, entry: Entry) {
        let len = self.len();
        put(&mut self.scores, len, at, entry.score);
        put(&mut self.places, len, at, entry.place);
        self.len += 1;
    }

    /// Takes the entry at an index away.
    #[inline]
    pub(super) fn remove(&mut self, at: usize) {
        let len = self.len();
        self.scores.copy_within(at + 1..len, at);
        self.places.copy_within(at + 1..len, at);
        self.scores[len - 1] = BLANK;
        self.len -= 1;
    }

    /// Moves the entries from an index on to the end of another leaf.
    pub(super) fn move_tail(&mut self, at: usize, to: &mut Self) {
        let (range, end) = (at..self.len(), to.len());
        to.scores[end..end + range.len()].copy_from_slice(&self.scores[range.clone()]);
        to.places[end..end + range.len()].copy_from_slice(&self.places[range.clone()]);
        self.scores[range.clone()].fill(BLANK);
        to.len += range.len() as u16;
        self.len = at as u16;
    }
}

/// A subtree, as its parent knows it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Child {
    /// Its first entry.
    pub(super) first: Entry,
    /// How many entries it holds.
    pub(super) count: usize,
    /// Its node.
    pub(super) node: u32,
}

/// Subtrees in order. What a descent reads of all of them lies together.
#[derive(Debug, Clone)]
#[repr(align(64))]
pub(super) struct Inner {
    /// The children's first entries.
    scores: [f64; FANOUT],
    places: [Place; FANOUT],
    counts: [usize; FANOUT],
    nodes: [u32; FANOUT],
    len: u16,
}

impl Inner {
    /// A node without children.
    pub(super) fn new() -> Self {
        Self {
            scores: [BLANK; FANOUT],
            places: [Place(0); FANOUT],
            counts: [0; FANOUT],
            nodes: [NONE; FANOUT],
            len: 0,
        }
    }

    /// How many children it has.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// The child at an index, which must be one.
    #[inline]
    pub(super) fn child(&self, at: usize) -> Child {
        Child { first: self.first(at), count: self.counts[at], node: self.nodes[at] }
    }

    /// The first entry of the child at an index.
    #[inline]
    pub(super) fn first(&self, at: usize) -> Entry {
        Entry { score: self.scores[at], place: self.places[at] }
    }

    /// The node of the child at an index.
    #[inline]
    pub(super) fn node(&self, at: usize) -> u32 {
        self.nodes[at]
    }

    /// How many entries each child holds.
    #[inline]
    pub(super) fn counts(&self) -> &[usize] {
        &self.counts[..self.len()]
    }

    /// Which children begin with this score; if none does, where one would stand.
    #[inline]
    pub(super) fn ties(&self, score: f64) -> Range<usize> {
        ties(&self.scores, score, self.len())
    }

    /// Sets the first entry of the child at an index.
    #[inline]
    pub(super) fn set_first(&mut self, at: usize, first: Entry) {
        (self.scores[at], self.places[at]) = (first.score, first.place);
    }

    /// Sets how many entries the child at an index holds.
    #[inline]
    pub(super) fn set_count(&mut self, at: usize, count: usize) {
        self.counts[at] = count;
    }

    /// Puts a child at an index; there must be room.
    pub(super) fn insert(&mut self, at: usize, child: Child) {
        let len = self.len();
        put(&mut self.scores, len, at, child.first.score);
        put(&mut self.places, len, at, child.first.place);
        put(&mut self.counts, len, at, child.count);
        put(&mut self.nodes, len, at, child.node);
        self.len += 1;
    }

    /// Takes the child at an index away.
    pub(super) fn remove(&mut self, at: usize) {
        let len = self.len();
        self.scores.copy_within(at + 1..len, at);
        self.places.copy_within(at + 1..len, at);
        self.counts.copy_within(at + 1..len, at);
        self.nodes.copy_within(at + 1..len, at);
        self.scores[len - 1] = BLANK;
        self.len -= 1;
    }

    /// Moves the children from an index on to the end of another node.
    pub(super) fn move_tail(&mut self, at: usize, to: &mut Self) {
        for child in at..self.len() {
            to.insert(to.len(), self.child(child));
        }
        self.scores[at..].fill(BLANK);
        self.len = at as u16;
    }
}

/// Nodes by number.
#[derive(Debug, Clone)]
pub(super) struct Nodes<T> {
    nodes: Vec<Option<Box<T>>>,
    free: Vec<u32>,
}

impl<T> Default for Nodes<T> {
    fn default() -> Self {
        Self { nodes: Vec::new(), free: Vec::new() }
    }
}

impl<T> Nodes<T> {
    /// How many nodes there are.
    pub(super) fn len(&self) -> usize {
        self.nodes.len() - self.free.len()
    }

    /// The heap memory they hold.
    pub(super) fn memory_bytes(&self) -> usize {
        self.len() * size_of::<T>()
            + self.nodes.capacity() * size_of::<Option<Box<T>>>()
            + self.free.capacity() * size_of::<u32>()
    }

    pub(super) fn defrag(&mut self, pass: &mut Pass)
    where
        T: Clone,
    {
        pass.vec(&mut self.nodes);
        pass.vec(&mut self.free);
        pass.each(self.nodes.len(), |pass, number| match &mut self.nodes[number] {
            Some(node) => pass.boxed(node, T::clone),
            None => pass.no_block(),
        });
    }

    /// Frees up to so many nodes, which are never asked for again; how many.
    pub(super) fn shed(&mut self, most: usize) -> usize {
        // The free numbers may be among those that go, and `len` subtracts them.
        self.free.clear();
        let before = self.nodes.len();
        self.nodes.truncate(before.saturating_sub(most));
        before - self.nodes.len()
    }

    /// The node of that number, which must be one.
    #[inline]
    pub(super) fn at(&self, number: u32) -> &T {
        self.nodes[number as usize].as_deref().expect("numbers of freed nodes are kept nowhere")
    }

    /// The node of that number, if there is one.
    #[inline]
    pub(super) fn get(&self, number: u32) -> Option<&T> {
        self.nodes.get(number as usize)?.as_deref()
    }

    /// The node of that number, which must be one.
    #[inline]
    pub(super) fn at_mut(&mut self, number: u32) -> &mut T {
        self.nodes[number as usize].as_deref_mut().expect("numbers of freed nodes are kept nowhere")
    }

    /// Asks for where the node of that number is noted.
    #[inline]
    pub(super) fn prefetch(&self, number: u32) {
        prefetch::line(self.nodes.as_ptr().wrapping_add(number as usize));
    }

    /// Adds a node.
    pub(super) fn add(&mut self, node: T) -> u32 {
        let node = Some(movable(|| Box::new(node)));
        if let Some(number) = self.free.pop() {
            self.nodes[number as usize] = node;
            return number;
        }
        movable(|| self.nodes.push(node));
        (self.nodes.len() - 1) as u32
    }

    /// Takes a node away; its number may be used again.
    pub(super) fn take(&mut self, number: u32) -> Box<T> {
        movable(|| self.free.push(number));
        self.nodes[number as usize].take().expect("numbers of freed nodes are kept nowhere")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check<const N: usize>() {
        for len in 0..=N {
            let mut scores = [BLANK; N];
            // Each score stands twice.
            (0..len).for_each(|at| scores[at] = (at / 2) as f64);
            for half in 0..=len {
                let score = half as f64 / 2.0;
                let begin = scores.iter().position(|&other| other >= score).unwrap_or(N);
                let end = scores.iter().position(|&other| other > score).unwrap_or(N);
                assert_eq!(ties(&scores, score, len), begin..end, "{score} of {len}");
            }
            assert_eq!(ties(&scores, f64::INFINITY, len), len..len);
            assert_eq!(ties(&scores, f64::NEG_INFINITY, len), 0..0);
        }
    }

    #[test]
    fn the_border_is_found_wherever_it_is() {
        check::<LEAF>();
        check::<FANOUT>();
    }
}
