//! Records the use of a key, for eviction.

use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::shared::Shared;
use crate::store::stamp::Stamp;
use crate::store::tuning::Uses;

/// Whether another use would leave the usage bits as they are. After a change of policy, a current time must still be converted.
#[inline]
pub(super) fn is_use_recorded(cx: &Context<'_>, shared: &Shared, db: usize, entry: &Entry) -> bool {
    entry.stamp() == Stamp::time(cx.now) && shared.uses(db) == Uses::Time
}

/// Puts down that the key is used now.
#[inline(never)]
pub(super) fn renew(cx: &mut Context<'_>, shared: &Shared, db: usize, entry: &mut Entry) {
    if cx.no_touch {
        return;
    }
    let uses = shared.uses(db);
    // A time needs no earlier value, and reading that would add 1% to a GET.
    let stamp = if uses == Uses::Time {
        Stamp::time(cx.now)
    } else {
        shared.usage(db, entry, uses, cx.now).renewed(uses, shared.queues(db), cx.now, cx.rng)
    };
    entry.set_used(stamp);
}
