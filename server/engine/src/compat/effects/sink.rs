//! The released [`EffectSink`], and the adapter through which the engine calls one.

use nuthatch_proto::command_table::{DataCommand, KeyspaceCommand};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::internal::released_commands::{
    current_data, current_keyspace, released_data, released_keyspace,
};
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;

use super::Effect;
use crate::base::rng::Rng;
use crate::format::record;
use crate::store::context::{Context, Stats};
use crate::store::effect::{self as current, NoEffects};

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

impl<'a> Running<'a> {
    fn of(running: current::Running<'a>) -> Self {
        match running {
            current::Running::Data(command, args) => Self::Data(released_data(command), args),
            // A later command is known only by its effects, like the serving of a client.
            current::Running::Keyspace(command, args) => {
                released_keyspace(command).map_or(Self::Serving, |command| Self::Keyspace(command, args))
            }
            current::Running::Serving => Self::Serving,
        }
    }

    pub(super) fn current(self) -> current::Running<'a> {
        match self {
            Self::Data(command, args) => current::Running::Data(current_data(command, args), args),
            Self::Keyspace(command, args) => current::Running::Keyspace(current_keyspace(command), args),
            Self::Serving => current::Running::Serving,
        }
    }
}

/// Receives the effects of every write.
pub trait EffectSink: Sync {
    /// Takes one effect. Called under the slot's lock, in order: it must be short and must not call the engine.
    fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>);

    /// Whether anybody listens; if not, nothing is emitted. The answer may change only while no command runs on the
    /// slots it concerns.
    fn listens(&self) -> bool {
        true
    }

    /// Whether the sink needs more of an effect than its key. If not, the engine may skip encoding a value: see [`Effect::lacks_value`].
    fn reads_values(&self) -> bool {
        self.listens()
    }

    /// Effects from now on belong together, until [`Self::part`]: a copy is to have all of them or none. Both are called under
    /// the locks of the slots that they are of, and may be called while the same is so already.
    fn join(&self) {}

    /// The effects since [`Self::join`] are all.
    fn part(&self) {}

    /// A command begins, in that database. Like the next two, called only while the engine is followed.
    fn begin(&self, _db: usize, _running: Running<'_>) {}

    /// The command is done; whether it did what it was to do.
    fn done(&self, _succeeded: bool) {}

    /// What was told since the first [`Self::begin`] is whole. Called under the locks of all its slots, or while nobody
    /// else runs commands.
    fn end(&self) {}
}

impl EffectSink for NoEffects {
    fn emit(&self, _: usize, _: Slot, _: &Effect<'_>) {}

    fn listens(&self) -> bool {
        false
    }
}

impl<'a> Context<'a> {
    /// Surroundings in which nobody asks for keyspace notices.
    #[inline]
    pub fn new(now: Timestamp, effects: &'a dyn EffectSink, stats: &'a mut Stats, rng: &'a mut Rng) -> Self {
        Self { effects, ..Self::without_sink(now, stats, rng) }
    }
}

impl current::EffectSink for &dyn EffectSink {
    fn emit(&self, db: usize, slot: Slot, effect: &current::Effect<'_>) {
        if !EffectSink::listens(*self) {
            return;
        }
        let mut encoded = Vec::new();
        let effect = Effect::of(*effect).unwrap_or_else(|| {
            // If it is too long, the bytes stay empty. A copy then refuses the effect and does not silently miss it.
            let _ = record::append(&mut encoded, db, slot, effect);
            Effect::opaque(*effect, &encoded)
        });
        EffectSink::emit(*self, db, slot, &effect);
    }

    fn listens(&self) -> bool {
        EffectSink::listens(*self)
    }

    fn reads_values(&self) -> bool {
        EffectSink::reads_values(*self)
    }

    fn join(&self) {
        EffectSink::join(*self);
    }

    fn part(&self) {
        EffectSink::part(*self);
    }

    fn begin(&self, db: usize, running: current::Running<'_>) {
        EffectSink::begin(*self, db, Running::of(running));
    }

    fn done(&self, succeeded: bool) {
        EffectSink::done(*self, succeeded);
    }

    fn end(&self) {
        EffectSink::end(*self);
    }
}
