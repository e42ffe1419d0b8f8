//! Keeps a command that ends in an error from filling memory first.
//!
//! A short path can match a value millions of times, and the work limit alone would allow hundreds of megabytes of reply or
//! planned changes. So the first evaluation drops both beyond a few megabytes. If it succeeds even so, it is repeated in full.

use nuthatch_proto::resp::ReplyWriter;

use crate::command::Handled;
use crate::value::json::Budget;

pub(super) const MAX_BYTES: usize = 4 << 20;

/// `evaluate` must change no data, and start from an empty plan each time.
#[inline]
pub(super) fn run(
    reply: &mut ReplyWriter<'_>,
    budget: &Budget,
    mut evaluate: impl FnMut(&mut ReplyWriter<'_>) -> Handled,
) -> Handled {
    let mark = reply.mark();
    let unspent = budget.clone();
    // The buffer must still grow geometrically over the replies of a transaction.
    let allowance = MAX_BYTES.max(reply.written() / 4);
    let bound = reply.replace_bound(reply.written() + reply.remaining().min(allowance));
    let (result, has_whole_plan) = budget.with_plan_limit(MAX_BYTES, || evaluate(reply));
    let is_whole = has_whole_plan && !reply.is_cut();
    reply.replace_bound(bound);
    if is_whole || result.is_err() {
        return result;
    }
    reply.rewind(mark);
    budget.refund(&unspent);
    evaluate(reply)
}
