//! JSON.MSET, which checks all triples before it commits the first.
//!
//! A path sees the earlier changes to its key. These are applied to the stored document while planning, and undone before
//! anything is committed, so the cost does not depend on the document's size.

use nuthatch_proto::resp::ReplyWriter;

use super::set::{Condition, NOT_ROOT, plan_set};
use super::{Call, trial, write};
use crate::command::allocation::Meter;
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::json::{Change, Document, Event, Location, Operation, Parsed, Plan, Value};

/// The positions of the keys.
pub(super) fn triples(
    call: &Call<'_>,
) -> Result<impl ExactSizeIterator<Item = usize> + Clone + use<>, CommandError> {
    if call.args.len() % 3 == 1 {
        Ok((1..call.args.len()).step_by(3))
    } else {
        Err(CommandError::WrongArity("json.mset"))
    }
}

pub(crate) fn mset(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let triples = triples(call)?;
    let mut meter = Meter::default();
    meter.add(cx, call.args.bytes() + triples.len() * size_of::<Plan<'_>>())?;
    let values: Vec<_> = triples.clone().map(|at| call.value(cx, at + 2)).collect::<Result<_, _>>()?;
    let mut by_key = Vec::from_iter(triples.clone());
    by_key.sort_by_key(|&at| call.args.at(at));
    let mut planner = Planner {
        call,
        values: &values,
        meter,
        plans: Vec::from_iter(triples.clone().map(|_| Plan::default())),
        undo: Vec::new(),
    };
    for positions in by_key.chunk_by(|&a, &b| call.args.at(a) == call.args.at(b)) {
        let key = call.args.at(positions[0]);
        match slots.modify_module(cx, key, |document, emitter| {
            planner.plan_key(emitter.context(), document, positions, reply)
        })? {
            Some(planned) => planned?,
            None if call.path(positions[0] + 1)?.is_root() => {
                planner.plan_key(cx, &mut Document::new(call.hash_seed), positions, reply)?
            }
            None => return Err(NOT_ROOT),
        }
    }
    for (at, plan) in triples.zip(&planner.plans) {
        let key = call.args.at(at);
        slots
            .modify_module(cx, key, |document, emitter| {
                write::commit(document, emitter, call, key, plan, Event::MSet)
            })?
            .unwrap_or_else(|| write::create(cx, slots, call, key, plan, Event::MSet))?;
    }
    reply.ok();
    Ok(())
}

struct Planner<'a> {
    call: &'a Call<'a>,
    values: &'a [Parsed<'a>],
    meter: Meter,
    /// One per triple.
    plans: Vec<Plan<'a>>,
    /// The former values at the changed locations; `None` for a new member.
    undo: Vec<(Location, Option<Document>)>,
}

impl Planner<'_> {
    /// Plans the triples of one key, and leaves its document as it was.
    fn plan_key(
        &mut self,
        cx: &Context<'_>,
        document: &mut Document,
        positions: &[usize],
        reply: &mut ReplyWriter<'_>,
    ) -> Handled {
        let planned = positions.iter().try_for_each(|at| {
            self.plan(cx, document, *at, reply)?;
            if Some(at) == positions.last() { Ok(()) } else { self.apply(cx, document, *at) }
        });
        for (location, old) in self.undo.drain(..).rev() {
            let operation = old.as_ref().map_or(Operation::Remove, |old| Operation::Set(old.root()));
            document.edit(&Change { location, operation }, usize::MAX)?;
        }
        planned
    }

    fn plan(
        &mut self,
        cx: &Context<'_>,
        document: &Document,
        at: usize,
        reply: &mut ReplyWriter<'_>,
    ) -> Handled {
        let Call { budget, max_size, .. } = self.call;
        let path = self.call.path(at + 1)?;
        let value = self.values[at / 3].value();
        let plan = &mut self.plans[at / 3];
        trial::run(reply, budget, |_| {
            plan.clear();
            plan_set(plan, document.root(), &path, value, Condition::Always, budget)
        })?;
        // Redis may find a match for a negative index, and does not see the earlier changes.
        if plan.finish() == 0 || !self.undo.is_empty() {
            self.call.is_portable.set(false);
        }
        self.meter.add(cx, plan.check(document, *max_size, budget)?)
    }

    fn apply(&mut self, cx: &Context<'_>, document: &mut Document, at: usize) -> Handled {
        let plan = &self.plans[at / 3];
        let mut undo = Vec::new();
        for location in plan.locations() {
            let old = document.root().at(location);
            self.meter.add(cx, size_of::<(Location, Document)>() + old.map_or(0, Value::memory_bytes))?;
            undo.push((location.clone(), old.map(|old| Document::from_value(old, self.call.hash_seed))));
        }
        self.undo.append(&mut undo);
        plan.apply(document, self.call.max_size, |_, _| {})
    }
}
