//! Looking ahead: bringing closer what the commands of a window will touch, before the first of them runs.
//!
//! A batch is known before it runs, so the memory that all its commands need can be on its way at once instead of one
//! miss after the other. Each hint needs what the one before it brought: the slot, the bucket of its table, the entry,
//! and in a collection the element's bucket, then its record. So each is given for a whole window before the next.
//!
//! A hint changes nothing and promises nothing. A slot that somebody holds is passed over.
//!
//! Neighbours: `store/prefetch.rs` has the instruction, `node/dispatch.rs` the window.

use nuthatch_proto::slot::Slot;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use crate::base::prefetch;
use crate::command::parse_float;
use crate::engine::Engine;
use crate::store::slot::{self, SlotData};
use crate::store::table::Place;
use crate::value::{Collection as _, Landing, Object, PartHash, SortedSet};

/// What a record holds beside its key until its value has begun, or ended if that is a score.
const RECORD_EXTRA: usize = 9;

/// An element that a command will look for.
#[derive(Debug, Clone, Copy)]
pub struct Sought<'a> {
    /// The slot of the key.
    pub slot: Slot,
    /// The key.
    pub key: &'a [u8],
    /// The field or member.
    pub element: &'a [u8],
    /// What becomes of the member's score.
    pub score: NewScore<'a>,
}

/// What a command will do to the score of a member. The texts need not be numbers.
#[derive(Debug, Clone, Copy)]
pub enum NewScore<'a> {
    /// Nothing.
    Same,
    /// It will be this one.
    To(&'a [u8]),
    /// This will be added to it.
    By(&'a [u8]),
}

impl NewScore<'_> {
    /// What it will be.
    #[inline]
    fn of(self, old: Option<f64>) -> Option<f64> {
        let score = match self {
            Self::Same => return None,
            Self::To(text) => parse_float(text)?,
            Self::By(text) => parse_float(text)? + old.unwrap_or(0.0),
        };
        Some(score).filter(|score| !score.is_nan())
    }
}

/// What is known of an element while it gets its hints.
struct Search<'a> {
    sought: Sought<'a>,
    /// Whether the search before it is in the same collection.
    goes_on: bool,
    /// The element's hash, if the collection has buckets.
    hash: Option<PartHash>,
    /// Where its entry will come to, in a sorted set.
    landing: Option<Landing>,
}

/// A key that a command will look for, as far as the hints need to know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Awaited {
    slot: Slot,
    hash: u64,
}

/// Keys that come one at a time, with something else to do between them: each gets its first hint when it comes, and the next
/// ones with the keys behind it. So no hint waits for what the one before it brings.
#[derive(Debug, Default)]
pub struct Trail {
    /// Has had its first hint. With its database.
    latest: Option<(usize, Awaited)>,
    /// Has had two.
    before: Option<(usize, Awaited)>,
}

impl Trail {
    /// A key comes.
    #[inline]
    pub fn add(&mut self, engine: &Engine, db: usize, slot: Slot, key: &[u8]) {
        self.follow(engine, Some((db, engine.prefetch(db, slot, key))));
    }

    /// None comes any more for now: those that came last get their hints all the same.
    #[inline]
    pub fn settle(&mut self, engine: &Engine) {
        if self.latest.is_some() || self.before.is_some() {
            self.follow(engine, None);
        }
    }

    #[inline]
    fn follow(&mut self, engine: &Engine, next: Option<(usize, Awaited)>) {
        let latest = std::mem::replace(&mut self.latest, next);
        let before = std::mem::replace(&mut self.before, latest);
        if let Some((db, key)) = latest {
            engine.prefetch_bucket(db, key);
        }
        if let Some((db, key)) = before {
            engine.prefetch_entry(db, key);
        }
    }
}

/// A slot that the caller has locked.
pub(crate) type HeldSlot<'a> = Option<(slot::Place, &'a SlotData)>;

#[inline]
fn prefetch_entry(data: &SlotData, hash: u64) {
    if let Some(address) = data.entry_address(hash) {
        prefetch::line(address);
        prefetch::line(address.wrapping_add(64));
        // An entry begins anywhere in a line, so its first 128 bytes take up to three.
        prefetch::line(address.wrapping_add(127));
    }
}

impl Engine {
    /// The first hint: the slot itself. What the next ones are given for.
    #[inline]
    pub fn prefetch(&self, db: usize, slot: Slot, key: &[u8]) -> Awaited {
        self.prefetch_slot(slot::Place { db, slot });
        Awaited { slot, hash: self.hash().of(key) }
    }

    #[inline]
    pub(crate) fn prefetch_slot(&self, place: slot::Place) {
        prefetch::line(self.cell(place.slot));
    }

    /// The second hint: the place in the slot's table where the key would be.
    #[inline]
    pub(crate) fn prefetch_bucket(&self, db: usize, key: Awaited) {
        if let Some(data) = self.peek(db, key.slot) {
            data.prefetch_bucket(key.hash);
        }
    }

    /// The third hint: the key itself and its value.
    #[inline]
    pub(crate) fn prefetch_entry(&self, db: usize, key: Awaited) {
        if let Some(data) = self.peek(db, key.slot) {
            prefetch_entry(&data, key.hash);
        }
    }

    /// The second and third hints for all keys of a window.
    #[inline]
    pub fn prefetch_keys(&self, db: usize, keys: &[Awaited]) {
        self.prefetch_keys_holding(db, keys, None);
    }

    /// The same for a caller that holds a slot's lock.
    #[inline(always)]
    pub(crate) fn prefetch_keys_holding(&self, db: usize, keys: &[Awaited], held: HeldSlot<'_>) {
        self.each_slot(db, keys, held, |data, hash| data.prefetch_bucket(hash));
        self.each_slot(db, keys, held, prefetch_entry);
    }

    /// Locks once for consecutive keys of one slot: each lock waits for the loads before it.
    #[inline(always)]
    fn each_slot(&self, db: usize, keys: &[Awaited], held: HeldSlot<'_>, hint: impl Fn(&SlotData, u64)) {
        for run in keys.chunk_by(|one, next| one.slot == next.slot) {
            let (slot, guard) = (run[0].slot, self.peek(db, run[0].slot));
            let own = || held.filter(|(place, _)| *place == slot::Place { db, slot }).map(|(_, data)| data);
            if let Some(data) = guard.as_deref().or_else(own) {
                run.iter().for_each(|key| hint(data, key.hash));
            }
        }
    }

    /// The last hints: where each collection looks for its element, what it will probably find there, and where in the order of a
    /// sorted set it will be.
    #[inline]
    pub fn prefetch_elements<'a>(&self, db: usize, sought: impl Iterator<Item = Sought<'a>>) {
        let mut searches = SmallVec::<[Search<'_>; 32]>::new();
        for sought in sought {
            let is_same =
                |last: &Search<'_>| last.sought.slot == sought.slot && last.sought.key == sought.key;
            let goes_on = searches.last().is_some_and(is_same);
            searches.push(Search { sought, goes_on, hash: None, landing: None });
        }
        let (mut large, mut moves) = (false, false);
        self.each_collection(db, &mut searches, |collection, search| {
            if let Some((hash, address)) = collection.bucket(search.sought.element) {
                large = true;
                moves |= !matches!(search.sought.score, NewScore::Same);
                search.hash = Some(hash);
                prefetch::line(address);
            }
        });
        if !large {
            return;
        }
        self.each_collection(db, &mut searches, |collection, search| {
            if let Some(address) = search.hash.and_then(|hash| collection.record_address(hash)) {
                prefetch::line(address);
                prefetch::line(address.wrapping_add(search.sought.element.len() + RECORD_EXTRA));
            }
        });
        if moves {
            self.prefetch_order(db, &mut searches);
        }
    }

    #[inline]
    fn prefetch_order(&self, db: usize, searches: &mut [Search<'_>]) {
        self.each_collection(db, searches, |collection, search| {
            if let (Some(set), Some(hash)) = (SortedSet::of(collection), search.hash) {
                let Sought { element, score, .. } = search.sought;
                search.landing = set.prefetch_landing((hash, element), |old| score.of(old));
            }
        });
        self.each_collection(db, searches, |collection, search| {
            if let (Some(set), Some(landing)) = (SortedSet::of(collection), search.landing) {
                set.prefetch_leaves(landing);
            }
        });
        self.each_collection(db, searches, |collection, search| {
            if let (Some(set), Some(landing)) = (SortedSet::of(collection), search.landing) {
                set.prefetch_ties(landing);
            }
        });
    }

    /// Gives hints to each collection. One that several commands in a row look into is found once.
    #[inline]
    fn each_collection<'a>(
        &self,
        db: usize,
        searches: &mut [Search<'a>],
        mut hint: impl FnMut(&Object, &mut Search<'a>),
    ) {
        let mut held: Option<(MutexGuard<'_, SlotData>, Place)> = None;
        for search in searches {
            if !search.goes_on {
                // Given back before the next is taken: it may be of the same slot.
                drop(held.take());
                let Sought { slot, key, .. } = search.sought;
                held = self.peek(db, slot).and_then(|data| {
                    let place = data.locate(self.hash().of(key), key)?;
                    Some((data, place))
                });
            }
            if let Some((data, place)) = &held
                && let Some(collection) = data.collection(*place)
            {
                hint(collection, search);
            }
        }
    }

    /// The slot's data if nobody holds it.
    #[inline(always)]
    fn peek(&self, db: usize, slot: Slot) -> Option<MutexGuard<'_, SlotData>> {
        self.slot(slot::Place { db, slot }).peek()
    }
}
