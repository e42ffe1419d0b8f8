//! Splits a multi-key command or a transaction into one part per slot. `net/proxy/split` joins the replies.

use std::borrow::Cow;
use std::collections::BTreeMap;

use nuthatch_cluster::forwarding::entry::FIRST_SLOT;
use nuthatch_config::Settings;
use nuthatch_proto::command_table::{CommandSpec, Flags, Merge, Routing};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::{Parts, encode};
use crate::admin::resolve::wrong_number;
use crate::dispatch::command::Command;
use crate::dispatch::refusal::Refusal;
use crate::state::proxy::Kind;
use crate::state::queue::Queued;
use crate::state::session::Session;
use crate::state::split::{Pieces, Split};

/// Items, grouped by their slot.
type Groups<T> = Vec<(Slot, Vec<T>)>;

/// Whether a command with keys in several slots can be split.
pub(super) fn check(settings: &Settings, Command { spec, args, .. }: Command<'_>) -> Result<(), Refusal> {
    let has_consent = settings.proxy.split_transactions || settings.is_cache;
    if !matches!(spec.routing, Routing::Split(_)) || (spec.sets_several_values() && !has_consent) {
        Err(Redirect::CrossSlot.into())
    } else if (args.len() - 1 - spec.trailing_words()).is_multiple_of(spec.words_per_key()) {
        Ok(())
    } else {
        Err(Refusal::Malformed(wrong_number(spec.name)))
    }
}

/// Lets such a command into the client's transaction, if EXEC can split it. Returns the slot of its first key.
pub(in crate::dispatch) fn admit_to_queue(
    session: &mut Session,
    settings: &Settings,
    command: Command<'_>,
) -> Result<Slot, Refusal> {
    let may_split = session.proxy.is_some() && settings.proxy.split_transactions;
    let queue = session.multi.queue.as_mut().filter(|_| may_split).ok_or(Redirect::CrossSlot)?;
    check(settings, command)?;
    queue.has_cross_slot_command = true;
    Ok(Slot::of_key(command.args.at(1)))
}

/// The most that splitting adds to a request, because each piece repeats the words behind the keys: the path of JSON.MGET.
pub(super) fn repeated_bytes(session: &Session, command: Command<'_>) -> usize {
    let queued = session.multi.queue.iter().flat_map(|queue| queue.requests());
    let repeated = |(spec, args): (&CommandSpec, Args<'_>)| {
        let trailing: usize = args.iter().rev().take(spec.trailing_words()).map(<[u8]>::len).sum();
        trailing * args.len().min(SLOT_COUNT.into())
    };
    queued
        .chain([(command.spec, command.args)])
        .filter(|(spec, _)| matches!(spec.routing, Routing::Split(_)))
        .map(repeated)
        .sum()
}

impl Parts<'_> {
    pub(super) fn split_command(&mut self, Command { spec, args, .. }: Command<'_>) -> Kind {
        let (groups, pieces) = group_keys(spec, args);
        for (slot, keys) in groups {
            self.add(slot, pieces.writes, 0, |round| encode(round, words(spec, args, &keys)));
        }
        Kind::Split(Split::Command(pieces))
    }

    /// A command without keys stays with the one before it.
    pub(super) fn split_transaction(&mut self, queue: &[Queued]) -> Kind {
        let mut slot = queue.iter().find_map(|queued| queued.slot).unwrap_or(FIRST_SLOT);
        let mut commands = Vec::with_capacity(queue.len());
        let mut sent = Vec::with_capacity(queue.len());
        for queued in queue {
            slot = queued.slot.unwrap_or(slot);
            let spec = queued.spec;
            let args = queued.args.as_args();
            let grouped = matches!(spec.routing, Routing::Split(_)).then(|| group_keys(spec, args));
            if let Some((groups, pieces)) = grouped.filter(|(_, pieces)| pieces.count > 1) {
                for (slot, keys) in groups {
                    let piece = Queued { spec, slot: Some(slot), args: words(spec, args, &keys).collect() };
                    sent.push((slot, Cow::Owned(piece)));
                }
                commands.push(Some(pieces));
            } else {
                sent.push((slot, Cow::Borrowed(queued)));
                commands.push(None);
            }
        }
        let (groups, order) = by_slot(sent.into_iter());
        for (slot, pieces) in groups {
            self.add_transaction(slot, pieces.iter().map(Cow::as_ref));
        }
        Kind::Split(Split::Transaction { commands, order })
    }
}

/// The positions of a command's keys.
fn group_keys(spec: &CommandSpec, args: Args<'_>) -> (Groups<usize>, Pieces) {
    let merge = if let Routing::Split(merge) = spec.routing { merge } else { Merge::First };
    let positions = (1..args.len() - spec.trailing_words()).step_by(spec.words_per_key());
    let (groups, order) = by_slot(positions.map(|at| (Slot::of_key(args.at(at)), at)));
    let pieces = Pieces { count: groups.len(), order, merge, writes: spec.flags.contains(Flags::WRITE) };
    (groups, pieces)
}

/// The command with only the keys at these positions.
fn words<'a>(spec: &CommandSpec, args: Args<'a>, keys: &[usize]) -> impl Iterator<Item = &'a [u8]> + Clone {
    let width = spec.words_per_key();
    let keyed = keys.iter().flat_map(move |&at| args.skip(at).take(width).iter());
    args.take(1).iter().chain(keyed).chain(args.skip(args.len() - spec.trailing_words()).iter())
}

/// The items of each slot, and the group that each item is in.
fn by_slot<T>(items: impl Iterator<Item = (Slot, T)>) -> (Groups<T>, Vec<usize>) {
    let mut groups = Vec::new();
    let mut order = Vec::new();
    let mut indexes = BTreeMap::new();
    for (slot, item) in items {
        let index = *indexes.entry(slot).or_insert_with(|| {
            groups.push((slot, Vec::new()));
            groups.len() - 1
        });
        groups[index].1.push(item);
        order.push(index);
    }
    (groups, order)
}
