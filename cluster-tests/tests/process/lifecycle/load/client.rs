//! A client that finds a writable node through one kind of port. After any error it looks again, and resends nothing.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use nuthatch_engine::Rng;
use nuthatch_harness::{Connection, Server, first_error, free_port};
use nuthatch_proto::resp::{Frame, encode_request};
use nuthatch_tls::Connector;
use parking_lot::Mutex;

/// Stands for the replies that a broken connection did not deliver.
pub(super) const CLOSED: &str = "CLOSED";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Data,
    Proxy,
    Sentinel,
    Unix,
}

/// Where a node listens.
#[derive(Clone)]
pub(crate) struct Endpoint {
    /// In the order of [`Port`], as are the TLS ports.
    ports: Vec<u16>,
    pub(crate) first_tls_port: Option<u16>,
    pub(crate) memcached_port: u16,
    socket: PathBuf,
    pub(crate) is_standby: bool,
}

impl Endpoint {
    pub(crate) fn of(server: &Server, is_member: bool, first_tls_port: Option<u16>) -> Self {
        let mut ports = vec![server.port];
        if is_member {
            ports.extend([server.proxy_address().port(), server.sentinel_address().port()]);
        }
        let socket = server.dir().join("socket");
        Self { ports, first_tls_port, memcached_port: free_port(), socket, is_standby: false }
    }

    /// The data port that other servers use.
    pub(crate) fn link_port(&self) -> u16 {
        self.first_tls_port.unwrap_or(self.ports[0])
    }
}

/// The nodes that clients know, as from DNS.
pub(crate) struct Directory {
    endpoints: Mutex<Vec<Endpoint>>,
    /// It gets half of the connections to proxy ports.
    pub(crate) sidecar: OnceLock<Endpoint>,
    connector: Connector,
}

impl Directory {
    pub(crate) fn new(connector: Connector) -> Self {
        Self { endpoints: Mutex::default(), sidecar: OnceLock::new(), connector }
    }

    pub(crate) fn add(&self, endpoint: &Endpoint) {
        self.endpoints.lock().push(endpoint.clone());
    }

    /// The data port and the Memcached port of the node to dial at this attempt.
    pub(super) fn memcached_ports(&self, attempt: usize) -> (u16, u16) {
        let endpoints = self.endpoints.lock();
        let sidecar = self.sidecar.get().filter(|_| attempt.is_multiple_of(2));
        let endpoint = sidecar.unwrap_or(&endpoints[attempt / 2 % endpoints.len()]);
        (endpoint.ports[0], endpoint.memcached_port)
    }

    pub(crate) fn remove(&self, endpoint: &Endpoint) {
        self.endpoints.lock().retain(|known| known.ports != endpoint.ports);
    }
}

trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

pub(super) struct Client {
    pub(super) rng: Rng,
    /// Messages do not cross to a standby, so a subscriber waits for the switch back.
    pub(super) avoids_standby: bool,
    /// The data port of the node that it has dialled last.
    pub(super) entry: u16,
    directory: Arc<Directory>,
    port: Port,
    tag: char,
    node: usize,
    failures: u64,
    connection: Option<Connection<Box<dyn Stream>>>,
}

impl Client {
    pub(super) fn new(directory: &Arc<Directory>, port: Port, tag: char, rng: &mut Rng) -> Self {
        let node = rng.below(60);
        let rng = Rng::new(rng.next_u64());
        Self {
            rng,
            avoids_standby: false,
            entry: 0,
            directory: Arc::clone(directory),
            port,
            tag,
            node,
            failures: 0,
            connection: None,
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Tries the next node, and backs off if that fails. Returns an error reply that no node should give.
    pub(super) fn connect(&mut self) -> Option<String> {
        let refusal = self.open().ok().flatten();
        self.failures = if self.is_connected() { 0 } else { self.failures + 1 };
        thread::sleep(Duration::from_millis(self.failures.min(12).pow(2)));
        let is_expected = |error: &String| match error.split(' ').next() {
            Some("MOVED" | "MASTERDOWN") => self.port != Port::Proxy,
            code => matches!(code, Some("READONLY" | "LOADING" | "CLUSTERDOWN")),
        };
        refusal.filter(|error| !is_expected(error))
    }

    /// Returns the error if the node takes no writes. Connections have no timeout: the run notices a client that makes no progress.
    fn open(&mut self) -> io::Result<Option<String>> {
        let mut endpoints = self.directory.endpoints.lock().clone();
        endpoints.retain(|endpoint| !(endpoint.is_standby && self.avoids_standby));
        self.node += 1;
        let sidecar =
            self.directory.sidecar.get().filter(|_| self.port == Port::Proxy && self.rng.below(2) == 0);
        let endpoint = sidecar.unwrap_or(&endpoints[self.node % endpoints.len()]);
        self.entry = endpoint.ports[0];
        let tls_port = endpoint.first_tls_port.filter(|_| self.rng.below(3) == 0);
        let dial = |port: u16| -> io::Result<Box<dyn Stream>> {
            let socket = TcpStream::connect(("127.0.0.1", port))?;
            socket.set_nodelay(true)?;
            Ok(match tls_port {
                Some(_) => Box::new(self.directory.connector.wrap("localhost", socket)?),
                None => Box::new(socket),
            })
        };
        let mut connection = Connection::new(match self.port {
            Port::Unix => Box::new(UnixStream::connect(&endpoint.socket)?),
            port @ (Port::Data | Port::Proxy | Port::Sentinel) => {
                dial(tls_port.map_or(endpoint.ports[port as usize], |first| first + port as u16))?
            }
        });
        if self.port == Port::Sentinel {
            let address = connection.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")?;
            let port = address.as_elements().and_then(|address| address.get(1)?.as_text()?.parse().ok());
            connection = Connection::new(dial(port.ok_or(io::ErrorKind::NotFound)?)?);
        }
        let refusal = connection.ask(&format!("DEL {{{}}}missing", self.tag))?.as_error().map(str::to_owned);
        self.connection = Some(connection).filter(|_| refusal.is_none());
        Ok(refusal)
    }

    /// Sends a pipeline, and returns its replies. An empty request only waits for a message.
    pub(super) fn send(&mut self, requests: &[Vec<String>]) -> Vec<Frame> {
        let mut bytes = Vec::new();
        requests.iter().filter(|words| !words.is_empty()).for_each(|words| encode_request(&mut bytes, words));
        let connection = self.connection.as_mut().expect("it has connected");
        // If this fails, the replies that have arrived still count.
        let _ = connection.write_all(&bytes);
        let as_reply = |error: io::Error| {
            let is_malformed = matches!(error.kind(), io::ErrorKind::Other | io::ErrorKind::InvalidData);
            Frame::Error(if is_malformed { format!("MALFORMED {error}") } else { CLOSED.to_owned() })
        };
        let replies: Vec<_> = requests.iter().map(|_| connection.frame().unwrap_or_else(as_reply)).collect();
        self.connection.take_if(|_| first_error(&replies).is_some());
        replies
    }
}
