//! The control plane of a node: what keeps its topology, and how it talks with the other nodes about it.
//!
//! [`start`] opens the metadata file, founds a group of one if it is new, and starts two threads' worth of work: the
//! metadata thread (`metadata`), which alone owns the machine and the disk, and a small runtime for the calls to other
//! nodes and theirs to this one (data is left to the thread that replicates): `propose`, `join`, [`register`], [`follow`], [`presence`], [`health`], [`seeds`]. The rest of the node sees
//! [`MetadataHandle`]: the newest [`View`] to read, and changes to ask for.
//!
//! In standalone mode none of this runs.

mod admission;
mod barrier;
mod departure;
mod forward;
mod full_stop;
mod handle;
mod inspect;
mod migrate;
mod reconcile;
mod recover;
mod replicate;
mod service;
pub(crate) mod settings;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use futures_util::FutureExt;
use nuthatch_cluster::metadata::Machine;
use nuthatch_cluster::routing::{Served, Standing};
use nuthatch_cluster::topology::{ClusterVersion, ProcessId, Topology};
use nuthatch_engine::Engine;
use nuthatch_proto::ids::NodeId;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

pub(crate) use self::handle::MetadataHandle;
use self::service::ClusterPort;
use super::metadata::announce::{Announce, Announced, InvalidAnnounce, LOOPBACK};
use super::metadata::driver::{self, Driver, Fatal};
use super::metadata::migration::{planner, progress};
use super::metadata::propose::Proposer;
use super::metadata::raft::EVENTS_MAX;
use super::metadata::raft_log::{NodeIdentity, RaftLog, RaftLogError, Stored};
use super::metadata::{
    Event, MemberOptions, Members, Rules, Shared, View, Views, broadcast, cache_recovery, duplicates, floor,
    follow, gates, health, identity, import_marks, layout, majority, placement, presence, proxy_only,
    reattach, register, rollback, seeds, upgrade,
};
use super::replication;
use super::replication::exchange::Exchange;
use super::shard::Replication;
use crate::clients::pubsub::Pubsub;
use crate::clients::users::Users;
use crate::effects::Effects;
use crate::sys::clock;
use crate::sys::memory::Exempt;
use crate::transport::credentials::AuthOptions;
use crate::transport::outbox::Outbox;
use crate::transport::peers::{PeerAddress, Peers};
use crate::transport::secret::{InvalidSecret, Secret};
use crate::transport::tls::Tls;

/// The cluster port is so far above the port for clients, unless configured.
pub(crate) const CLUSTER_PORT_OFFSET: u16 = 10_000;

/// What the control plane needs to start.
pub(crate) struct ControlOptions {
    /// Where the metadata file is kept. Must exist.
    pub directory: PathBuf,
    /// The bound sockets of the cluster port: as the port for clients is bound.
    pub sockets: Vec<TcpListener>,
    /// Where others are told to reach the node.
    pub announce: Announce,
    /// The address that connections to peers come from; none: the system chooses.
    pub source: Option<IpAddr>,
    /// What every peer must show.
    pub secret: Secret,
    /// The other credentials.
    pub(crate) auth: AuthOptions,
    pub(crate) tls: Arc<Tls>,
    /// Addresses of clients' ports, `host:port`, of nodes to look for a cluster at.
    pub join: Vec<String>,
    /// What may change later.
    pub rules: Rules,
    /// What the node tells the others about itself.
    pub(crate) member: MemberOptions,
    /// The data, whose gates follow the topology.
    pub engine: Arc<Engine>,
    /// The subscribers, who hear what is published at other nodes.
    pub(crate) pubsub: Arc<Pubsub>,
    /// The users, which follow the topology.
    pub(crate) users: Arc<Users>,
    /// Where effects go; it hears of keys that go with their slot too.
    pub(crate) effects: Arc<Effects>,
}

/// Why the control plane cannot start. One line that names what is wrong.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ControlError {
    /// The metadata file.
    #[error(transparent)]
    Log(#[from] RaftLogError),
    /// What the file holds.
    #[error("cannot use this node's cluster metadata: {0}")]
    Start(Fatal),
    /// A member runs a release from which no rolling upgrade starts.
    #[error("{0}. No file was changed")]
    OlderPeer(#[from] floor::OlderPeer),
    /// A seed's address.
    #[error("join: '{0}' is not an address; use host:port with the client port")]
    Seed(String),
    /// What others are to be told.
    #[error(transparent)]
    Announce(#[from] InvalidAnnounce),
    /// The secret.
    #[error(transparent)]
    Secret(#[from] InvalidSecret),
    /// Threads, sockets, randomness.
    #[error("the control plane cannot start: {0}")]
    System(#[from] io::Error),
}

/// The running control plane. Dropping it does not stop it; [`Control::stop`] does.
pub(crate) struct Control {
    handle: MetadataHandle,
    thread: JoinHandle<()>,
    copies: JoinHandle<()>,
    runtime: Runtime,
    /// The topology that was on disk at startup.
    pub(crate) stored: Arc<Topology>,
}

/// Starts the control plane. When this returns, a node that is a member of a group already has its old topology, and a
/// blank one is a group of its own.
///
/// # Errors
/// If the metadata file cannot be used or the system refuses.
pub(crate) fn start(options: ControlOptions) -> Result<Control, ControlError> {
    let seeds = options.join.iter().map(|seed| seed_address(seed));
    let seeds: Vec<_> = seeds.collect::<Result<_, _>>()?;
    options.announce.check()?;
    let announce = Announced::new(options.announce, bound_host(&options.sockets));
    let process = identity::process_id()?;
    let is_proxy_only = options.member.is_proxy_only;
    let runtime =
        Builder::new_multi_thread().worker_threads(1).thread_name("nuthatch-rpc").enable_all().build()?;
    let peers = Arc::new(Peers::new(Arc::clone(&options.tls), options.source));
    peers.credentials.set_options(AuthOptions { secret: options.secret, ..options.auth });
    if !is_proxy_only && let Some((me, topology)) = read_old_topology(&options.directory) {
        peers.credentials.set_membership(&topology, false);
        runtime.block_on(floor::check_members(&peers, &topology, me))?;
    }
    let log = if is_proxy_only { RaftLog::in_memory()? } else { RaftLog::open(&options.directory)? };
    let stored = load_or_found(&log, process, &announce, options.member.max_version)?;
    let identity = stored.identity;
    // A pending join freezes the group of one, which therefore never becomes a cluster.
    let pending_join = if is_proxy_only { Some(options.join.join(",")) } else { stored.pending_join.clone() };
    let (machine, followed) = driver::restore(&log, stored).map_err(ControlError::Start)?;
    let topology =
        driver::newest(&machine, followed.as_ref()).ok_or_else(|| log.damaged("the topology is missing"))?;

    peers.credentials.set_membership(&topology, is_proxy_only);
    let (sender, events) = tokio::sync::mpsc::channel(EVENTS_MAX);
    let (mut replication, replication_events) = Replication::new();
    replication.clock = Arc::clone(&options.effects.clock);
    let replication = Arc::new(replication);
    let full_coverage = options.rules.require_full_coverage;
    let stored = Arc::clone(&topology);
    let view = first_view(&machine, &identity, process, topology, full_coverage, Arc::clone(&replication));
    let views = Views::new(view, options.rules, options.member);
    let members = Arc::new(Members::new(views, sender, Arc::clone(&peers), announce));
    let layout = layout::NodeLayout::new(&options.engine, &options.effects);
    let proposer = Arc::new(Proposer::new(Arc::clone(&members), layout, clock::seed()?));
    let shared = Arc::new(Shared::new(proposer, runtime.handle().clone(), options.pubsub, options.users));
    let gates = gates::Gates::new(Arc::clone(&options.engine), Arc::clone(&options.effects), replication)?;
    let gates = Arc::new(Mutex::new(gates));
    let driver = Driver {
        shared: Arc::clone(&shared),
        log,
        identity,
        process,
        log_memory: Exempt::new(machine.log_memory()),
        machine,
        followed,
        pending_join: pending_join.clone(),
        outbox: Outbox::new(runtime.handle().clone(), peers, members),
        gates: Arc::clone(&gates),
        heartbeats: Default::default(),
        confirms_majority: false,
        waiting: HashMap::new(),
        reservation: None,
        lost_entries: false,
        reported_rollback: None,
    };
    if is_proxy_only {
        start_proxy_only(&shared, seeds);
    } else {
        converse(&shared, seeds, pending_join);
        runtime.spawn(register::register(Arc::clone(&shared), Arc::clone(&options.effects)));
    }
    let thread = std::thread::Builder::new().name("nuthatch-metadata".to_owned());
    let own_runtime = Builder::new_current_thread().enable_all().build()?;
    let thread = thread.spawn(move || driver.run(&own_runtime, events))?;
    let exchange = Arc::new(Exchange::new(Arc::clone(&shared.replication)));
    let handle = MetadataHandle { exchange: Some(Arc::clone(&exchange)), ..MetadataHandle::new(&shared) };
    let held =
        replication::driver::Held { engine: options.engine, effects: options.effects, gates, exchange };
    let port = ClusterPort { sockets: options.sockets, tls: options.tls }.open(&shared)?;
    let serve_port = port.serve(Arc::clone(&shared));
    let copies = replication::driver::start(Arc::clone(&shared), held, serve_port, replication_events)?;
    Ok(Control { handle, thread, copies, runtime, stored })
}

/// This node and its cluster, if its file is below the oldest version. The file stays as it is, for the release that wrote it.
fn read_old_topology(directory: &Path) -> Option<(NodeId, Arc<Topology>)> {
    let copy = RaftLog::copy_if_old(directory)?;
    let stored = copy.load().ok()??;
    let me = stored.identity.node;
    let (machine, followed) = driver::restore(&copy, stored).ok()?;
    Some((me, driver::newest(&machine, followed.as_ref())?))
}

fn load_or_found(
    log: &RaftLog,
    process: ProcessId,
    announce: &Announced,
    version: ClusterVersion,
) -> Result<Stored, ControlError> {
    if let Some(stored) = log.load()? {
        return Ok(stored);
    }
    let identity = NodeIdentity {
        node: identity::node_id()?,
        storage: identity::storage_id()?,
        shard: identity::shard_id()?,
    };
    log.found(version, &identity, process, identity::group_id()?, announce.address(|| LOOPBACK.to_owned()))?;
    Ok(log.load()?.ok_or_else(|| log.damaged("the file is empty after initialisation"))?)
}

fn first_view(
    machine: &Machine,
    identity: &NodeIdentity,
    process: ProcessId,
    topology: Arc<Topology>,
    require_full_coverage: bool,
    replication: Arc<Replication>,
) -> View {
    let standing = Standing::new(&topology, identity.node, process, require_full_coverage);
    View {
        me: identity.node,
        storage: identity.storage,
        process,
        served: Arc::new(Served::new(&topology, &standing)),
        standing,
        has_part: import_marks::has_part(&topology, identity.node),
        topology,
        trail: machine.trail().clone(),
        leader: machine.leader(),
        term: machine.status().term,
        leaderless_since: Some(clock::monotonic()),
        silent_leader: None,
        leads: false,
        part: machine.status().role,
        joining: false,
        replication,
    }
}

/// Starts the tasks that call other nodes.
fn converse(shared: &Arc<Shared>, seeds: Vec<PeerAddress>, pending_join: Option<String>) {
    let runtime = &shared.runtime;
    // Before anybody is answered: a node that seems to look for no cluster is joined, and two that are joined at a time stay
    // two clusters.
    shared.membership.set_will_join(!seeds.is_empty());
    if !seeds.is_empty() && shared.view().topology.assigned() == 0 {
        shared.membership.founding.begin();
    }
    layout::found_alone(shared, seeds.len());
    // Boxed, so that the runtime's task code is compiled once for all of them.
    runtime.spawn(duplicates::check_at_startup(Arc::clone(&shared.members)).boxed());
    runtime.spawn(register::announce(Arc::clone(shared)).boxed());
    runtime.spawn(register::be_witness(Arc::clone(&shared.proposer)).boxed());
    runtime.spawn(register::share_policy(Arc::clone(shared)).boxed());
    runtime.spawn(seeds::share_rebalancing(Arc::clone(shared)).boxed());
    runtime.spawn(follow::follow(Arc::clone(&shared.members), None).boxed());
    runtime.spawn(follow::follow_leader(Arc::clone(&shared.members)).boxed());
    runtime.spawn(rollback::compare_with_leaders(Arc::clone(&shared.members)).boxed());
    runtime.spawn(presence::look(Arc::clone(&shared.members)).boxed());
    runtime.spawn(majority::log_losses(Arc::clone(&shared.members)).boxed());
    runtime.spawn(floor::raise(Arc::clone(shared)).boxed());
    runtime.spawn(upgrade::raise_version(Arc::clone(shared)).boxed());
    runtime.spawn(placement::publish_profile(Arc::clone(&shared.proposer)).boxed());
    runtime.spawn(placement::spread_replicas(Arc::clone(shared)).boxed());
    runtime.spawn(health::declare(Arc::clone(shared)).boxed());
    runtime.spawn(broadcast::carry(Arc::clone(shared)).boxed());
    runtime.spawn(broadcast::ordering::release(Arc::clone(shared)).boxed());
    runtime.spawn(cache_recovery::run(Arc::clone(shared)).boxed());
    runtime.spawn(reattach::run(Arc::clone(shared)).boxed());
    runtime.spawn(progress::watch(Arc::clone(shared)).boxed());
    runtime.spawn(planner::plan(Arc::clone(shared)).boxed());
    runtime.spawn(MetadataHandle::new(shared).reconcile().boxed());
    runtime.spawn(super::metadata::key_rotation::rotate(Arc::clone(shared)).boxed());
    runtime.spawn(replication::failover::beat(Arc::clone(shared)).boxed());
    runtime.spawn(replication::lease::clear_former_timeouts(Arc::clone(shared)).boxed());
    if let Some(target) = pending_join.as_deref().and_then(PeerAddress::parse) {
        runtime.spawn(Arc::clone(&shared.membership).resume_join(target).boxed());
    }
    if !seeds.is_empty() {
        runtime.spawn(seeds::use_seeds(Arc::clone(shared), seeds).boxed());
    }
}

/// Starts the tasks of a proxy-only node, which probes nobody and never leads.
fn start_proxy_only(shared: &Arc<Shared>, seeds: Vec<PeerAddress>) {
    let runtime = &shared.runtime;
    shared.membership.set_will_join(true);
    runtime.spawn(proxy_only::stay_joined(Arc::clone(shared), seeds).boxed());
    runtime.spawn(proxy_only::follow_access(Arc::clone(shared)).boxed());
    // A single source could be the primary that has frozen, and would delay the news of its successor.
    for parity in [0, 1] {
        runtime.spawn(follow::follow(Arc::clone(&shared.members), Some(parity)).boxed());
    }
    runtime.spawn(broadcast::carry(Arc::clone(shared)).boxed());
    let handle = MetadataHandle::new(shared);
    let become_ready = async move {
        handle.shared.views.until(|view| view.is_proxy_node().then_some(())).await;
        // Members send messages only to the nodes that they know. Asking all proxy-only nodes too would be quadratic.
        handle.await_nodes(false).await;
        handle.shared.membership.set_will_join(false);
        handle.shared.views.wake_subscribers();
    };
    runtime.spawn(become_ready.boxed());
}

/// A seed is named by its port for clients; it is asked at the cluster port that usually goes with it, unless that is named too.
pub(crate) fn seed_address(seed: &str) -> Result<PeerAddress, ControlError> {
    let no_address = || ControlError::Seed(seed.to_owned());
    if let Some((address, port)) = seed.trim().split_once('@') {
        let (host, _) = address.rsplit_once(':').ok_or_else(no_address)?;
        return PeerAddress::parse(&format!("{host}:{port}")).ok_or_else(no_address);
    }
    let address = PeerAddress::parse(seed.trim()).ok_or_else(no_address)?;
    let port = address.port.checked_add(CLUSTER_PORT_OFFSET).ok_or_else(no_address)?;
    Ok(PeerAddress { port, ..address })
}

/// The address that a node must be reached at because it listens nowhere else.
fn bound_host(sockets: &[TcpListener]) -> Option<String> {
    let ips: Vec<IpAddr> = sockets.iter().filter_map(|socket| Some(socket.local_addr().ok()?.ip())).collect();
    if ips.iter().any(IpAddr::is_unspecified) {
        return None;
    }
    ips.iter().find(|ip| !ip.is_loopback()).or(ips.first()).map(IpAddr::to_string)
}

impl Control {
    /// The way to it.
    #[must_use]
    pub(crate) fn handle(&self) -> MetadataHandle {
        self.handle.clone()
    }

    /// Stops it and waits until the disk is closed.
    pub(crate) fn stop(self) {
        self.handle.shared.replication.stop();
        if self.copies.join().is_err() {
            tracing::error!("The replication thread panicked");
        }
        // If the queue is full, the thread ends with the process.
        if self.handle.shared.raft.tell(Event::Stop).is_ok() {
            let _ = self.thread.join();
        }
        self.runtime.shutdown_background();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nuthatch_cluster::replication::durability::Policy;
    use nuthatch_cluster::topology::{Role, SlotRange, TopologyChange};
    use nuthatch_engine::EngineOptions;
    use nuthatch_proto::ids::LogIndex;
    use tempfile::TempDir;

    use super::*;
    use crate::cluster::metadata::join::MeetError;
    use crate::cluster::metadata::propose::ProposeError;

    /// A node without clients in a directory that goes away with it.
    struct Member {
        control: Option<Control>,
        pubsub: Arc<Pubsub>,
        directory: TempDir,
        cluster_port: u16,
    }

    impl Member {
        fn start() -> Self {
            Self::with("", Vec::new())
        }

        /// So many that do not know each other.
        fn several<const COUNT: usize>() -> [Self; COUNT] {
            [(); COUNT].map(|()| Self::start())
        }

        fn with(secret: &str, join: Vec<String>) -> Self {
            let directory = TempDir::with_prefix("nuthatch-driver-");
            let directory = directory.expect("the temporary directory is writable");
            let mut member = Self { control: None, pubsub: Arc::default(), directory, cluster_port: 0 };
            member.run(secret, join);
            member
        }

        /// Starts it, on the port that it had before if it had one.
        fn run(&mut self, secret: &str, join: Vec<String>) {
            let socket = TcpListener::bind(("127.0.0.1", self.cluster_port)).expect("a free port");
            self.cluster_port = socket.local_addr().expect("bound").port();
            let options = ControlOptions {
                member: MemberOptions {
                    ports: Default::default(),
                    machine: None,
                    profile: Default::default(),
                    max_version: ClusterVersion::LATEST,
                    replicas: 0,
                    is_proxy_only: false,
                },
                directory: self.directory.path().to_owned(),
                sockets: vec![socket],
                announce: Announce {
                    host: None,
                    port: 7001,
                    bus_port: self.cluster_port,
                    hostname: String::new(),
                },
                source: None,
                auth: AuthOptions::default(),
                tls: Arc::default(),
                secret: Secret::new(secret).expect("a valid secret"),
                join,
                rules: Rules {
                    node_timeout: Duration::from_secs(15),
                    require_full_coverage: true,
                    witness: false,
                    auto_rebalance: Some(false),
                    backlog: 1 << 20,
                    replica_max_lag: 0,
                    migration_max_rate: None,
                    copy_max_rate: None,
                    migration_max_latency: None,
                    memory_limit: 0,
                    migration_evicts: false,
                    writes_when_cut_off: false,
                    restart_empty: false,
                    policy: Policy::default(),
                    is_durability_configured: false,
                },
                pubsub: Arc::clone(&self.pubsub),
                users: Arc::default(),
                effects: effects_without_files(),
                engine: Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 })),
            };
            self.control = Some(start(options).expect("a free directory and port"));
        }

        fn stop(&mut self) {
            if let Some(control) = self.control.take() {
                control.stop();
            }
        }

        fn handle(&self) -> MetadataHandle {
            self.control.as_ref().expect("it runs").handle()
        }

        async fn meet(&self, other: &Self) -> Result<(), MeetError> {
            self.handle().meet("127.0.0.1".to_owned(), other.cluster_port).await
        }

        async fn add_slots(&self, first: u16, last: u16) -> Result<LogIndex, ProposeError> {
            let ranges = vec![SlotRange::from_numbers(first, last).expect("slots")];
            let node = self.handle().view().me;
            self.handle().commit(vec![TopologyChange::AddSlots { node, ranges }]).await
        }

        /// Waits for a view that is so; the limit only ends a test that has failed.
        async fn until(&self, what: &str, is_so: impl FnMut(&Arc<View>) -> bool) -> Arc<View> {
            let mut views = self.handle().subscribe();
            let found = tokio::time::timeout(Duration::from_secs(60), views.wait_for(is_so)).await;
            let found = found.unwrap_or_else(|_| panic!("never came: {what}"));
            Arc::clone(&found.expect("the node runs"))
        }
    }

    impl Drop for Member {
        fn drop(&mut self) {
            self.stop();
        }
    }

    fn effects_without_files() -> Arc<Effects> {
        let effects = Effects::default();
        effects.disk.set_loaded(None);
        Arc::new(effects)
    }

    #[tokio::test]
    async fn a_blank_node_is_a_group_that_answers() {
        let node = Member::start();
        node.add_slots(0, 16383).await.expect("it leads itself");
        let view = node.handle().view();
        assert!(view.is_registered() && view.leads);
        assert_eq!(view.topology.assigned(), 16384);
        let refused = node.add_slots(3, 3).await.expect_err("it has it already");
        assert_eq!(refused.to_string(), "ERR Slot 3 is already busy");
    }

    #[tokio::test]
    async fn a_subscriber_never_gets_an_older_view_than_it_has_seen() {
        const CHANGES: u16 = 100;
        let node = Member::start();
        let handle = node.handle();
        let reader = std::thread::spawn(move || {
            let views = handle.subscribe();
            let mut assigned = 0;
            while assigned < usize::from(CHANGES) {
                assigned = handle.view().topology.assigned();
                assert!(views.borrow().topology.assigned() >= assigned);
            }
        });
        for slot in 0..CHANGES {
            node.add_slots(slot, slot).await.expect("it leads itself");
        }
        reader.join().expect("no view was older");
    }

    #[tokio::test]
    #[ignore = "needs an election within the 5 s of a proposal"]
    async fn nodes_meet_agree_and_survive_the_leader() {
        let mut nodes = Member::several::<3>();
        for (place, node) in nodes.iter().enumerate() {
            let first = u16::try_from(place).expect("small") * 100;
            node.add_slots(first, first + 99).await.expect("alone");
        }
        nodes[1].meet(&nodes[0]).await.expect("both are alone");
        nodes[0].meet(&nodes[2]).await.expect("a member invites");
        nodes[2].meet(&nodes[1]).await.expect("they are in one group");
        for node in &nodes {
            let three = |view: &Arc<View>| view.topology.nodes_in_role(Role::Voter).count() == 3;
            let view = node.until("three voters", three).await;
            assert_eq!(view.topology.assigned(), 300);
        }
        let leader = nodes.iter().position(|node| node.handle().view().leads).expect("one leads");
        let ids: Vec<_> = nodes.iter().map(|node| node.handle().view().me).collect();
        nodes[leader].stop();
        let survivor = (leader + 1) % 3;
        let committed = nodes[survivor].add_slots(1000, 1000).await;
        committed.expect("two of three are a majority");
        nodes[leader].run("", Vec::new());
        let back = nodes[leader].until("caught up and registered", |view| {
            view.is_registered() && view.topology.assigned() == 301
        });
        assert_eq!(back.await.me, ids[leader]);
    }

    #[tokio::test]
    async fn what_is_published_at_one_node_is_heard_at_the_others_in_order() {
        let [one, other] = Member::several();
        one.meet(&other).await.expect("both are alone");
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let clients = crate::clients::Clients::default();
        let client = clients.register(address, address, 1, clock::now());
        other.pubsub.subscribe(&client, crate::clients::pubsub::Kind::Channel, b"news");
        // The first ones may come before the queue for the other node is there.
        let mut heard = Vec::new();
        for number in 0u64.. {
            one.handle().broadcast().publish(
                broadcast::Sender::Local,
                b"news",
                number.to_string().as_bytes(),
            );
            tokio::task::yield_now().await;
            client.take_pushes(&mut heard);
            if heard.len() > 10_000 {
                break;
            }
        }
        let heard = String::from_utf8(heard).expect("text");
        let numbers =
            heard.split("\r\n").skip(6).step_by(7).map(|word| word.parse::<u64>().expect("a number"));
        assert!(numbers.is_sorted(), "{heard}");
    }

    #[tokio::test]
    async fn a_wrong_secret_is_refused() {
        let one = Member::with("swordfish", Vec::new());
        let other = Member::with("sword", Vec::new());
        let refused = other.meet(&one).await.expect_err("it has another secret");
        assert!(matches!(refused, MeetError::OtherSecret(_)), "{refused}");
        assert!(other.handle().view().is_alone() && !other.handle().view().joining);
    }

    #[tokio::test]
    async fn an_address_without_a_node_is_named_once_with_the_reason() {
        let node = Member::start();
        let handle = node.handle();
        let bound = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = bound.local_addr().expect("bound").port();
        let silent = handle.meet("127.0.0.1".to_owned(), port).await.expect_err("it never answers");
        assert_eq!(silent.to_string(), format!("ERR No node answers at 127.0.0.1:{port}: timed out"));
        drop(bound);
        let gone = handle.meet("127.0.0.1".to_owned(), port).await.expect_err("nobody listens");
        let text = gone.to_string();
        assert!(text.starts_with(&format!("ERR No node answers at 127.0.0.1:{port}: ")), "{text}");
        assert_eq!(text.matches("127.0.0.1").count(), 1, "{text}");
    }

    #[tokio::test]
    async fn groups_with_others_do_not_merge_and_slots_must_not_clash() {
        let nodes = Member::several::<4>();
        nodes[1].meet(&nodes[0]).await.expect("both are alone");
        nodes[3].meet(&nodes[2]).await.expect("both are alone");
        let refused = nodes[3].meet(&nodes[0]).await.expect_err("two clusters");
        assert!(matches!(refused, MeetError::TwoClusters(_, 2)), "{refused}");

        nodes[3].handle().reset(true).await.expect("it is no voter");
        assert!(nodes[3].handle().view().is_alone());
        nodes[0].add_slots(5, 5).await.expect("free");
        nodes[3].add_slots(5, 5).await.expect("alone");
        let refused = nodes[3].meet(&nodes[1]).await.expect_err("slot 5 has an owner");
        assert!(refused.to_string().starts_with("ERR Slot 5 of the joining node"), "{refused}");
        assert!(!nodes[3].handle().view().joining);
    }

    #[tokio::test]
    async fn two_nodes_that_meet_each_other_at_once_agree() {
        let [one, other] = Member::several();
        let (a, b) = tokio::join!(one.meet(&other), other.meet(&one));
        a.expect("one of them joins");
        b.expect("the other is joined");
        assert_eq!(one.handle().topology().group(), other.handle().topology().group());
    }

    #[tokio::test]
    async fn the_only_voter_of_two_nodes_can_leave_and_the_other_goes_on() {
        let [founder, other] = Member::several();
        other.meet(&founder).await.expect("both are alone");
        let id = founder.handle().view().me;
        founder.handle().reset(false).await.expect("the other takes over");
        assert!(founder.handle().view().is_alone());
        other.until("the other leads alone", |view| view.leads && view.is_alone()).await;
        other.add_slots(0, 5).await.expect("it is its own majority");
        assert!(other.handle().topology().is_forgotten(id));
    }

    #[tokio::test]
    async fn the_only_voter_can_be_forgotten_and_begins_anew_when_the_other_has_taken_over() {
        let [founder, other] = Member::several();
        other.meet(&founder).await.expect("both are alone");
        let (group, node) = (founder.handle().topology().group(), founder.handle().view().me);
        let by = other.handle().view().me;
        let forget = TopologyChange::Forget { node, by };
        other.handle().commit(vec![forget]).await.expect("it owns no slots");
        // As redis-cli does at once; who was forgotten is not alone before the other has taken over.
        founder.handle().reset(false).await.expect("the other takes over");
        founder.until("the forgotten begins anew", |view| view.topology.group() != group).await;
        other.until("the other leads", |view| view.leads).await;
        assert_eq!(other.handle().topology().group(), group);
    }

    #[tokio::test]
    async fn the_only_voter_does_not_leave_while_nobody_could_take_over() {
        let [founder, mut other] = Member::several();
        other.meet(&founder).await.expect("both are alone");
        other.stop();
        let id = other_than(&founder);
        let handle = founder.handle();
        while handle.observed(&handle.view()).peers.get(&id).is_none_or(|peer| peer.connected) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let refused = handle.reset(false).await.expect_err("nobody could take over");
        assert_eq!(refused, ProposeError::NoSuccessor);
        assert_eq!(handle.topology().nodes().len(), 2);
    }

    fn other_than(member: &Member) -> NodeId {
        let view = member.handle().view();
        view.topology.nodes().map(|node| node.id).find(|id| *id != view.me).expect("two members")
    }

    #[test]
    fn seeds_are_named_by_the_port_for_clients() {
        assert_eq!(seed_address(" 10.0.0.1:7001").ok(), Some(PeerAddress::new("10.0.0.1", 17001)));
        assert_eq!(seed_address("10.0.0.1:7001@7101").ok(), Some(PeerAddress::new("10.0.0.1", 7101)));
        assert!(seed_address("10.0.0.1:7001@").is_err());
        assert!(seed_address("10.0.0.1").is_err());
        assert!(seed_address("10.0.0.1:60000").is_err());
    }

    #[track_caller]
    fn check_bound(bound: &[&str], expected: Option<&str>) {
        let sockets: Vec<_> =
            bound.iter().map(|ip| TcpListener::bind((*ip, 0)).expect("a free port")).collect();
        assert_eq!(bound_host(&sockets).as_deref(), expected, "{bound:?}");
    }

    #[test]
    fn a_node_that_listens_on_one_address_is_reached_there() {
        check_bound(&["127.0.0.1"], Some("127.0.0.1"));
        check_bound(&["0.0.0.0"], None);
        check_bound(&["127.0.0.1", "0.0.0.0"], None);
    }

    /// Waits until the `watcher` is told of a leader that runs and leads; which of the nodes that is. No view announces it.
    async fn told_leader(nodes: &[Member], watcher: &MetadataHandle) -> usize {
        let is_told = |node: &Member| {
            let told = watcher.shared.raft.presumed_leader(&watcher.view()).map(|leader| leader.id);
            let view = node.control.as_ref().map(|control| control.handle().view());
            view.is_some_and(|view| view.leads && Some(view.me) == told)
        };
        let told = async {
            loop {
                match nodes.iter().position(is_told) {
                    Some(leader) => return leader,
                    None => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), told).await.expect("it is told who leads")
    }

    #[tokio::test]
    #[ignore = "needs an election within the 5 s of a proposal"]
    async fn a_node_outside_the_group_is_told_who_leads_and_outlives_that_one() {
        let mut nodes = Member::several::<4>();
        for node in &nodes[1..] {
            node.meet(&nodes[0]).await.expect("it is alone");
        }
        let voters = |view: &View| view.topology.nodes_in_role(Role::Voter).count();
        for node in &nodes {
            node.until("three voters of four", |view| (voters(view), view.topology.nodes().len()) == (3, 4))
                .await;
        }
        let watcher = nodes.iter().position(|node| node.handle().view().is_watcher()).expect("one is left");
        let handle = nodes[watcher].handle();
        let leader = told_leader(&nodes, &handle).await;
        nodes[leader].stop();
        nodes[watcher].add_slots(0, 0).await.expect("the others elect another");
        told_leader(&nodes, &handle).await;
    }
}
