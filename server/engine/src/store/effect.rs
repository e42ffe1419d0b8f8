//! What a write changed: the unit of replication and of slot migration.

mod indexes;

use nuthatch_proto::command_table::{DataCommand, KeyspaceCommand};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;

use crate::base::End;
use crate::base::notice::Event;
use crate::value::stream::StreamChange;
use crate::value::{Extreme, Object};
pub use indexes::Indexes;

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
/// ([`record`](crate::format::record)).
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
    /// A key of another slot or database holds what the key held, with its deadline, and the key is gone. Only for a sink that
    /// [takes moves](EffectSink::takes_moves).
    Move {
        /// The key.
        key: &'a [u8],
        /// The other one's database.
        db: usize,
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
    /// The key now holds this value of a module type, such as a JSON document, without an expiry time.
    SetModule {
        /// The key.
        key: &'a [u8],
        /// The value, as in an RDB file.
        bytes: &'a [u8],
    },
    /// A value of a module type changed, or the change created it.
    ChangeModule {
        /// The key.
        key: &'a [u8],
        /// The number of its type, from 1. A record may name a type that this release does not know.
        kind: u8,
        /// The change, in the format of that type.
        bytes: &'a [u8],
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
    /// The key that changed; none if all of the slot did.
    pub(crate) fn key(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Set { key, .. }
            | Self::SetRange { key, .. }
            | Self::Reserve { key, .. }
            | Self::SetObject { key, .. }
            | Self::Delete { key }
            | Self::Expire { key }
            | Self::Rename { key, .. }
            | Self::Move { key, .. }
            | Self::Deadline { key, .. }
            | Self::HashSet { key, .. }
            | Self::HashDeadline { key, .. }
            | Self::HashDelete { key, .. }
            | Self::HashExpire { key, .. }
            | Self::ListPush { key, .. }
            | Self::ListPop { key, .. }
            | Self::ListInsert { key, .. }
            | Self::ListSet { key, .. }
            | Self::ListRemove { key, .. }
            | Self::SetAdd { key, .. }
            | Self::SetRemove { key, .. }
            | Self::SortedSetAdd { key, .. }
            | Self::SortedSetRemove { key, .. }
            | Self::SortedSetPop { key, .. }
            | Self::Stream { key, .. }
            | Self::SetModule { key, .. }
            | Self::ChangeModule { key, .. } => Some(key),
            Self::SwapSlot { .. } | Self::FlushSlot => None,
        }
    }

    /// The keys of its own slot whose values it changes; none if it is about the whole slot.
    pub(crate) fn changed_keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let renamed = if let Self::Rename { to, .. } = *self { Some(to) } else { None };
        self.key().into_iter().chain(renamed)
    }

    /// The keys whose cached replies it invalidates. As in Redis, the work of a stream's consumers invalidates none.
    pub fn invalidated_keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let is_silent =
            matches!(self, Self::Stream { change, .. } if !change.is_noticed() && !change.may_create());
        self.changed_keys().filter(move |_| !is_silent)
    }

    /// The key, if it is a change for those who watch it or wait for it.
    pub(crate) fn noticed_key(&self) -> Option<&'a [u8]> {
        self.key().filter(|_| !matches!(self, Self::Stream { change, .. } if !change.is_noticed()))
    }

    /// Whether it names only its key, because the sink did not [read values](EffectSink::reads_values).
    #[inline]
    pub fn lacks_value(&self) -> bool {
        matches!(self, Self::SetModule { bytes: [], .. } | Self::ChangeModule { bytes: [], .. })
    }

    /// About how many bytes the change is about, beside names: its record takes more, but not much.
    #[inline]
    pub fn weight(&self) -> usize {
        match *self {
            Self::Set { value, .. } | Self::HashSet { value, .. } => value.len(),
            Self::SetRange { bytes, .. }
            | Self::SetModule { bytes, .. }
            | Self::ChangeModule { bytes, .. } => bytes.len(),
            Self::SetObject { object, .. } => object.memory_bytes(),
            Self::ListPush { element, .. }
            | Self::ListInsert { element, .. }
            | Self::ListSet { element, .. } => element.len(),
            Self::ListRemove { element, indexes, .. } => element.len() + indexes.0.len(),
            Self::SetAdd { member, .. }
            | Self::SetRemove { member, .. }
            | Self::SortedSetAdd { member, .. }
            | Self::SortedSetRemove { member, .. }
            | Self::SortedSetPop { member, .. } => member.len(),
            Self::Stream { change, .. } => change.weight(),
            Self::Reserve { .. }
            | Self::Delete { .. }
            | Self::Expire { .. }
            | Self::Rename { .. }
            | Self::Move { .. }
            | Self::Deadline { .. }
            | Self::HashDeadline { .. }
            | Self::HashDelete { .. }
            | Self::HashExpire { .. }
            | Self::ListPop { .. }
            | Self::SwapSlot { .. }
            | Self::FlushSlot => 0,
        }
    }
}

/// What runs, and has the effects that follow.
#[derive(Clone, Copy)]
pub enum Running<'a> {
    /// A command on keys.
    Data(DataCommand, Args<'a>),
    /// A command that changes whole databases.
    Keyspace(KeyspaceCommand, Args<'a>),
    /// A client is given what it waited for.
    Serving,
}

/// Receives the effects of every write.
pub trait EffectSink: Sync {
    /// Takes one effect. Called under the slot's lock, in order: it must be short and must not call the engine.
    fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>);

    /// `false` if [`Self::emit`] discards every effect.
    fn listens(&self) -> bool {
        true
    }

    /// Whether the sink needs more of an effect than its key. If not, the engine may skip encoding a value: see [`Effect::lacks_value`].
    fn reads_values(&self) -> bool {
        self.listens()
    }

    /// Whether an [`Effect::Move`] is understood. A consumer that copies slot by slot needs the value instead. Called under the locks
    /// of both slots.
    fn takes_moves(&self) -> bool {
        false
    }

    /// Takes a keyspace event for replicas, if the context [logs](crate::Context::log_events) its class. It follows its effects.
    fn log_event(&self, _db: usize, _event: &Event<'_>) {}

    /// Effects from now on belong together, until [`Self::part`]: a copy is to have all of them or none. Both are called under
    /// the locks of the slots that they are of, and may be called while the same is so already.
    fn join(&self) {}

    /// The effects since [`Self::join`] are all.
    fn part(&self) {}

    /// The next effects serve a blocked command whose mailbox names that attempt. Called after [`Self::join`].
    fn begin_serving(&self, _attempt: u128) {}

    /// That command's reply. Called before [`Self::part`].
    fn end_serving(&self, _reply: &[u8]) {}

    /// With `Context::report_reads`: a request may have read that slot, or any slot if `None`.
    /// Called before it releases the slot. A request on several slots also calls it before its effects.
    fn note_read(&self, _slot: Option<Slot>) {}

    /// A command begins, in that database. Like the next two, called only while the engine is followed.
    fn begin(&self, _db: usize, _running: Running<'_>) {}

    /// Redis replicas are to get this command instead of the one that runs. Further calls add more.
    fn replicate_as(&self, _words: &[&[u8]]) {}

    /// The command is done; whether it did what it was to do.
    fn done(&self, _succeeded: bool) {}

    /// What was told since the first [`Self::begin`] is whole. Called under the locks of all its slots, or while nobody
    /// else runs commands.
    fn end(&self) {}
}

/// The sink of a node without replicas: hears nothing.
#[derive(Debug, Default, Clone, Copy)]
pub struct NoEffects;

impl EffectSink for NoEffects {
    fn emit(&self, _: usize, _: Slot, _: &Effect<'_>) {}

    fn listens(&self) -> bool {
        false
    }
}
