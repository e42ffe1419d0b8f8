//! The pause between two attempts of a control plane task.

use std::time::Duration;

use nuthatch_cluster::metadata::pacing::Backoff;
use nuthatch_cluster::topology::{GroupId, RaftId};
use nuthatch_proto::ids::LogIndex;
use tokio::time::timeout;

use super::{View, Views};
use crate::sys::clock;

const FIRST_DELAY: Duration = Duration::from_millis(200);

/// How many others a proxy-only node expects to be retrying with it. Those that have yet to join are not listed.
const PRESUMED_PROXY_NODES: usize = 128;

/// Waits for a change of the cluster, and otherwise backs off with a jitter that differs from that of other nodes.
pub(crate) struct Retry<'a> {
    views: &'a Views,
    backoff: Backoff,
    /// How many nodes may be retrying, if the topology lists fewer.
    pub(super) presumed_nodes: usize,
    seen: Conditions,
    is_proxy_only: bool,
}

/// What an attempt may depend on. A rejected proposal changes none of it.
#[derive(PartialEq, Eq)]
struct Conditions {
    group: GroupId,
    leader: Option<RaftId>,
    /// `None` where many nodes would retry together: a large cluster changes all the time while it is overloaded.
    changed: Option<LogIndex>,
}

impl Conditions {
    fn of(view: &View, is_proxy_only: bool) -> Self {
        let is_one_of_many = view.is_large() || is_proxy_only;
        let changed = (!is_one_of_many).then(|| view.topology.changed());
        Self { group: view.topology.group(), leader: view.leader, changed }
    }
}

impl<'a> Retry<'a> {
    pub(crate) fn new(views: &'a Views) -> Self {
        Self::after(FIRST_DELAY, views)
    }

    /// The first delay is between half of `first` and all of it.
    pub(crate) fn after(first: Duration, views: &'a Views) -> Self {
        let view = views.get();
        let seed = u128::from_le_bytes(view.process.0) as u64 ^ clock::lease();
        let is_proxy_only = views.options.lock().is_proxy_only;
        let presumed_nodes = if is_proxy_only { PRESUMED_PROXY_NODES } else { 0 };
        Self {
            views,
            backoff: Backoff::new(first.as_millis() as u64, seed),
            presumed_nodes,
            seen: Conditions::of(&view, is_proxy_only),
            is_proxy_only,
        }
    }

    /// Returns at once if the cluster has changed since the last wait.
    pub(crate) async fn wait(&mut self) {
        let delay = self.next_delay();
        let has_changed = |view: &View| (Conditions::of(view, self.is_proxy_only) != self.seen).then_some(());
        let _ = timeout(delay, self.views.until(has_changed)).await;
        self.seen = Conditions::of(&self.views.get(), self.is_proxy_only);
    }

    pub(super) fn next_delay(&mut self) -> Duration {
        let view = self.views.get();
        let nodes =
            if self.is_proxy_only { view.topology.proxy_nodes().len() } else { view.topology.nodes().len() };
        Duration::from_millis(self.backoff.next_ms(nodes.max(self.presumed_nodes)))
    }

    /// Starts again at the first delay.
    pub(super) fn reset(&mut self) {
        self.backoff.reset();
    }
}
