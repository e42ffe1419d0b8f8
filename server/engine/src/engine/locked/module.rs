//! How handlers read and change values of module types.

use nuthatch_proto::ids::Timestamp;

use super::{Emitter, LockedSlots};
use crate::base::error::CommandError;
use crate::base::notice::Classes;
use crate::format::rdb;
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::entry::{Entry, ValueRef};
use crate::store::slot::Place;
use crate::store::trace::Action;
use crate::value::module::{Module, Variant};

#[inline]
fn typed<T: Variant>(entry: &Entry) -> Result<&T, CommandError> {
    let ValueRef::Module(module) = entry.value() else { return Err(CommandError::WrongType) };
    T::of(module).ok_or(CommandError::WrongType)
}

/// Emits a whole value with its expiry time.
pub(super) fn emit_whole(
    cx: &Context<'_>,
    place: Place,
    key: &[u8],
    module: &Module,
    deadline: Option<Timestamp>,
) {
    let bytes = if cx.sink.reads_values() { rdb::module::encode(module) } else { Vec::new() };
    place.emit(cx, Effect::SetModule { key, bytes: &bytes });
    if deadline.is_some() {
        place.emit(cx, Effect::Deadline { key, deadline });
    }
}

impl<'c> Emitter<'_, 'c> {
    pub(crate) fn context(&self) -> &Context<'c> {
        self.cx
    }

    /// Emits one change, in the type's format.
    #[inline]
    pub(crate) fn emit_module<T: Variant>(&self, change: &[u8]) {
        self.emit(Effect::ChangeModule { key: self.key, kind: T::KIND as u8, bytes: change });
    }
}

impl LockedSlots<'_> {
    /// The value at a key, for a read: counts a hit or a miss.
    #[inline]
    pub(crate) fn read_module<T: Variant>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
    ) -> Result<Option<&T>, CommandError> {
        self.read_entry(cx, key).map(typed).transpose()
    }

    /// The same without counting.
    pub(crate) fn look_module<T: Variant>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
    ) -> Result<Option<&T>, CommandError> {
        self.entry(cx, key).map(|entry| typed(entry)).transpose()
    }

    /// Changes the value at a key, if there is one.
    pub(crate) fn modify_module<T: Variant, R>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        change: impl FnOnce(&mut T, &Emitter<'_, '_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let (hashed, limits) = (self.hashed(key), self.limits());
        let (place, slot) = self.at(self.db, key);
        let meter = slot.meter(hashed.shared, place);
        let Some(entry) = slot.live(cx, hashed, place) else { return Ok(None) };
        let emitter = Emitter { cx, place, key, limits: &limits, held: None, shared: hashed.shared };
        let result = meter.change(entry, |entry| Some(change(T::of_mut(entry.module_mut()?)?, &emitter)));
        hashed.trace(cx.now, place.db, Action::Write, Some(entry));
        result.map(Some).ok_or(CommandError::WrongType)
    }

    /// Stores a value at a key that was found missing. Replicas create it from `change`.
    pub(crate) fn create_module<T: Variant>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        value: T,
        change: &[u8],
    ) {
        let hashed = self.hashed(key);
        let (place, slot) = self.at(self.db, key);
        slot.insert(cx, hashed, place, Entry::module(key, value.into_module(), None));
        cx.notify(place.db, Classes::NEW, "new", key);
        place.emit(cx, Effect::ChangeModule { key, kind: T::KIND as u8, bytes: change });
    }

    /// Emits the whole value at a key, for Redis replicas, where the running command would have another result.
    pub(crate) fn resend_module(&mut self, cx: &Context<'_>, key: &[u8]) {
        let (place, _) = self.at(self.db, key);
        if self.is_followed()
            && let Some(entry) = self.seen(key)
            && let ValueRef::Module(module) = entry.value()
        {
            emit_whole(cx, place, key, module, entry.deadline());
        }
    }
}
