//! The state that commands work on: [`Node`], shared by all threads, and each connection's [`session`].
//!
//! `Node` only holds the parts together. The layers below this one cannot see it and receive the parts they use.

pub(crate) mod blocked;
pub(crate) mod deferral;
pub(crate) mod failover;
pub(crate) mod freshness;
pub(crate) mod keys;
pub(crate) mod libraries;
pub(crate) mod proxy;
pub(crate) mod queue;
pub(crate) mod redirect;
pub(crate) mod role;
pub(crate) mod search;
pub(crate) mod session;
pub(crate) mod shared;
pub(crate) mod shutdown;
pub(crate) mod split;
pub(crate) mod stamped;
pub(crate) mod stepper;

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use nuthatch_config::Compatibility;
use nuthatch_config::Config;
use nuthatch_engine::RdbVersion;
use nuthatch_engine::libraries::Libraries;
use nuthatch_engine::{Engine, First};
use nuthatch_lua::Scripts;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use nuthatch_storage::Position;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::watch;

use self::libraries::LibraryStore;
use self::role::{Primary, Role};
use self::shutdown::Ending;
use crate::clients::monitors::Monitors;
use crate::clients::pause::Pause;
use crate::clients::pubsub::Pubsub;
use crate::clients::users::Users;
use crate::clients::{Client, Clients, ListenerKind};
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::shared::Inspect;
use crate::effects::Effects;
use crate::storage::persistence::Persistence;
use crate::storage::snapshot::{Contents, Snapshots};
use crate::sys::activity::Activity;
use crate::sys::clock::{self, random_id};
use crate::sys::freeing::Freeing;
use crate::sys::memory::Peak;
use crate::telemetry::Telemetry;
use crate::telemetry::acl_log::AclLog;
use crate::transport::listening::Listening;
use crate::transport::tls::Tls;

/// What all threads of a node share.
pub(crate) struct Node {
    pub(crate) config: Config,
    pub(crate) engine: Arc<Engine>,
    /// Frees large values that are gone.
    pub(crate) freeing: Freeing,
    pub(crate) activity: Activity,
    pub(crate) clients: Clients,
    pub(crate) users: Arc<Users>,
    pub(crate) acl_log: AclLog,
    /// Who is shown every command.
    pub(crate) monitors: Monitors,
    /// Who is subscribed to what.
    pub(crate) pubsub: Arc<Pubsub>,
    /// The subscribers of the Sentinel port and of its TLS variant, whose events name different ports.
    pub(crate) sentinel_events: [Pubsub; 2],
    pub(crate) telemetry: Telemetry,
    /// Makes the node's reports, once it serves.
    pub(crate) inspector: OnceLock<Weak<dyn Inspect>>,
    /// The control plane; nothing in standalone mode.
    pub(crate) cluster: Option<MetadataHandle>,
    /// When it started.
    pub(crate) started: Timestamp,
    /// This run, for INFO.
    pub(crate) run_id: String,
    /// Whether keys are removed when their time comes (DEBUG SET-ACTIVE-EXPIRE).
    pub(crate) active_expire: AtomicBool,
    /// The replicas that follow.
    pub(crate) effects: Arc<Effects>,
    /// Whom it was told to follow.
    pub(crate) role: Role,
    pub(crate) failover: failover::Failover,
    /// The file of the data.
    pub(crate) persistence: Persistence,
    pub(crate) snapshots: Snapshots,
    /// Which commands are held back (CLIENT PAUSE).
    pub(crate) pause: Arc<Pause>,
    /// The most memory that was used.
    pub(crate) peak: Peak,
    /// How much was used before there was any data, in bytes.
    pub(crate) startup_memory: u64,
    /// The scripts that are known.
    pub(crate) scripts: Scripts,
    pub(crate) shared: shared::SharedConfig,
    /// Those of `FT.AGGREGATE`.
    pub(crate) cursors: search::OpenCursors,
    /// Notified about once a second while a search index is `TEMPORARY`.
    pub(crate) temporary_indexes: Notify,
    /// The code of the function libraries.
    pub(crate) libraries: Mutex<LibraryStore>,
    /// The address of [`LibraryStore::records`].
    pub(crate) library_records: std::sync::atomic::AtomicUsize,
    /// Where clients find it.
    pub(crate) listening: Listening,
    pub(crate) tls: Arc<Tls>,
    /// Whether it was told to end.
    pub(crate) ending: Ending,
    pub(crate) forwarding: proxy::Forwarding,
    /// Since when the proxy port closes its connections.
    pub(crate) draining_since: OnceLock<Instant>,
    stopping: watch::Sender<bool>,
}

/// The parts that are ready before any port is served.
#[cfg_attr(test, derive(Default))]
pub(crate) struct Security {
    pub(crate) tls: Arc<Tls>,
    pub(crate) users: Arc<Users>,
}

impl Node {
    pub(crate) fn new(
        config: Config,
        engine: Arc<Engine>,
        pubsub: Arc<Pubsub>,
        effects: Arc<Effects>,
        cluster: Option<MetadataHandle>,
        Security { tls, users }: Security,
        startup_memory: u64,
    ) -> io::Result<Self> {
        let role = Role::new(random_id()?, cluster.is_some());
        if let Some((host, port)) = config.settings().replication.primary.clone() {
            role.follow(Primary { host, port });
        }
        let clients = Clients::default();
        clients.configure(&config.settings());
        effects.tracking.set_max_keys(config.settings().tracking_max_keys);
        engine.observe(effects.tracking.clone());
        if cluster.is_some() {
            engine.ignore_stored_definitions();
        }
        pubsub.set_classes(config.settings().notice_classes);
        // What replicates holds commands back as well.
        let pause = cluster.as_ref().map(|cluster| Arc::clone(&cluster.replication().pause));
        let pause = pause.unwrap_or_default();
        let stopping = watch::Sender::new(false);
        let snapshots = Snapshots::new(Arc::clone(&engine), stopping.subscribe());
        Ok(Self {
            freeing: Freeing::start(Arc::clone(&engine), &config)?,
            activity: Activity::default(),
            config,
            engine,
            clients,
            users,
            acl_log: AclLog::default(),
            monitors: Monitors::default(),
            pubsub,
            sentinel_events: Default::default(),
            telemetry: Telemetry::default(),
            inspector: OnceLock::new(),
            cluster,
            started: clock::now(),
            run_id: random_id()?,
            active_expire: AtomicBool::new(true),
            effects,
            role,
            failover: failover::Failover::default(),
            persistence: Persistence::new(),
            snapshots,
            pause,
            peak: Peak::default(),
            startup_memory,
            scripts: Scripts::default(),
            shared: shared::SharedConfig::default(),
            cursors: search::OpenCursors::default(),
            temporary_indexes: Notify::new(),
            libraries: Mutex::default(),
            library_records: 0.into(),
            listening: Listening::default(),
            tls,
            ending: Ending::default(),
            forwarding: proxy::Forwarding::default(),
            draining_since: OnceLock::new(),
            stopping,
        })
    }

    /// Whether the node is one of a cluster.
    pub(crate) fn in_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// Whether the keys of a request must share a slot. It changes only under the global lock.
    #[inline]
    pub(crate) fn is_sharded(&self) -> bool {
        self.engine.in_cluster()
    }

    /// Whether the node is one of a cluster with `cluster-layout single`.
    #[inline]
    pub(crate) fn is_single(&self) -> bool {
        self.in_cluster() && !self.is_sharded()
    }

    /// Whether the client takes this cluster node for a standalone primary or replica, and so follows no `MOVED`.
    #[inline]
    pub(crate) fn is_plain(&self, client: &Client) -> bool {
        self.is_single() && client.is_plain()
    }

    /// Whether INFO, HELLO and CLUSTER show the client a standalone server.
    pub(crate) fn looks_standalone_to(&self, client: &Client) -> bool {
        !self.in_cluster() || client.listener == ListenerKind::Proxy || self.is_plain(client)
    }

    /// Whether a plain client sees a replica. Witnesses and nodes without a role must not look like primaries.
    pub(crate) fn looks_like_replica_to(&self, client: &Client) -> bool {
        self.is_plain(client)
            && self.cluster.as_ref().is_some_and(|cluster| !cluster.view().serves_single_shard())
    }

    /// Whether keys are served at all: a cluster may be down for want of a slot.
    pub(crate) fn serves_keys(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.view().standing.serves())
    }

    /// The channels that a client can subscribe to.
    pub(crate) fn pubsub_of(&self, client: &Client) -> &Pubsub {
        if client.is_sentinel() {
            &self.sentinel_events[usize::from(client.addr.is_tls())]
        } else {
            &self.pubsub
        }
    }

    /// The function libraries as of now.
    pub(crate) fn libraries(&self) -> Libraries {
        match &self.cluster {
            Some(cluster) => libraries::of_topology(&cluster.topology()),
            None => self.libraries.lock().libraries.clone(),
        }
    }

    /// What belongs in a snapshot taken now.
    pub(crate) fn snapshot_contents(&self, position: Option<Position>) -> Contents {
        // Redis 7.0 cannot read the form of streams that keeps the consumers' `inactive` times.
        let keeps_all = position.is_some() && self.config.settings().compatibility != Compatibility::Redis70;
        let version = if keeps_all { RdbVersion::Current } else { RdbVersion::Oldest };
        let Some(view) = self.cluster.as_ref().map(MetadataHandle::view) else {
            return Contents {
                position,
                version,
                clock: self.effects.clock.reading(),
                stream: self.effects.stream_position(),
                libraries: self.libraries(),
                indexes: self.engine.definitions().encode(),
                ..Contents::default()
            };
        };
        let hidden = Slot::all().map(|slot| !view.shows(slot)).collect();
        let served = Slot::all().filter(|&slot| view.served.has(slot) && self.engine.serves(slot));
        Contents {
            version,
            checkpoints: position.as_ref().and_then(|_| self.effects.log.save_checkpoints()),
            position,
            clock: self.effects.clock.reading(),
            hidden,
            served: Some(served.collect()),
            libraries: self.libraries(),
            indexes: search::of_topology(&view.topology).encode(),
            ..Contents::default()
        }
    }

    /// Whether a standby's copy of one of this shard's slots is unfinished.
    pub(crate) fn has_incomplete_slots(&self) -> bool {
        let view = self.cluster.as_ref().filter(|_| self.engine.is_frozen()).map(MetadataHandle::view);
        view.is_some_and(|view| self.effects.has_incomplete(Slot::all().filter(|slot| view.shows(*slot))))
    }

    /// Has copies of keys carry their eviction history if the policy uses it.
    pub(crate) fn update_history_time(&self) {
        let has_history = |first| {
            matches!(
                first,
                First::LeastRecent | First::LeastFrequent | First::Unpromising | First::LeastDense
            )
        };
        let is_wanted = self.config.settings().memory.evictions().any(|eviction| has_history(eviction.first));
        self.engine.set_history_time(is_wanted.then(|| self.time()));
    }

    /// How many changes the data has seen, from clients and from other nodes.
    pub(crate) fn changes(&self) -> u64 {
        self.telemetry.changes() + self.effects.log.received()
    }

    /// The time by which keys expire now.
    pub(crate) fn time(&self) -> Timestamp {
        self.effects.clock.now()
    }

    /// How many replicas, of Redis and of the shard, were heard of in so many seconds.
    pub(crate) fn replicas_heard_within(&self, seconds: u64, now: Timestamp) -> u32 {
        let copies = self.cluster.as_ref().map_or(0, |cluster| {
            // During a handover the in-sync set counts: the next primary serves only once all of it has its log.
            cluster.replication().heard_within(seconds).unwrap_or_else(|| {
                let view = cluster.view();
                view.topology.shard_of(view.me).map_or(0, |shard| shard.isr.len().saturating_sub(1) as u32)
            })
        });
        self.effects.feed.heard_within(seconds, now).saturating_add(copies)
    }

    /// Has the node end, without anything that is to be done before (`ending`). Scripts go on until a node of a cluster has
    /// handed over.
    pub(crate) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Waits until somebody has it do so.
    pub(crate) async fn stopped(&self) {
        // An error would mean that the node is gone, and the caller holds it.
        let _ = self.stopping.subscribe().wait_for(|stop| *stop).await;
    }

    /// Whether somebody has.
    pub(crate) fn is_ending(&self) -> bool {
        *self.stopping.borrow()
    }
}

/// Repeats an attempt at the global lock until no script is in its way, without blocking a thread that may be the script's own.
pub(crate) async fn outwait_scripts<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    loop {
        match attempt() {
            Some(done) => return done,
            None => tokio::time::sleep(std::time::Duration::from_millis(1)).await,
        }
    }
}
