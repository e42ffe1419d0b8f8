//! The options of a cluster node: its addresses, its secrets and its role.

use nuthatch_cluster::endpoint::EndpointType;

use super::{COUNT, INT, Kind, PORT, works};
use crate::{ConfigError, Settings};

/// How far the port for nodes is from the port for clients.
const CLUSTER_PORT_OFFSET: u16 = 10_000;

settings! {
    /// The options of a cluster node.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ClusterSettings {
        /// Run as a cluster node.
        pub enabled: bool = works("cluster-enabled", Kind::Bool, "no").fixed();
        /// `single`: all nodes form one replicated shard that behaves as a standalone server. Give all nodes the same
        /// value.
        pub(crate) is_single: bool = works("cluster-layout", Kind::Word(&["sharded", "single"]), "sharded").together()
            => |word| word == "single";
        /// Number of databases in a sharded cluster. Clients get as many as every node has.
        pub(crate) databases: usize = works("cluster-databases", Kind::Integer(1, 10_000), "1").only_restart();
        /// Port for traffic between nodes, on the `bind` addresses. 0: `port` + 10000, or with `tls-cluster`,
        /// `tls-port` + 10000.
        pub port: u16 = works("cluster-port", PORT, "0").fixed();
        /// Shared secret that other nodes must present on the cluster port. Empty: joining needs what a client needs.
        pub secret: Option<String> = works("cluster-secret", Kind::Text, "");
        /// A second secret to present and accept while `cluster-secret` changes.
        pub alternate_secret: Option<String> = works("cluster-secret-alternate", Kind::Text, "");
        /// Cluster members to join on first start, as `host:port` (client port), or `host:port@cluster-port` for a
        /// non-default cluster port.
        pub join: Vec<String> = works("join", Kind::Addresses, "").only_restart() => seeds;
        /// Replicas per shard, which the cluster assigns from the nodes that join. Give all nodes the same value. 0:
        /// replicas are assigned by hand.
        pub replicas: usize = works("cluster-replicas", Kind::Integer(0, 63), "0").together();
        /// The node's zone, shown in INFO and HELLO. A cluster spreads its voters and each shard's copies over zones.
        pub zone: String = works("availability-zone", Kind::Label, "");
        /// The machine that runs this node, if its IP address does not tell, as in a container. A cluster spreads each
        /// shard's copies over machines.
        pub machine: Option<String> = works("cluster-announce-machine", Kind::Label, "");
        /// Seconds that a cluster node keeps serving after SIGTERM or SIGINT while it has the last in-sync copy of a
        /// replicated shard, or the majority needs its vote. The wait ends once all remaining members were told to
        /// stop. SHUTDOWN does not wait.
        pub shutdown_wait: u64 = works("cluster-shutdown-wait", INT, "0");
        /// Whether this replica may be moved to another shard, to spread copies over zones or to fill a missing
        /// replica.
        pub allow_replica_migration: bool = works("cluster-allow-replica-migration", Kind::Bool, "yes").of_one_member();
        /// Whether this replica is promoted only by CLUSTER FAILOVER.
        pub no_failover: bool =
            works("cluster-replica-no-failover", Kind::Bool, "no").alias("cluster-slave-no-failover").of_one_member();
        /// Keeps the cluster version from rising above this, so that an upgrade can be rolled back. 0: no limit. 1 to 7 mean 8.
        pub max_version: u32 = works("cluster-max-version", Kind::Integer(0, 65535), "0").of_one_member();
        /// Vote in the metadata group without owning or replicating slots.
        pub witness: bool = works("witness", Kind::Bool, "no").of_one_member();
        /// IP address advertised to clients and nodes. Empty: detected automatically.
        pub announce_ip: String = works("cluster-announce-ip", Kind::Text, "");
        /// Advertised client port. 0: `port`.
        pub announce_port: u16 = works("cluster-announce-port", PORT, "0");
        /// Advertised cluster port. 0: `cluster-port`.
        pub announce_bus_port: u16 = works("cluster-announce-bus-port", PORT, "0");
        /// Advertised TLS port. 0: `tls-port`.
        pub announce_tls_port: u16 = works("cluster-announce-tls-port", PORT, "0");
        /// Advertised host name. Empty: none.
        pub announce_hostname: String = works("cluster-announce-hostname", Kind::Text, "");
        /// How redirections, CLUSTER SLOTS and CLUSTER SHARDS name nodes.
        pub endpoint_type: EndpointType =
            works("cluster-preferred-endpoint-type", Kind::Word(&["ip", "hostname", "unknown-endpoint"]), "ip")
            => endpoint_type;
        /// Refuse commands on keys unless every slot has an owner.
        pub require_full_coverage: bool = works("cluster-require-full-coverage", Kind::Bool, "yes");
        /// Serve sharded pub/sub while the cluster is down.
        pub shard_channels_when_down: bool = works("cluster-allow-pubsubshard-when-down", Kind::Bool, "yes");
        /// Milliseconds of silence before a node is marked as failed. Failover does not wait for this.
        pub node_timeout: u64 = works("cluster-node-timeout", COUNT, "15000");
    }
}

impl ClusterSettings {
    pub(crate) fn is_sharded(&self) -> bool {
        self.enabled && !self.is_single
    }
}

impl Settings {
    /// The port from which the default cluster port follows.
    fn base_port(&self) -> u16 {
        if self.tls.cluster && self.tls.port != 0 { self.tls.port } else { self.port }
    }

    pub(crate) fn derive_cluster(&mut self) {
        if self.cluster.port == 0 {
            self.cluster.port = self.base_port().checked_add(CLUSTER_PORT_OFFSET).unwrap_or(0);
        }
        if self.cluster.is_sharded() {
            self.databases = self.cluster.databases;
        }
        self.slot_stats &= self.cluster.enabled;
    }

    pub(crate) fn check_cluster(&self) -> Result<(), ConfigError> {
        let cluster = &self.cluster;
        if cluster.is_single && !cluster.enabled {
            return option!("cluster-layout").conflict("'single' requires cluster-enabled yes");
        }
        if let Err(reason) = self.acl.databases.check_databases(self.databases) {
            return option!("user-database").conflict(reason);
        }
        let clients = self.base_port();
        if cluster.enabled && clients == 0 {
            return option!("port").conflict("a cluster node needs a fixed port");
        }
        if cluster.enabled && cluster.port == 0 {
            return option!("port").conflict(format!(
                "the default cluster port, {clients} + {CLUSTER_PORT_OFFSET}, exceeds 65535; set cluster-port"
            ));
        }
        if !cluster.enabled && !cluster.join.is_empty() {
            return option!("join").conflict("requires cluster-enabled yes");
        }
        if let Some(wrong) = cluster.join.iter().find(|member| !is_seed(member)) {
            let reason = format!("'{wrong}' is not an address; use host:port or host:port@cluster-port");
            return option!("join").conflict(reason);
        }
        Ok(())
    }
}

fn seeds(text: &str) -> Vec<String> {
    text.split([' ', ',']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Whether it is `host:port`, or `host:port@cluster-port`.
fn is_seed(text: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port != 0);
    let (text, cluster_port) = text.split_once('@').map_or((text, None), |(text, port)| (text, Some(port)));
    cluster_port.is_none_or(is_port)
        && text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && is_port(port))
}

fn endpoint_type(word: &str) -> EndpointType {
    match word {
        "hostname" => EndpointType::Hostname,
        "unknown-endpoint" => EndpointType::Unknown,
        _ => EndpointType::Ip,
    }
}
