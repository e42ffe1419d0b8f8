//! The released [`Unit`], which takes released effects.

use std::fmt;

use super::Effect;
use super::sink::Running;
use crate::base::time_shift::TimeShift;
use crate::execute::propagation;

/// The effects of one request, as commands for Redis replicas.
#[derive(Default)]
pub struct Unit(propagation::Unit);

impl fmt::Debug for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Unit {
    /// Whether something runs whose effects belong to it.
    pub fn is_running(&self) -> bool {
        self.0.is_running()
    }

    /// See [`crate::EffectSink::begin`].
    pub fn begin(&mut self, db: usize, running: Running<'_>) {
        self.0.begin(db, running.current());
    }

    /// Sets what is added to the times of later effects: the stream is on the wall clock.
    #[inline]
    pub fn set_wall_offset(&mut self, offset: TimeShift) {
        self.0.set_wall_offset(offset);
    }

    /// An effect.
    pub fn tell(&mut self, db: usize, effect: Effect<'_>) {
        self.0.tell(db, effect.current());
    }

    /// See [`crate::EffectSink::done`].
    pub fn done(&mut self, succeeded: bool) {
        self.0.done(succeeded);
    }

    /// A whole command.
    pub fn push(&mut self, db: usize, words: &[&[u8]]) {
        self.0.push(db, words);
    }

    /// About how many bytes it holds.
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// Whether nothing was told.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes it and begins anew. `selected` is the database that the stream has selected.
    pub fn write(&mut self, out: &mut Vec<u8>, selected: &mut Option<usize>) {
        self.0.write(out, selected);
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}
