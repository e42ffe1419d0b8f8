//! Kills a primary after it has replicated one forwarded request, and before it has received another.
//!
//! A plain kill meets both only by chance. Here, cut links to one entry node hold the first reply and the second request.

use std::io::{self, Write};
use std::net::SocketAddr;

use nuthatch_proto::resp::Frame;

use super::{Nemesis, TAKEOVER_LIMIT, Victims};
use crate::conformance::Trouble;
use crate::partition::connection::Blocking;
use crate::partition::health::{self, Patience};
use crate::partition::history::{Means, Measure};
use crate::partition::keys::Key;
use crate::partition::links::Link;
use crate::partition::target::Mode;
use crate::partition::workload::proxy_port;

/// A node and its proxy port.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    node: usize,
    address: SocketAddr,
}

impl Nemesis<'_> {
    /// `None` if this kill is a plain one, as every second is.
    pub(super) fn entry_node(&self, victims: Victims) -> Option<Entry> {
        let layout = &self.cluster.layout;
        let port = proxy_port(&layout.wanted)?;
        let node = (0..self.cluster.len()).find(|node| ![victims.primary, victims.replica].contains(node))?;
        let address = SocketAddr::new(self.cluster.addresses()[node].ip(), port);
        (layout.mode == Mode::InSync && self.strikes.is_multiple_of(2)).then_some(Entry { node, address })
    }

    pub(super) fn kill_in_flight(&mut self, victims: Victims, entry: Entry) -> Result<String, Trouble> {
        let cluster = self.cluster;
        let count = |field: &str| {
            let info = health::text(cluster.ask(entry.node, "INFO stats"));
            info.lines().find_map(|line| line.strip_prefix(field)?.parse::<u64>().ok()).unwrap_or(0)
        };
        let counts = [(Measure::RECOVERED, "proxy_recovered:"), (Measure::RESENT, "proxy_resent:")]
            .map(|(figure, field)| (figure, field, count(field)));
        // The requests must outlast even a slow election.
        let set_timeout =
            |value: &str| cluster.command(entry.node, &format!("CONFIG SET proxy-timeout {value}"));
        let usual =
            cluster.ask(entry.node, "CONFIG GET proxy-timeout").map_err(Trouble::when("CONFIG GET"))?;
        set_timeout(&TAKEOVER_LIMIT.as_millis().to_string())?;
        let outcome = self.interrupt_requests(victims, entry);
        self.links.mend();
        set_timeout(usual.as_elements().and_then(|pair| pair.last()?.as_text()).unwrap_or_default())?;
        let killed = self.kill(&[victims.primary], victims.shard)?;
        outcome.map_err(Trouble::when(format!("requests in flight at node {}", entry.node)))?;
        for (figure, field, before) in counts {
            self.journal.measure(figure, count(field).saturating_sub(before));
        }
        Ok(format!("{killed} with requests of node {} in flight", entry.node))
    }

    fn interrupt_requests(&mut self, victims: Victims, entry: Entry) -> io::Result<()> {
        let key = (0..).map(Key).find(|key| key.shard(self.journal.shards) == victims.shard);
        let tag = key.expect("every shard has keys").text();
        let mut replicated = Worker::connect(entry.address, &format!("{{{tag}}}replicated"))?;
        let mut lost = Worker::connect(entry.address, &format!("{{{tag}}}lost"))?;
        let mut replica = Blocking::connect(self.cluster.addresses()[victims.replica], TAKEOVER_LIMIT)?;
        let digest = format!("DEBUG DIGEST-VALUE {}", replicated.counter);
        let before = replica.ask(&digest)?;

        self.begin(Means::Kill, &[victims.primary]);
        self.links.set(victims.primary, entry.node, Link::CUT);
        replicated.send()?;
        let has_changed = || replica.ask(&digest).is_ok_and(|now| now != before);
        Patience::new(TAKEOVER_LIMIT)
            .wait("the replica has the write", has_changed)
            .map_err(io::Error::other)?;
        self.links.part(victims.primary, entry.node);
        lost.send()?;
        self.down(victims.primary);
        replicated.finish()?;
        lost.finish()
    }
}

/// Takes one of two jobs, and counts it.
struct Worker {
    connection: Blocking,
    queue: String,
    counter: String,
}

impl Worker {
    fn connect(address: SocketAddr, name: &str) -> io::Result<Self> {
        let mut worker = Self {
            connection: Blocking::connect(address, TAKEOVER_LIMIT)?,
            queue: format!("{name}:queue"),
            counter: format!("{name}:counter"),
        };
        write!(worker.connection, "RPUSH {} first second\r\n", worker.queue)?;
        worker.expect(&[Frame::Integer(2)])?;
        Ok(worker)
    }

    fn send(&mut self) -> io::Result<()> {
        // One write, so that the entry node forwards both at once.
        let requests = format!("LPOP {}\r\nINCR {}\r\n", self.queue, self.counter);
        self.connection.write_all(requests.as_bytes())
    }

    /// Checks the replies and the keys, and leaves no key.
    fn finish(mut self) -> io::Result<()> {
        self.expect(&[Frame::bulk("first"), Frame::Integer(1)])?;
        write!(self.connection, "LPOP {}\r\nGETDEL {}\r\n", self.queue, self.counter)?;
        self.expect(&[Frame::bulk("second"), Frame::bulk("1")])
    }

    fn expect(&mut self, expected: &[Frame]) -> io::Result<()> {
        let replies = expected.iter().map(|_| self.connection.frame()).collect::<io::Result<Vec<_>>>()?;
        if replies != expected {
            return Err(io::Error::other(format!("{}: got {replies:?}, not {expected:?}", self.queue)));
        }
        Ok(())
    }
}
