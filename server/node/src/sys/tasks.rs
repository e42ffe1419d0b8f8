//! The order in which the tasks of one thread run.

use std::future::poll_fn;
use std::task::Poll;

/// Puts the task behind those that are ready now. Unlike `yield_now` it does not have the runtime look for more of them
/// first.
pub(crate) async fn let_others_read() {
    let mut behind = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut behind, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
