//! One node: builds its parts, starts their threads, stops them in order.
//!
//! Its threads are the
//! main one (listening, signals, samples), one IO thread per core, and in cluster mode those of the control plane.
//!
//! Start: sockets first, so that a taken port is known before anything else happens; then the parts; then the threads.
//! Stop: no more connections, then the IO threads with the connections they have, then the rest.

mod data;
mod http_port;
mod service;
pub(crate) mod upkeep;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use futures_util::FutureExt;
use nuthatch_acl::DEFAULT_USER;
use nuthatch_config::{Config, Program, Settings, option};
use nuthatch_engine::{Engine, EngineOptions};
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::{AbortHandle, JoinSet};

use self::data::Loading;
use self::service::Service;
use crate::admin::shared;
use crate::clients::pubsub::Pubsub;
use crate::clients::users::Users;
use crate::cluster::control::settings::control_options;
use crate::cluster::control::{self, Control, ControlError};
use crate::effects::Effects;
use crate::http;
use crate::net::io_thread::{self, IoThread};
use crate::net::listener;
use crate::net::listener::Listener;
use crate::ops::inspect::Inspector;
use crate::ops::shutdown;
use crate::ops::{append_log, import, save};
use crate::redis_link;
use crate::state::{Node, Security};
use crate::storage::load::CannotLoad;
use crate::sys::clock::{self};
use crate::sys::memory::{self};
use crate::sys::supervisor::Supervisor;
use crate::sys::{huge_pages, limits};
use crate::telemetry::audit::AuditLog;
use crate::telemetry::log;
use crate::transport::bind;
use crate::transport::listening::Sockets;
use crate::transport::tls::{self, Tls};
use crate::transport::unix::UnixSocket;

/// The node could not start. `Display` is one line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// The options do not fit `memory-limit`.
    #[error("{0}; lower these options, or raise 'memory-limit'")]
    Memory(String),
    /// It cannot listen there.
    #[error(
        "option '{option}': cannot listen on {address}: {source}; free the port, or choose another \
         port or `{}` address",
        if option.starts_with("http-") { "http-bind" } else { "bind" }
    )]
    Listen {
        /// The option that is at fault.
        option: &'static str,
        /// Where.
        address: String,
        /// Why not.
        source: io::Error,
    },
    /// It would listen at no address.
    #[error("option 'bind' names no address of this machine; use a local address, or `*` for all")]
    Nowhere,
    /// A directory or a file that it needs.
    #[error(
        "option '{option}': cannot use {}: {source}; choose a writable path",
        path.display()
    )]
    File {
        /// The option that names it.
        option: &'static str,
        /// Which.
        path: PathBuf,
        /// What is wrong with it.
        source: io::Error,
    },
    /// It would store data in a directory that it cannot write.
    #[error("{0}")]
    Unwritable(String),
    /// Too few open files are allowed.
    #[error(
        "the limit of open files is too low to accept clients; raise it with `ulimit -n` or systemd's \
         LimitNOFILE"
    )]
    Descriptors,
    /// The control plane.
    #[error(transparent)]
    Cluster(#[from] ControlError),
    /// The data that was saved.
    #[error(transparent)]
    Data(#[from] CannotLoad),
    /// The TLS certificates.
    #[error("cannot set up TLS: {0}")]
    Tls(nuthatch_tls::Error),
    /// The system refuses something: a thread, entropy, a signal.
    #[error("system error: {0}")]
    System(#[from] io::Error),
}

/// A node that listens and does not serve yet.
pub(crate) struct Prepared {
    node: Arc<Node>,
    control: Option<Control>,
    loading: Loading,
    listeners: Sockets,
    unix: Option<UnixSocket>,
    http: Vec<std::net::TcpListener>,
}

impl Prepared {
    /// Takes the configured addresses and builds the parts.
    pub(crate) fn new(config: Config) -> Result<Self, StartError> {
        let settings = config.settings();
        log::set_format(settings.log_format);
        log::hide_user_data(settings.hides_user_data);
        if let Some(path) = &settings.logfile {
            let failed = |source| StartError::File { option: "logfile", path: path.clone(), source };
            log::start(settings.loglevel, Some(path)).map_err(failed)?;
        } else {
            log::start(settings.loglevel, None)?;
        }
        data::check_writable(&settings)?;
        huge_pages::set(settings.disable_thp);
        if let Some((_, reason)) = settings.memory_shortfall() {
            return Err(StartError::Memory(reason));
        }
        let tls = Arc::new(Tls::default());
        tls.install(tls::Context::load(&settings.tls).map_err(StartError::Tls)?);
        let unix = listen_unix(&settings)?;
        let mut listeners = listen_for_clients(&settings)?;
        let http = http_port::listen(&settings)?;
        if settings.port == 0
            && let Some(listener) = listeners.plain.first()
        {
            config.note(option!("port"), &listener.local_addr()?.port().to_string());
        }
        for (option, port, is_tls) in settings.ports() {
            let sockets = if is_tls { &mut listeners.tls } else { &mut listeners.plain };
            sockets.extend(listen(&settings, option, port)?);
            tracing::info!(port, "Listening on {option}");
        }
        let clients = limits::room_for_clients(&settings);
        if clients == 0 {
            return Err(StartError::Descriptors);
        }
        if clients < settings.maxclients {
            tracing::warn!(
                configured = settings.maxclients,
                maxclients = clients,
                "maxclients has been reduced to fit the limit of open files; raise it with `ulimit -n` or \
         systemd's LimitNOFILE"
            );
            config.note(option!("maxclients"), &clients.to_string());
        }
        let options = EngineOptions {
            databases: settings.databases,
            in_cluster: config.is_sharded(),
            hash_seed: clock::seed()?,
        };

        let engine = Arc::new(Engine::new(options));
        engine.tune(settings.tuning);
        settings.apply_memory_rules(&engine);
        engine.set_idempotency_window(settings.idempotency_window());
        engine.tune_modules(settings.modules());
        let (pubsub, effects) = (Arc::new(Pubsub::default()), Arc::new(Effects::default()));
        let users = Arc::new(Users::new(&config, start_audit_log(&settings)?));
        let control = if settings.cluster.enabled {
            let sockets = listen(&settings, "cluster-port", settings.cluster.port)?;
            Some(control::start(control_options(
                &config, sockets, &engine, &pubsub, &effects, &tls, &users,
            )?)?)
        } else {
            None
        };
        let startup_memory = memory::used();
        drop(settings);
        let handle = control.as_ref().map(Control::handle);
        let node = Arc::new(Node::new(
            config,
            engine,
            pubsub,
            effects,
            handle,
            Security { tls, users },
            startup_memory,
        )?);
        node.listening.set(&listeners)?;
        if let Some(control) = &control {
            shared::follow::restore(&node, Arc::clone(&control.stored));
            // Before the keys, so that the indexes do not count as new ones.
            crate::ops::indexes::refresh(&node);
        }
        announce(&node.config);
        crate::sys::workers::WORKERS.resize(node.config.settings().io_threads);
        match Loading::start(&node) {
            Ok(loading) => Ok(Self { node, control, loading, listeners, http, unix }),
            Err(error) => {
                control.into_iter().for_each(Control::stop);
                Err(error)
            }
        }
    }

    /// Serves until the node is asked to end, by a signal or by SHUTDOWN. Calls `on_ready` once the data is loaded.
    pub(crate) fn run(self, on_ready: impl FnOnce()) -> Result<(), StartError> {
        let Self { node, control, loading, listeners, http, unix } = self;
        let settings = Arc::clone(&node.config.settings());
        let service = Service::start(&settings);
        let on_ready = || {
            on_ready();
            service.supervisor.ready();
        };
        let effects = Arc::clone(&node.effects);
        let syncer =
            thread::Builder::new().name("nuthatch-fsync".to_owned()).spawn(move || effects.disk.log.run())?;
        let started: Vec<_> = (0..settings.io_threads)
            .map(|index| IoThread::start(index, Arc::clone(&node)))
            .collect::<io::Result<_>>()?;
        let (threads, handles): (Vec<_>, Vec<_>) = started.into_iter().unzip();
        crate::sys::timer::align();
        let runtime = Builder::new_current_thread()
            .on_thread_stop(crate::sys::allocator::before_thread_exit)
            .enable_all()
            .build()?;
        let threads = Arc::new(threads);
        let (served, link) = runtime.block_on(async {
            tokio::join!(
                serve(&node, listeners, http, unix.as_ref(), &threads),
                become_ready(&node, loading, on_ready)
            )
        });
        // Whoever waits for a script to end would wait for good.
        node.scripts.running.stop();
        served?;
        // No more connections are accepted; dropping the threads' queues ends them.
        drop(runtime);
        drop(threads);
        let (link, started) = link.map_or_else(|error| (None, Err(error)), |link| (link, Ok(())));
        let scripts_ended =
            io_thread::join_all(handles.into_iter().chain(link).collect(), &node.scripts.running);
        control.into_iter().for_each(Control::stop);
        let closed = data::close(&node, scripts_ended);
        let _ = syncer.join();
        node.users.audit.iter().for_each(AuditLog::flush);
        started.and(closed)?;
        tracing::info!("Nuthatch is now ready to exit, bye bye...");
        Ok(())
    }
}

/// Waits for the data to load, then starts the link to a primary, which may replace it. Stops the node if either fails.
async fn become_ready(
    node: &Arc<Node>,
    loading: Loading,
    on_ready: impl FnOnce(),
) -> Result<Option<JoinHandle<()>>, StartError> {
    if !loading.finish(node).await.inspect_err(|_| node.stop())? {
        return Ok(None);
    }
    let link = redis_link::start(Arc::clone(node)).inspect_err(|_| node.stop())?;
    // Test containers wait for the line with the sign that Redis gives a notice.
    let sign = if node.config.program() == Program::RedisServer { "* " } else { "" };
    tracing::info!("{sign}Ready to accept connections tcp");
    on_ready();
    Ok(Some(link))
}

fn listen(
    settings: &Settings,
    option: &'static str,
    port: u16,
) -> Result<Vec<std::net::TcpListener>, StartError> {
    let listeners = bind::listen(settings, port).map_err(|(address, source)| {
        // A port that is taken or not allowed is the port's fault, an address that is not this machine's the other's.
        let is_port = matches!(source.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied);
        StartError::Listen { option: if is_port { option } else { "bind" }, address, source }
    })?;
    if listeners.is_empty() { Err(StartError::Nowhere) } else { Ok(listeners) }
}

/// `port 0` picks a free port only if clients have no other way in.
fn listen_for_clients(settings: &Settings) -> Result<Sockets, StartError> {
    let mut sockets = Sockets::default();
    if settings.tls.port != 0 {
        sockets.tls = listen(settings, "tls-port", settings.tls.port)?;
        tracing::info!(port = settings.tls.port, "Listening for TLS");
    }
    if settings.port != 0 || (sockets.tls.is_empty() && settings.unixsocket.is_none()) {
        sockets.plain = listen(settings, "port", settings.port)?;
    }
    Ok(sockets)
}

fn start_audit_log(settings: &Settings) -> Result<Option<AuditLog>, StartError> {
    let Some(path) = &settings.acl.audit_logfile else { return Ok(None) };
    let failed = |source| StartError::File { option: "audit-logfile", path: path.clone(), source };
    AuditLog::start(path).map(Some).map_err(failed)
}

fn listen_unix(settings: &Settings) -> Result<Option<UnixSocket>, StartError> {
    let Some(path) = &settings.unixsocket else { return Ok(None) };
    let socket = UnixSocket::bind(path, settings.unixsocket_mode, settings.tcp_backlog)
        .map_err(|source| StartError::File { option: "unixsocket", path: path.clone(), source })?;
    tracing::info!(path = %path.display(), "Listening on a Unix socket");
    Ok(Some(socket))
}

/// Accepts clients until the tasks are dropped.
fn accept(
    node: &Arc<Node>,
    listeners: Sockets,
    unix: Option<&UnixSocket>,
    threads: &Arc<Vec<IoThread>>,
) -> io::Result<JoinSet<()>> {
    let mut tasks = JoinSet::new();
    let tls = listeners.tls.into_iter().map(|listener| TcpListener::from_std(listener).map(Listener::Tls));
    let tcp = listeners.plain.into_iter().map(|listener| TcpListener::from_std(listener).map(Listener::Tcp));
    for listener in tcp.chain(tls).chain(unix.map(|unix| unix.listener().map(Listener::Unix))) {
        let listener = listener?;
        let (node, threads) = (Arc::clone(node), Arc::clone(threads));
        tasks.spawn(async move {
            listener::accept(listener, &node.tls, &node.config, &node.users, &node.telemetry, &threads).await
        });
    }
    Ok(tasks)
}

async fn serve(
    node: &Arc<Node>,
    listeners: Sockets,
    http: Vec<std::net::TcpListener>,
    unix: Option<&UnixSocket>,
    threads: &Arc<Vec<IoThread>>,
) -> io::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    // Heard and passed over, as by Redis: the terminal that a node was started from may close.
    let _hangup = signal(SignalKind::hangup())?;
    // A write beyond the limit of file size then fails like one to a full disk, and does not kill the process.
    let _file_too_large = signal(SignalKind::from_raw(libc::SIGXFSZ))?;
    let mut accepting = accept(node, listeners, unix, threads)?;
    let mut tasks = JoinSet::new();
    let watched = Arc::clone(node);
    let balanced = Arc::clone(threads);
    tasks.spawn(async move { upkeep::watch(&watched, &balanced).await }.boxed());
    tasks.spawn(append_log::run(Arc::clone(node)).boxed());
    tasks.spawn(Arc::clone(&node.tls).watch().boxed());
    tasks.spawn(crate::ops::maintenance::run(Arc::clone(node)).boxed());
    tasks.spawn(save::run(Arc::clone(node)).boxed());
    let inspector = Inspector::new(node);
    http::serve(http, &inspector, &mut tasks)?;
    tasks.spawn(inspector.record().boxed());
    tasks.spawn(crate::ops::failover::run(Arc::clone(node)).boxed());
    if let Some(handle) = &node.cluster {
        let (pubsub, views) = (Arc::clone(&node.pubsub), handle.subscribe());
        tasks.spawn(async move { upkeep::sweep_shard_channels(&pubsub, views).await }.boxed());
        tasks.spawn(crate::ops::file_edits::run(Arc::clone(node), handle.clone()).boxed());
        for tls in [false, true] {
            tasks.spawn(crate::ops::sentinel::publish_events(Arc::clone(node), tls).boxed());
        }
        tasks.spawn(import::obey(Arc::clone(node)).boxed());
        tasks.spawn(crate::ops::standby::run(Arc::clone(node), handle.clone()).boxed());
        tasks.spawn(crate::ops::replica_slots::run(Arc::clone(node), handle.clone()).boxed());
        tasks.spawn(crate::ops::cluster_options::watch(Arc::clone(node), handle.clone()).boxed());
        if node.config.settings().memcached.is_enabled() {
            tasks.spawn(
                crate::ops::cluster_options::watch_memcached_user(Arc::clone(node), handle.clone()).boxed(),
            );
        }
        tasks.spawn(crate::ops::proxy_only::close_early_logins(Arc::clone(node), handle.clone()).boxed());
        tasks.spawn(crate::ops::reconnect::run(Arc::clone(node), handle.clone()).boxed());
        tasks.spawn(crate::ops::indexes::follow(Arc::clone(node), handle.clone()).boxed());
        tasks.spawn(crate::ops::libraries::follow(Arc::clone(node), handle.clone()).boxed());
        tasks.spawn(shared::follow::run(Arc::clone(node), handle.clone()).boxed());
    }
    let mut obeying: Option<AbortHandle> = None;
    loop {
        let (signal, wish) = tokio::select! {
            _ = terminate.recv() => ("SIGTERM", node.config.settings().persistence.on_sigterm),
            _ = interrupt.recv() => ("SIGINT", node.config.settings().persistence.on_sigint),
            () = node.stopped() => break,
            listeners = node.listening.moved() => {
                // What accepted before ends, and closes its sockets.
                match listeners.and_then(|listeners| accept(node, listeners, unix, threads)) {
                    Ok(tasks) => accepting = tasks,
                    Err(error) => tracing::error!(%error, "Not accepting new clients"),
                }
                continue;
            }
        };
        tracing::info!("Received {signal} scheduling shutdown...");
        // Clients are accepted meanwhile: if the data cannot be saved, the node goes on.
        if obeying.as_ref().is_none_or(AbortHandle::is_finished) {
            obeying = Some(tasks.spawn(shutdown::on_signal(Arc::clone(node), wish)));
        }
    }
    Supervisor::detect(node.config.settings().supervised).stopping();
    if let Some(handle) = &node.cluster {
        tokio::select! {
            () = shutdown::leave(node, handle) => {}
            // Who asks a second time does not want to wait.
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
    accepting.shutdown().await;
    tasks.shutdown().await;
    shutdown::stop_writes(node);
    node.role.end();
    Ok(())
}

fn announce(config: &Config) {
    let settings = config.settings();
    config.without_effect().into_iter().for_each(log::no_effect);
    for problem in config.warnings() {
        tracing::warn!(%problem, "Part of the configuration does not apply");
    }
    if settings.memcached.is_enabled() && !settings.proxy.only && !settings.evicts {
        tracing::warn!(
            "Memcached clients expect a full cache to evict, but this node would refuse their writes; set \
             preset cache or maxmemory-policy, with a memory limit"
        );
    }
    let user = &settings.memcached.user;
    if !user.is_empty()
        && !settings.cluster.enabled
        && !config.declared().users.contains_key(user)
        && user != DEFAULT_USER
    {
        tracing::warn!(%user, "memcached-user names no configured user, so Memcached clients must log in");
    }
    crate::sys::failpoints::warn_if_set();
    crate::sys::reclaim::log_limit(config);
    let mode = if settings.cluster.enabled { "cluster" } else { "standalone" };
    tracing::info!(version = env!("CARGO_PKG_VERSION"), build = crate::sys::BUILD, redis_version = settings.redis_version, %mode, port = settings.port, io_threads = settings.io_threads, "Nuthatch is running");
}
