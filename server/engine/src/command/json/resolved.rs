//! Writes for Redis replicas, which may be Redis, this release or an older one.
//!
//! They get a command as it came only if it means the same to all of them. Otherwise they get one command per change, with a
//! path of names and indexes.

use std::ops::Range;

use super::Call;
use crate::store::context::Context;
use crate::value::json::{Change, Document, Event, Location, Operation, Step, Value};

/// Well within the limit on the selectors of a path.
const INDEXES_PER_COMMAND: usize = 1000;

/// Redis drops the spaces at the start of a name.
pub(super) fn has_path(location: &Location) -> bool {
    !location.steps().any(|step| matches!(step, Step::Name([b' ', ..])))
}

pub(super) fn send_value(cx: &Context<'_>, key: &[u8], path: &[u8], value: Value<'_>, event: Event) {
    let mut text = Vec::new();
    value.print(|bytes| text.extend_from_slice(bytes));
    cx.sink.replicate_as(&[
        if let Event::MSet = event { b"JSON.MSET" } else { b"JSON.SET" },
        key,
        path,
        &text,
    ]);
}

/// Sends a change that `document` already has, unless the client's command will do.
pub(super) fn send(
    cx: &Context<'_>,
    call: &Call<'_>,
    key: &[u8],
    change: &Change<'_>,
    document: &Document,
    event: Event,
) {
    let is_emptied = document.root().is_empty_container();
    let is_portable = call.is_portable.get()
        && match (event, &change.operation) {
            // Redis 8 would delete the key.
            (Event::Del, _) => !is_emptied,
            // Redis 8.8 refuses these in an array of numbers.
            (Event::Merge | Event::Clear, Operation::Set(_)) => !is_element(change),
            _ => !call.sends_results.get(),
        };
    if is_portable {
        return;
    }
    let path = change.location.to_path();
    // The client's command gives the replica's subscribers the same event.
    let repeat = |first_operand| {
        let words = [call.args.at(0), key, &path].into_iter().chain(call.args.iter().skip(first_operand));
        cx.sink.replicate_as(&Vec::from_iter(words));
    };
    match (event, &change.operation) {
        (Event::Del | Event::Merge, _) if is_emptied => send_value(cx, key, b"$", document.root(), event),
        (_, Operation::Remove) => cx.sink.replicate_as(&[b"JSON.DEL", key, &path]),
        (Event::Del, Operation::Cut(ranges)) => send_cut(cx, key, &path, ranges),
        (Event::Toggle | Event::NumIncrBy | Event::NumMultBy, _) if !call.sends_results.get() => repeat(3),
        (Event::Clear, _) if !is_element(change) => repeat(3),
        (_, Operation::Set(value)) => send_value(cx, key, &path, *value, event),
        (_, Operation::Append(_)) => repeat(call.args.len() - 1),
        (_, Operation::Insert(..) | Operation::Cut(_)) => repeat(3),
    }
}

fn is_element(change: &Change<'_>) -> bool {
    matches!(change.location.steps().last(), Some(Step::Index(_)))
}

fn send_cut(cx: &Context<'_>, key: &[u8], array: &[u8], ranges: &[Range<usize>]) {
    let mut indexes = ranges.iter().cloned().flatten().rev().peekable();
    while indexes.peek().is_some() {
        let list = Vec::from_iter(indexes.by_ref().take(INDEXES_PER_COMMAND).map(|index| index.to_string()))
            .join(",");
        cx.sink.replicate_as(&[b"JSON.DEL", key, &[array, b"[", list.as_bytes(), b"]"].concat()]);
    }
}
