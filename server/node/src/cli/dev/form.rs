//! Blank nodes to a cluster: they meet, some copy others, the slots are given out as the ring says, every slot takes a write,
//! every copy is in sync.
//!
//! Nodes that already are a cluster (from an earlier run in the same directory) keep their parts and slots; only what nobody
//! has is given out. Their data ended with that run, so a shard that has lost its last copy is told to begin from nothing.

use std::time::Duration;

use nuthatch_cluster::ring::{Member, fill};
use nuthatch_cluster::topology::SlotRange;
use nuthatch_proto::ids::ShardId;
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use tokio::time::sleep;

use super::parts::{Member as Part, copies, members};
use super::probe::{Probe, ProbeError};
use super::table;

/// How long to wait before a node is asked again.
const PAUSE: Duration = Duration::from_millis(20);

/// The nodes did not become a cluster.
#[derive(Debug, thiserror::Error)]
pub(super) enum FormError {
    /// A node did not answer as it should.
    #[error("the node at port {port}: {source}")]
    Probe {
        /// Which.
        port: u16,
        /// What went wrong.
        source: ProbeError,
    },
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
    password: Option<&str>,
) -> Result<Vec<FormedNode>, FormError> {
    let mut probes = Vec::new();
    for &port in ports {
        let probe = connected(port, password).await;
        probes.push((port, probe.map_err(|source| FormError::Probe { port, source })?));
    }
    for (port, probe) in &mut probes {
        let failed = |source| FormError::Probe { port: *port, source };
        while seen(probe).await.map_err(failed)?.len() < ports.len() {
            sleep(PAUSE).await;
        }
    }
    copy(&mut probes, primaries).await?;
    assign(&mut probes, password).await?;
    let mut nodes = Vec::new();
    // All in turn: a replica of an earlier run may wait for a primary that comes behind it.
    while !probes.is_empty() {
        let mut waiting = Vec::new();
        for (port, mut probe) in probes {
            match look(port, &mut probe).await.map_err(|source| FormError::Probe { port, source })? {
                Found::Ready(node) => nodes.push(node),
                // Whatever there was ended with the earlier run: that is no news.
                Found::NotYet | Found::BeganEmpty => waiting.push((port, probe)),
            }
        }
        if !waiting.is_empty() {
            sleep(PAUSE).await;
        }
        probes = waiting;
    }
    nodes.sort_by_key(|node| node.port);
    Ok(nodes)
}

/// Waits until a node that was started again does its part.
pub(super) async fn returned(port: u16, password: Option<&str>) -> Result<(), ProbeError> {
    let mut probe = connected(port, password).await?;
    loop {
        match look(port, &mut probe).await? {
            Found::Ready(_) => return Ok(()),
            Found::NotYet => {}
            Found::BeganEmpty => table::say(&format!(
                "The shard of the node at port {port} lost all its copies and restarts empty.\n"
            )),
        }
        sleep(PAUSE).await;
    }
}

/// A connection to a node that has just been started. One that does not answer yet is asked again, one that refuses is not.
pub(super) async fn connected(port: u16, password: Option<&str>) -> Result<Probe, ProbeError> {
    loop {
        match Probe::connect(port, password).await {
            Err(ProbeError::Io(_)) => sleep(PAUSE).await,
            answered => return answered,
        }
    }
}

/// The cluster as that node sees it.
pub(super) async fn seen(probe: &mut Probe) -> Result<Vec<Part>, ProbeError> {
    Ok(members(&probe.ask_text(&["CLUSTER", "NODES"]).await?))
}

/// Has the nodes that are no primaries copy one.
async fn copy(probes: &mut [(u16, Probe)], primaries: usize) -> Result<(), FormError> {
    let mut ids = Vec::new();
    let mut known = Vec::new();
    for (port, probe) in probes.iter_mut() {
        let failed = |source| FormError::Probe { port: *port, source };
        ids.push(probe.ask_text(&["CLUSTER", "MYID"]).await.map_err(failed)?);
        known = seen(probe).await.map_err(failed)?;
    }
    for (place, primary) in copies(&known, &ids, primaries) {
        let (port, probe) = &mut probes[place];
        let copied = probe.ask(&["CLUSTER", "REPLICATE", &primary]).await;
        copied.map_err(|source| FormError::Probe { port: *port, source })?;
    }
    Ok(())
}

/// Gives the slots that nobody owns to the nodes, as the ring says. An owner that is none of these nodes must be there.
async fn assign(probes: &mut [(u16, Probe)], password: Option<&str>) -> Result<(), FormError> {
    let mut shards = Vec::new();
    let ports: Vec<u16> = probes.iter().map(|(port, _)| *port).collect();
    let mut map: Vec<Option<ShardId>> = vec![None; usize::from(SLOT_COUNT)];
    for (port, probe) in probes.iter_mut() {
        let failed = |source| FormError::Probe { port: *port, source };
        let request = ["CLUSTER", "MYSHARDID"];
        let shard: ShardId = probe
            .ask_text(&request)
            .await
            .and_then(|text| text.parse().map_err(|_| ProbeError::Unexpected { request: request.join(" ") }))
            .map_err(failed)?;
        let id = probe.ask_text(&["CLUSTER", "MYID"]).await.map_err(failed)?;
        // Who is no child of this run owns its slots still: they are nobody's to give.
        for member in seen(probe).await.map_err(failed)? {
            let is_stranger = member.slots() > 0 && !ports.contains(&member.port);
            if is_stranger && Probe::connect(member.port, password).await.is_err() {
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
    for ((port, probe), (shard, _)) in
        probes.iter_mut().zip(shards).filter(|(_, (_, is_primary))| *is_primary)
    {
        let mut request = vec!["CLUSTER".to_owned(), "ADDSLOTSRANGE".to_owned()];
        for step in plan.moves.iter().filter(|step| step.to == shard) {
            request.extend([step.slots.first().to_string(), step.slots.last().to_string()]);
        }
        if request.len() > 2 {
            let words: Vec<_> = request.iter().map(String::as_str).collect();
            probe.ask(&words).await.map_err(|source| FormError::Probe { port: *port, source })?;
        }
    }
    Ok(())
}

/// The node, if it does its part: a primary takes a write in every slot that it owns, a replica is in sync, and each knows an
/// owner of every slot. One whose shard has lost its last copy is told to begin from nothing.
async fn look(port: u16, probe: &mut Probe) -> Result<Found, ProbeError> {
    let id = probe.ask_text(&["CLUSTER", "MYID"]).await?;
    let info = probe.ask_text(&["CLUSTER", "INFO"]).await?;
    let all = seen(probe).await?;
    let owned: usize = all.iter().map(Part::slots).sum();
    let whole = info.contains("cluster_state:ok") && owned == usize::from(SLOT_COUNT);
    let mine = all.into_iter().find(|member| member.id == id);
    let (primary, ranges) = mine.map(|member| (member.primary, member.ranges)).unwrap_or_default();
    let does_its_part = match primary {
        Some(_) => mentions(&probe.ask(&["CLUSTER", "SLOTS"]).await?, &id),
        None => takes_writes(probe, &ranges).await?,
    };
    if whole && does_its_part {
        return Ok(Found::Ready(FormedNode { port, id, primary, ranges }));
    }
    if primary.is_none() && !info.contains("cluster_shards_offline:0") {
        // Refused unless it is this node's shard that is lost.
        match probe.ask(&["CLUSTER", "FORCE-EMPTY", &id]).await {
            Ok(_) => return Ok(Found::BeganEmpty),
            Err(ProbeError::Refused { .. }) => {}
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
async fn takes_writes(probe: &mut Probe, ranges: &[SlotRange]) -> Result<bool, ProbeError> {
    let mut wanted = vec![false; usize::from(SLOT_COUNT)];
    ranges.iter().flat_map(|range| range.slots()).for_each(|slot| wanted[slot.index()] = true);
    let mut left = wanted.iter().filter(|&&wanted| wanted).count();
    let mut requests = Vec::with_capacity(left);
    let mut number = 0u64;
    while left > 0 {
        let key = format!("nuthatch-dev:{number}");
        number += 1;
        if std::mem::take(&mut wanted[Slot::of_key(key.as_bytes()).index()]) {
            requests.push(vec!["DEL".to_owned(), key]);
            left -= 1;
        }
    }
    Ok(probe.ask_all(&requests).await?.iter().all(|reply| reply.as_integer().is_some()))
}
