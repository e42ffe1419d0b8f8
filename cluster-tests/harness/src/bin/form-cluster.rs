//! Runs [`Cluster`] for scripts, which start their nodes themselves.
//!
//! Waits until running nodes are a healthy cluster. Given a number of shards, it assigns roles first.

use std::error::Error;
use std::net::SocketAddr;

use nuthatch_harness::{Cluster, Shape};

const USAGE: &str = "usage: form-cluster SHARDS|single|formed ADDRESS...";

fn main() -> Result<(), Box<dyn Error>> {
    let mut words = std::env::args().skip(1);
    let shape = words.next().ok_or(USAGE)?;
    let nodes: Vec<SocketAddr> = words.map(|address| address.parse()).collect::<Result<_, _>>()?;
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
