//! Keeps this node's layout and number of databases in step with its cluster's.
//!
//! A blank node goes by its options, and a cluster that it founds takes them over. A member goes by the topology. A node
//! with another layout or fewer databases cannot join.

use std::sync::Arc;

use nuthatch_cluster::placement::form_single_shard;
use nuthatch_cluster::topology::{
    ClusterVersion, DATABASES, LAYOUT, Layout, Property, Topology, TopologyChange, property,
};
use nuthatch_engine::Engine;
use tonic::Request;

use super::Retry;
use super::{Shared, View};
use crate::effects::Effects;

/// The node's options, and the parts of it that follow the topology.
pub(crate) struct NodeLayout {
    pub(super) configured: Layout,
    engine: Arc<Engine>,
    pub(super) effects: Arc<Effects>,
}

fn is_blank(topology: &Topology) -> bool {
    topology.nodes().len() == 1 && topology.assigned() == 0
}

fn check_databases(own: usize, (layout, needed): (Layout, usize)) -> Result<(), String> {
    let option = if layout == Layout::Single {
        "cluster-layout single and databases"
    } else {
        "cluster-layout sharded and cluster-databases"
    };
    match own < needed {
        true => Err(format!(
            "The cluster has {needed} databases and the node has {own}. Start it with {option} {needed}"
        )),
        false => Ok(()),
    }
}

impl NodeLayout {
    /// The engine is as the options have made it.
    pub(crate) fn new(engine: &Arc<Engine>, effects: &Arc<Effects>) -> Self {
        let configured = if engine.in_cluster() { Layout::Sharded } else { Layout::Single };
        Self { configured, engine: Arc::clone(engine), effects: Arc::clone(effects) }
    }

    fn in_effect(&self, topology: &Topology) -> (Layout, usize) {
        match is_blank(topology) {
            true => (self.configured, self.engine.databases()),
            false => (topology.layout(), topology.databases()),
        }
    }

    /// Whether this node has as many databases as that cluster.
    pub(super) fn check_capacity(&self, topology: &Topology) -> Result<(), String> {
        check_databases(self.engine.databases(), self.in_effect(topology))
    }

    /// Makes commands go by that topology. Exits if the node could not hold all its databases.
    pub(super) fn follow(&self, topology: &Topology) {
        let (engine, (layout, databases)) = (&self.engine, self.in_effect(topology));
        if let Err(reason) = check_databases(engine.databases(), (layout, databases)) {
            tracing::error!(%reason, "Exiting: too few databases");
            std::process::exit(1);
        }
        let is_sharded = layout == Layout::Sharded;
        self.effects.keep_slots_apart(is_sharded || topology.version() < ClusterVersion::V9);
        let log_groups = || self.effects.log_groups(!is_sharded || databases > 1);
        if (engine.in_cluster(), engine.usable_databases()) == (is_sharded, databases) {
            return log_groups();
        }
        engine.stand_still(|| {
            engine.set_layout(is_sharded, databases);
            log_groups();
        });
        tracing::info!(
            layout = layout.name(),
            databases,
            "Using the cluster's layout and number of databases"
        );
    }

    /// Makes the data path obey the standby role of that view.
    pub(super) fn follow_pair(&self, view: &View) {
        self.effects.set_pair(&self.engine, view.topology.pair(), &view.served);
    }

    /// What a blank node adds to each proposal, because any may be the one that founds a cluster.
    pub(super) fn founding_changes(&self, view: &View) -> Vec<TopologyChange> {
        let (layout, databases) = self.in_effect(&view.topology);
        if !view.is_alone() || (layout, databases) == (view.topology.layout(), view.topology.databases()) {
            return Vec::new();
        }
        let set = |key: &str, value| TopologyChange::Config { key: key.to_owned(), value: Some(value) };
        let forget_own = Property::MemberDatabases(view.me, None).into();
        vec![forget_own, set(LAYOUT, layout.name().to_owned()), set(DATABASES, databases.to_string())]
    }

    /// The change that tells the cluster how many databases this node has, if that is news.
    pub(super) fn unpublished(&self, view: &View) -> Option<TopologyChange> {
        let own = self.engine.databases();
        let value = (own > view.topology.databases()).then_some(own);
        let is_news = property::member_databases(&view.topology, view.me) != value;
        is_news.then(|| Property::MemberDatabases(view.me, value).into())
    }

    /// Adds this node's options to its request to join.
    pub(super) fn announce<T>(&self, mut request: Request<T>) -> Request<T> {
        request
            .metadata_mut()
            .insert(LAYOUT, tonic::metadata::MetadataValue::from_static(self.configured.name()));
        request.metadata_mut().insert(DATABASES, self.engine.databases().into());
        request
    }

    /// Whether the sender of that request may join. The error is for its operator.
    pub(crate) fn check_joiner<T>(&self, topology: &Topology, request: &Request<T>) -> Result<(), String> {
        let header = |name: &str| request.metadata().get(name)?.to_str().ok();
        let (layout, databases) = self.in_effect(topology);
        if header(LAYOUT).map_or(Some(Layout::Sharded), Layout::parse) != Some(layout) {
            return Err(format!(
                "ERR The cluster has another layout. Start the node with cluster-layout {}",
                layout.name()
            ));
        }
        let own = header(DATABASES).and_then(|count| count.parse().ok()).unwrap_or(1);
        check_databases(own, (layout, databases)).map_err(|reason| format!("ERR {reason}"))
    }
}

/// In the single layout, a blank node that has no other seed to wait for becomes the primary. This happens only at
/// startup, so a node that is removed from its cluster takes no writes.
pub(crate) fn found_alone(shared: &Arc<Shared>, seeds: usize) {
    if shared.proposer.layout.configured != Layout::Single || seeds > 1 || !is_blank(&shared.view().topology)
    {
        return;
    }
    shared.membership.founding.begin();
    let task = Arc::clone(shared);
    shared.runtime.spawn(async move {
        task.membership.founding.listen().await;
        let mut retry = Retry::new(&task.views);
        while let Some(view) = Some(task.view()).filter(|view| is_blank(&view.topology)) {
            let may_found =
                !view.joining && !task.membership.will_join() && task.membership.founding.caller().is_none();
            let changes = form_single_shard(&view.topology, |_| may_found && view.is_registered());
            if !changes.is_empty()
                && let Err(error) = task.proposer.propose(changes).await
            {
                tracing::debug!(%error, "Slots not assigned yet");
            }
            retry.wait().await;
        }
        task.membership.founding.end();
    });
}
