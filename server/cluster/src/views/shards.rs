//! CLUSTER SHARDS: each shard with its slots, as pairs of first and last, and its nodes.
//!
//! Shards without slots are shown too, as Redis shows them. A node's health there is about the shard's data: who does not
//! have it, or not all of it, is `loading`, whether it catches up or waits for somebody to catch up with.

use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::resp::ReplyWriter;

use super::{Health, LocalView};
use crate::endpoint::EndpointType;
use crate::topology::{Node, Shard, Topology};

/// CLUSTER SHARDS.
pub fn shards(topology: &Topology, view: &LocalView, reply: &mut ReplyWriter<'_>) {
    shards_with(topology, view, EndpointType::Ip, reply);
}

/// CLUSTER SHARDS with that type of endpoint.
pub fn shards_with(
    topology: &Topology,
    view: &LocalView,
    preferred: EndpointType,
    reply: &mut ReplyWriter<'_>,
) {
    let by_shard = super::ranges_by_shard(topology);
    reply.array(by_shard.len());
    for (shard, ranges) in by_shard {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(ranges.len() * 2);
        for range in ranges {
            reply.integer(range.first().number().into());
            reply.integer(range.last().number().into());
        }
        reply.bulk(b"nodes");
        let members = super::members(topology, shard);
        reply.array(members.clone().count());
        members.for_each(|node| member(view, shard, node, preferred, reply));
    }
}

fn member(
    view: &LocalView,
    shard: &Shard,
    node: &Node,
    preferred: EndpointType,
    reply: &mut ReplyWriter<'_>,
) {
    let address = &node.address;
    let zone = &node.profile.zone;
    let tls_port = node.profile.tls_port.map(u16::from);
    let ports = [("port", Some(address.port).filter(|&port| Some(port) != tls_port)), ("tls-port", tls_port)];
    let ports = ports.into_iter().filter_map(|(name, port)| Some((name, port?)));
    reply.map(
        6 + ports.clone().count() + usize::from(!address.hostname.is_empty()) + usize::from(!zone.is_empty()),
    );
    reply.bulk(b"id");
    reply.bulk(node.id.to_string().as_bytes());
    for (name, port) in ports {
        reply.bulk(name.as_bytes());
        reply.integer(port.into());
    }
    reply.bulk(b"ip");
    reply.bulk(address.host.as_bytes());
    reply.bulk(b"endpoint");
    reply.bulk(preferred.host(address).unwrap_or_default().as_bytes());
    if !address.hostname.is_empty() {
        reply.bulk(b"hostname");
        reply.bulk(address.hostname.as_bytes());
    }
    reply.bulk(b"role");
    reply.bulk(if shard.primary.node == node.id { b"master" } else { b"replica" });
    reply.bulk(b"replication-offset");
    let observed = view.peers.get(&node.id).map_or(ReplicationOffset(0), |peer| peer.replication_offset);
    let offset = if view.is_me(node) { view.replication_offset } else { observed };
    reply.integer(i64::try_from(offset.0).unwrap_or(i64::MAX));
    reply.bulk(b"health");
    reply.bulk(match view.health(node) {
        Health::Failed => b"fail",
        Health::Well | Health::Suspected if super::is_in_sync(shard, node) => b"online",
        Health::Well | Health::Suspected => b"loading",
    });
    if !zone.is_empty() {
        reply.bulk(b"availability-zone");
        reply.bulk(zone.as_bytes());
    }
}
