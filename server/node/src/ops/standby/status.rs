//! What operators see of this node's standby state.

use std::io;
use std::time::Duration;

use futures_util::future::select_ok;
use nuthatch_cluster::standby::frame::Hello;
use nuthatch_cluster::standby::pair::{Pair, Role};
use nuthatch_proto::rpc::StandbyReport;
use nuthatch_proto::slot::Slot;
use tokio::time::{sleep, timeout};

use super::{link, unix_ms};
use crate::cluster::metadata::View;
use crate::cluster::replication::standby::LocalPrimary;
use crate::state::Node;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
const COMMIT_POLL: Duration = Duration::from_millis(2);

/// The checkpoints of the slots that this node serves.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) served: Vec<Slot>,
    pub(crate) incomplete: Vec<Slot>,
    /// How many have caught up at some time since the last `standby follow` or switchover.
    pub(crate) copied: usize,
    /// The oldest time: 0 if a slot has received none in this generation, and `None` without slots.
    pub(crate) oldest: Option<u64>,
    /// The peer's latest demotion that a slot has caught up with, and those slots.
    pub(crate) demotion: u64,
    pub(crate) caught_up: Vec<Slot>,
}

impl Progress {
    pub(crate) fn read(node: &Node, view: &View) -> Self {
        let (pair, mut progress) = (view.topology.pair(), Self::default());
        let table = node.effects.log.checkpoints.read();
        for slot in Slot::all().filter(|slot| view.served.has(*slot)) {
            let held = table.get(slot);
            let is_received = held.pair == pair.id && held.generation == pair.generation;
            let (time, demotion) = if is_received { (held.time, held.demotion) } else { (0, 0) };
            progress.served.push(slot);
            progress.oldest = Some(progress.oldest.unwrap_or(time).min(time));
            if !held.is_complete(&pair) {
                progress.incomplete.push(slot);
                continue;
            }
            progress.copied += usize::from(time != 0 && !held.may_be_replaced(&pair));
            if demotion > progress.demotion {
                progress.demotion = demotion;
                progress.caught_up.clear();
            }
            if demotion != 0 && demotion == progress.demotion {
                progress.caught_up.push(slot);
            }
        }
        progress
    }

    /// It grows while a link is silent.
    pub(crate) fn lag_ms(&self, pair: &Pair) -> Option<u64> {
        self.oldest.map(|oldest| unix_ms().saturating_sub(oldest.max(pair.since)))
    }
}

/// For the console; `None` unless this node is a primary of a standby.
pub(crate) fn report(node: &Node) -> Option<StandbyReport> {
    let view = node.cluster.as_ref()?.view();
    let pair = Some(view.topology.pair()).filter(|pair| pair.role == Role::Standby)?;
    let (progress, links) = (Progress::read(node, &view), node.effects.standby.links.lock());
    Some(StandbyReport {
        lag_ms: progress.lag_ms(&pair)?,
        incomplete_slots: progress.incomplete.len() as u64,
        lost_slots: links.lost.len() as u64,
        links_down: links.down as u64,
    })
}

/// Waits briefly until the in-sync set and the disk hold this primary's log so far, and returns whether they do.
pub(crate) async fn confirm(node: &Node, view: &View) -> bool {
    let Some(primary) = LocalPrimary::new(&node.engine, &node.effects, view) else { return false };
    let end = node.effects.log.end().0;
    let committed = async {
        let is_synced = node.effects.disk.sync().await;
        while primary.commit().is_none_or(|commit| commit < end) {
            sleep(COMMIT_POLL).await;
        }
        is_synced
    };
    timeout(COMMIT_TIMEOUT, committed).await.unwrap_or(false)
}

/// Whether this node is a primary that takes writes.
pub(crate) fn is_writable(node: &Node, view: &View) -> bool {
    let primary = LocalPrimary::new(&node.engine, &node.effects, view);
    !node.engine.is_frozen() && primary.is_some_and(|primary| primary.commit().is_some())
}

/// Logs in as a link would, at any of these addresses. There must be at least one.
pub(crate) async fn check_login(node: &Node, is_tls: bool, addresses: &[&str]) -> io::Result<()> {
    let mut attempts = Vec::new();
    for address in addresses {
        attempts.push(Box::pin(async move {
            let opened = link::open(node, is_tls, address, Hello::default()).await;
            opened.map(drop).map_err(|error| io::Error::other(format!("{address}: {error}")))
        }));
    }
    select_ok(attempts).await.map(drop)
}
