//! A server for a suite: ours or redis-server, fresh, alone, on a port.
//!
//! Suites leave state behind that makes the next unit hang, so each unit gets a process of its own in a directory of its
//! own. In cluster mode that one node owns all slots, or three nodes own a third each.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use nuthatch_harness::{Process, Shape};
use tempfile::TempDir;

use super::{Setup, Side, Trouble};

/// How many nodes a cluster has.
pub const NODES: u16 = 3;

/// A port from which on as many as a cluster needs are free.
pub fn free_ports() -> Result<u16, Trouble> {
    Ok(nuthatch_harness::free_ports(NODES))
}

/// A running server; killed, and its directory removed, when dropped.
#[derive(Debug)]
pub struct Reference {
    process: Process,
    _directory: TempDir,
    /// Where it listens.
    pub port: u16,
}

impl Reference {
    /// Starts one that stands alone, or owns all slots. `log` receives what it prints.
    pub fn start(setup: &Setup, side: Side, cluster: bool, port: u16, log: &Path) -> Result<Self, Trouble> {
        let server = Self::launch(setup, side, cluster, port, log, &[])?;
        if cluster {
            form(std::slice::from_ref(&server), Shape::Sharded { shards: 1, replicas: 0 })?;
        }
        Ok(server)
    }

    /// Starts a process that answers.
    fn launch(
        setup: &Setup,
        side: Side,
        cluster: bool,
        port: u16,
        log: &Path,
        options: &[String],
    ) -> Result<Self, Trouble> {
        let directory = TempDir::with_prefix_in("data-", &setup.work)
            .map_err(Trouble::when("making the server's directory"))?;
        let mut command = match side {
            Side::Redis => Command::new(&setup.peer),
            Side::Nuthatch => {
                let mut command = Command::new(&setup.nuthatch);
                command.arg("server");
                command
            }
        };
        command.args(["--port", &port.to_string(), "--dir"]).arg(directory.path());
        command.args(["--save", "", "--enable-debug-command", "yes", "--enable-protected-configs", "yes"]);
        // Some tests count on requests of several connections running in the order in which they were sent.
        command.args(["--io-threads", "1"]);
        if side == Side::Nuthatch {
            command.args(setup.options);
        }
        if cluster {
            command.args(["--cluster-enabled", "yes"]);
        }
        command.args(options).current_dir(&directory);
        fs::write(log, "").map_err(Trouble::when(format!("writing {}", log.display())))?;
        let starting = || Trouble::when(format!("starting {}", side.name()));
        let mut process = Process::spawn(command, log).map_err(starting())?;
        process.wait_until_ready(loopback(port)).map_err(starting())?;
        Ok(Self { process, _directory: directory, port })
    }

    /// Whether it has ended by itself.
    pub fn has_crashed(&mut self) -> bool {
        self.process.status().is_some()
    }
}

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn form(nodes: &[Reference], shape: Shape) -> Result<nuthatch_harness::Cluster<SocketAddr>, Trouble> {
    let addresses = nodes.iter().map(|node| loopback(node.port)).collect();
    nuthatch_harness::Cluster::form(addresses, shape).map_err(Trouble::when("forming the cluster"))
}

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    /// Its nodes, on successive ports.
    pub nodes: Vec<Reference>,
}

impl Cluster {
    /// Starts one whose first node listens on `port`. `log` receives what the nodes print, with a number at its end.
    pub fn start(setup: &Setup, side: Side, port: u16, log: &Path) -> Result<Self, Trouble> {
        let launch = |number: u16| {
            let log = log.with_extension(format!("server{number}"));
            Reference::launch(setup, side, true, port + number, &log, &[])
        };
        let nodes = (0..NODES).map(launch).collect::<Result<Vec<_>, _>>()?;
        form(&nodes, Shape::Sharded { shards: nodes.len(), replicas: 0 })?;
        Ok(Self { nodes })
    }

    /// Starts a primary and its replicas in the single layout. Also returns the proxy port of a replica.
    pub(super) fn single(setup: &Setup, port: u16, log: &Path) -> Result<(Self, u16), Trouble> {
        let proxy_port = free_ports()?;
        let launch = |number: u16| {
            let line = format!(
                "--bind 127.0.0.1 --cluster-layout single --proxy-timeout 60000 --proxy-port {} --join",
                proxy_port + number
            );
            let members = (port..port + NODES).map(|port| loopback(port).to_string());
            let options = Vec::from_iter(line.split(' ').map(str::to_owned).chain(members));
            let log = log.with_extension(format!("server{number}"));
            Reference::launch(setup, Side::Nuthatch, true, port + number, &log, &options)
        };
        let nodes = (0..NODES).map(launch).collect::<Result<Vec<_>, _>>()?;
        let primary = form(&nodes, Shape::Single(nodes.len()))?.owner(0);
        let replica = u16::from(primary == 0);
        Ok((Self { nodes }, proxy_port + replica))
    }
}
