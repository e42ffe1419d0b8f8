//! Relays invalidations to the target of `CLIENT TRACKING REDIRECT` at another member.
//!
//! They pass through the tracking client's entry node, because only that knows when the reply that they must follow is sent.
//! The tracker pushes them to a stand-in for the target, which has a client's queue and output limits.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use nuthatch_cluster::forwarding::control::{Control, Query};
use nuthatch_cluster::forwarding::entry::Channel;
use nuthatch_cluster::forwarding::replies::integer;
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::args::OwnedArgs;
use tokio::time::sleep;

use super::host::Entry;
use super::{Links, query};
use crate::clients::Client;
use crate::clients::tracking::Tracker;
use crate::transport::pipe::Buffer;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs until the target is gone, or the tracker is and the target has all its invalidations.
pub(super) async fn relay(links: Rc<Links>, node: NodeId, stand_in: Arc<Client>, tracker: Weak<Tracker>) {
    let mut host = Entry::new(Rc::clone(&links), Arc::clone(&stand_in)).await;
    let mut channel = Channel::for_queries(&mut host, node);
    while has_pushes(&mut host, &tracker, &mut channel).await {
        if channel.has_ended() {
            channel = Channel::for_queries(&mut host, node);
        }
        let exists = deliver(&mut channel, &mut host).await;
        match tracker.upgrade() {
            Some(tracker) if exists == Some(true) => tracker.clear_broken(),
            Some(tracker) if !tracker.is_broken() => tracker.report_broken(stand_in.id),
            Some(_) | None => {}
        }
        match exists {
            Some(true) => {}
            // A node that has left the cluster disconnects its targets itself.
            None if links.cluster.topology().node(node).is_some() => {
                // Messages are lost, so the target has to drop its cache once it can be reached.
                sleep(RETRY_DELAY).await;
                stand_in.take_all_pushes(&mut Vec::new());
                stand_in.push_invalidation(None::<&[&[u8]]>, true);
            }
            Some(false) | None => return stand_in.close(),
        }
    }
    // As on one server, a target that exceeds its output limit is disconnected, and so knows that it has missed messages.
    let Some(tracker) = tracker.upgrade().filter(|_| stand_in.is_killed()) else { return };
    let Some(sender) = links.thread.node.clients.stand_in(tracker.client.id, &stand_in) else { return };
    drop(tracker);
    let mut host = Entry::new(Rc::clone(&links), sender).await;
    let command = OwnedArgs::from_iter(["client", "kill", "id", &stand_in.id.to_string()]);
    let kill = Control::Query(Query::Kill { states: b"", command: command.as_args() }).encode();
    while links.cluster.topology().node(node).is_some()
        && query::ask(&mut Channel::for_queries(&mut host, node), &mut host, &kill, 2).await.is_none()
    {
        sleep(RETRY_DELAY).await;
    }
}

/// Waits for pushes. `false` if there will be none.
async fn has_pushes(host: &mut Entry, tracker: &Weak<Tracker>, channel: &mut Channel<Entry>) -> bool {
    poll_fn(|cx| {
        host.client.set_waker(cx.waker());
        // A channel that ends while it is idle loses nothing.
        let _ = channel.receive(host, &mut Buffer::default());
        let stand_in = &host.client;
        if stand_in.is_pushed() || stand_in.is_killed() || tracker.strong_count() == 0 {
            return Poll::Ready(stand_in.is_pushed() && !stand_in.is_killed());
        }
        Poll::Pending
    })
    .await
}

/// Sends some of the pushes. Returns whether the target exists, if its member answers.
async fn deliver(channel: &mut Channel<Entry>, host: &mut Entry) -> Option<bool> {
    let mut pushes = Vec::new();
    host.client.take_pushes(&mut pushes);
    // Taking a large message charges it until a socket has sent it.
    host.client.set_pending_output(0);
    let request = Control::Query(Query::Invalidate { target: host.client.id, pushes: &pushes }).encode();
    Some(integer(&query::ask(channel, host, &request, 2).await?)? == 1)
}
