//! The standby side: which source each slot is asked of, and what a batch does to the checkpoints.
//!
//! A receiver lasts for one epoch of its primary and one revision of the pair. A slot belongs to at most one link, from
//! the batch that answers its request on. A slot first takes all that the log of its checkpoint has, and then goes to its owner.
//!
//! The replacement of a complete copy is staged outside the data, and takes its place in one step. A slot whose records do
//! not fit in memory leaves its link at its checkpoint (`memory`), so that the deletions of other slots still arrive.

pub mod memory;

use std::collections::{BTreeMap, BTreeSet};

use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use self::memory::{Admission, Change, LimitedReceiver, Paused};
use super::Primary;
use super::checkpoint::{Checkpoint, Note, State};
use super::frame::{Batch, Held, Map, Origin, Reason, Request, SLOTS_PER_REQUEST, Wanted};
use super::pair::Pair;
use super::slots::{group, ungroup};
use crate::replication::timing::Time;

const RETRY_MS: u64 = 20;
const LOST_RETRY_MS: u64 = 5_000;
/// How often checkpoints are logged when only their time advances.
const IDLE_LOG_MS: u64 = 10_000;

/// A slot on a link.
#[derive(Debug, Clone, Copy)]
struct Subscription {
    request: u64,
    /// The offset of its checkpoint. Any other means that a migration has replaced the slot.
    offset: u64,
    /// The source owned it at the request. Its migration may then still abort, so [`Reason::Moved`] is not final.
    asked_owner: bool,
    /// The driver holds the start of its replacement.
    is_staged: bool,
}

#[derive(Debug, Default)]
struct Link {
    slots: BTreeMap<Slot, Subscription>,
    cancelled: Vec<Slot>,
}

/// What a batch changes. Empty `reset`, apply the records of `slots`, and log both with `note`, all atomically.
#[derive(Debug)]
pub struct Update {
    /// The slots to empty.
    pub reset: Vec<Slot>,
    /// How many of them had a complete copy.
    pub recopies: usize,
    /// The slots whose records count, ascending.
    pub slots: Vec<Slot>,
    /// The new checkpoints.
    pub note: Note,
    /// Only times have advanced: the note may be applied without being logged.
    pub is_idle: bool,
    /// The slots whose records the driver holds back, ascending.
    pub staged: Vec<Slot>,
    /// The slots whose records from this link's earlier batches still count, ascending. Those in `reset` apply now.
    pub continued: Vec<Slot>,
}

/// The standby side of all links of one primary. Sources are named by their shard's key.
#[derive(Debug)]
pub struct Receiver {
    pair: Pair,
    map: Map,
    owners: BTreeMap<Slot, u64>,
    links: BTreeMap<u64, Link>,
    /// The slots on no link: why, and when to ask next.
    waiting: BTreeMap<Slot, (Reason, Time)>,
    lost: BTreeSet<Slot>,
    paused: Paused,
    requests: u64,
}

impl Receiver {
    /// One without slots.
    pub fn new(pair: Pair) -> Self {
        let (map, owners, links, waiting, lost) = Default::default();
        Self { pair, map, owners, links, waiting, lost, paused: Paused::default(), requests: 0 }
    }

    /// The newest map of the active cluster.
    pub fn map(&self) -> &Map {
        &self.map
    }

    /// Takes a map, unless it has a newer one.
    pub fn set_map(&mut self, map: Map) {
        if map.replaces(&self.map) {
            self.owners = map.owners().collect();
            self.map = map;
        }
    }

    /// The slots that their source has lost. They keep their keys, and no longer follow.
    pub fn lost(&self) -> impl Iterator<Item = Slot> {
        self.lost.iter().copied()
    }

    /// Whether a slot is on no link.
    pub fn is_waiting(&self) -> bool {
        self.waiting.len() > self.lost.len()
    }

    /// Sets the slots that this primary owns.
    pub fn set_slots(&mut self, owned: &[Slot]) {
        let mut new = BTreeSet::from_iter(owned.iter().copied());
        self.lost.retain(|slot| new.contains(slot));
        self.waiting.retain(|slot, _| new.remove(slot));
        self.paused.slots.retain(|slot| new.remove(slot));
        for Link { slots, cancelled } in self.links.values_mut() {
            cancelled.extend(slots.keys().filter(|slot| !new.contains(slot)));
            slots.retain(|slot, _| new.remove(slot));
        }
        self.waiting.extend(new.into_iter().map(|slot| (slot, Default::default())));
    }

    /// A link has ended.
    pub fn disconnect(&mut self, source: u64) {
        let slots = self.links.remove(&source).unwrap_or_default().slots;
        self.waiting.extend(slots.into_keys().map(|slot| (slot, Default::default())));
    }

    /// The note to log before [`Self::plan`]: slots without a checkpoint of this pair are incomplete, whatever they hold.
    pub fn unmarked(&self, primary: &dyn Primary) -> Note {
        let is_new =
            |slot: &Slot| self.owners.contains_key(slot) && primary.checkpoint(*slot).pair != self.pair.id;
        let slots = self.waiting.keys().copied().filter(is_new).filter(|slot| primary.serves(*slot));
        slots.map(|slot| (slot, Checkpoint::new(&self.pair, State::Incomplete))).collect()
    }

    /// The requests to send. `is_linked` says whether a source can be asked now, and may open a link for a later call.
    pub fn plan(
        &mut self,
        now: Time,
        primary: &dyn Primary,
        is_linked: &mut dyn FnMut(u64) -> bool,
    ) -> Vec<(u64, Request)> {
        let (pair, number) = (&self.pair, self.requests + 1);
        let (mut wanted, mut linked) = (BTreeMap::<u64, Vec<(Slot, Held)>>::new(), BTreeMap::new());
        self.waiting.retain(|&slot, &mut (reason, due)| {
            let Some(&owner) = self.owners.get(&slot).filter(|_| due <= now && primary.serves(slot)) else {
                return true;
            };
            let own = primary.checkpoint(slot);
            let held = held(pair, own, slot, reason, primary);
            let former = held
                .source
                .map(|source| source.shard)
                .filter(|shard| *shard != owner && reason == Reason::Retry);
            let source = former.filter(|shard| self.map.primary(*shard).is_some()).unwrap_or(owner);
            let list = wanted.entry(source).or_default();
            if !*linked.entry(source).or_insert_with(|| is_linked(source)) || list.len() == SLOTS_PER_REQUEST
            {
                return true;
            }
            list.push((slot, held));
            self.links.entry(source).or_default().slots.insert(
                slot,
                Subscription {
                    request: number,
                    offset: own.offset,
                    asked_owner: source == owner,
                    is_staged: false,
                },
            );
            false
        });
        self.requests = number;
        let request = |(&source, link): (&u64, &mut Link)| {
            let wanted = wanted.remove(&source).unwrap_or_default();
            (!wanted.is_empty() || !link.cancelled.is_empty()).then(|| {
                let wanted = group(&wanted).map(|(slots, held)| Wanted { slots, held }).collect();
                let (cancelled, lineage) =
                    (std::mem::take(&mut link.cancelled).into(), primary.lineage().clone());
                (source, Request { number, cancelled, wanted, lineage, end: primary.end() })
            })
        };
        self.links.iter_mut().filter_map(request).collect()
    }

    /// Takes a batch. No gate may shut during this call. `apply` returns the end of the note, if it has logged it.
    /// After an error from it, the link must end. Copies are replaced in place, whatever memory they take.
    pub fn receive<E>(
        &mut self,
        now: Time,
        source: u64,
        batch: &Batch,
        primary: &dyn Primary,
        apply: impl FnOnce(&Update) -> Result<Option<u64>, E>,
    ) -> Result<(), E> {
        self.receive_with(now, source, batch, primary, &mut |_, _| Admission::Apply, apply)
    }

    fn update(
        &mut self,
        now: Time,
        source: u64,
        batch: &Batch,
        primary: &dyn Primary,
        admit: &mut dyn FnMut(Slot, Change) -> Admission,
    ) -> Update {
        let Link { slots: subscribed, cancelled } = self.links.entry(source).or_default();
        let mut sets = [&batch.reset, &batch.current, &batch.leaving].map(|set| set.iter().peekable());
        let (mut reset, mut slots, mut changes, mut recopies, mut is_idle) =
            (Vec::new(), Vec::new(), Vec::new(), 0, true);
        let replace_before = Some(self.pair.replace_before);
        let mut staged = Vec::new();
        let mut continued = Vec::new();
        subscribed.retain(|&slot, subscription| {
            let [begins_copy, is_current, is_leaving] = sets.each_mut().map(|set| {
                while set.next_if(|other| *other < slot).is_some() {}
                set.peek() == Some(&slot)
            });
            if subscription.request > batch.request {
                return true;
            }
            let old = primary.checkpoint(slot);
            if old.offset != subscription.offset || !primary.serves(slot) {
                cancelled.push(slot);
                self.waiting.insert(slot, Default::default());
                return false;
            }
            if begins_copy || is_current {
                self.lost.remove(&slot);
            }
            let is_continued = std::mem::take(&mut subscription.is_staged) && !begins_copy;
            let is_reset = begins_copy || is_continued;
            let needs_staging = !is_current && !is_leaving && old.is_complete(&self.pair);
            let change =
                if is_reset { Change::Copy { is_continued, needs_staging } } else { Change::Records };
            match admit(slot, change) {
                Admission::Apply => continued.extend(is_continued.then_some(slot)),
                Admission::Stage => {
                    continued.extend(is_continued.then_some(slot));
                    staged.push(slot);
                    subscription.is_staged = true;
                    return true;
                }
                Admission::Pause => {
                    cancelled.push(slot);
                    self.paused.insert(slot, is_reset || !old.is_complete(&self.pair), now);
                    return false;
                }
                // Reads of the slot stop now, and its keys go when the next copy begins.
                Admission::Discard => {
                    cancelled.push(slot);
                    self.waiting.insert(slot, Default::default());
                    changes
                        .push((slot, advance(&self.pair, replace_before, old, batch, [true, false, false])));
                    recopies += 1;
                    is_idle = false;
                    return false;
                }
            }
            if is_reset || is_current || is_leaving {
                let new = advance(&self.pair, replace_before, old, batch, [is_reset, is_current, is_leaving]);
                is_idle &= !is_reset
                    && old == Checkpoint { time: old.time, ..new }
                    && old.time / IDLE_LOG_MS == new.time / IDLE_LOG_MS;
                recopies += usize::from(is_reset && old.is_complete(&self.pair));
                reset.extend(is_reset.then_some(slot));
                changes.push((slot, new));
                slots.push(slot);
            } else if old.state() == State::Incomplete {
                slots.push(slot);
                is_idle = false;
            }
            true
        });
        let note = changes
            .into_iter()
            .map(|(slot, new)| (slot, if is_idle { new } else { Checkpoint { offset: 0, ..new } }));
        Update { reset, recopies, slots, note: note.collect(), is_idle, staged, continued }
    }

    fn settle(&mut self, now: Time, source: u64, batch: &Batch, note: &Note, end: Option<u64>) {
        let subscribed = &mut self.links.entry(source).or_default().slots;
        if let Some(end) = end {
            let mut is_logged = vec![false; SLOT_COUNT.into()];
            note.iter().for_each(|(slot, checkpoint)| is_logged[slot.index()] = checkpoint.offset == 0);
            for (_, subscription) in subscribed.iter_mut().filter(|(slot, _)| is_logged[slot.index()]) {
                subscription.offset = end;
            }
        }
        for (slot, reason) in
            ungroup(batch.released.iter().map(|released| (&released.slots, released.reason())))
        {
            if let Some(answered) = subscribed.get(&slot).filter(|asked| asked.request <= batch.request) {
                let reason =
                    if reason == Reason::Moved && answered.asked_owner { Reason::Retry } else { reason };
                let is_lost = reason == Reason::Lost;
                subscribed.remove(&slot);
                self.lost.extend(is_lost.then_some(slot));
                self.waiting
                    .insert(slot, (reason, now.after(if is_lost { LOST_RETRY_MS } else { RETRY_MS })));
            }
        }
    }
}

/// What to tell a source about a slot.
fn held(pair: &Pair, own: Checkpoint, slot: Slot, reason: Reason, primary: &dyn Primary) -> Held {
    if !own.is_complete(pair) {
        return Held::default();
    }
    let (written, is_received) = (primary.written(slot), own.generation == pair.generation);
    let may_resume = matches!(reason, Reason::Retry | Reason::Moved);
    let must_stay = !own.may_be_replaced(pair);
    let origin = match is_received {
        true => Origin { position: own.source, ..Origin::default() },
        false => {
            Origin { position: None, generation: pair.generation.saturating_sub(1), demotion: pair.demotion }
        }
    };
    Held {
        origin: must_stay.then_some(origin),
        source: own.current_source(pair, written).filter(|_| may_resume),
        unchanged_since: (may_resume && !is_received).then_some(written),
        is_protected: must_stay && primary.has_keys(slot),
        demotion: if is_received { own.demotion } else { 0 },
    }
}

/// A slot's checkpoint after a batch, still with the old offset.
fn advance(
    pair: &Pair,
    replace_before: Option<u64>,
    old: Checkpoint,
    batch: &Batch,
    [is_reset, is_current, is_leaving]: [bool; 3],
) -> Checkpoint {
    let source = (is_current || is_leaving).then_some(batch.position);
    let blank = Checkpoint::new(pair, if source.is_some() { State::Complete } else { State::Incomplete });
    let (time, replace_before, demotion) = if is_current && batch.time != 0 {
        (batch.time, replace_before, batch.demotion)
    } else if (old.pair, old.generation) == (pair.id, pair.generation) {
        (old.time, old.replace_before, if is_reset { 0 } else { old.demotion })
    } else {
        (0, None, 0)
    };
    Checkpoint {
        source,
        offset: old.offset,
        generation: pair.generation,
        time,
        replace_before,
        demotion,
        ..blank
    }
}
