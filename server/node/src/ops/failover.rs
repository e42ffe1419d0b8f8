//! FAILOVER: pauses writes, waits for a replica to catch up, and becomes its replica.
//!
//! The replica promotes itself when this node sends `PSYNC ... FAILOVER`, so the two never accept writes at once.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use nuthatch_config::option;

use super::import;
use crate::clients::pause::Switch;
use crate::effects::feed::Follower;
use crate::state::Node;
use crate::state::failover::{Request, Stage};
use crate::state::role::Primary;
use crate::sys::clock;

const POLL_PERIOD: Duration = Duration::from_millis(2);
/// How long one poll waits for the commands that began before the pause.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(1);

/// Where a replica listens.
fn address(replica: &Follower) -> Primary {
    Primary { host: replica.host(), port: replica.port() }
}

/// Starts a failover; `false` if one is running.
pub(crate) fn start(node: &Node, request: Request) -> bool {
    let mut stage = node.failover.stage();
    if *stage != Stage::Idle {
        return false;
    }
    tracing::info!(target = ?request.target, "FAILOVER requested; pausing writes");
    node.pause.hold(Switch::Failover, clock::now());
    *stage = Stage::Waiting(request);
    node.failover.requested.notify_one();
    true
}

/// Aborts the failover, so that this node stays the primary; `false` if none is running.
pub(crate) fn abort(node: &Node, reason: &str) -> bool {
    let mut stage = node.failover.stage();
    match *stage {
        Stage::Idle => return false,
        Stage::Waiting(_) => end(node, &mut stage),
        Stage::Handshake { .. } | Stage::Reverting => {
            node.role.stand_alone();
            node.config.note(option!("replicaof"), "");
            *stage = Stage::Reverting;
        }
    }
    tracing::warn!(reason, "FAILOVER aborted");
    true
}

/// The replica has taken over.
pub(crate) fn complete(node: &Node) {
    let mut stage = node.failover.stage();
    if matches!(*stage, Stage::Handshake { .. }) {
        tracing::info!("FAILOVER succeeded; this node is a replica now");
        end(node, &mut stage);
    }
}

fn end(node: &Node, stage: &mut Stage) {
    *stage = Stage::Idle;
    node.pause.let_go(Switch::Failover);
}

/// Carries out failovers. Runs on the main thread.
pub(crate) async fn run(node: Arc<Node>) {
    let mut drained = None;
    loop {
        if !node.failover.is_running() {
            node.failover.requested.notified().await;
        }
        let stage = node.failover.stage().clone();
        match stage {
            Stage::Waiting(request) => poll(&node, &request, &mut drained),
            Stage::Reverting if !node.role.is_replica() => end(&node, &mut node.failover.stage()),
            Stage::Idle | Stage::Handshake { .. } | Stage::Reverting => {}
        }
        sleep(POLL_PERIOD).await;
    }
}

/// Hands over if a replica is ready. `drained` is the last request for which all earlier commands have ended.
fn poll(node: &Node, request: &Request, drained: &mut Option<Request>) {
    if drained.as_ref() != Some(request) {
        *drained = node.engine.turns_have_ended(DRAIN_TIMEOUT).then(|| request.clone());
    }
    let last_write = drained.is_some().then(|| node.effects.feed.request_acks());
    let is_ready = |replica: &&Arc<Follower>| {
        replica.is_online()
            && replica.port() != 0
            && last_write.is_some_and(|offset| replica.acknowledged() >= offset)
            && request.target.as_ref().is_none_or(|target| replica.is_at(&target.host, target.port))
    };
    let ready = node
        .effects
        .feed
        .followers()
        .iter()
        .find(is_ready)
        .map(|replica| request.target.clone().unwrap_or_else(|| address(replica)));
    let has_timed_out = request.timeout.is_some_and(|timeout| clock::monotonic() >= timeout);
    let forced = request.target.clone().filter(|_| request.force && has_timed_out && last_write.is_some());
    let mut stage = node.failover.stage();
    if !matches!(&*stage, Stage::Waiting(current) if current == request) {
        return;
    }
    if let Some(target) = ready.or(forced) {
        *stage = Stage::Handshake { replid: node.effects.feed.status().replid };
        node.config.note(option!("replicaof"), &format!("{} {}", target.host, target.port));
        import::follow(node, target);
    } else if has_timed_out && !request.force {
        tracing::warn!("FAILOVER aborted: no replica caught up before the timeout");
        end(node, &mut stage);
    }
}
