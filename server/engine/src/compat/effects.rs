//! The released [`Effect`], which is exhaustive, and its conversions.
//!
//! An effect without a released variant is shown as an [`Effect::SetRange`] at an offset that no string can have:
//!
//! | Offset above `isize::MAX` | Effect | Bytes |
//! | --- | --- | --- |
//! | The first 256 | One on a module type, by the subkind of its record | The value or the change |
//! | The next | Any other | Its whole record |
//!
//! Every released function converts these back. So a sink that passes effects on keeps working, and a new effect needs no code here.

pub(crate) mod record;
pub(crate) mod sink;
pub(crate) mod unit;

use nuthatch_proto::ids::Timestamp;

use crate::base::End;
use crate::format::record::{Change, RESERVED_OFFSETS, Record, WHOLE_MODULE, module_effect};
use crate::store::effect::{Effect as Current, Indexes};
use crate::value::stream::StreamChange;
use crate::value::{Extreme, Object};

const MODULE_OFFSET: usize = *RESERVED_OFFSETS.start();
const RECORD_OFFSET: usize = *RESERVED_OFFSETS.end();

/// One change.
///
/// An effect is deterministic: deadlines are absolute, floats and random choices are already results, and an effect
/// says what became of the data, not which command asked for it. Applying a slot's effects in their order to a copy of
/// the slot yields the slot. A collection whose last element an effect removes is gone without a further effect; a key
/// whose deadline has passed is gone when its `Expire` says so, and a field of a hash when its `HashExpire` does, never
/// by a clock on the copy.
///
/// Effects are emitted under the lock of their slot, in the order of the changes. They borrow the arguments of the
/// command; a sink that keeps them copies them. While the engine is followed ([`crate::Engine::follow`]) the sink also
/// hears which command they come from, and where those end that nobody may see a part of. As bytes they are records
/// ([`record`](crate::effect::record)).
#[derive(Debug, Clone, Copy)]
pub enum Effect<'a> {
    /// The key now holds this string and this deadline, whatever it held before.
    Set {
        /// The key.
        key: &'a [u8],
        /// The whole string.
        value: &'a [u8],
        /// When it expires, if it does.
        deadline: Option<Timestamp>,
    },
    /// The string at the key, which keeps its deadline, has these bytes from that offset on; what was missing up to
    /// there is zeros.
    ///
    /// Once [module types are enabled](crate::Engine::enable_module_types), an offset above `isize::MAX` marks an opaque change to
    /// a JSON document or a Bloom filter. Effects that later releases add arrive in the same way. Pass them on unchanged.
    SetRange {
        /// The key.
        key: &'a [u8],
        /// Where the bytes begin.
        offset: usize,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// The string at the key is as it was, and more of it is to come. Only a walk tells it, of a string that it sends in pieces: room
    /// that is made bit by bit is copied each time, and in the end up to twice what is needed.
    Reserve {
        /// The key.
        key: &'a [u8],
        /// For how many bytes it is to have room.
        capacity: usize,
    },
    /// The key now holds this object and this deadline, whatever it held before.
    SetObject {
        /// The key.
        key: &'a [u8],
        /// The whole object.
        object: &'a Object,
        /// When it expires, if it does.
        deadline: Option<Timestamp>,
    },
    /// The key is gone.
    Delete {
        /// The key.
        key: &'a [u8],
    },
    /// The key is gone because its time had come.
    Expire {
        /// The key.
        key: &'a [u8],
    },
    /// Another key of the slot holds what the key held, with its deadline, and the key is gone. If it held nothing, both are gone.
    Rename {
        /// The key.
        key: &'a [u8],
        /// The other one.
        to: &'a [u8],
    },
    /// The key's deadline changed, and nothing else.
    Deadline {
        /// The key.
        key: &'a [u8],
        /// When it expires, if it does.
        deadline: Option<Timestamp>,
    },
    /// A field of a hash now has this value; it keeps its deadline.
    HashSet {
        /// The hash's key.
        key: &'a [u8],
        /// The field.
        field: &'a [u8],
        /// Its value.
        value: &'a [u8],
    },
    /// A field of a hash has this deadline, and is as it was otherwise.
    HashDeadline {
        /// The hash's key.
        key: &'a [u8],
        /// The field, which is there.
        field: &'a [u8],
        /// When it expires, if it does.
        deadline: Option<Timestamp>,
    },
    /// A field left a hash.
    HashDelete {
        /// The hash's key.
        key: &'a [u8],
        /// The field.
        field: &'a [u8],
    },
    /// A field left a hash because its time had come.
    HashExpire {
        /// The hash's key.
        key: &'a [u8],
        /// The field.
        field: &'a [u8],
    },
    /// An element joined a list at one end.
    ListPush {
        /// The list's key.
        key: &'a [u8],
        /// At which end.
        end: End,
        /// The element.
        element: &'a [u8],
    },
    /// Elements left a list at one end.
    ListPop {
        /// The list's key.
        key: &'a [u8],
        /// At which end.
        end: End,
        /// How many.
        count: usize,
    },
    /// An element joined a list before the one at an index; at the end if the index is the list's length.
    ListInsert {
        /// The list's key.
        key: &'a [u8],
        /// The element's index afterwards.
        index: usize,
        /// The element.
        element: &'a [u8],
    },
    /// An element took the place of the one at an index.
    ListSet {
        /// The list's key.
        key: &'a [u8],
        /// The index.
        index: usize,
        /// The new element.
        element: &'a [u8],
    },
    /// The first elements of a list that are equal to this, seen from one end, left it.
    ListRemove {
        /// The list's key.
        key: &'a [u8],
        /// From which end they were counted.
        from: End,
        /// Where they stood: for who has a part of the list only.
        indexes: Indexes<'a>,
        /// What they were.
        element: &'a [u8],
    },
    /// A member joined a set.
    SetAdd {
        /// The set's key.
        key: &'a [u8],
        /// The member.
        member: &'a [u8],
    },
    /// A member left a set.
    SetRemove {
        /// The set's key.
        key: &'a [u8],
        /// The member.
        member: &'a [u8],
    },
    /// A member of a sorted set now has this score.
    SortedSetAdd {
        /// The sorted set's key.
        key: &'a [u8],
        /// The member.
        member: &'a [u8],
        /// Its score.
        score: f64,
    },
    /// A member left a sorted set.
    SortedSetRemove {
        /// The sorted set's key.
        key: &'a [u8],
        /// The member.
        member: &'a [u8],
    },
    /// A member left a sorted set at one end of its order. As a record it is a [`Self::SortedSetRemove`].
    SortedSetPop {
        /// The sorted set's key.
        key: &'a [u8],
        /// At which end.
        from: Extreme,
        /// The member.
        member: &'a [u8],
        /// How many leave it at once, which is told with the first; 0 with the others.
        count: usize,
    },
    /// A stream changed.
    Stream {
        /// The stream's key.
        key: &'a [u8],
        /// How.
        change: StreamChange<'a>,
    },
    /// The slot's keys and those of the same slot in another database were exchanged.
    SwapSlot {
        /// The other database.
        with: usize,
    },
    /// All keys of the slot are gone.
    FlushSlot,
}

impl<'a> Effect<'a> {
    /// The keys whose values it changes; none if it is about a whole slot.
    pub fn changed_keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.current().changed_keys()
    }

    /// About how many bytes the change is about, beside names: its record takes more, but not much.
    pub fn weight(&self) -> usize {
        self.current().weight()
    }

    /// Whether it names only its key, because the sink did not [read values](crate::EffectSink::reads_values).
    pub fn lacks_value(&self) -> bool {
        self.current().lacks_value()
    }

    /// `None` if the effect needs [`Self::opaque`].
    fn of(effect: Current<'a>) -> Option<Self> {
        let module = |key, subkind: u8, bytes| Self::SetRange {
            key,
            offset: MODULE_OFFSET + usize::from(subkind),
            bytes,
        };
        if let Current::SetModule { key, bytes } = effect {
            Some(module(key, WHOLE_MODULE, bytes))
        } else if let Current::ChangeModule { key, kind, bytes } = effect {
            Some(module(key, kind, bytes))
        } else {
            released_variant(effect)
        }
    }

    /// Carries an effect as its record.
    fn opaque(effect: Current<'a>, record: &'a [u8]) -> Self {
        Self::SetRange { key: effect.key().unwrap_or_default(), offset: RECORD_OFFSET, bytes: record }
    }

    fn current(self) -> Current<'a> {
        if let Self::SetRange { key, offset: offset @ MODULE_OFFSET..RECORD_OFFSET, bytes } = self {
            module_effect(key, (offset - MODULE_OFFSET) as u8, bytes)
        } else if let Self::SetRange { offset: RECORD_OFFSET, bytes, .. } = self
            && let Ok(Some((Record { change: Change::Effect(effect), .. }, _))) = Record::read(bytes)
        {
            effect
        } else {
            current_variant(self)
        }
    }
}

/// Converts the variants that both types have.
macro_rules! shared_variants {
    ($($name:ident $({ $($field:ident),* })?)*) => {
        fn released_variant(effect: Current<'_>) -> Option<Effect<'_>> {
            $(if let Current::$name $({ $($field),* })? = effect {
                return Some(Effect::$name $({ $($field),* })?);
            })*
            None
        }

        fn current_variant(effect: Effect<'_>) -> Current<'_> {
            match effect {
                $(Effect::$name $({ $($field),* })? => Current::$name $({ $($field),* })?,)*
            }
        }
    };
}

shared_variants! {
    Set { key, value, deadline }
    SetRange { key, offset, bytes }
    Reserve { key, capacity }
    SetObject { key, object, deadline }
    Delete { key }
    Expire { key }
    Rename { key, to }
    Deadline { key, deadline }
    HashSet { key, field, value }
    HashDeadline { key, field, deadline }
    HashDelete { key, field }
    HashExpire { key, field }
    ListPush { key, end, element }
    ListPop { key, end, count }
    ListInsert { key, index, element }
    ListSet { key, index, element }
    ListRemove { key, from, indexes, element }
    SetAdd { key, member }
    SetRemove { key, member }
    SortedSetAdd { key, member, score }
    SortedSetRemove { key, member }
    SortedSetPop { key, from, member, count }
    Stream { key, change }
    SwapSlot { with }
    FlushSlot
}

#[cfg(test)]
mod tests;
