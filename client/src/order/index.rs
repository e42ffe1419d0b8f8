//! The calls of one lane, by phase and in order.

use std::collections::VecDeque;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    WaitingRead,
    WaitingWrite,
    SentRead,
    SentWrite,
}

/// Numbers are even. A call's position is its number, except that the calls in an enclosure share the odd one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) position: u64,
    pub(super) number: u64,
}

#[derive(Default)]
pub(super) struct Index([VecDeque<Place>; 4]);

impl Index {
    pub(super) fn insert(&mut self, phase: Phase, place: Place) {
        let places = &mut self.0[phase as usize];
        if places.back().is_none_or(|&last| last < place) {
            places.push_back(place);
        } else if let Err(at) = places.binary_search(&place) {
            places.insert(at, place);
        }
    }

    pub(super) fn remove(&mut self, phase: Phase, place: Place) {
        let places = &mut self.0[phase as usize];
        if places.front() == Some(&place) {
            places.pop_front();
        } else if let Ok(at) = places.binary_search(&place) {
            places.remove(at);
        }
    }

    /// The first call of each phase.
    pub(super) fn firsts(&self) -> impl Iterator<Item = Place> {
        self.0.iter().filter_map(|places| places.front().copied())
    }

    pub(super) fn has_before(&self, phases: &[Phase], place: Place) -> bool {
        phases.iter().any(|&phase| self.0[phase as usize].front().is_some_and(|&first| first < place))
    }

    pub(super) fn has_after(&self, phases: &[Phase], place: Place) -> bool {
        phases.iter().any(|&phase| self.0[phase as usize].back().is_some_and(|&last| last > place))
    }

    /// The calls of a phase before that place, the nearest first.
    pub(super) fn before(&self, phase: Phase, place: Place) -> impl Iterator<Item = Place> {
        let places = &self.0[phase as usize];
        let is_last = places.back().is_none_or(|&last| last < place);
        let end = if is_last { places.len() } else { places.partition_point(|&other| other < place) };
        places.range(..end).rev().copied()
    }
}
