//! How the nodes of a local cluster are reached: their ports, their password, and with `--tls` their certificates.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nuthatch_client::Builder;
use nuthatch_config::{Config, MemoryLimit, Program, Request, SystemMemory, option};
use nuthatch_tls::{Connector, authority};
use parking_lot::Mutex;

use super::DevError;
use super::container::Container;
use crate::transport::tls::Context;

/// How far a node's HTTP, proxy, Sentinel and Memcached ports are from its client port, if they are free.
const PORT_OFFSETS: [i16; 4] = [1000, -1000, -2000, -3000];

#[derive(Clone, Default)]
pub(super) struct Access {
    pub(super) password: Option<String>,
    /// The address of the first node's console, unless the options turn it off.
    pub(super) console: Option<String>,
    /// The nodes' own `cluster-replicas`.
    pub(super) replicas: usize,
    /// Whether their `cluster-auto-rebalance` lets the cluster move slots.
    pub(super) rebalances: bool,
    /// Whether the layout is `single`.
    pub(super) is_single: bool,
    /// The first node's proxy port, unless the options turn it off.
    pub(super) proxy: Option<u16>,
    /// The same for its Memcached port.
    pub(super) memcached: Option<u16>,
    /// The name that Sentinel clients ask for, if the nodes have the Sentinel ports chosen here.
    pub(super) master_name: Option<String>,
    /// The memory that the nodes share, unless there is no container or the options set `memory-limit`.
    pub(super) container: Option<Container>,
    /// The ports of [`PORT_OFFSETS`] by client port. A restarted node keeps them.
    ports: Arc<Mutex<HashMap<u16, [u16; 4]>>>,
    /// The nodes' `bind`, which their consoles follow.
    bind: Option<String>,
    certificates: Option<PathBuf>,
    connector: Option<Connector>,
}

impl Access {
    /// Reads the nodes' options; an error if they are wrong.
    pub(super) fn new(
        port: u16,
        dir: &Path,
        certificates: Option<PathBuf>,
        options: &[String],
    ) -> Result<Self, DevError> {
        let mut access = Self { certificates, ..Self::default() };
        let mut words = access.listen_options(port);
        words.extend(["--cluster-enabled", "yes", "--dir", &dir.to_string_lossy()].map(str::to_owned));
        words.extend_from_slice(options);
        if let Request::Run(config) = Config::from_arguments(Program::Server, &words)? {
            let settings = config.settings();
            access.password.clone_from(&settings.requirepass);
            access.bind = config.configured_value(option!("bind"));
            access.replicas = settings.cluster.replicas;
            access.rebalances = settings.replication.auto_rebalance != Some(false);
            access.is_single = !config.is_sharded();
            if settings.memory_limit == MemoryLimit::Auto {
                access.container = MemoryLimit::Auto.bytes(SystemMemory::read()).map(Container);
            }
            let own = |ports: [u16; 2]| ports.into_iter().find(|&port| port != 0);
            access.proxy = own([settings.proxy.port, settings.proxy.tls_port]);
            access.memcached = own([settings.memcached.port, settings.memcached.tls_port]);
            let sentinel = own([settings.sentinel.port, settings.sentinel.tls_port]);
            access.master_name =
                (sentinel == Some(access.sentinel_port(port))).then(|| settings.sentinel.master_name.clone());
            let scheme = if settings.tls.http { "https" } else { "http" };
            access.console =
                (settings.http_port != 0).then(|| format!("{scheme}://127.0.0.1:{}/", settings.http_port));
            if access.certificates.is_some() {
                access.connector = Context::load(&settings.tls)?.and_then(|context| context.connector);
            }
        }
        Ok(access)
    }

    fn ports(&self, port: u16) -> [u16; 4] {
        *self.ports.lock().entry(port).or_insert_with(|| {
            // All four stay bound until the last is chosen, or the system could hand out one twice.
            let listeners = PORT_OFFSETS.map(|offset| listen(port.checked_add_signed(offset).unwrap_or(0)));
            listeners.map(|listener| {
                listener.and_then(|bound| bound.local_addr()).map_or(0, |address| address.port())
            })
        })
    }

    pub(super) fn sentinel_port(&self, port: u16) -> u16 {
        self.ports(port)[2]
    }

    /// The options that make a node listen on that port.
    pub(super) fn listen_options(&self, port: u16) -> Vec<String> {
        let [http, proxy, sentinel, memcached] = self.ports(port);
        let (tls, only_tls) =
            if self.certificates.is_some() { ("tls-", "--port 0 --tls-cluster yes") } else { ("", "") };
        let bind = self.bind.as_deref().unwrap_or("127.0.0.1");
        let options = format!(
            "{only_tls} --{tls}port {port} --{tls}proxy-port {proxy} --{tls}sentinel-port {sentinel} \
             --{tls}memcached-port {memcached} --http-port {http} --http-bind {bind}"
        );
        let files = self.certificates.iter().flat_map(|dir| authority::server_options(dir));
        options.split_whitespace().map(str::to_owned).chain(files).collect()
    }

    pub(super) fn configure(&self, mut builder: Builder) -> Builder {
        if let Some(password) = &self.password {
            builder = builder.password(password);
        }
        builder.tls(self.connector.clone())
    }

    /// The flags that redis-cli needs, each after a space.
    pub(super) fn cli_flags(&self) -> String {
        let ask = if self.password.is_some() { " --askpass" } else { "" };
        let Some(dir) = &self.certificates else { return ask.to_owned() };
        let mut dir = dir.display().to_string();
        if !dir.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
            dir = format!("'{}'", dir.replace('\'', r"'\''"));
        }
        format!("{ask} --tls --cacert {dir}/ca.crt --cert {dir}/tls.crt --key {dir}/tls.key")
    }
}

/// A taken port is replaced by any free one: the cluster should start even so.
fn listen(wanted: u16) -> io::Result<TcpListener> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    bind(wanted).or_else(|_| bind(0))
}
