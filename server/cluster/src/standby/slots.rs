//! Sets of slots in standby messages, and values that many slots share.

use std::collections::BTreeMap;

use nuthatch_proto::slot::{SLOT_COUNT, Slot};

pub use super::messages::Slots;

impl Slots {
    /// The slots in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        let add = |at: u16, len: u32| len.saturating_add(at.into()).min(SLOT_COUNT.into()) as u16;
        let runs = self.lengths.chunks_exact(2).scan(0, move |end, pair| {
            let start = add(*end, pair[0]);
            *end = add(start, pair[1]);
            Some(start..*end)
        });
        runs.flatten().filter_map(Slot::new)
    }
}

impl From<Vec<Slot>> for Slots {
    fn from(mut slots: Vec<Slot>) -> Self {
        slots.sort_unstable();
        slots.dedup();
        let (mut lengths, mut end) = (Vec::new(), 0);
        for run in slots.chunk_by(|slot, next| slot.index() + 1 == next.index()) {
            let (start, len) = (u32::from(run[0].number()), run.len() as u32);
            lengths.extend([start - end, len]);
            end = start + len;
        }
        Self { lengths }
    }
}

/// Collects the slots that have equal values.
pub(super) fn group<T: Ord + Copy>(values: &[(Slot, T)]) -> impl Iterator<Item = (Slots, T)> + use<T> {
    let mut groups = BTreeMap::<T, Vec<Slot>>::new();
    for run in values.chunk_by(|one, next| one.1 == next.1) {
        groups.entry(run[0].1).or_default().extend(run.iter().map(|(slot, _)| slot));
    }
    groups.into_iter().map(|(value, slots)| (slots.into(), value))
}

/// The reverse of [`group`]. A peer that repeats slots cannot multiply the work.
pub(super) fn ungroup<'a, T: Copy>(
    groups: impl Iterator<Item = (&'a Slots, T)>,
) -> impl Iterator<Item = (Slot, T)> {
    groups.flat_map(|(slots, value)| slots.iter().map(move |slot| (slot, value))).take(SLOT_COUNT.into())
}
