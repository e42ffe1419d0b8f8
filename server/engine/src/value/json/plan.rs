//! The changes of one command, which apply together or not at all.
//!
//! A path can match a value twice, or match both a value and its descendants, and changing an array shifts its elements. All
//! locations refer to the document before the command, so the plan drops overlapping changes and orders the rest.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::edit::MAX_INTERIM_SIZE;
use super::{Budget, Change, Document, Location, Operation, Result, Step, TOO_LARGE};

/// What a change costs to sort, apply and replicate.
const STEPS_PER_CHANGE: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct Plan<'a> {
    /// Each with its position in the order of planning, which is the order of new members.
    changes: SmallVec<[(usize, Change<'a>); 1]>,
    is_checked: bool,
}

impl<'a> Plan<'a> {
    #[inline]
    pub(crate) fn add(&mut self, location: &Location, operation: Operation<'a>, budget: &Budget) -> Result {
        budget.spend(STEPS_PER_CHANGE, 4 * location.bytes().len())?;
        if budget.keeps_change(size_of::<Change<'_>>() + location.bytes().len()) {
            self.changes.push((self.changes.len(), Change { location: location.clone(), operation }));
        }
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.changes.len()
    }

    pub(crate) fn clear(&mut self) {
        self.changes.clear();
    }

    pub(crate) fn locations(&self) -> impl Iterator<Item = &Location> {
        self.changes.iter().map(|(_, change)| &change.location)
    }

    /// Ends the planning. Returns the number of distinct values that change.
    #[inline]
    pub(crate) fn finish(&mut self) -> usize {
        match &self.changes[..] {
            [(_, only)] if !matches!(only.operation, Operation::Remove) => 1,
            _ => self.order(),
        }
    }

    fn order(&mut self) -> usize {
        self.changes.sort_unstable_by(|(i, a), (j, b)| (&a.location, i).cmp(&(&b.location, j)));
        self.changes.dedup_by(|(_, next), (_, kept)| match kept.operation {
            Operation::Set(_) | Operation::Remove => next.location.bytes().starts_with(kept.location.bytes()),
            Operation::Append(_) | Operation::Insert(..) | Operation::Cut(_) => {
                next.location == kept.location
            }
        });
        let count = self.changes.len();
        for (position, Change { location, operation }) in &mut self.changes {
            if let (Operation::Remove, Some(Step::Index(index))) = (&operation, location.steps().last()) {
                location.pop(Step::Index(index));
                (*position, *operation) =
                    (index, Operation::Cut(std::iter::once(index..index + 1).collect()));
            }
        }
        // Changes that shift elements come last, and inner arrays before outer ones.
        let shifts =
            |change: &Change<'_>| matches!(change.operation, Operation::Insert(..) | Operation::Cut(_));
        self.changes.sort_unstable_by(|(i, a), (j, b)| {
            let inner_first = || if shifts(a) { b.location.cmp(&a.location) } else { Ordering::Equal };
            shifts(a).cmp(&shifts(b)).then_with(inner_first).then(i.cmp(j))
        });
        self.changes.dedup_by(|(_, next), (_, kept)| match (&mut next.operation, &mut kept.operation) {
            (Operation::Cut(more), Operation::Cut(ranges)) if next.location == kept.location => {
                ranges.append(more);
                true
            }
            _ => false,
        });
        count
    }

    /// Makes sure that [`Self::apply`] succeeds. Returns the size of the new values.
    pub(crate) fn check(&mut self, document: &Document, max_size: usize, budget: &Budget) -> Result<usize> {
        let (mut added, mut removed) = (0, 0);
        for (_, change) in &self.changes {
            let site = document.locate(change)?;
            (added, removed) = (added + site.added, removed + site.removed);
            if added > max_size.max(document.size) {
                return Err(TOO_LARGE);
            }
            budget.spend(0, site.added.max(site.removed))?;
        }
        document.check_size(added, removed, max_size)?;
        self.is_checked = true;
        Ok(added)
    }

    /// Applies a plan that is checked or has only one change.
    #[inline]
    pub(crate) fn apply(
        &self,
        document: &mut Document,
        max_size: usize,
        mut applied: impl FnMut(&Change<'_>, &Document),
    ) -> Result {
        debug_assert!(self.is_checked || self.len() <= 1);
        let max_size = if self.is_checked { MAX_INTERIM_SIZE } else { max_size };
        self.changes
            .iter()
            .try_for_each(|(_, change)| document.edit(change, max_size).map(|()| applied(change, document)))
    }
}
