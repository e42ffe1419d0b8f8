//! Makes sure that a server runs no more writes of a connection that has ended without their replies.
//!
//! They may still be in a proxy, in the network or in the server's buffers. Their tasks' later calls wait until the server has
//! closed the connection or confirmed that it is gone, or is no longer a primary.

use std::pin::pin;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nuthatch_proto::resp::Frame;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{Node, Profile};
use crate::backoff::{Backoff, after};
use crate::connection::wire::Identity;
use crate::connection::{Payload, Unanswered};
use crate::{Args, ErrorKind};

/// How long a server has to close the connection by itself, and how often the node's role is checked.
const PERIOD: Duration = Duration::from_millis(50);

pub(super) async fn fence(node: Weak<Node>, Unanswered { mut wire, holds }: Unanswered) {
    // By then, TCP has given up on a dead connection.
    let Some(limit) = node.upgrade().map(|node| after(2 * node.environment.options.keepalive)) else {
        return;
    };
    let identity = wire.identity.take();
    let is_broken = wire.is_broken;
    let killed = async {
        if is_broken {
            let _ = timeout_at(limit, kill(&node, identity)).await;
            return;
        }
        sleep(PERIOD).await;
        if !kill(&node, identity).await {
            sleep_until(limit).await;
        }
    };
    let mut fenced = pin!(async {
        tokio::select! {
            () = wire.drain(), if !is_broken => {}
            () = killed => {}
        }
    });
    while node.upgrade().is_some_and(|node| !node.is_replaced.load(Ordering::Relaxed)) {
        if timeout_at(Instant::now() + PERIOD, &mut fenced).await.is_ok() {
            return;
        }
    }
    drop(holds);
    // The node can become a primary again.
    if node.strong_count() > 0 {
        let _ = timeout_at(limit, fenced).await;
    }
}

/// Asks the server to end the connection, until it has none such. Returns false if it refuses.
async fn kill(node: &Weak<Node>, identity: Option<Identity>) -> bool {
    // A restarted server gives the same ids to others.
    let command =
        |Identity { id, address }| Args::new("CLIENT KILL ID").args([&id, "ADDR", &address]).finish().ok();
    let Some(bytes) = identity.and_then(command) else { return false };
    let mut backoff = Backoff::default();
    while let Some(node) = node.upgrade() {
        let deadline = after(node.environment.options.deadline);
        match node.shared(Profile::Default).call(Payload::new(bytes.clone(), 1), deadline).await.last {
            Ok(Frame::Integer(0)) => break,
            // Nuthatch answers before the connection's thread has stopped.
            Ok(Frame::Integer(_)) => {}
            Ok(Frame::Error(text)) if text.starts_with("BUSY ") || text.starts_with("LOADING ") => {}
            Ok(_) => return false,
            Err(failure) if matches!(failure.kind, ErrorKind::Handshake(_)) && failure.kind.is_final() => {
                return false;
            }
            Err(_) => node.environment.hint.notify_one(),
        }
        drop(node);
        sleep(backoff.next()).await;
    }
    true
}
