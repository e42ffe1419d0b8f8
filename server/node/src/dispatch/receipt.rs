//! The steps that a stamped request adds to the execute phase ([`nuthatch_cluster::forwarding::receipts`]).

use nuthatch_proto::resp::{Mark, ReplyWriter};

use super::ledger::Ledger;
use super::thread::Thread;
use crate::clients::pubsub::commit::Publication;
use crate::state::session::Session;

/// Fences the channel unless this batch runs in the stamp's epoch, and logs for replicas. Otherwise a request could run after
/// a later primary has said that it did not, or run without a receipt.
#[inline]
pub(super) fn check_epoch(session: &mut Session, ledger: &Ledger) {
    let number = session.forwarded.stamped.active().map(|attempt| attempt.epoch_number);
    if number.is_some() && number != ledger.basis().map(|condition| condition.reign) {
        session.fence();
    }
}

/// Precedes a request's effects. Returns whether it is stamped.
#[inline(always)]
pub(super) fn begin(thread: &Thread, session: &Session) -> bool {
    let Some(attempt) = session.forwarded.stamped.active() else { return false };
    thread.tap.set_running(Some(attempt.recorder.started()));
    true
}

/// Follows them, under the request's locks.
#[inline]
pub(super) fn end(thread: &Thread, session: &Session, reply: &ReplyWriter<'_>, begin: Mark) {
    if session.forwarded.stamped.is_active() {
        end_with(thread, session, (!reply.is_cut()).then(|| reply.since(begin)));
    }
}

/// The reply is empty if the request has to wait, and `None` if it is too large.
pub(super) fn end_with(thread: &Thread, session: &Session, reply: Option<&[u8]>) {
    let Some(mut attempt) = session.forwarded.stamped.active() else { return };
    if reply == Some(&[]) {
        return thread.tap.set_running(None);
    }
    thread.tap.end_running(attempt.publication.take(), |receipts| match reply {
        Some(reply) => session
            .client
            .with_annotations(|annotations| attempt.recorder.record(Some(&[annotations, reply]), receipts)),
        None => attempt.recorder.record(None, receipts),
    });
}

/// Between the time slices of a long script, releases its messages. It can then no longer be sent again.
pub(super) fn release_messages(thread: &Thread, session: &Session) {
    if let Some(mut attempt) = session.forwarded.stamped.active()
        && let Some(_released) = attempt.publication.as_mut().and_then(Publication::renew_if_overdue)
    {
        thread.tap.log_started(attempt.recorder.started());
    }
}

/// The engine has refused the request.
#[cold]
pub(super) fn cancel(thread: &Thread, session: &Session) {
    end_with(thread, session, Some(&[]));
}
