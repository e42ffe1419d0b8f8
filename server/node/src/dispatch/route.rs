//! Whether this node serves a command's keys, in cluster mode.
//!
//! The control plane's [`View`] is read once per batch. All keys of a command must be in one slot; then
//! `nuthatch_cluster` says where that slot belongs.

use nuthatch_cluster::routing::{Access, Route, route};
use nuthatch_proto::command_table::{CommandSpec, Flags, keys};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::Batch;
use crate::cluster::metadata::shared::View;
use crate::state::redirect::Redirector;
use crate::state::session::Session;

impl Batch<'_> {
    #[inline]
    pub(super) fn redirector(&self) -> Redirector<'_> {
        Redirector { config: &self.thread.node.config, session: self.session }
    }

    /// Whether the slot of a CLUSTERSCAN cursor is served elsewhere, which is the reply then.
    #[cold]
    pub(super) fn redirects_cursor(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> bool {
        let Some(view) = self.view.as_ref().filter(|_| args.at(1).contains(&b'{')) else { return false };
        let routed =
            check_slot(view, self.redirector(), Slot::of_key(args.at(1)), access(spec, self.session));
        routed.inspect_err(|redirect| reply.error(&redirect.to_string())).is_err()
    }
}

/// What the command asks of its slot.
#[inline]
pub(crate) fn access(spec: &CommandSpec, session: &Session) -> Access {
    Access {
        write: spec.flags.contains(Flags::WRITE),
        readonly: session.readonly,
        asking: session.asking || spec.flags.contains(Flags::ASKING),
    }
}

/// Whether the command is served here; `slot` is that of its first key.
#[inline]
pub(crate) fn check(
    view: &View,
    redirector: Redirector<'_>,
    spec: &CommandSpec,
    args: Args<'_>,
    slot: Slot,
    access: Access,
) -> Result<(), Redirect> {
    if !spec.has_one_key() {
        match placement(spec, args, slot) {
            Placement::One => {}
            // Who has its first key says what is wrong with the others.
            Placement::None if spec.first_key().is_some() => {}
            Placement::None => return Ok(()),
            // The first key is looked at before the others.
            Placement::Several if view.topology.owner(slot).is_none() => return Err(Redirect::SlotNotServed),
            Placement::Several => return Err(Redirect::CrossSlot),
        }
    }
    check_slot(view, redirector, slot, access)
}

/// Whether the slot is served here.
#[inline]
pub(super) fn check_slot(
    view: &View,
    redirector: Redirector<'_>,
    slot: Slot,
    access: Access,
) -> Result<(), Redirect> {
    if view.served.has(slot) {
        return Ok(());
    }
    // Who reads from a copy that is none at the moment, an old one, or one of a part, is sent to the primary.
    let is_aligned = |(me, shard)| view.replication.alignment.holds(me, shard, view.topology.applied());
    let is_readable = || {
        view.replication.is_readable()
            && view.standing.grant().zip(view.topology.owner(slot)).is_some_and(is_aligned)
    };
    let readonly = access.readonly && !view.has_part && is_readable();
    let access = Access { readonly, ..access };
    match route(&view.topology, &view.standing, slot, access) {
        Route::Serve => Ok(()),
        refused @ (Route::Moved { .. } | Route::SlotNotServed | Route::ClusterDown) => {
            redirector.refusal(&view.topology, refused).map_or(Ok(()), Err)
        }
    }
}

/// What is said while the slot's gate is shut and the topology does not say so yet, or any more. A replica has a primary to send to,
/// where commands wait for that moment.
#[cold]
pub(super) fn while_shut(view: Option<&View>, redirector: Redirector<'_>, slot: Slot) -> Redirect {
    view.and_then(|view| check_slot(view, redirector, slot, Access::default()).err())
        .unwrap_or(Redirect::TryAgain)
}

/// In how many slots a command's keys are.
enum Placement {
    /// It names none. The engine runs it, which mostly means that it says what is wrong.
    None,
    /// All in that of the first.
    One,
    /// They are scattered.
    Several,
}

fn placement(spec: &CommandSpec, args: Args<'_>, slot: Slot) -> Placement {
    let Ok(mut keys) = keys(spec, args).map(Iterator::peekable) else { return Placement::None };
    if keys.peek().is_none() {
        Placement::None
    } else if keys.all(|index| Slot::of_key(args.at(index)) == slot) {
        Placement::One
    } else {
        Placement::Several
    }
}
