//! The `JSON.*` commands.
//!
//! With a `$` path, a reply has one entry per match, and null where the type is wrong. With a legacy path it is a single
//! value: reads use the first match, and writes change all matches and report the last.
//!
//! Handlers write their reply while they evaluate the path. An error takes it back.

pub(super) mod array;
pub(super) mod mset;
pub(super) mod read;
mod redis;
mod resolved;
pub(super) mod scalar;
pub(super) mod set;
#[cfg(test)]
mod tests;
pub(super) mod text;
mod trial;
mod write;

use std::cell::Cell;

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{CommandError, Handled, allocation};
use crate::base::json_dialect::JsonDialect;
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::json::{Budget, EXPANSION, Location, MAX_SIZE, Parsed, Path};

type Handler = fn(&mut Context<'_>, &mut LockedSlots<'_>, &Call<'_>, &mut ReplyWriter<'_>) -> Handled;

/// Runs the handler of `command`, in the dialect of the request's source.
#[inline(never)]
pub(super) fn run(
    command: DataCommand,
    handler: Handler,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let mark = reply.mark();
    let call = Call::new(cx, slots, args);
    let handled = if call.dialect.is_redis() {
        redis::replay(command, handler, cx, slots, call, reply)
    } else {
        handler(cx, slots, &call, reply)
    };
    handled.inspect_err(|_| reply.rewind(mark))
}

const NO_KEY: CommandError =
    CommandError::Other("ERR could not perform this operation on a key that doesn't exist");

/// A command's arguments and limits.
pub(crate) struct Call<'a> {
    args: Args<'a>,
    budget: Budget,
    max_size: usize,
    hash_seed: u64,
    dialect: JsonDialect,
    /// Stands in for the path, while a command of Redis is replayed match by match.
    target: Option<&'a Location>,
    /// Whether the node writes a stream for Redis replicas.
    is_followed: bool,
    /// Whether they can get the command as it came; see [`resolved`].
    is_portable: Cell<bool>,
    /// Whether they could calculate other numbers, even at the same locations.
    sends_results: Cell<bool>,
}

impl<'a> Call<'a> {
    #[inline]
    fn new(cx: &Context<'_>, slots: &LockedSlots<'_>, args: Args<'a>) -> Self {
        let (budget, max_size) = if cx.sees_expired {
            (Budget::extended(), MAX_SIZE)
        } else {
            (Budget::new(), slots.tuned().modules.json_max_bytes().min(MAX_SIZE))
        };
        let dialect =
            if cx.sees_expired { slots.tuned().modules.source_dialect() } else { JsonDialect::Current };
        Self {
            args,
            budget,
            max_size,
            hash_seed: slots.limits().hash_seed,
            dialect,
            target: None,
            is_followed: slots.is_followed(),
            is_portable: Cell::new(!dialect.is_redis()),
            sends_results: Cell::new(false),
        }
    }

    fn key(&self) -> &'a [u8] {
        self.args.at(1)
    }

    /// The path at this argument, or the legacy root if there is none.
    #[inline]
    fn path(&self, position: usize) -> Result<Path<'a>, CommandError> {
        if let Some(location) = self.target {
            return Ok(Path::at(location));
        }
        let text = self.args.get(position).unwrap_or(b".");
        self.budget.spend(text.len(), 0)?;
        Path::parse(text, self.dialect).inspect(|path| {
            if self.is_followed && !path.is_portable() {
                self.is_portable.set(false);
            }
        })
    }

    /// The same for the last argument. A second path must not be ignored.
    fn last_path(&self, position: usize) -> Result<Path<'a>, CommandError> {
        if self.args.len() > position + 1 { Err(CommandError::Syntax) } else { self.path(position) }
    }

    #[inline]
    fn value(&self, cx: &Context<'_>, position: usize) -> Result<Parsed<'a>, CommandError> {
        let text = self.args.at(position);
        allocation::admit(cx, text.len().min(self.max_size) * EXPANSION / 2)?;
        Parsed::new(text, self.max_size, self.hash_seed)
    }
}

/// The error for a legacy path without a usable match.
fn no_match(path: &Path<'_>, suffix: &str) -> CommandError {
    let (prefix, text) = match path.text() {
        "." => ("$", ""),
        text if !path.is_legacy() => ("", text),
        text if text.starts_with('.') => ("$", text),
        text => ("$.", text),
    };
    CommandError::Worded(format!("ERR Path '{prefix}{text:.256}' does not exist{suffix}"))
}

fn wrong_type(expected: &str, found: &str) -> CommandError {
    CommandError::Worded(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}
