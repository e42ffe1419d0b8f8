//! Blank nodes to a cluster: they meet, some copy others, the slots are given out as the ring says, every slot takes a write,
//! every copy is in sync.
//!
//! Nodes that already are a cluster (from an earlier run in the same directory) keep their parts and slots; only what nobody
//! has is given out. A shard that has no copy left, in memory or on disk, is told to restart empty.

use std::time::Duration;

use nuthatch_client::{Client, Error, ErrorKind};
use nuthatch_cluster::ring::{Member, fill};
use nuthatch_cluster::topology::SlotRange;
use nuthatch_proto::ids::ShardId;
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use tokio::time::sleep;

use super::access::Access;
use super::parts::{Member as Part, copies, members};
use super::table;

/// How long to wait before a node is asked again.
const PAUSE: Duration = Duration::from_millis(20);

/// How long a node may take to answer. It may be busy with a script, or paused to try a failover.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The nodes did not become a cluster.
#[derive(Debug, thiserror::Error)]
pub(super) enum FormError {
    /// A node did not answer, or refused a command.
    #[error(transparent)]
    Node(#[from] Error),
    /// A node's reply makes no sense.
    #[error("the node at port {0} sent an invalid shard ID")]
    ShardId(u16),
    /// Slots belong to a node that is not started with the others, and does not answer.
    #[error(
        "{slots} slots belong to a node at port {port} that was added in an earlier run and is gone: choose another --dir"
    )]
    Gone {
        /// Where it was.
        port: u16,
        /// How many it owns.
        slots: usize,
    },
}

/// One node of the cluster.
#[derive(Debug)]
pub(super) struct FormedNode {
    /// Its port for clients.
    pub(super) port: u16,
    /// Its identity.
    pub(super) id: String,
    /// The id of the node that it copies, if it is a replica.
    pub(super) primary: Option<String>,
    /// The slots it owns.
    pub(super) ranges: Vec<SlotRange>,
}

/// How a node is.
enum Found {
    Ready(FormedNode),
    NotYet,
    /// All copies of its shard were lost, and it was told to begin from nothing.
    BeganEmpty,
}

/// Makes the nodes at these ports a cluster with so many primaries; the others copy them.
pub(super) async fn form(
    ports: &[u16],
    primaries: usize,
    access: &Access,
) -> Result<Vec<FormedNode>, FormError> {
    let mut clients = Vec::new();
    for &port in ports {
        clients.push((port, connected(port, access).await?));
    }
    for (_, client) in &clients {
        while seen(client).await?.len() < ports.len() {
            sleep(PAUSE).await;
        }
    }
    // An election may interrupt either step, and both can be repeated.
    let arrange = async || {
        copy(&clients, primaries).await?;
        assign(&clients, access).await
    };
    loop {
        match arrange().await {
            Err(FormError::Node(error)) if is_transient(&error) => sleep(PAUSE).await,
            done => break done?,
        }
    }
    let mut nodes = Vec::new();
    // All in turn: a replica of an earlier run may wait for a primary that comes behind it.
    while !clients.is_empty() {
        let mut waiting = Vec::new();
        for (port, client) in clients {
            match look(port, &client).await? {
                Found::Ready(node) => nodes.push(node),
                // Whatever there was ended with the earlier run: that is no news.
                Found::NotYet | Found::BeganEmpty => waiting.push((port, client)),
            }
        }
        if !waiting.is_empty() {
            sleep(PAUSE).await;
        }
        clients = waiting;
    }
    nodes.sort_by_key(|node| node.port);
    Ok(nodes)
}

/// Waits until a node that was started again does its part.
pub(super) async fn returned(port: u16, access: &Access) -> Result<(), Error> {
    let client = connected(port, access).await?;
    loop {
        match look(port, &client).await? {
            Found::Ready(_) => return Ok(()),
            Found::NotYet => {}
            Found::BeganEmpty => table::say(&format!(
                "The shard of the node at port {port} lost all its copies and restarts empty.\n"
            )),
        }
        sleep(PAUSE).await;
    }
}

/// A client of the local node at that port alone.
pub(super) async fn connect(port: u16, access: &Access) -> Result<Client, Error> {
    access
        .configure(Client::builder([format!("127.0.0.1:{port}")]).direct())
        .deadline(REPLY_TIMEOUT)
        .connect_timeout(REPLY_TIMEOUT)
        .stall_timeout(REPLY_TIMEOUT)
        .connect()
        .await
}

/// Whether the node was reached and answered with an error.
pub(super) fn is_refusal(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Server(_) | ErrorKind::Handshake(_))
}

fn is_transient(error: &Error) -> bool {
    let ErrorKind::Server(text) = error.kind() else { return false };
    // On a slow machine the cluster gives out the slots itself, before `assign` does.
    text.starts_with("CLUSTERDOWN") || text.starts_with("TRYAGAIN") || text.ends_with("is already busy")
}

/// Runs a command whose reply is text.
pub(super) async fn text(client: &Client, command: &[&str]) -> Result<String, Error> {
    Ok(client.command(command).await?.as_text().unwrap_or_default().to_owned())
}

/// A connection to a node that has just been started. One that does not answer yet or is loading is asked again, one that
/// refuses is not.
pub(super) async fn connected(port: u16, access: &Access) -> Result<Client, Error> {
    loop {
        match connect(port, access).await {
            Err(error) if !is_refusal(&error) => sleep(PAUSE).await,
            Ok(client) if text(&client, &["INFO", "persistence"]).await?.contains("\nloading:1") => {
                sleep(PAUSE).await
            }
            answered => return answered,
        }
    }
}

/// The cluster as that node sees it.
pub(super) async fn seen(client: &Client) -> Result<Vec<Part>, Error> {
    Ok(members(&text(client, &["CLUSTER", "NODES"]).await?))
}

/// Has the nodes that are no primaries copy one.
async fn copy(clients: &[(u16, Client)], primaries: usize) -> Result<(), FormError> {
    let mut ids = Vec::new();
    let mut known = Vec::new();
    for (_, client) in clients {
        ids.push(text(client, &["CLUSTER", "MYID"]).await?);
        known = seen(client).await?;
    }
    for (place, primary) in copies(&known, &ids, primaries) {
        let (_, client) = &clients[place];
        client.command(&["CLUSTER", "REPLICATE", &primary]).await?;
    }
    Ok(())
}

/// Gives the slots that nobody owns to the nodes, as the ring says. An owner that is none of these nodes must be there.
async fn assign(clients: &[(u16, Client)], access: &Access) -> Result<(), FormError> {
    let mut shards = Vec::new();
    let ports: Vec<u16> = clients.iter().map(|(port, _)| *port).collect();
    let mut map: Vec<Option<ShardId>> = vec![None; usize::from(SLOT_COUNT)];
    for (port, client) in clients {
        let shard = text(client, &["CLUSTER", "MYSHARDID"]).await?;
        let shard: ShardId = shard.parse().map_err(|_| FormError::ShardId(*port))?;
        let id = text(client, &["CLUSTER", "MYID"]).await?;
        // Who is no child of this run owns its slots still: they are nobody's to give.
        for member in seen(client).await? {
            let is_stranger = member.slots() > 0 && !ports.contains(&member.port);
            if is_stranger && connect(member.port, access).await.is_err() {
                return Err(FormError::Gone { port: member.port, slots: member.slots() });
            }
            let known = if member.id == id { shard } else { ShardId([0; 20]) };
            for slot in member.ranges.iter().flat_map(|range| range.slots()) {
                map[slot.index()].get_or_insert(known);
            }
            if member.id == id {
                shards.push((shard, member.primary.is_none()));
            }
        }
    }
    let primaries = shards.iter().filter(|(_, is_primary)| *is_primary);
    let members: Vec<_> = primaries.map(|&(shard, _)| Member::new(shard)).collect();
    let plan = fill(&members, |slot| map[slot.index()]);
    for ((_, client), (shard, _)) in clients.iter().zip(shards).filter(|(_, (_, is_primary))| *is_primary) {
        let mut request = vec!["CLUSTER".to_owned(), "ADDSLOTSRANGE".to_owned()];
        for step in plan.moves.iter().filter(|step| step.to == shard) {
            request.extend([step.slots.first().to_string(), step.slots.last().to_string()]);
        }
        if request.len() > 2 {
            client.command(&request).await?;
        }
    }
    Ok(())
}

/// The node, if it does its part: a primary takes a write in every slot that it owns, a replica is in sync, and each knows an
/// owner of every slot. One whose shard has lost its last copy is told to begin from nothing.
async fn look(port: u16, client: &Client) -> Result<Found, Error> {
    let id = text(client, &["CLUSTER", "MYID"]).await?;
    let info = text(client, &["CLUSTER", "INFO"]).await?;
    let all = seen(client).await?;
    let owned: usize = all.iter().map(Part::slots).sum();
    let whole = info.contains("cluster_state:ok") && owned == usize::from(SLOT_COUNT);
    // A failed member is about to be restarted, and may bring the shard's data back from disk.
    let awaits_member =
        all.iter().any(|member| member.has_failed && *member.primary.as_ref().unwrap_or(&member.id) == id);
    let mine = all.into_iter().find(|member| member.id == id);
    let (primary, ranges) = mine.map(|member| (member.primary, member.ranges)).unwrap_or_default();
    let does_its_part = match primary {
        Some(_) => mentions(&client.command(&["CLUSTER", "SLOTS"]).await?, &id),
        None => takes_writes(client, &ranges).await?,
    };
    if whole && does_its_part {
        return Ok(Found::Ready(FormedNode { port, id, primary, ranges }));
    }
    if primary.is_none() && !awaits_member && !info.contains("cluster_shards_offline:0") {
        // Refused unless it is this node's shard that is lost.
        match client.command(&["CLUSTER", "FORCE-EMPTY", &id]).await {
            Ok(_) => return Ok(Found::BeganEmpty),
            Err(error) if is_refusal(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Found::NotYet)
}

/// Whether that text is an element of the reply, at any depth.
fn mentions(reply: &Frame, text: &str) -> bool {
    match reply.as_elements() {
        Some(elements) => elements.iter().any(|element| mentions(element, text)),
        None => reply.as_text() == Some(text),
    }
}

/// Whether a write in each of these slots is taken: the deletion of a key that is not there.
async fn takes_writes(client: &Client, ranges: &[SlotRange]) -> Result<bool, Error> {
    let mut wanted = vec![false; usize::from(SLOT_COUNT)];
    ranges.iter().flat_map(|range| range.slots()).for_each(|slot| wanted[slot.index()] = true);
    let mut left = wanted.iter().filter(|&&wanted| wanted).count();
    let mut requests = client.pipeline();
    let mut number = 0u64;
    while left > 0 {
        let key = format!("nuthatch-dev:{number}");
        number += 1;
        if std::mem::take(&mut wanted[Slot::of_key(key.as_bytes()).index()]) {
            requests.command(&["DEL", &key]);
            left -= 1;
        }
    }
    match requests.run().await.into_iter().find_map(Result::err) {
        None => Ok(true),
        Some(error) if is_refusal(&error) => Ok(false),
        Some(error) => Err(error),
    }
}
