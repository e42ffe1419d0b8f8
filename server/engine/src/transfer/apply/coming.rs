//! The records that come next, read a window at a time: what they will touch is asked for before the first is applied.
//!
//! A copy applies records one after the other, and without this each would wait for its key's memory alone. The hints are those
//! that the commands of a batch give ([`Engine::prefetch`] and what follows it there), and as there they change nothing.
//!
//! What is wrong with a record is said when its turn comes, not before.

use std::slice;

use smallvec::SmallVec;

use super::{Applied, Unapplied};
use crate::engine::Engine;
use crate::execute::ahead::HeldSlot;
use crate::format::record::{Group, Malformed, Record};
use crate::store::stamp::Used;
use crate::value::LONG;

/// How many records are read at a time.
const WINDOW: usize = 32;

/// See the module.
pub(super) struct Coming<'a, 'e> {
    engine: &'e Engine,
    unread: &'a [u8],
    /// The records that follow, if they are not in one piece.
    later: slice::Iter<'a, &'a [u8]>,
    /// What was read, each with its bytes.
    window: Vec<(Record<'a>, &'a [u8])>,
    /// How many of those are done.
    done: usize,
    /// What follows the window is no record.
    bad: Option<Malformed>,
    /// Where the next one begins.
    at: usize,
}

impl<'a, 'e> Coming<'a, 'e> {
    pub(super) fn new(engine: &'e Engine, bytes: &'a [u8]) -> Self {
        let window = Vec::with_capacity(WINDOW);
        Self { engine, unread: bytes, later: [].iter(), window, done: 0, bad: None, at: 0 }
    }

    /// Whole records without group headers.
    pub(super) fn scattered(engine: &'e Engine, records: &'a [&'a [u8]]) -> Self {
        Self { later: records.iter(), ..Self::new(engine, &[]) }
    }

    /// Where the next one begins.
    pub(super) fn at(&self) -> usize {
        self.at
    }

    /// The next one, if there is a whole one and no group begins.
    pub(super) fn next(&mut self) -> Result<Option<Record<'a>>, Unapplied> {
        self.next_holding(None)
    }

    /// The same for a caller that holds a slot's lock, which would otherwise keep that slot from being prefetched.
    #[inline]
    pub(super) fn next_holding(&mut self, held: HeldSlot<'_>) -> Result<Option<Record<'a>>, Unapplied> {
        if self.done == self.window.len() {
            self.look_ahead(held);
        }
        match (self.window.get(self.done), self.bad) {
            (Some((record, _)), _) => Ok(Some(*record)),
            (None, Some(why)) => Err(Unapplied::Malformed { at: self.at, why }),
            (None, None) => Ok(None),
        }
    }

    /// The whole group at which [`Self::next`] has stopped, if it has stopped at one.
    pub(super) fn group(&self) -> Result<Option<Group<'a>>, Unapplied> {
        Group::read(self.unread).map_err(|why| Unapplied::Malformed { at: self.at, why })
    }

    /// Goes on with the records of that group.
    pub(super) fn enter_group(&mut self, group: Group<'_>) {
        self.at += group.header_len;
        self.unread = &self.unread[group.header_len..];
    }

    /// Whether the one that was just shown has more than [`LONG`] bytes.
    pub(super) fn is_long(&self) -> bool {
        self.window.get(self.done).is_some_and(|(_, bytes)| bytes.len() > LONG)
    }

    /// The eviction history that it carries.
    pub(super) fn history(&self) -> Option<Used> {
        Record::history(self.window.get(self.done)?.1)
    }

    /// That one has been applied, or does not fit.
    pub(super) fn note(&mut self, applied: Applied) -> Result<(), Unapplied> {
        applied.map_err(|why| Unapplied::Diverged { at: self.at, why })?;
        if let Some((_, bytes)) = self.window.get(self.done) {
            self.at += bytes.len();
            self.done += 1;
        }
        Ok(())
    }

    fn look_ahead(&mut self, held: HeldSlot<'_>) {
        self.window.clear();
        self.done = 0;
        while self.window.len() < WINDOW && self.bad.is_none() {
            if self.unread.is_empty()
                && let Some(next) = self.later.next()
            {
                self.unread = next;
            }
            let rest = self.unread;
            // Most forwarded writes have such a header. It counts as a part of the first record, so it interrupts no prefetching.
            let header = Group::skipped_len(rest);
            if header == 0 && Group::starts(rest) {
                break;
            }
            match Record::read(&rest[header..]) {
                Ok(Some((record, length))) => {
                    self.window.push((record, &rest[..header + length]));
                    self.unread = &rest[header + length..];
                }
                Ok(None) => break,
                Err(why) => self.bad = Some(why),
            }
        }
        for run in self.window.chunk_by(|(one, _), (next, _)| one.db == next.db) {
            let db = run[0].0.db;
            let keys = run
                .iter()
                .filter_map(|(record, _)| Some(self.engine.prefetch(db, record.slot, record.change.key()?)));
            self.engine.prefetch_keys_holding(db, &keys.collect::<SmallVec<[_; WINDOW]>>(), held);
        }
    }
}
