//! Which read tokens a cluster honours.
//!
//! A cluster's data has a history, whose ID is at first the cluster's key. A switchover hands the ID to the new active cluster,
//! which has every write. A cluster that becomes writable in any other way may lack writes, and takes a random ID.
//!
//! A token is honoured if one of its issuers had this history. So, as within a shard, a later write hides a loss, and a token
//! that collects a session's writes does not fail for ever.

use nuthatch_proto::ids::{LogIndex, ShardId};
use nuthatch_proto::position::{Issuer, Point, Token};

use super::pair::{Pair, Role, cluster_key};
use crate::replication::freshness::Missing;
use crate::topology::{Property, Topology, TopologyChange, property};

/// The ID of the cluster's history.
pub fn id(topology: &Topology) -> u64 {
    property::standby_history(topology).unwrap_or_else(|| cluster_key(topology.origin()))
}

/// The change to commit with the role `next`, if that makes a copy writable.
pub fn change(topology: &Topology, next: &Pair, id: u64) -> Option<TopologyChange> {
    let begins = matches!(topology.pair().role, Role::Standby | Role::Fenced) && next.role.is_writable();
    begins.then(|| Property::StandbyHistory(id).into())
}

/// The random ID keeps the generations of different pairs far apart.
fn generation(pair: &Pair) -> u64 {
    pair.id.wrapping_add(pair.generation)
}

/// A token of this cluster. A standby's names none, because its keys are the peer's.
pub fn token(topology: &Topology, point: Option<(ShardId, Point)>) -> Token {
    let index = topology.applied();
    let pair = topology.pair();
    let mut token = Token::new(index, point);
    if pair.role != Role::Standby {
        let issuer = Issuer { index, history: id(topology), generation: generation(&pair) };
        token.add_issuer(cluster_key(topology.origin()), issuer);
    }
    token
}

/// Whether the token's writes belong to this cluster's data. A token that names no cluster passes.
pub fn check(topology: &Topology, token: &Token) -> Result<(), Missing> {
    if token.issuers().len() == 0 {
        return Ok(());
    }
    let history = id(topology);
    if token.issuers().all(|(_, issuer)| issuer.history != history) {
        return Err(Missing::Lost);
    }
    let has_taken_over = |peer: Issuer| {
        let pair = topology.pair();
        pair.role != Role::None
            && (1..=u32::MAX.into()).contains(&peer.generation.wrapping_sub(generation(&pair)))
    };
    if others(topology, token).any(has_taken_over) { Err(Missing::Behind) } else { Ok(()) }
}

/// For a token that another cluster has added to, the index of this one's topology. [`Token::index`] may be the other's.
pub fn own_index(topology: &Topology, token: &Token) -> Option<LogIndex> {
    others(topology, token).next()?;
    let own = token.issuers().find(|(cluster, _)| *cluster == cluster_key(topology.origin()));
    Some(own.map(|(_, issuer)| issuer.index).unwrap_or_default())
}

fn others(topology: &Topology, token: &Token) -> impl Iterator<Item = Issuer> {
    let own = cluster_key(topology.origin());
    token.issuers().filter(move |(cluster, _)| *cluster != own).map(|(_, issuer)| issuer)
}
