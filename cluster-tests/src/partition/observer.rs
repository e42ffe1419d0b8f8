//! Who looks at who owns the shards in which epoch, at every node, many times a second: what the judges of their owners go by.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nuthatch_client::nodes::Member;
use tokio::time::{sleep, timeout};

use super::cluster::SEE_CLUSTER;
use super::connection::Connection;
use super::history::Holding;
use super::journal::Journal;

/// How long it pauses between two looks.
const PAUSE: Duration = Duration::from_millis(40);

/// The same where slots go anywhere: then what a node tells is long. Nodes are asked one after the other, so that who owns a slot for a moment
/// is seen by one of them.
const LONG_PAUSE: Duration = Duration::from_millis(500);

/// How long it waits for a node.
const PATIENCE: Duration = Duration::from_millis(500);

/// Which nodes there are, and whose owners are noted.
#[derive(Debug)]
pub struct Watch {
    /// The nodes' addresses.
    pub nodes: Vec<SocketAddr>,
    /// A slot of each shard, and of what moves of each. None where any slot goes anywhere: then it is noted who owned which.
    pub slots: Option<Vec<usize>>,
}

/// Looks at a node until it is told to stop.
pub async fn observe(node: SocketAddr, watch: Arc<Watch>, journal: Arc<Journal>, stop: Arc<AtomicBool>) {
    let mut connection = None;
    if watch.slots.is_none() {
        let place = watch.nodes.iter().position(|other| *other == node).unwrap_or(0);
        sleep(LONG_PAUSE.mul_f64(place as f64 / watch.nodes.len() as f64)).await;
    }
    while !stop.load(Ordering::Relaxed) {
        let look = look(connection, node, &watch, &journal);
        connection = timeout(PATIENCE, look).await.ok().flatten();
        sleep(if watch.slots.is_none() { LONG_PAUSE } else { PAUSE }).await;
    }
}

async fn look(
    connection: Option<Connection>,
    node: SocketAddr,
    watch: &Watch,
    journal: &Journal,
) -> Option<Connection> {
    let mut connection = match connection {
        Some(open) => open,
        None => Connection::open(node).await.ok()?,
    };
    let request = vec!["CLUSTER".to_owned(), "NODES".to_owned()];
    let frames = connection.ask_all(&[SEE_CLUSTER.map(str::to_owned).to_vec(), request]).await.ok()?;
    for line in owners(frames.last()?.as_text()?) {
        let Some(owner) = number_of(&watch.nodes, &line.address()) else { continue };
        match &watch.slots {
            Some(slots) => {
                let groups = slots.iter().enumerate().filter(|(_, slot)| has(&line, **slot));
                groups.for_each(|(group, _)| journal.see(group, owner, line.epoch));
            }
            None => {
                let ranges = line.ranges.iter().map(|range| (range.start().index(), range.end().index()));
                journal.see_holding(Holding { owner, epoch: line.epoch, ranges: ranges.collect() });
            }
        }
    }
    Some(connection)
}

/// Which node is at that address. Its port may be that of the proxy before it.
fn number_of(nodes: &[SocketAddr], address: &str) -> Option<usize> {
    let (host, _) = address.rsplit_once(':')?;
    nodes.iter().position(|node| node.ip().to_string() == host)
}

/// The primaries with slots, from CLUSTER NODES.
fn owners(nodes: &str) -> impl Iterator<Item = Member> {
    Member::parse_all(nodes)
        .into_iter()
        .flatten()
        .filter(|member| member.primary.is_none() && !member.ranges.is_empty())
}

fn has(member: &Member, slot: usize) -> bool {
    member.ranges.iter().any(|range| (range.start().index()..=range.end().index()).contains(&slot))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_known_behind_its_proxy() {
        let nodes = [1, 2].map(|last| SocketAddr::from(([127, 0, 0, last], 30_004)));
        assert_eq!(number_of(&nodes, "127.0.0.2:30004"), Some(1));
        assert_eq!(number_of(&nodes, "127.0.0.2:30007"), Some(1));
        assert_eq!(number_of(&nodes, "127.0.0.3:30004"), None);
    }

    #[test]
    fn primaries_with_slots_have_epochs() {
        let line = |flags, slots| {
            format!("07c3 127.0.0.1:30004@31004,host {flags} - 0 1426238317239 4 connected{slots}")
        };
        let seen = |flags, slots| {
            let line = line(flags, slots);
            let line = owners(&line).next()?;
            assert_eq!((line.address().as_str(), line.epoch), ("127.0.0.1:30004", 4));
            Some([5, 7, 5_461, 10_922].map(|slot| has(&line, slot)))
        };
        assert_eq!(seen("myself,master", " 5461-10922"), Some([false, false, true, true]));
        assert_eq!(seen("master", " 5 5400-10858 [7->-07c3]"), Some([true, false, true, false]));
        assert_eq!(seen("master", ""), None);
        assert_eq!(seen("slave", ""), None);
    }
}
