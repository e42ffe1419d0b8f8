//! A hash of which some fields have deadlines.
//!
//! Beside the fields, which are kept as in any hash, stands a sorted set of those with a deadline, the deadline being the
//! score: it finds a field's deadline and the earliest of all in the time it has for scores and ranks, and is compact
//! while it is small. Deadlines are below 2^46 milliseconds, which a score holds exactly.
//!
//! Time passes outside: whoever owns the hash asks [`Expiring::pop_expired`] before it lets anybody look. Somebody is to
//! come and do so in time, so the hash remembers for which time somebody was called: as long as that is ahead, it is not
//! later than the earliest deadline, and whoever comes is to be called again.
//!
//! On a copy nobody takes fields away whose time has come before the primary says so ([`Expiring::hide_expired`]): they
//! stand aside, where nobody sees them, with their deadlines where they were. So those that stand aside are always the
//! first by deadline, in that order.
//!
//! A hash that once had a field with a deadline stays one of these, as in Redis.

use std::collections::VecDeque;

use nuthatch_proto::ids::Timestamp;

use super::{Form, Hash};
use crate::base::defrag_pass::Pass;
use crate::base::time_shift::TimeShift;
use crate::value::{Extreme, Limits, SortedSet};

/// No time at which anybody comes.
const NOBODY: Timestamp = Timestamp(u64::MAX);

/// Fields, and the deadlines of some of them.
#[derive(Debug, Clone)]
pub(super) struct Expiring {
    /// Of one of the other forms.
    pub(super) fields: Hash,
    deadlines: SortedSet,
    /// The time of score 0. Expiry times are mostly near each other, and small scores take fewer bytes.
    base: Timestamp,
    called: Timestamp,
    #[expect(clippy::box_collection, reason = "few hashes have any, and a pointer is a quarter of the size")]
    hidden: Option<Box<VecDeque<Hidden>>>,
}

/// A field that stands aside.
#[derive(Debug, Clone)]
struct Hidden {
    field: Box<[u8]>,
    value: Box<[u8]>,
}

impl Expiring {
    /// The same fields, none with a deadline yet.
    pub(super) fn new(fields: Hash) -> Self {
        Self { fields, deadlines: SortedSet::default(), base: Timestamp(0), called: NOBODY, hidden: None }
    }

    fn timestamp(&self, score: f64) -> Timestamp {
        Timestamp(self.base.0.wrapping_add_signed(score as i64))
    }

    fn hidden_len(&self) -> usize {
        self.hidden.as_ref().map_or(0, |hidden| hidden.len())
    }

    /// What `OBJECT ENCODING` says.
    pub(super) fn encoding(&self) -> &'static str {
        match &self.fields.0 {
            Form::Compact(_) => "listpackex",
            Form::Table(_) | Form::Expiring(_) => "hashtable",
        }
    }

    /// The heap memory it holds.
    pub(super) fn memory_bytes(&self) -> usize {
        let hidden: usize = self.hidden().map(|(field, value)| field.len() + value.len()).sum();
        self.fields.memory_bytes() + self.deadlines.memory_bytes() + hidden
    }

    /// How many allocations dropping it frees.
    pub(super) fn free_effort(&self) -> usize {
        self.fields.free_effort() + self.deadlines.free_effort() + self.hidden_len()
    }

    pub(super) fn defrag(&mut self, pass: &mut Pass) {
        self.fields.defrag(pass);
        self.deadlines.defrag(pass);
    }

    /// See [`crate::value::Object::shed`].
    pub(super) fn shed(&mut self, most: usize) -> usize {
        let hidden = self.hidden_len().min(most);
        if let Some(all) = &mut self.hidden {
            all.truncate(all.len() - hidden);
        }
        let fields = self.fields.shed(most - hidden);
        hidden + fields + self.deadlines.shed(most - hidden - fields)
    }

    /// A field's deadline.
    pub(super) fn deadline(&self, field: &[u8]) -> Option<Timestamp> {
        self.deadlines.score(field).map(|score| self.timestamp(score))
    }

    /// Gives a field that is there a deadline.
    pub(super) fn set_deadline(&mut self, field: &[u8], deadline: Timestamp, limits: &Limits) {
        if self.deadlines.is_empty() {
            self.base = deadline;
        }
        let score = deadline.0.wrapping_sub(self.base.0).cast_signed() as f64;
        self.deadlines.upsert(field, limits, |_| Some(score));
    }

    pub(super) fn shift_times(&mut self, shift: TimeShift, limits: &Limits) {
        let base = self.base;
        for (field, score) in std::mem::take(&mut self.deadlines).iter() {
            let deadline = Timestamp(base.0.wrapping_add_signed(score as i64));
            self.set_deadline(&field.to_vec(), shift.apply(deadline), limits);
        }
    }

    /// Takes a field's deadline away; whether it had one.
    pub(super) fn clear_deadline(&mut self, field: &[u8]) -> bool {
        let had_one = self.deadlines.remove(field).is_some();
        if self.deadlines.is_empty() {
            // Nobody needs to come; whoever was called finds nothing.
            self.called = NOBODY;
        }
        had_one
    }

    /// Takes a field away with its deadline; whether it was there.
    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        self.clear_deadline(field);
        let aside = self.hidden().position(|(name, _)| name == field);
        aside.and_then(|place| self.hidden.as_mut()?.remove(place)).is_some() || self.fields.remove(field)
    }

    /// Puts aside the fields whose deadlines have come, until [`Self::show_hidden`].
    pub(super) fn hide_expired(&mut self, now: Timestamp) {
        loop {
            let next = self.hidden_len();
            let Some((field, score)) = self.deadlines.range(next..next + 1).next() else { break };
            let field = field.to_vec();
            let Some(value) = self.fields.get(&field).filter(|_| self.timestamp(score) <= now) else { break };
            let value = value.to_vec().into();
            self.hidden.get_or_insert_default().push_back(Hidden { field: field.as_slice().into(), value });
            self.fields.remove(&field);
        }
    }

    pub(super) fn latest_hidden(&self) -> Option<Timestamp> {
        self.deadline(&self.hidden.as_ref()?.back()?.field)
    }

    /// Puts back what stands aside.
    pub(super) fn show_hidden(&mut self, limits: &Limits) {
        for Hidden { field, value } in self.hidden.take().into_iter().flat_map(|hidden| *hidden) {
            self.fields.set(&field, &value, limits);
        }
    }

    /// What stands aside.
    pub(super) fn hidden(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.hidden.iter().flat_map(|all| all.iter()).map(|hidden| (&*hidden.field, &*hidden.value))
    }

    /// Whether the deadlines of all fields have come.
    pub(super) fn is_over(&self, now: Timestamp) -> bool {
        let latest = self.deadlines.extreme(Extreme::Highest);
        self.deadlines.len() == self.fields.len() + self.hidden_len()
            && latest.is_some_and(|(_, score)| self.timestamp(score) <= now)
    }

    /// The earliest deadline.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        self.deadlines.range(0..1).next().map(|(_, score)| self.timestamp(score))
    }

    /// Takes the field with the earliest deadline away, if that has come; its name.
    pub(super) fn pop_expired(&mut self, now: Timestamp) -> Option<Vec<u8>> {
        let (field, score) = self.deadlines.range(0..1).next()?;
        if self.timestamp(score) > now {
            return None;
        }
        let field = field.to_vec();
        self.remove(&field);
        Some(field)
    }

    /// The time for which somebody was called.
    pub(super) fn called(&self) -> Option<Timestamp> {
        self.has_deadlines().then_some(self.called)
    }

    /// Whether any field has a deadline.
    pub(super) fn has_deadlines(&self) -> bool {
        !self.deadlines.is_empty()
    }

    /// The time for which somebody must be called, unless that has been done; it is taken for done then.
    pub(super) fn call(&mut self, now: Timestamp) -> Option<Timestamp> {
        let next = self.next_deadline()?;
        let is_due = self.called <= now;
        (is_due || next < self.called).then(|| {
            self.called = next;
            next
        })
    }
}
