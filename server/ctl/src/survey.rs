//! A picture of a cluster: the topology as one node sees it, and what each node says of itself.
//!
//! A standalone server is a cluster of one node that owns all slots.

use nuthatch_client::{Client, Frame};
use nuthatch_proto::slot::SLOT_COUNT;
use serde::Serialize;

use crate::Error;
use crate::reply::{Fields, field, text};
use crate::session::Session;
use crate::slots::{self, Range};

#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) is_standalone: bool,
    /// CLUSTER INFO of the node that was asked.
    pub(crate) info: Fields,
    /// In the order of their first slots, those without slots last.
    pub(crate) shards: Vec<Shard>,
    /// Newest first.
    pub(crate) migrations: Vec<Migration>,
}

#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) slots: Vec<Range>,
    pub(crate) primary: Node,
    pub(crate) replicas: Vec<Node>,
}

#[derive(Debug, Default)]
pub(crate) struct Node {
    pub(crate) id: String,
    /// Where this tool reaches it.
    pub(crate) address: String,
    pub(crate) ip: String,
    /// As announced, or empty.
    pub(crate) hostname: String,
    pub(crate) zone: Option<String>,
    /// As in CLUSTER SHARDS: `online` (in sync), `loading` or `fail`.
    pub(crate) health: String,
    pub(crate) offset: u64,
    /// Why [`Cluster::inspect`] got no INFO from it.
    pub(crate) error: Option<String>,
    pub(crate) info: Fields,
    /// Empty if the user may not run CONFIG GET.
    pub(crate) config: Fields,
    /// Whether anybody can use it without a password; `None` if the user may not ask.
    pub(crate) is_open: Option<bool>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Migration {
    /// The ID of the source's primary.
    pub(crate) from: String,
    /// The ID of the target's primary.
    pub(crate) to: String,
    pub(crate) slots: Vec<Range>,
    pub(crate) state: String,
    pub(crate) message: String,
}

/// The options that status and doctor read. Not `*`, which would fetch passwords.
const OPTIONS: &str = "witness bind protected-mode appendonly save enable-debug-command replica-priority \
                       cluster-replica-no-failover cluster-min-insync cluster-writes-when-cut-off \
                       appendfsync cluster-durability cluster-restart-empty database-maxmemory \
                       database-reserved-memory database-maxmemory-policy preset cluster-migration-evicts";

impl Migration {
    pub(crate) fn is_running(&self) -> bool {
        !["success", "failed", "cancelled"].contains(&self.state.as_str())
    }

    fn parse(map: &Frame) -> Option<Self> {
        let owned = |name| text(map, name).map(str::to_owned);
        Some(Self {
            from: owned("source_node")?,
            to: owned("target_node")?,
            slots: slots::parse(text(map, "slot_ranges")?)?,
            state: owned("state")?,
            message: owned("message")?,
        })
    }
}

impl Node {
    /// Whether it is in sync and answers.
    pub(crate) fn is_online(&self) -> bool {
        self.health == "online" && self.error.is_none()
    }

    /// Whether `name` is its address, its host name or the first label of that, or the start of its ID.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        let is_host = |host: &str| {
            !host.is_empty() && (host == self.hostname || self.hostname.split('.').next() == Some(host))
        };
        let ports = name.rsplit_once(':').zip(self.address.rsplit_once(':'));
        let by_port = ports.is_some_and(|((host, port), (_, own))| {
            port == own && (host.trim_matches(['[', ']']) == self.ip || is_host(host))
        });
        by_port || self.address == name || is_host(name) || (name.len() >= 4 && self.id.starts_with(name))
    }

    /// The lower of `maxmemory` and `memory-limit`, if it has either. Unlike [`Self::data_limit`], it is the same on
    /// nodes with the same options.
    pub(crate) fn memory_limit(&self) -> Option<u64> {
        let limits = ["maxmemory", "memory_limit"].into_iter().filter_map(|name| self.info.number(name));
        limits.filter(|&limit| limit > 0).min()
    }

    /// What the data may take now. Redis and releases before 0.1.4 have only `maxmemory`.
    pub(crate) fn data_limit(&self) -> Option<u64> {
        self.memory_limit().map(|configured| self.info.number("mem_data_limit").unwrap_or(configured))
    }

    /// What counts towards [`Self::data_limit`].
    pub(crate) fn data_bytes(&self) -> Option<u64> {
        self.info.number("mem_data").or_else(|| self.info.number("used_memory"))
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.info.is("node_draining", "1")
    }

    /// Its `proxy`, `sentinel` or `memcached` port, without and with TLS.
    pub(crate) fn ports(&self, kind: &str) -> [Option<u16>; 2] {
        ["", "tls_"].map(|tls| self.info.number(&format!("{tls}{kind}_port")))
    }

    pub(crate) fn has_port(&self, kind: &str) -> bool {
        self.ports(kind) != [None; 2]
    }

    pub(crate) fn is_witness(&self) -> bool {
        self.config.is("witness", "yes")
    }

    /// Whether the cluster may promote it without an operator.
    pub(crate) fn may_be_elected(&self) -> bool {
        !self.config.is("cluster-replica-no-failover", "yes") && !self.config.is("replica-priority", "0")
    }

    fn parse(map: &Frame, session: &Session) -> Option<Self> {
        let ports = if session.is_tls { ["tls-port", "port"] } else { ["port", "tls-port"] };
        let port = ports.into_iter().find_map(|name| field(map, name))?.as_integer()?;
        let ip = text(map, "ip")?;
        let host = match text(map, "endpoint").unwrap_or_default() {
            // `unknown-endpoint`: all nodes are behind the host that the user named.
            "" => session.seed.rsplit_once(':')?.0.trim_matches(['[', ']']),
            "?" => ip,
            endpoint => endpoint,
        };
        Some(Self {
            id: text(map, "id")?.to_owned(),
            address: if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") },
            ip: ip.to_owned(),
            hostname: text(map, "hostname").unwrap_or_default().to_owned(),
            zone: text(map, "availability-zone").map(str::to_owned),
            health: text(map, "health")?.to_owned(),
            offset: field(map, "replication-offset")?.as_integer()?.try_into().ok()?,
            ..Self::default()
        })
    }

    fn note(&mut self, [info, config, user]: [Result<Frame, nuthatch_client::Error>; 3]) {
        match info {
            Ok(info) => self.info.add(&info),
            Err(error) => self.error = Some(error.kind().to_string()),
        }
        // The topology's offsets can be seconds old.
        self.offset = self.info.number("master_repl_offset").unwrap_or(self.offset);
        config.iter().for_each(|config| self.config.add(config));
        self.is_open = user.ok().and_then(|user| {
            let flags = field(&user, "flags")?.as_elements()?;
            Some(
                ["on", "nopass"].iter().all(|wanted| flags.iter().any(|flag| flag.as_text() == Some(wanted))),
            )
        });
    }
}

async fn ask(client: Client, address: String) -> [Result<Frame, nuthatch_client::Error>; 3] {
    let config: Vec<_> = ["CONFIG", "GET"].into_iter().chain(OPTIONS.split_whitespace()).collect();
    let replies = tokio::join!(
        client.command_at(&address, &["INFO"]),
        client.command_at(&address, &config),
        client.command_at(&address, &["ACL", "GETUSER", "default"]),
    );
    replies.into()
}

impl Shard {
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        std::iter::once(&self.primary).chain(&self.replicas)
    }

    fn parse(map: &Frame, session: &Session) -> Option<Self> {
        let range = |pair: &[Frame]| Range::try_from([pair[0].as_integer()?, pair[1].as_integer()?]).ok();
        let slots = field(map, "slots")?.as_elements()?.chunks_exact(2).map(range).collect::<Option<_>>()?;
        let members = field(map, "nodes")?.as_elements()?;
        let mut replicas: Vec<_> =
            members.iter().map(|map| Node::parse(map, session)).collect::<Option<_>>()?;
        let primary = replicas.remove(members.iter().position(|map| text(map, "role") == Some("master"))?);
        replicas.sort_by(|a, b| a.address.cmp(&b.address));
        Some(Self { slots, primary, replicas })
    }
}

impl Cluster {
    /// The topology and the migrations. An error for a standalone server.
    pub(crate) async fn fetch(session: &Session) -> Result<Self, Error> {
        async fn list<T>(
            session: &Session,
            name: &'static str,
            parse: impl Fn(&Frame) -> Option<T>,
        ) -> Result<Vec<T>, Error> {
            let reply = session.read(&name.split(' ').collect::<Vec<_>>()).await?;
            reply.as_elements().and_then(|items| items.iter().map(parse).collect()).ok_or(Error::Reply(name))
        }
        // Migrations first: one that commits in between then counts as running, not as lost.
        let migrations = list(session, "CLUSTER GETSLOTMIGRATIONS", Migration::parse).await?;
        let mut shards = list(session, "CLUSTER SHARDS", |map| Shard::parse(map, session)).await?;
        shards.sort_by_cached_key(|shard| {
            (
                shard.slots.first().map_or(SLOT_COUNT, |range| *range.slots().start()),
                shard.primary.address.clone(),
            )
        });
        let mut cluster = Self { shards, migrations, ..Self::default() };
        cluster.info.add(&session.read(&["CLUSTER", "INFO"]).await?);
        session.learn(cluster.nodes().filter(|node| node.is_online()).map(|node| &node.address));
        Ok(cluster)
    }

    /// Like [`fetch`](Self::fetch), and asks all nodes at once about themselves. Works for a standalone server too.
    pub(crate) async fn inspect(session: &Session) -> Result<Self, Error> {
        let mut seed = Fields::default();
        seed.add(&session.read(&["INFO"]).await?);
        // A proxy port looks like a standalone server, but only cluster nodes count its clients.
        let hides_cluster = seed.is("cluster_enabled", "0") && seed.get("proxy_port_clients").is_some();
        if hides_cluster || seed.is("redis_mode", "sentinel") {
            return Err(Error::Refused(format!(
                "{} hides its cluster; use a data port, not a proxy or Sentinel port, and a user who may run CLIENT CAPA",
                session.seed
            )));
        }
        seed.get("nuthatch_version").ok_or(Error::Reply("INFO"))?;
        let mut cluster = if seed.is("cluster_enabled", "1") {
            Self::fetch(session).await?
        } else {
            let zone = seed.get("availability_zone").filter(|zone| !zone.is_empty()).map(str::to_owned);
            let health = if seed.is("loading", "1") { "loading" } else { "online" }.to_owned();
            let primary = Node { address: session.seed.clone(), zone, health, ..Node::default() };
            let shard = Shard { slots: slots::collapse(0..SLOT_COUNT), primary, replicas: Vec::new() };
            Self { is_standalone: true, shards: vec![shard], ..Self::default() }
        };
        let asked: Vec<_> = cluster
            .nodes()
            .map(|node| tokio::spawn(ask(session.reads.clone(), node.address.clone())))
            .collect();
        let nodes = cluster
            .shards
            .iter_mut()
            .flat_map(|shard| [&mut shard.primary].into_iter().chain(&mut shard.replicas));
        for (node, replies) in nodes.zip(asked) {
            node.note(replies.await.map_err(std::io::Error::from)?);
        }
        Ok(cluster)
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        self.shards.iter().flat_map(Shard::nodes)
    }

    /// Whether the layout is `single`. Known after [`inspect`](Self::inspect).
    pub(crate) fn is_single(&self) -> bool {
        self.nodes().any(|node| node.info.is("cluster_layout", "single"))
    }

    /// How many databases it has. Known after [`inspect`](Self::inspect).
    pub(crate) fn databases(&self) -> Option<usize> {
        self.nodes().find_map(|node| node.info.number("cluster_databases"))
    }

    /// Its role in a standby pair. Known after [`inspect`](Self::inspect).
    pub(crate) fn standby_role(&self) -> Option<&str> {
        self.nodes().find_map(|node| node.info.get("standby_role")).filter(|role| *role != "none")
    }

    /// A standby's lag in seconds, if all its primaries have reported theirs.
    pub(crate) fn standby_lag(&self) -> Option<f64> {
        let lags = self.owners().map(|shard| shard.primary.info.number::<f64>("standby_lag_seconds"));
        lags.reduce(|one, other| Some(one?.max(other?)))?
    }

    /// The shards that own slots.
    pub(crate) fn owners(&self) -> impl Iterator<Item = &Shard> + Clone {
        self.shards.iter().filter(|shard| !shard.slots.is_empty())
    }

    pub(crate) fn unassigned_slots(&self) -> usize {
        usize::from(SLOT_COUNT)
            .saturating_sub(self.shards.iter().map(|shard| slots::count(&shard.slots)).sum())
    }

    /// The address of the node with that ID, or the ID if it has left.
    pub(crate) fn address_of<'a>(&'a self, id: &'a str) -> &'a str {
        self.nodes().find(|node| node.id == id).map_or(id, |node| &node.address)
    }

    /// The one node that `name` stands for.
    pub(crate) fn find(&self, name: &str) -> Result<(&Shard, &Node), Error> {
        let members = self.shards.iter().flat_map(|shard| shard.nodes().map(move |node| (shard, node)));
        match members.filter(|(_, node)| node.has_name(name)).collect::<Vec<_>>()[..] {
            [one] => Ok(one),
            [] => Err(Error::Refused(format!(
                "no node has the address or ID '{name}'; `nuthatch status` lists them"
            ))),
            ref several => {
                let ids: Vec<_> = several.iter().map(|(_, node)| node.id.as_str()).collect();
                Err(Error::Refused(format!("'{name}' matches several nodes; use one of {}", ids.join(", "))))
            }
        }
    }

    /// The node that the user named, or else the one that the session connected to.
    pub(crate) async fn select(
        &self,
        session: &Session,
        name: Option<&str>,
    ) -> Result<(&Shard, &Node), Error> {
        if let Some(name) = name {
            return self.find(name);
        }
        self.find(&session.seed_id().await?)
    }
}

/// A healthy cluster with a word per shard and a letter per node's zone. Node `n` of shard `s` is `10.0.s.n:7000`.
#[cfg(test)]
pub(crate) fn example(layout: &str) -> Cluster {
    let size = SLOT_COUNT / layout.split(' ').count() as u16;
    let shard = |(zones, s): (&str, u16)| {
        let node = |(n, zone): (usize, char)| Node {
            id: format!("abcd{s}{n}"),
            address: format!("10.0.{s}.{n}:7000"),
            ip: format!("10.0.{s}.{n}"),
            zone: (zone != '-').then(|| zone.to_string()),
            health: "online".to_owned(),
            is_open: Some(false),
            ..Node::default()
        };
        let mut replicas: Vec<_> = zones.chars().enumerate().map(node).collect();
        Shard { slots: slots::collapse(s * size..(s + 1) * size), primary: replicas.remove(0), replicas }
    };
    let mut cluster =
        Cluster { shards: layout.split(' ').zip(0..).map(shard).collect(), ..Cluster::default() };
    cluster
        .info
        .add(&Frame::bulk("cluster_state:ok\ncluster_metadata_leader:abcd00\ncluster_metadata_voters:3"));
    cluster
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_must_match_exactly_one_node() {
        let cluster = example("ab a");
        let find = |name| cluster.find(name).map(|(_, node)| &node.id[..]).map_err(|error| error.to_string());
        assert_eq!([find("10.0.0.1:7000"), find("abcd1")], [Ok("abcd01"), Ok("abcd10")]);
        assert!(find("abcd0").unwrap_err().contains("abcd00, abcd01"));
        for name in ["", "a", "10.0.0.1:7001"] {
            assert!(find(name).unwrap_err().starts_with("no node"), "{name}");
        }
    }
}
