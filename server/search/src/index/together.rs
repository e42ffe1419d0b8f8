//! One scan for all indexes of a database that have the same slots to read, as after a restart or a resync.

use std::sync::atomic::Ordering::Relaxed;

use nuthatch_proto::slot::Slot;
use parking_lot::RwLockWriteGuard;

use super::{Extent, Index, PARTS, State, read_slots};
use crate::document::{Growth, Store};
use crate::marks::Slots;
use crate::prefixes::Prefixes;
use crate::schema::KeyType;
use crate::timer::Halt;

/// An index, and one of its parts.
struct Member<'a> {
    index: &'a Index,
    state: RwLockWriteGuard<'a, State>,
}

impl Member<'_> {
    /// Members that agree in this can share a scan.
    fn work(&self) -> (KeyType, Growth, Slots, Option<(Slot, u64)>) {
        (self.index.schema.key_type(), self.state.growth, self.state.backlog.slots, self.state.backlog.scan)
    }
}

impl Index {
    /// Reads the slots that these indexes of one database still lack. [`Self::refresh`] completes each index.
    pub fn read_slots_together(
        indexes: &[&Self],
        store: &impl Store,
        proceed: &mut dyn FnMut() -> Result<(), Halt>,
    ) -> Result<(), Halt> {
        for number in 0..PARTS {
            let mut members = Vec::new();
            for &index in indexes.iter().filter(|index| index.dirty.load(Relaxed) >> number & 1 == 1) {
                let Some(mut state) = index.parts[number].state.try_write() else { continue };
                let is_current = index.check_live().is_ok()
                    && is_done(index.refresh_part(number, &mut state, Extent::Keys, store, proceed))?;
                if is_current && state.unread_slots() > 0 {
                    members.push(Member { index, state });
                }
            }
            while let Some(work) = members.first().map(Member::work) {
                let mut group = Vec::from_iter(members.extract_if(.., |member| member.work() == work));
                is_done(read_for_group(number, &mut group, store, proceed))?;
            }
        }
        Ok(())
    }
}

/// Passes on the errors that end a refresh. The others concern only one part.
fn is_done(outcome: Result<(), Halt>) -> Result<bool, Halt> {
    match outcome {
        Ok(()) => Ok(true),
        Err(Halt::Reserved | Halt::Full) => Ok(false),
        Err(halt @ (Halt::Yield | Halt::Outdated | Halt::Failed(_))) => Err(halt),
    }
}

fn read_for_group(
    number: usize,
    group: &mut [Member<'_>],
    store: &impl Store,
    proceed: &mut dyn FnMut() -> Result<(), Halt>,
) -> Result<(), Halt> {
    let (key_type, growth, mut slots, mut scan) = group[0].work();
    let prefixes = Prefixes::new(group.iter().map(|member| (0, &*member.index.schema)));
    let is_covered = |key: &[u8]| prefixes.covering(0, key).next().is_some();
    let outcome = read_slots(number, &mut slots, &mut scan, proceed, |position| {
        let mut is_full = false;
        let next =
            store.scan(key_type, &is_covered, position, super::NOTHING_EXPIRED, &mut |key, document| {
                for at in prefixes.covering(0, key) {
                    let Member { index, state } = &mut group[at];
                    is_full = is_full || (state.part.find(key).is_none() && !store.has_capacity(growth));
                    if !is_full {
                        state.part.put(&index.schema, key, document);
                    }
                }
            })?;
        if is_full { Err(Halt::Full) } else { Ok(next) }
    });
    for Member { index, state } in group {
        state.backlog.slots = slots;
        state.backlog.scan = scan;
        index.note_progress(number, state);
    }
    outcome
}
