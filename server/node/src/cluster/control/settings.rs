//! The part of the configuration that the control plane uses.
//!
//! It is derived at startup and again after each CONFIG SET.

use std::net::TcpListener;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::topology::{ClusterVersion, Ports, Profile};
use nuthatch_config::{Config, Settings};
use nuthatch_engine::Engine;

use super::{ControlError, ControlOptions};
use crate::clients::pubsub::Pubsub;
use crate::clients::users::Users;
use crate::cluster::metadata::announce::Announce;
use crate::cluster::metadata::{MemberOptions, Rules};
use crate::effects::Effects;
use crate::sys::memory;
use crate::sys::mutation::is_broken;
use crate::transport::credentials::AuthOptions;
use crate::transport::tls::Tls;

/// Where others are told to reach this node.
pub(crate) fn cluster_announce(settings: &Settings) -> Announce {
    let cluster = &settings.cluster;
    let announced = |port: u16, else_port: u16| if port == 0 { else_port } else { port };
    Announce {
        host: Some(cluster.announce_ip.clone()).filter(|ip| !ip.is_empty()),
        port: match announced_tls_port(settings) {
            Some(port) if settings.port == 0 => port.get(),
            Some(_) | None => announced(cluster.announce_port, settings.port),
        },
        bus_port: announced(cluster.announce_bus_port, cluster.port),
        hostname: cluster.announce_hostname.clone(),
    }
}

/// On a node with only a TLS port, `cluster-announce-port` stands for that one.
fn announced_tls_port(settings: &Settings) -> Option<NonZeroU16> {
    let listening = NonZeroU16::new(settings.tls.port)?;
    let general = NonZeroU16::new(settings.cluster.announce_port).filter(|_| settings.port == 0);
    Some(NonZeroU16::new(settings.cluster.announce_tls_port).or(general).unwrap_or(listening))
}

fn announced_ports(settings: &Settings) -> Ports {
    let Settings { sentinel, proxy, .. } = settings;
    let mut ports = Ports::default();
    let announced =
        |port, instead| NonZeroU16::new(port).map(|port| NonZeroU16::new(instead).unwrap_or(port));
    ports.sentinel = announced(sentinel.port, sentinel.announce_port);
    ports.tls_sentinel = announced(sentinel.tls_port, sentinel.announce_tls_port);
    ports.proxy = NonZeroU16::new(proxy.port);
    ports.tls_proxy = NonZeroU16::new(proxy.tls_port);
    ports
}

/// What of the configuration the control plane takes over whenever it changes.
pub(crate) fn cluster_rules(settings: &Settings) -> Rules {
    Rules {
        node_timeout: Duration::from_millis(settings.cluster.node_timeout),
        require_full_coverage: settings.cluster.require_full_coverage,
        witness: settings.cluster.witness,
        auto_rebalance: settings.replication.auto_rebalance,
        backlog: usize::try_from(settings.replication.backlog).unwrap_or(usize::MAX),
        replica_max_lag: settings.replication.replica_max_lag,
        migration_max_latency: settings.replication.migration_max_latency,
        copy_max_rate: settings.replication.copy_max_rate,
        migration_max_rate: settings.replication.migration_max_rate,
        memory_limit: memory::limit_for_slots(settings),
        migration_evicts: settings.evicts && settings.replication.migration_evicts,
        writes_when_cut_off: settings.replication.writes_when_cut_off || is_broken(Mutation::CutOffWrites),
        restart_empty: settings.replication.restart_empty,
        policy: settings.replication.policy(),
        is_durability_configured: settings.replication.is_durability_configured,
    }
}

/// What the node tells the others about itself.
pub(crate) fn member_options(config: &Config) -> MemberOptions {
    let settings = &config.settings();
    let cluster = &settings.cluster;
    let priority = if cluster.no_failover { 0 } else { settings.replication.priority };
    MemberOptions {
        profile: Profile {
            zone: cluster.zone.clone(),
            priority,
            pinned: !cluster.allow_replica_migration,
            tls_port: announced_tls_port(settings),
        },
        ports: announced_ports(settings),
        machine: cluster.machine.clone(),
        replicas: cluster.replicas,
        is_proxy_only: settings.proxy.only,
        max_version: max_version(cluster.max_version),
    }
}

fn max_version(limit: u32) -> ClusterVersion {
    static LAST_LIMIT: AtomicU32 = AtomicU32::new(0);
    let is_new = LAST_LIMIT.swap(limit, Ordering::Relaxed) != limit;
    if limit == 0 {
        return ClusterVersion::LATEST;
    }
    let version = ClusterVersion(limit).clamp(ClusterVersion::OLDEST, ClusterVersion::LATEST);
    if is_new && limit < version.0 {
        tracing::warn!(limit, %version, "cluster-max-version is below the oldest version of this release, which is used instead");
    }
    version
}

/// What the control plane starts with. `sockets` are those of the cluster port.
pub(crate) fn control_options(
    config: &Config,
    sockets: Vec<TcpListener>,
    engine: &Arc<Engine>,
    pubsub: &Arc<Pubsub>,
    effects: &Arc<Effects>,
    tls: &Arc<Tls>,
    users: &Arc<Users>,
) -> Result<ControlOptions, ControlError> {
    let settings = &config.settings();
    let cluster = &settings.cluster;
    let auth = AuthOptions::new(settings)?;
    Ok(ControlOptions {
        directory: settings.dir.clone(),
        sockets,
        announce: cluster_announce(settings),
        source: settings.source_address,
        secret: auth.secret.clone(),
        auth,
        tls: Arc::clone(tls),
        join: cluster.join.clone(),
        rules: cluster_rules(settings),
        member: member_options(config),
        engine: Arc::clone(engine),
        pubsub: Arc::clone(pubsub),
        effects: Arc::clone(effects),
        users: Arc::clone(users),
    })
}
