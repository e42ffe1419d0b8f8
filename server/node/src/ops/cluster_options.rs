//! Compares this node's configuration with the cluster-wide options: publishes its values and reports differences.
//!
//! The topology decides when a published value takes effect.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_acl::DEFAULT_USER;
use nuthatch_cluster::placement::REPLICAS;
use nuthatch_cluster::rebalance::AUTOMATIC;
use nuthatch_cluster::topology::{
    DATABASES, FAILOVER_TIMEOUT, LAYOUT, Layout, Role, Topology, TopologyChange, property,
};
use nuthatch_config::{Config, OptionSpec, option};
use nuthatch_proto::slot::SLOT_COUNT;
use tokio::time::{Instant, sleep, timeout_at};

use crate::clients::users::MEMCACHED_USER;
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::state::Node;
use crate::sys::timer;

/// How soon a CONFIG REWRITE is published.
const INTERVAL: Duration = timer::GRID.saturating_mul(32);
/// The least time between two comparisons, because a migration changes the topology very often.
const PAUSE: Duration = Duration::from_millis(50);
/// How long the other members have to publish a value that the cluster does not store yet. The topology cannot tell a member that
/// has yet to publish it from one that lacks it.
const AGREEMENT_GRACE: Duration = Duration::from_secs(5);

/// An option whose configured value is not in effect.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Overridden {
    pub(crate) option: &'static str,
    pub(crate) configured: String,
    pub(crate) agreed: String,
}

impl Overridden {
    /// Whether the configured value applies as soon as all members have published it.
    fn awaits_agreement(&self, topology: &Topology) -> bool {
        Config::common_name(self.option).is_some() && topology.setting(self.option).is_none()
    }

    /// What applies the configured value.
    pub(crate) fn remedy(&self) -> String {
        let Self { option, configured, .. } = self;
        if Config::shared_name(option).is_some() {
            format!("send `CLUSTER UNSET {option}` and restart the node")
        } else if Config::common_name(option).is_none() {
            format!("restart every node with `--{option} {configured}`")
        } else if configured.is_empty() || configured.contains(' ') {
            format!("send `CONFIG SET {option} {configured:?}`")
        } else {
            format!("send `CONFIG SET {option} {configured}`")
        }
    }
}

/// The value in effect for a cluster-wide option. `None`: the node's own applies.
pub(crate) fn agreed(node: &Node, topology: &Topology, option: &str) -> Option<String> {
    let option = Config::common_name(option)?;
    topology.setting(option).map(str::to_owned).or_else(|| match option {
        AUTOMATIC => Some("no".to_owned()),
        LAYOUT if node.is_sharded() => Some(Layout::Sharded.name().to_owned()),
        FAILOVER_TIMEOUT => Some(topology.timings().lease_ms.to_string()),
        _ => None,
    })
}

fn configured(node: &Node) -> Vec<(&'static str, Option<String>)> {
    let mut options = node.config.common_options();
    for (option, value) in &mut options {
        value.take_if(|value| *option == AUTOMATIC && value == "if-joined");
    }
    options
}

fn databases_option(is_sharded: bool) -> &'static str {
    if is_sharded { DATABASES } else { option!("databases").name }
}

/// Empty while the cluster is forming.
pub(crate) fn overridden(node: &Node, topology: &Topology) -> Vec<Overridden> {
    let is_formed = topology.assigned() == usize::from(SLOT_COUNT);
    let common = configured(node).into_iter().filter_map(|(option, configured)| {
        let is_decided = topology.setting(option).is_some() || (is_formed && option != AUTOMATIC);
        let configured = configured.filter(|_| is_decided)?;
        let agreed = agreed(node, topology, option).or_else(|| {
            // Without a stored replica count the leader goes by its own, and any voter may lead.
            let counts = topology
                .nodes_in_role(Role::Voter)
                .map(|voter| topology.configured(voter.id, option).unwrap_or("0"));
            counts.map(str::to_owned).find(|count| option == REPLICAS && *count != configured)
        })?;
        Some(Overridden { option, configured, agreed })
    });
    let databases = (is_formed && !node.config.settings().proxy.only).then(|| Overridden {
        option: databases_option(node.config.is_sharded()),
        configured: node.engine.databases().to_string(),
        agreed: topology.databases().to_string(),
    });
    let shared = property::shared_options(topology).filter_map(|(option, (_, agreed))| {
        let configured = node.config.configured_value(OptionSpec::find(option)?)?;
        let agreed = Config::value_after(option, &configured, agreed).unwrap_or_else(|| agreed.to_owned());
        Some(Overridden { option: Config::shared_name(option)?, configured, agreed })
    });
    common.chain(databases).chain(shared).filter(|one| one.configured != one.agreed).collect()
}

/// What CONFIG REWRITE takes from the cluster.
pub(crate) fn for_rewrite(node: &Node) -> Vec<(&'static str, String)> {
    let Some(topology) = node.cluster.as_ref().map(MetadataHandle::topology) else { return Vec::new() };
    let stored = |(option, _)| Some((option, topology.setting(option)?.to_owned()));
    let mut values: Vec<_> = node.config.common_options().into_iter().filter_map(stored).collect();
    if node.is_sharded() != node.config.is_sharded() {
        // The other layout counts its databases with another option, and a node with too few does not start.
        values.push((databases_option(node.is_sharded()), node.engine.databases().to_string()));
    }
    values
}

/// Runs for as long as the node does.
pub(crate) async fn watch(node: Arc<Node>, cluster: MetadataHandle) {
    if cluster.is_proxy_only() {
        return;
    }
    let (mut views, at_startup, mut logged) = (cluster.subscribe(), configured(&node), Vec::new());
    let mut awaited_since = None;
    loop {
        let view = cluster.view();
        let is_blank = view.is_alone() && view.topology.assigned() == 0;
        if view.is_registered() && !view.joining && !is_blank {
            let changes = unpublished(&node, &view, &at_startup);
            if !changes.is_empty() {
                match cluster.commit(changes).await {
                    Ok(_) => log_omitted(&node, &view),
                    Err(error) => {
                        tracing::debug!(%error, "Cluster-wide options not published yet");
                        sleep(INTERVAL).await;
                    }
                }
            }
            let topology = cluster.topology();
            let mut found = overridden(&node, &topology);
            if !found.iter().any(|one| one.awaits_agreement(&topology)) {
                awaited_since = None;
            } else if awaited_since.get_or_insert_with(Instant::now).elapsed() < AGREEMENT_GRACE {
                found.retain(|one| !one.awaits_agreement(&topology));
            }
            for one in found.iter().filter(|one| !logged.contains(*one)) {
                tracing::warn!(
                    option = one.option,
                    configured = %one.configured,
                    cluster = %one.agreed,
                    to_apply = %one.remedy(),
                    "The cluster's value overrides this node's configuration"
                );
            }
            logged = found;
            sleep(PAUSE).await;
        }
        if let Ok(Err(_)) = timeout_at(timer::next(INTERVAL), views.changed()).await {
            return;
        }
    }
}

/// Disconnects the Memcached clients whenever the cluster changes their user, so that none goes on as the former one.
pub(crate) async fn watch_memcached_user(node: Arc<Node>, cluster: MetadataHandle) {
    let mut views = cluster.subscribe();
    let mut user = node.users.memcached_user();
    while views.changed().await.is_ok() {
        let current = node.users.memcached_user();
        if current == user {
            continue;
        }
        match current.as_deref().unwrap_or(DEFAULT_USER) {
            user if node.users.get(user.as_bytes()).is_some() => {
                tracing::info!(user, "Using the cluster's memcached-user")
            }
            user => tracing::warn!(
                user,
                "This node lacks the cluster's memcached-user, so Memcached clients must log in; repeat the members' users here"
            ),
        }
        let former = std::mem::replace(&mut user, current).unwrap_or_else(|| DEFAULT_USER.to_owned());
        for client in node.clients.all() {
            if client.listener.is_memcached() && client.user().is_some_and(|user| *user.name == *former) {
                client.kill();
            }
        }
    }
}

fn unpublished(node: &Node, view: &View, at_startup: &[(&str, Option<String>)]) -> Vec<TopologyChange> {
    let mut changes = Vec::new();
    for ((option, value), (_, original)) in configured(node).into_iter().zip(at_startup) {
        let change = |value: Option<&str>| TopologyChange::configured(view.me, option, value);
        if change(value.as_deref()) != change(view.topology.configured(view.me, option)) {
            changes.push(change(value.as_deref()));
            let rewritten = value.filter(|value| Some(value) != original.as_ref());
            changes.extend(rewritten.map(|value| TopologyChange::rewritten(option, &value)));
        }
    }
    let user = node.config.configured_value(MEMCACHED_USER).filter(|name| !name.is_empty());
    let change = |user| TopologyChange::configured(view.me, MEMCACHED_USER.name, user);
    if change(user.as_deref()) != change(view.topology.configured(view.me, MEMCACHED_USER.name)) {
        changes.push(change(user.as_deref()));
    }
    changes
}

/// An operator who deletes a line may expect the default to return.
fn log_omitted(node: &Node, before: &View) {
    for (option, _) in node.config.common_options().into_iter().filter(|(_, value)| value.is_none()) {
        let stored = before.topology.configured(before.me, option).and(before.topology.setting(option));
        let default = if option == AUTOMATIC { "no".to_owned() } else { node.config.value(option) };
        if let Some(agreed) = stored.filter(|stored| *stored != default) {
            let to_reset = Overridden { option, configured: default, agreed: agreed.to_owned() }.remedy();
            tracing::warn!(option, cluster = agreed, %to_reset, "An option is no longer configured, but the cluster keeps its value");
        }
    }
}
