//! Tells a database's account and its search indexes of the changes to one locked slot.
//!
//! Without either, a change costs one test of the slot's [`Hooks`].

use bitflags::bitflags;
use nuthatch_proto::ids::Timestamp;
use nuthatch_search::{Change, KeyType};

use super::account::{Account, Event, cost};
use super::entry::Entry;
use super::indexes::key_type;
use super::shared::Shared;
use super::slot::Place;
use crate::value::{Collection, Kind, is_hash};

bitflags! {
    /// What follows a slot's entries.
    #[derive(Debug, Default, Clone, Copy)]
    pub(crate) struct Hooks: u8 {
        const ACCOUNT = 1;
        const INDEXES = 1 << 1;
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Meter<'a> {
    pub(super) shared: &'a Shared,
    pub(super) at: Place,
    pub(super) hooks: Hooks,
}

impl<'a> Meter<'a> {
    #[inline]
    fn account(self) -> Option<&'a Account> {
        self.hooks.contains(Hooks::ACCOUNT).then(|| self.shared.account(self.at.db))
    }

    #[inline]
    pub(crate) fn db(self) -> usize {
        self.at.db
    }

    pub(crate) fn add(self, bytes: i64) {
        if let Some(account) = self.account().filter(|_| bytes != 0) {
            self.shared.slot_bytes.add(self.at.slot, bytes);
            account.add(bytes);
        }
    }

    /// For an entry that enters the slot.
    #[inline]
    pub(crate) fn insert(self, entry: &Entry) {
        if !self.hooks.is_empty() {
            self.note(entry, (0, None), Some(Change::Value));
        }
    }

    /// For an entry that has left it.
    #[inline]
    pub(crate) fn remove(self, entry: &Entry) {
        if !self.hooks.is_empty() {
            self.add(-cost(entry));
            self.mark(key_type(entry), entry.key(), Change::Value);
        }
    }

    /// Every change to a stored entry's value goes through here.
    #[inline]
    pub(crate) fn change<R>(self, entry: &mut Entry, change: impl FnOnce(&mut Entry) -> R) -> R {
        self.change_as(Some(Change::Value), entry, change)
    }

    /// The same for a collection. `None` if the entry has another type. A hash may be compressed afterwards.
    #[inline]
    pub(crate) fn change_collection<C: Collection, R>(
        self,
        now: Timestamp,
        entry: &mut Entry,
        change: impl FnOnce(&mut C) -> R,
    ) -> Option<R> {
        let change = |entry: &mut Entry| Some(change(C::of_mut(entry.object_mut()?)?));
        if !is_hash::<C>() {
            return self.change(entry, change);
        }
        if self.shared.compression.concerns(entry) && entry.kind() != Some(Kind::Hash) {
            return None;
        }
        self.change(entry, |entry| self.shared.compression.change(self.at.db, now, entry, change))
    }

    /// The same for any change that can alter its size. With `None`, indexes do not hear of it.
    #[inline]
    pub(crate) fn change_as<R>(
        self,
        kind: Option<Change>,
        entry: &mut Entry,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> R {
        let before = if self.hooks.is_empty() { (0, None) } else { describe(entry) };
        let result = change(entry);
        if !self.hooks.is_empty() {
            self.note(entry, before, kind);
        }
        result
    }

    #[inline(never)]
    fn note(self, entry: &Entry, (bytes, former_type): (i64, Option<KeyType>), kind: Option<Change>) {
        self.add(cost(entry) - bytes);
        if let Some(kind) = kind {
            // In place, a document can only become a string.
            self.mark(former_type.or(key_type(entry)), entry.key(), kind);
        }
    }

    pub(crate) fn mark(self, key_type: Option<KeyType>, key: &[u8], change: Change) {
        if let Some(key_type) = key_type.filter(|_| self.hooks.contains(Hooks::INDEXES)) {
            self.shared.indexes.mark(self.at, key_type, key, change);
        }
    }

    /// For a slot whose entries are all removed or replaced.
    pub(crate) fn mark_slot(self) {
        if self.hooks.contains(Hooks::INDEXES) {
            self.shared.indexes.mark_slot(self.at);
        }
    }

    /// Takes the slot's total out of the account.
    pub(crate) fn take(self) -> Option<i64> {
        let account = self.account()?;
        let bytes = self.shared.slot_bytes.replace(self.at.slot, 0);
        account.add(-bytes);
        Some(bytes)
    }

    #[inline]
    pub(crate) fn count(self, event: Event) {
        if let Some(account) = self.account() {
            account.count(event);
        }
    }
}

#[inline(never)]
fn describe(entry: &Entry) -> (i64, Option<KeyType>) {
    (cost(entry), key_type(entry))
}
