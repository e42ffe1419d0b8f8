//! Relays invalidations to the target of `CLIENT TRACKING REDIRECT` at another member.
//!
//! They pass through the tracking client's entry node, because only that knows when the reply that they must follow is sent.
//! The tracker pushes them to a stand-in for the target, which has a client's queue and output limits.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use nuthatch_cluster::forwarding::replies::integer;
use nuthatch_proto::ids::NodeId;
use tokio::time::sleep;

use super::channel::Channel;
use super::{Links, query};
use crate::admin::queries;
use crate::clients::Client;
use crate::clients::tracking::Tracker;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs until the tracker or its target is gone.
pub(super) async fn relay(links: Rc<Links>, node: NodeId, stand_in: Arc<Client>, tracker: Weak<Tracker>) {
    let mut channel = query::open(&links, node, &stand_in);
    while has_pushes(&stand_in, &tracker, &mut channel).await {
        if channel.end.is_some() {
            channel = query::open(&links, node, &stand_in);
        }
        let exists = deliver(&mut channel, &stand_in).await;
        match tracker.upgrade() {
            Some(tracker) if exists == Some(true) => tracker.clear_broken(),
            Some(tracker) if !tracker.is_broken() => tracker.report_broken(stand_in.id),
            Some(_) | None => {}
        }
        match exists {
            Some(true) => {}
            None if tracker.strong_count() > 0 && links.cluster.topology().node(node).is_some() => {
                // Messages are lost, so the target has to drop its cache once it can be reached.
                sleep(RETRY_DELAY).await;
                stand_in.take_all_pushes(&mut Vec::new());
                stand_in.push_invalidation(None::<&[&[u8]]>, true);
            }
            Some(false) | None => return stand_in.close(),
        }
    }
    if stand_in.is_killed() {
        // As on one server, a target that exceeds its output limit is disconnected, and so knows that it has missed messages.
        let id = stand_in.id.to_string();
        let Some(client) = tracker.upgrade().map(|tracker| Arc::clone(&tracker.client)) else { return };
        let words = [queries::KILL, b"", b"client", b"kill", b"id", id.as_bytes()];
        ask(&mut query::open(&links, node, &client), &client, &words).await;
    }
}

/// Waits for pushes. `false` if there will be none.
async fn has_pushes(stand_in: &Client, tracker: &Weak<Tracker>, channel: &mut Channel) -> bool {
    poll_fn(|cx| {
        stand_in.set_waker(cx.waker());
        // A channel that ends while it is idle loses nothing.
        let _ = channel.poll_reply(cx, stand_in, |_| {});
        if stand_in.is_pushed() || stand_in.is_killed() || tracker.strong_count() == 0 {
            return Poll::Ready(stand_in.is_pushed() && !stand_in.is_killed());
        }
        Poll::Pending
    })
    .await
}

/// Sends some of the pushes. Returns whether the target exists, if its member answers.
async fn deliver(channel: &mut Channel, stand_in: &Client) -> Option<bool> {
    let mut pushes = Vec::new();
    stand_in.take_pushes(&mut pushes);
    // Taking a large message charges it until a socket has sent it.
    stand_in.set_pending_output(0);
    Some(ask(channel, stand_in, &[queries::INVALIDATE, &stand_in.id.to_be_bytes(), &pushes]).await? == 1)
}

async fn ask(channel: &mut Channel, client: &Client, words: &[&[u8]]) -> Option<i64> {
    channel.send(&query::message(words), 2);
    let mut answer = None;
    while channel.outstanding > 0 {
        poll_fn(|cx| channel.poll_reply(cx, client, |reply| answer = integer(reply))).await.ok()?;
    }
    answer
}
