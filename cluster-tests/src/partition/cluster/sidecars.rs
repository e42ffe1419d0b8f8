//! The proxy-only nodes of a cluster. The proxy clients of member `n` connect to proxy-only node `n`.

use std::fs;
use std::net::SocketAddr;

use nuthatch_harness::Process;

use super::{ANSWER_LIMIT, Cluster, FORMING_LIMIT, PANIC, Place};
use crate::conformance::Trouble;
use crate::partition::connection::Blocking;
use crate::partition::health::Patience;
use crate::partition::workload::proxy_port;

impl Cluster {
    /// Their numbers in the links.
    pub(in crate::partition) fn sidecars(&self) -> std::ops::Range<usize> {
        self.nodes.len()..self.nodes.len() + self.sidecars.len()
    }

    /// The proxy ports that clients use, if there are any.
    pub(in crate::partition) fn entries(&self) -> Option<Vec<SocketAddr>> {
        let port = proxy_port(&self.layout.wanted)?;
        let nodes = if self.sidecars.is_empty() { &self.nodes } else { &self.sidecars };
        Some(nodes.iter().map(|node| SocketAddr::new(node.place.ip, port)).collect())
    }

    pub(super) fn start_sidecars(&self) -> Result<(), Trouble> {
        let seed = |Place { ip, port, cluster_front, .. }: &Place| format!("{ip}:{port}@{cluster_front}");
        let seeds = Vec::from_iter(self.nodes.iter().map(|node| seed(&node.place))).join(",");
        for sidecar in &self.sidecars {
            let mut command =
                self.layout.target.command(&self.layout.binary, &sidecar.place, self.layout.mode);
            command.args(["--proxy-only", "yes", "--join", &seeds]);
            for (name, value) in &self.layout.wanted {
                command.arg(format!("--{name}")).arg(value);
            }
            let child = Process::spawn_bound(&self.launcher, command, &sidecar.place.directory.join("log"));
            *sidecar.child.lock() = Some(child.map_err(Trouble::when("starting a proxy-only node"))?);
        }
        self.await_sidecars()
    }

    /// Waits until each reaches every primary.
    pub(in crate::partition) fn await_sidecars(&self) -> Result<(), Trouble> {
        let serves = |&address: &SocketAddr| {
            let replies = Blocking::connect(address, ANSWER_LIMIT)
                .and_then(|mut client| client.ask_all(&[vec!["DBSIZE"]]));
            replies.is_ok_and(|replies| replies[0].as_error().is_none())
        };
        let entries = self.entries().filter(|_| !self.sidecars.is_empty()).unwrap_or_default();
        Patience::new(FORMING_LIMIT).wait("every proxy-only node serves", || entries.iter().all(serves))
    }

    pub(super) fn sidecar_complaints(&self) -> Vec<String> {
        let mut complaints = Vec::new();
        for (number, sidecar) in self.sidecars().zip(&self.sidecars) {
            let log = fs::read_to_string(sidecar.place.directory.join("log")).unwrap_or_default();
            if log.contains(PANIC)
                || sidecar.child.lock().as_mut().is_some_and(|child| child.status().is_some())
            {
                complaints.push(format!("proxy-only node {number} panicked or ended: see its log"));
            }
        }
        complaints
    }
}
