//! `nuthatch dev`: a local cluster of real processes, for trying and developing.
//!
//! Starts one child process per node, lets them find each other (`--join`) and take roles and slots (`form`), waits
//! until every slot accepts a write, says where everything is, and stays in front. Everything goes over the nodes'
//! ports with the commands that any administrator has: `dev` knows no back door.
//!
//! Children end with this process, however it ends ([`children`]). Without `--dir` the nodes' files are temporary.

mod access;
mod children;
mod container;
mod form;
mod grow;
mod table;

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use nuthatch_config::ConfigError;
use nuthatch_tls::authority::Authority;
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use self::access::Access;
pub(crate) use self::children::run_as_child;
use self::children::{Child, ChildError, Children};
use self::form::FormError;
use crate::sys::clock;

/// How long the cluster may take to form: several times what it needs on a slow machine.
const FORM_WITHIN: Duration = Duration::from_secs(60);

/// After how long a node that ended is started again: others have taken over what it served by then, and one can look at that.
const AGAIN_AFTER: Duration = Duration::from_secs(3);

/// How far a node's port for other nodes is from its port for clients.
const CLUSTER_PORT_OFFSET: u16 = 10_000;

/// The arguments of `nuthatch dev`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// `single` is one replicated shard that behaves as a standalone server.
    #[arg(long, default_value = "sharded", value_parser = ["sharded", "single"])]
    layout: String,
    /// Number of shards [default: 3, or 1 in the single layout].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=100))]
    primaries: Option<u16>,
    /// Number of replicas per primary [default: 1, or 2 in the single layout].
    #[arg(long, value_parser = clap::value_parser!(u16).range(0..=10))]
    replicas: Option<u16>,
    /// Client port of the first node; the others count up. Proxy ports are 1000 lower, Sentinel ports 2000. HTTP ports are
    /// 1000 higher, cluster ports 10000.
    #[arg(long, default_value_t = 7001)]
    port: u16,
    /// Directory that keeps the cluster and its data between runs [default: a temporary directory].
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Use only mutual TLS, with certificates that are generated at each start.
    #[arg(long)]
    tls: bool,
    /// Accept clients on all IPv4 addresses, even without a password. A container's published ports need this.
    #[arg(long)]
    expose: bool,
    /// Further options for every node, as for `nuthatch server`.
    #[arg(last = true)]
    options: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add a shard to a running local cluster until Ctrl-C
    AddNode(grow::Arguments),
}

/// The cluster did not start, or did not stay.
#[derive(Debug, thiserror::Error)]
enum DevError {
    /// There are not that many ports.
    #[error(
        "--port {port}: {nodes} nodes need ports up to {last}, but ports range from 1 to 65535; \
         choose another port"
    )]
    Ports {
        /// The first.
        port: u16,
        /// How many are needed.
        nodes: u16,
        /// The last one, for nodes.
        last: u32,
    },
    /// More than one shard was asked of the single layout.
    #[error("the single layout has one shard; use --replicas for more nodes, or --layout sharded")]
    OneShard,
    /// A port is in use.
    #[error("port {port} is in use; stop the process that uses it, or choose other ports with --port")]
    Taken {
        /// Which.
        port: u16,
    },
    /// A directory.
    #[error("--dir {}: {source}", path.display())]
    Dir {
        /// Which.
        path: PathBuf,
        /// What is wrong with it.
        source: io::Error,
    },
    /// The directory has the files of other nodes.
    #[error(
        "--dir {} holds a different cluster (node {found}); use that cluster's --layout, --primaries, \
         --replicas and --port, or another directory",
        path.display()
    )]
    OtherCluster {
        /// Which.
        path: PathBuf,
        /// A node of that run, as its directory is named.
        found: String,
    },
    /// The options for the nodes.
    #[error("invalid node options after --: {0}")]
    Options(#[from] ConfigError),
    /// The certificates.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] nuthatch_tls::Error),
    /// A child.
    #[error(transparent)]
    Child(#[from] ChildError),
    /// There is nothing to add a node to.
    #[error(
        "no cluster answers at port {port}: start one with `nuthatch dev`, or name the port of one of its nodes with --port"
    )]
    NoCluster {
        /// Where it was looked for.
        port: u16,
    },
    /// The nodes did not become a cluster.
    #[error("cannot form the cluster: {0}")]
    Form(#[from] FormError),
    /// They took too long.
    #[error("the cluster did not form within {} s; see the logs in {}", FORM_WITHIN.as_secs(), dir.display())]
    TooSlow {
        /// Where the logs are.
        dir: PathBuf,
    },
    /// The system.
    #[error("system error: {0}")]
    System(#[from] io::Error),
}

impl DevError {
    /// Whether it sends the reader to the logs of the nodes.
    fn names_logs(&self) -> bool {
        match self {
            Self::Child(ChildError::Died { .. }) | Self::TooSlow { .. } => true,
            Self::Child(ChildError::Start { .. } | ChildError::Watch { .. }) | Self::OneShard => false,
            Self::Ports { .. } | Self::Taken { .. } | Self::Dir { .. } | Self::NoCluster { .. } => false,
            Self::OtherCluster { .. } | Self::Options(_) | Self::Tls(_) | Self::Form(_) | Self::System(_) => {
                false
            }
        }
    }
}

/// Runs `nuthatch dev`.
pub(super) fn run(arguments: &Arguments) -> Result<(), impl std::error::Error> {
    match &arguments.command {
        Some(Command::AddNode(arguments)) => grow::start(arguments),
        None => start(arguments),
    }
}

fn start(arguments: &Arguments) -> Result<(), DevError> {
    let (primaries, replicas) = match (arguments.layout == "single", arguments.primaries) {
        (true, Some(2..)) => return Err(DevError::OneShard),
        (true, _) => (1, arguments.replicas.unwrap_or(2)),
        (false, primaries) => (primaries.unwrap_or(3), arguments.replicas.unwrap_or(1)),
    };
    let ports = ports(arguments.port, primaries * (1 + replicas))?;
    let mut home = Home::new(arguments.dir.as_deref(), arguments.port)?;
    home.check(&ports)?;
    let certificates = arguments.tls.then(|| home.path.join("tls"));
    if let Some(directory) = &certificates {
        Authority::generate()?.issue("nuthatch-dev")?.write(directory)?;
    }
    let options = options(arguments);
    let access = Access::new(arguments.port, &home.path, certificates, &options)?;
    container::warn_if_small(ports.len(), &access);
    // One thread: children are told to end when the thread that started them does.
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(run_cluster(&ports, replicas, &home.path, &options, &access));
    home.keep_named_logs(&ended);
    ended
}

/// The nodes' options. Without replicas each that ends has the last copy of its shard, and here nobody waits for an operator.
fn options(arguments: &Arguments) -> Vec<String> {
    let beforehand = ["--cluster-restart-empty", "yes"].map(str::to_owned);
    let beforehand = beforehand.into_iter().filter(|_| arguments.replicas == Some(0));
    let persistence =
        ["--appendonly", "yes"].map(str::to_owned).into_iter().filter(|_| arguments.dir.is_some());
    let layout = ["--cluster-layout", "single"]
        .map(str::to_owned)
        .into_iter()
        .filter(|_| arguments.layout == "single");
    beforehand
        .chain(persistence)
        .chain(layout)
        .chain(with_binding(arguments.expose, &arguments.options))
        .collect()
}

/// Puts the addresses to listen on before the user's options, which may override them.
fn with_binding(expose: bool, options: &[String]) -> Vec<String> {
    // A client of a published port comes from the container's gateway, which protected mode would refuse.
    let binding = if expose { "--bind 0.0.0.0 --protected-mode no" } else { "--bind 127.0.0.1" };
    binding.split(' ').map(str::to_owned).chain(options.iter().cloned()).collect()
}

/// The ports for clients; an error if they or those for nodes are in use.
fn ports(first: u16, nodes: u16) -> Result<Vec<u16>, DevError> {
    let last = u32::from(first) + u32::from(nodes.saturating_sub(1)) + u32::from(CLUSTER_PORT_OFFSET);
    if first == 0 || last > u32::from(u16::MAX) {
        return Err(DevError::Ports { port: first, nodes, last });
    }
    let ports: Vec<_> = (first..first + nodes).collect();
    for port in ports.iter().flat_map(|&port| [port, port + CLUSTER_PORT_OFFSET]) {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|_| DevError::Taken { port })?;
    }
    Ok(ports)
}

/// The directory of the nodes' directories.
struct Home {
    path: PathBuf,
    /// What removes it at the end, if nobody chose it.
    temporary: Option<TempDir>,
}

impl Home {
    fn new(dir: Option<&Path>, port: u16) -> Result<Self, DevError> {
        let path = dir.map_or_else(std::env::temp_dir, Path::to_owned);
        let made = std::fs::create_dir_all(&path).and_then(|()| std::path::absolute(&path));
        let home = made.and_then(|path| match dir {
            Some(_) => Ok(Self { path, temporary: None }),
            None => Self::within(&path, port),
        });
        home.map_err(|source| DevError::Dir { path, source })
    }

    /// A temporary one. It is never one that was there: a run that was killed leaves its nodes' files.
    fn within(parent: &Path, port: u16) -> io::Result<Self> {
        let temporary = TempDir::with_prefix_in(format!("nuthatch-dev-{port}-"), parent)?;
        Ok(Self { path: temporary.path().to_owned(), temporary: Some(temporary) })
    }

    /// Who reads of an error wants to see the logs that it names.
    fn keep_named_logs(&mut self, ended: &Result<(), DevError>) {
        if let Some(temporary) = &mut self.temporary {
            temporary.disable_cleanup(ended.as_ref().is_err_and(DevError::names_logs));
        }
    }

    /// Nodes of an earlier run that this one does not start would be members still, and the cluster never whole.
    fn check(&self, ports: &[u16]) -> Result<(), DevError> {
        let failed = |source| DevError::Dir { path: self.path.clone(), source };
        for entry in std::fs::read_dir(&self.path).map_err(failed)? {
            let found = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
            if found.parse::<u16>().is_ok_and(|port| !ports.contains(&port)) {
                return Err(DevError::OtherCluster { path: self.path.clone(), found });
            }
        }
        Ok(())
    }
}

/// The signals that end the cluster: Ctrl-C, a service manager's, and the closing of the terminal.
struct Signals([Signal; 3]);

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self([
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ]))
    }

    async fn first(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

async fn run_cluster(
    ports: &[u16],
    replicas: u16,
    dir: &Path,
    options: &[String],
    access: &Access,
) -> Result<(), DevError> {
    let began = clock::monotonic();
    // From the first child on, a signal must end the children in good order.
    let mut signals = Signals::new()?;
    let mut children = Children::default();
    for &port in ports {
        children.add(Child::start(port, ports, dir, access, options)?);
    }
    let formed = tokio::select! {
        formed = timeout(FORM_WITHIN, form::form(ports, replicas, access)) => match formed {
            Ok(formed) => formed.map_err(DevError::from),
            Err(_) => Err(DevError::TooSlow { dir: dir.to_owned() }),
        },
        died = children.first_death() => Err(died.into()),
        () = signals.first() => return children.stop().await.map_err(DevError::from),
    };
    let nodes = match formed {
        Ok(nodes) => nodes,
        Err(error) => {
            children.stop().await?;
            return Err(error);
        }
    };
    table::print(&nodes, access, dir, clock::monotonic() - began);
    let start = |port| Child::start(port, ports, dir, access, options);
    let ended = stay(&mut children, start, access, &mut signals).await;
    children.stop().await?;
    ended
}

/// Waits for a signal, and starts nodes again that ended.
async fn stay(
    children: &mut Children,
    start: impl Fn(u16) -> Result<Child, ChildError>,
    access: &Access,
    signals: &mut Signals,
) -> Result<(), DevError> {
    let mut ended: VecDeque<(u16, Instant)> = VecDeque::new();
    let mut returning = JoinSet::new();
    loop {
        let next = ended.front().copied();
        tokio::select! {
                    died = children.first_death() => match died {
                        ChildError::Died { port, status, .. } => {
                            let after = AGAIN_AFTER.as_secs();
                            table::say(&format!("The node at port {port} exited ({status}). Restarting it in {after} s.\n"));
                            children.remove(port);
                            ended.push_back((port, Instant::now() + AGAIN_AFTER));
                        }
                        error @ (ChildError::Start { .. } | ChildError::Watch { .. }) => return Err(error.into()),
                    },
                    () = sleep_until(next.map_or_else(Instant::now, |(_, at)| at)), if next.is_some() => {
                        let Some((port, _)) = ended.pop_front() else { continue };
                        children.add(start(port)?);
                        let access = access.clone();
                        returning.spawn(async move {
        form::returned(port, &access).await?;
        container::update(port, &access).await.map(|()| port)
        });
                    }
                    Some(returned) = returning.join_next() => {
                        // One that ended again meanwhile is reported as such.
                        if let Ok(Ok(port)) = returned {
                            table::say(&format!("The node at port {port} is back online.\n"));
                        }
                    }
                    () = signals.first() => return Ok(()),
                }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_other_nodes_is_refused() {
        let home = Home::new(None, 7001).expect("a directory");
        std::fs::create_dir_all(home.path.join("7002")).expect("a directory");
        assert!(home.check(&[7001, 7002]).is_ok());
        let error = home.check(&[7001]).expect_err("7002 is left over").to_string();
        assert!(error.contains("7002") && error.contains("--primaries"), "{error}");
    }

    /// Process ids come again, in a container with each start.
    #[test]
    fn a_temporary_directory_is_never_one_that_was_there() {
        let left = Home::new(None, 7001).expect("a directory");
        let next = Home::new(None, 7001).expect("a directory");
        assert_ne!(left.path, next.path);
    }

    #[test]
    fn what_is_not_possible_is_said_before_anything_starts() {
        assert_eq!(
            ports(65_530, 6).expect_err("too high").to_string(),
            "--port 65530: 6 nodes need ports up to 75535, but ports range from 1 to 65535; choose another port"
        );
        assert!(ports(55_534, 3).is_err_and(|error| matches!(error, DevError::Ports { .. })));
        assert!(!ports(55_533, 3).is_err_and(|error| matches!(error, DevError::Ports { .. })));
    }

    #[test]
    fn the_options_of_the_nodes_are_read_before_they_start() {
        let read = |options: &[&str]| {
            let options: Vec<_> = options.iter().map(|&word| word.to_owned()).collect();
            Access::new(7001, &std::env::temp_dir(), None, &options)
                .map(|access| access.password)
                .map_err(|error| error.to_string())
        };
        assert_eq!(read(&[]), Ok(None));
        assert_eq!(read(&["--requirepass", "foo"]), Ok(Some("foo".to_owned())));
        assert!(read(&["--hz", "x"]).expect_err("no number").contains("option 'hz' does not take 'x'"));
    }

    #[test]
    fn a_taken_port_is_named() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let port = taken.local_addr().expect("an address").port();
        match ports(port, 1) {
            Err(DevError::Taken { port: named }) => assert_eq!(named, port),
            Err(DevError::Ports { .. }) => assert!(port > 55_000),
            other => panic!("{other:?}"),
        }
    }
}
