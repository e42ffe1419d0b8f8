//! Registrations and disk copies as messages.
//!
//! A copy is an optional field of the registration, so a restarted node can send it before it knows the cluster version.

use nuthatch_proto::ids::{Epoch, Incarnation, LogIndex, NodeId, ReplicationOffset, ShardId};
use nuthatch_proto::rpc::{self, topology_change as kinds};

use super::super::{Address, CopyReport, Grant, ProcessId, Restarted, StorageId};
use super::{DecodeError, grant_message, required_grant};
use crate::topology::TopologyChange;

pub(super) fn to_register(
    node: NodeId,
    storage: StorageId,
    process: ProcessId,
    address: &Address,
    copy: Option<&CopyReport>,
) -> kinds::Kind {
    kinds::Kind::Register(kinds::Register {
        node: node.0.to_vec().into(),
        storage: storage.0.to_vec().into(),
        process: process.0.to_vec().into(),
        address: Some(super::address_message(address)),
        copy: copy.map(copy_message),
    })
}

pub(super) fn from_register(message: kinds::Register) -> Result<TopologyChange, DecodeError> {
    let (node, storage) = (super::node_id(&message.node)?, super::storage_id(&message.storage)?);
    let (process, address) = (super::process_id(&message.process)?, super::address(message.address)?);
    Ok(match message.copy.as_ref().map(copy).transpose()? {
        Some(copy) => TopologyChange::RegisterWithCopy { node, storage, process, address, copy },
        None => TopologyChange::Register { node, storage, process, address },
    })
}

pub(super) fn to_accept(shard: ShardId, epoch: Epoch, member: Grant) -> kinds::Kind {
    let (shard, member) = (shard.0.to_vec().into(), Some(grant_message(member)));
    kinds::Kind::AcceptCopy(kinds::AcceptCopy { shard, epoch: epoch.0, member })
}

pub(super) fn from_accept(message: &kinds::AcceptCopy) -> Result<TopologyChange, DecodeError> {
    Ok(TopologyChange::AcceptCopy {
        shard: super::shard_id(&message.shard)?,
        epoch: Epoch(message.epoch),
        member: required_grant(message.member.as_ref(), "the new primary")?,
    })
}

pub(super) fn restarted_message(known: &Restarted) -> rpc::TopologyRestarted {
    rpc::TopologyRestarted {
        member: Some(grant_message(known.member)),
        copy: Some(copy_message(&known.copy)),
    }
}

pub(super) fn restarted(message: &rpc::TopologyRestarted) -> Result<Restarted, DecodeError> {
    Ok(Restarted {
        member: required_grant(message.member.as_ref(), "a restarted member")?,
        copy: copy(message.copy.as_ref().ok_or(DecodeError::Missing("a restarted member's copy"))?)?,
    })
}

fn copy_message(copy: &CopyReport) -> rpc::TopologyCopy {
    rpc::TopologyCopy {
        shard: copy.shard.0.to_vec().into(),
        history: copy.history.0,
        incarnation: copy.incarnation.0,
        epoch: copy.epoch.0,
        offset: copy.offset.0,
        complete: copy.complete,
    }
}

fn copy(message: &rpc::TopologyCopy) -> Result<CopyReport, DecodeError> {
    Ok(CopyReport {
        shard: super::shard_id(&message.shard)?,
        history: LogIndex(message.history),
        incarnation: Incarnation(message.incarnation),
        epoch: Epoch(message.epoch),
        offset: ReplicationOffset(message.offset),
        complete: message.complete,
    })
}
