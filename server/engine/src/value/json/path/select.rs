//! The path evaluator. It goes depth first and keeps no list of matches, so its memory does not depend on their number.

use super::filter::Scope;
use super::{Path, Segment, Selector};
use crate::base::json_dialect::JsonDialect;
use crate::value::json::{Budget, Location, MAX_DEPTH, Result, Step, Value};

/// Each `$` in a filter starts from the root again, so the document's depth alone does not bound the stack.
const MAX_RECURSION: usize = 2 * MAX_DEPTH;

type Visit<'v, 'd> = &'v mut dyn FnMut(usize, &Location, Value<'d>) -> Result;

/// Locations are only valid if `locates` is set.
#[inline]
pub(super) fn run<'d>(
    path: &Path<'_>,
    mut segments: &[Segment<'_>],
    root: Value<'d>,
    budget: &Budget,
    locates: bool,
    mut visit: impl FnMut(&Location, Value<'d>) -> Result,
) -> Result {
    // Most paths have only names and indexes, which need no recursion.
    let (mut location, mut value) = (Location::default(), root);
    while let [Segment { descends: false, selector }, rest @ ..] = segments
        && let Some((step, child)) = only_child(path.dialect, selector, value)
    {
        budget.spend(1, step.encoded_len())?;
        if locates {
            location.push(step);
        }
        (segments, value) = (rest, child);
    }
    if segments.is_empty() {
        return visit(&location, value);
    }
    let scope = Scope { dialect: path.dialect, patterns: &path.patterns, root, budget, depth: 0 };
    Evaluator { scope, location, locates }
        .walk(segments, value, &mut |_, location, value| visit(location, value))
}

/// Visits the values of a query in a filter, each with the depth of recursion at which it was found.
pub(super) fn query<'d>(
    scope: Scope<'_, 'd>,
    segments: &[Segment<'_>],
    start: Value<'d>,
    mut visit: impl FnMut(usize, Value<'d>) -> Result,
) -> Result {
    Evaluator { scope, location: Location::default(), locates: false }.walk(
        segments,
        start,
        &mut |depth, _, value| visit(depth, value),
    )
}

/// What a name or an index selects.
#[inline]
fn only_child<'s, 'd>(
    dialect: JsonDialect,
    selector: &'s Selector<'_>,
    value: Value<'d>,
) -> Option<(Step<'s>, Value<'d>)> {
    match (selector, value) {
        (Selector::Name(name), _) => Some((Step::Name(name.as_bytes()), value.member(name.as_bytes())?)),
        (&Selector::Index(index), Value::Array(array)) => {
            // In Redis, an index before the start selects the first element.
            let index =
                usize::try_from(from_start(index, array.len())).ok().or(dialect.is_redis().then_some(0))?;
            (index < array.len()).then(|| (Step::Index(index), array.element(index)))
        }
        _ => None,
    }
}

struct Evaluator<'b, 'd> {
    scope: Scope<'b, 'd>,
    location: Location,
    locates: bool,
}

impl<'d> Evaluator<'_, 'd> {
    fn walk(&mut self, segments: &[Segment<'_>], value: Value<'d>, visit: Visit<'_, 'd>) -> Result {
        let Some((segment, rest)) = segments.split_first() else {
            return visit(self.scope.depth, &self.location, value);
        };
        if !matches!(value, Value::Array(_) | Value::Object(_)) {
            return Ok(());
        }
        self.select(&segment.selector, rest, value, visit)?;
        if segment.descends { self.select(&Selector::Wildcard, segments, value, visit) } else { Ok(()) }
    }

    #[inline]
    fn enter(
        &mut self,
        step: Step<'_>,
        rest: &[Segment<'_>],
        child: Value<'d>,
        visit: Visit<'_, 'd>,
    ) -> Result {
        self.scope.budget.spend(1, step.encoded_len())?;
        if self.scope.depth == MAX_RECURSION {
            return Err(Budget::EXCEEDED);
        }
        self.scope.depth += 1;
        if self.locates {
            self.location.push(step);
        }
        self.walk(rest, child, visit)?;
        if self.locates {
            self.location.pop(step);
        }
        self.scope.depth -= 1;
        Ok(())
    }

    fn select(
        &mut self,
        selector: &Selector<'_>,
        rest: &[Segment<'_>],
        value: Value<'d>,
        visit: Visit<'_, 'd>,
    ) -> Result {
        self.scope.budget.spend(1, 0)?;
        if let Some((step, child)) = only_child(self.scope.dialect, selector, value) {
            return self.enter(step, rest, child, visit);
        }
        match (selector, value) {
            (Selector::Name(name), _) => self.scope.budget.spend(0, name.len()),
            (Selector::Slice(bounds), Value::Array(array)) => slice(**bounds, array.len())
                .try_for_each(|index| self.enter(Step::Index(index), rest, array.element(index), visit)),
            (Selector::Index(_) | Selector::Slice(_), _) => Ok(()),
            (Selector::Wildcard, _) => each_child(value, |step, child| self.enter(step, rest, child, visit)),
            (Selector::Filter(condition), _) => each_child(value, |step, child| {
                if self.scope.holds(condition, child)? {
                    self.enter(step, rest, child, visit)
                } else {
                    Ok(())
                }
            }),
            (Selector::Union(all), _) => {
                all.iter().try_for_each(|selector| self.select(selector, rest, value, visit))
            }
        }
    }
}

fn each_child<'d>(value: Value<'d>, mut visit: impl FnMut(Step<'_>, Value<'d>) -> Result) -> Result {
    if let Value::Array(array) = value {
        for (index, child) in array.elements().enumerate() {
            visit(Step::Index(index), child)?;
        }
    } else if let Value::Object(object) = value {
        for (name, child) in object.members() {
            visit(Step::Name(name), child)?;
        }
    }
    Ok(())
}

fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

/// The indexes that a slice selects.
fn slice([start, end, step]: [Option<i64>; 3], len: usize) -> impl Iterator<Item = usize> {
    let step = step.unwrap_or(1);
    let (first, last) = if step < 0 { (len as i64 - 1, -1) } else { (0, len as i64) };
    let clamp = |index| from_start(index, len).clamp(first.min(last), first.max(last));
    let (start, end) = (start.map_or(first, clamp), end.map_or(last, clamp));
    std::iter::successors(Some(start), move |index| index.checked_add(step))
        .take_while(move |index| end.saturating_sub(*index).signum() * step.signum() > 0)
        .map(|index| index as usize)
}
