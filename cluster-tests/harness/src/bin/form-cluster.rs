//! [`Cluster`] for scripts, which start their nodes themselves.
//!
//! Waits until the nodes on some loopback ports are a healthy cluster. Given a number of shards, it assigns roles first.

use std::error::Error;
use std::io;
use std::net::Ipv4Addr;

use nuthatch_harness::{Cluster, Connection, Node, Shape, TIMEOUT};
use nuthatch_proto::resp::Frame;

const USAGE: &str = "usage: form-cluster SHARDS|single|formed PORT...";

struct Port(u16);

impl Node for Port {
    fn call(&self, words: &[&str]) -> io::Result<Frame> {
        let mut connection = Connection::connect((Ipv4Addr::LOCALHOST, self.0).into(), TIMEOUT)?;
        // The single layout needs this. Servers that refuse it show their cluster anyway.
        connection.ask("CLIENT CAPA cluster")?;
        connection.call(words)
    }

    fn meet_arguments(&self) -> String {
        format!("127.0.0.1 {}", self.0)
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut words = std::env::args().skip(1);
    let shape = words.next().ok_or(USAGE)?;
    let nodes: Vec<_> = words.map(|port| port.parse().map(Port)).collect::<Result<_, _>>()?;
    let shape = match (shape.as_str(), shape.parse()) {
        ("formed", _) => {
            Cluster::new(nodes).settle();
            return Ok(());
        }
        ("single", _) => Shape::Single(nodes.len()),
        (_, Ok(shards @ 1..)) if shards <= nodes.len() => {
            Shape::Sharded { shards, replicas: nodes.len() - shards }
        }
        _ => return Err(USAGE.into()),
    };
    Cluster::form(nodes, shape)?;
    Ok(())
}
