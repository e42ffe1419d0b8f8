//! CLUSTER SLOTS: each range with the nodes that serve it, the primary first.
//!
//! Clients read from the replicas that they find here, so those that are not in sync, or are declared dead, are left out.
//!
//! A node is `[endpoint, port, id, metadata]`. The metadata is a map of the IP address and the announced host name,
//! without the one that is the endpoint.

use nuthatch_proto::resp::ReplyWriter;

use crate::endpoint::EndpointType;
use crate::topology::{Node, NodeState, Shard, Topology};

/// CLUSTER SLOTS.
pub fn slots(topology: &Topology, reply: &mut ReplyWriter<'_>) {
    slots_with(topology, EndpointType::Ip, reply);
}

/// CLUSTER SLOTS with that type of endpoint.
pub fn slots_with(topology: &Topology, preferred: EndpointType, reply: &mut ReplyWriter<'_>) {
    let ranges = topology.ranges();
    reply.array(ranges.len());
    for (range, shard) in ranges {
        let members = super::members(topology, shard).filter(|node| is_shown(shard, node));
        reply.array(2 + members.clone().count());
        reply.integer(range.first().number().into());
        reply.integer(range.last().number().into());
        members.for_each(|node| endpoint(node, preferred, reply));
    }
}

fn is_shown(shard: &Shard, node: &Node) -> bool {
    shard.primary.node == node.id || (node.state == NodeState::Active && super::is_in_sync(shard, node))
}

fn endpoint(node: &Node, preferred: EndpointType, reply: &mut ReplyWriter<'_>) {
    let address = &node.address;
    reply.array(4);
    match preferred.host(address) {
        Some(host) => reply.bulk(host.as_bytes()),
        None => reply.null(),
    }
    reply.integer(address.port.into());
    reply.bulk(node.id.to_string().as_bytes());
    let fields =
        [(EndpointType::Ip, "ip", &address.host), (EndpointType::Hostname, "hostname", &address.hostname)];
    let metadata = fields.iter().filter(|(kind, _, value)| *kind != preferred && !value.is_empty());
    reply.map(metadata.clone().count());
    for (_, name, value) in metadata {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}
