//! Proposals and changes as messages.
//!
//! A change read from bytes is well-formed, not legal: whether it may be made is decided when it is applied.

use nuthatch_proto::ids::Incarnation;
use nuthatch_proto::rpc::{self, topology_change as kinds};
use prost::Message;

use super::super::ClusterVersion;
use super::super::node::{Joiner, ProcessId, Role};
use super::super::property::codec;
use super::super::proposal::ProposalId;
use super::{DecodeError, libraries, migration, recovery, replication, scripts, users};
use crate::topology::{Proposal, TopologyChange};

impl Proposal {
    /// The proposal as bytes: the data of a log entry.
    pub fn encode(&self) -> Vec<u8> {
        let changes = self.changes.iter().map(|change| rpc::TopologyChange { kind: Some(to_kind(change)) });
        let node = self.id.node.0.to_vec().into();
        rpc::TopologyProposal { node, seq: self.id.seq, changes: changes.collect() }.encode_to_vec()
    }

    /// Reads what [`Proposal::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = rpc::TopologyProposal::decode(bytes)?;
        let id = ProposalId { node: super::node_id(&message.node)?, seq: message.seq };
        let change = |message: rpc::TopologyChange| {
            from_kind(message.kind.ok_or(DecodeError::Missing("a change's kind"))?)
        };
        Ok(Self { id, changes: message.changes.into_iter().map(change).collect::<Result<_, _>>()? })
    }
}

fn to_kind(change: &TopologyChange) -> kinds::Kind {
    match change {
        TopologyChange::Register { node, storage, process, address } => {
            recovery::to_register(*node, *storage, *process, address, None)
        }
        TopologyChange::RegisterWithCopy { node, storage, process, address, copy } => {
            recovery::to_register(*node, *storage, *process, address, Some(copy))
        }
        &TopologyChange::AcceptCopy { shard, epoch, member } => recovery::to_accept(shard, epoch, member),
        TopologyChange::Join { joiner, role } => kinds::Kind::Join(to_join(joiner, *role)),
        TopologyChange::JoinProxy { joiner } => kinds::Kind::JoinProxy(to_join(joiner, Role::Watcher)),
        TopologyChange::Forget { node, by } => {
            kinds::Kind::Forget(kinds::Forget { node: node.0.to_vec().into(), by: by.0.to_vec().into() })
        }
        TopologyChange::Leave { node } => kinds::Kind::Leave(kinds::Leave { node: node.0.to_vec().into() }),
        TopologyChange::AddSlots { node, ranges } => kinds::Kind::AddSlots(kinds::AddSlots {
            node: node.0.to_vec().into(),
            slots: super::spans(ranges),
        }),
        TopologyChange::DelSlots { node, ranges } => kinds::Kind::DelSlots(kinds::DelSlots {
            slots: super::spans(ranges),
            node: node.0.to_vec().into(),
        }),
        TopologyChange::FlushSlots { node } => {
            kinds::Kind::FlushSlots(kinds::FlushSlots { node: node.0.to_vec().into() })
        }
        TopologyChange::SetSlotNode { slot, node, expected } => {
            kinds::Kind::SetSlotNode(kinds::SetSlotNode {
                slot: slot.number().into(),
                node: node.0.to_vec().into(),
                expected: expected.map(|shard| shard.0.to_vec()).unwrap_or_default().into(),
            })
        }
        TopologyChange::AssignByRing => kinds::Kind::AssignByRing(kinds::AssignByRing {}),
        TopologyChange::SetRole { node, role } => kinds::Kind::SetRole(kinds::SetRole {
            node: node.0.to_vec().into(),
            role: super::role_number(*role),
        }),
        TopologyChange::SetState { node, incarnation, state } => kinds::Kind::SetState(kinds::SetState {
            node: node.0.to_vec().into(),
            incarnation: incarnation.0,
            state: super::state_number(*state),
        }),
        TopologyChange::RaiseVersion { to, supporters } => to_raise_version(*to, supporters),
        TopologyChange::SetProfile { node, profile } => kinds::Kind::SetProfile(kinds::SetProfile {
            node: node.0.to_vec().into(),
            profile: super::profile_message(profile),
        }),
        TopologyChange::SetUsers { updates } => users::to_change(updates),
        TopologyChange::SetLibraries { expected, updates } => libraries::to_change(*expected, updates),
        TopologyChange::SetScripts { flush, texts } => {
            kinds::Kind::SetScripts(scripts::to_message(u64::from(*flush), texts))
        }
        TopologyChange::Set(property) => {
            let (key, value) = codec::encode(property);
            kinds::Kind::Config(kinds::Config { key, value })
        }
        TopologyChange::Config { key, value } => {
            kinds::Kind::Config(kinds::Config { key: key.clone(), value: value.clone() })
        }
        TopologyChange::Replicate { node, primary } => replication::to_replicate(*node, *primary),
        &TopologyChange::ShrinkIsr { shard, epoch, isr_version, by, out } => {
            replication::to_shrink((shard, epoch, isr_version, by), out)
        }
        &TopologyChange::GrowIsr { shard, epoch, isr_version, by, member } => {
            replication::to_grow((shard, epoch, isr_version, by), member)
        }
        TopologyChange::Promote { shard, epoch, primary, fenced } => {
            replication::to_promote(*shard, *epoch, *primary, fenced)
        }
        TopologyChange::ForceEmpty { shard, node } => replication::to_force_empty(*shard, *node),
        TopologyChange::SetWitness { node, witness } => {
            kinds::Kind::SetWitness(kinds::SetWitness { node: node.0.to_vec().into(), witness: *witness })
        }
        TopologyChange::StartMigration { slots, from, to } => {
            kinds::Kind::StartMigration(kinds::StartMigration {
                slots: super::spans(slots),
                from: from.0.to_vec().into(),
                to: to.0.to_vec().into(),
            })
        }
        &TopologyChange::CommitMigration { id, from_epoch, to_epoch } => {
            migration::to_commit(id, from_epoch, to_epoch)
        }
        &TopologyChange::AbortMigration { id, reason } => migration::to_abort(id, reason),
        TopologyChange::FinishMigration { id } => {
            kinds::Kind::FinishMigration(kinds::FinishMigration { id: id.0 })
        }
        TopologyChange::Drain { node } => kinds::Kind::Drain(kinds::Drain { node: node.0.to_vec().into() }),
        TopologyChange::SetWeight { node, weight } => {
            kinds::Kind::SetWeight(kinds::SetWeight { node: node.0.to_vec().into(), weight: *weight })
        }
    }
}

fn to_raise_version(to: ClusterVersion, supporters: &[ProcessId]) -> kinds::Kind {
    let supporters = supporters.iter().map(|process| process.0.to_vec().into()).collect();
    kinds::Kind::RaiseVersion(kinds::RaiseVersion { to: to.0, supporters })
}

fn to_join(joiner: &Joiner, role: Role) -> kinds::Join {
    kinds::Join {
        node: joiner.id.0.to_vec().into(),
        shard: joiner.shard.0.to_vec().into(),
        storage: joiner.storage.0.to_vec().into(),
        process: joiner.process.0.to_vec().into(),
        address: Some(super::address_message(&joiner.address)),
        slots: super::spans(&joiner.slots),
        role: super::role_number(role),
    }
}

fn from_kind(kind: kinds::Kind) -> Result<TopologyChange, DecodeError> {
    Ok(match kind {
        kinds::Kind::Register(message) => recovery::from_register(message)?,
        kinds::Kind::AcceptCopy(message) => recovery::from_accept(&message)?,
        kinds::Kind::Join(message) => {
            TopologyChange::Join { role: super::role(message.role)?, joiner: from_join(message)? }
        }
        kinds::Kind::JoinProxy(message) => TopologyChange::JoinProxy { joiner: from_join(message)? },
        kinds::Kind::Forget(message) => {
            TopologyChange::Forget { node: super::node_id(&message.node)?, by: super::node_id(&message.by)? }
        }
        kinds::Kind::Leave(message) => TopologyChange::Leave { node: super::node_id(&message.node)? },
        kinds::Kind::AddSlots(message) => TopologyChange::AddSlots {
            node: super::node_id(&message.node)?,
            ranges: super::ranges(&message.slots)?,
        },
        kinds::Kind::DelSlots(message) => TopologyChange::DelSlots {
            node: super::node_id(&message.node)?,
            ranges: super::ranges(&message.slots)?,
        },
        kinds::Kind::FlushSlots(message) => {
            TopologyChange::FlushSlots { node: super::node_id(&message.node)? }
        }
        kinds::Kind::SetSlotNode(message) => TopologyChange::SetSlotNode {
            slot: super::slot(message.slot)?,
            node: super::node_id(&message.node)?,
            expected: match message.expected.is_empty() {
                true => None,
                false => Some(super::shard_id(&message.expected)?),
            },
        },
        kinds::Kind::AssignByRing(kinds::AssignByRing {}) => TopologyChange::AssignByRing,
        kinds::Kind::SetRole(message) => {
            TopologyChange::SetRole { node: super::node_id(&message.node)?, role: super::role(message.role)? }
        }
        kinds::Kind::SetState(message) => TopologyChange::SetState {
            node: super::node_id(&message.node)?,
            incarnation: Incarnation(message.incarnation),
            state: super::state(message.state)?,
        },
        kinds::Kind::RaiseVersion(message) => TopologyChange::RaiseVersion {
            to: ClusterVersion(message.to),
            supporters: message
                .supporters
                .iter()
                .map(|id| super::process_id(id))
                .collect::<Result<_, _>>()?,
        },
        kinds::Kind::SetProfile(message) => TopologyChange::SetProfile {
            node: super::node_id(&message.node)?,
            profile: super::profile(message.profile),
        },
        kinds::Kind::SetUsers(message) => users::from_change(message),
        kinds::Kind::SetLibraries(message) => libraries::from_change(message),
        kinds::Kind::SetScripts(message) => TopologyChange::SetScripts {
            flush: message.flushes > 0,
            texts: scripts::from_message(message).texts,
        },
        kinds::Kind::Config(message) => codec::decode(message.key, message.value),
        kinds::Kind::Replicate(message) => replication::from_replicate(&message)?,
        kinds::Kind::ShrinkIsr(message) => replication::from_shrink(&message)?,
        kinds::Kind::GrowIsr(message) => replication::from_grow(&message)?,
        kinds::Kind::Promote(message) => replication::from_promote(&message)?,
        kinds::Kind::ForceEmpty(message) => replication::from_force_empty(&message)?,
        kinds::Kind::StartMigration(message) => migration::from_start(&message)?,
        kinds::Kind::CommitMigration(message) => migration::from_commit(&message)?,
        kinds::Kind::AbortMigration(message) => migration::from_abort(&message)?,
        kinds::Kind::FinishMigration(message) => migration::from_finish(&message)?,
        kinds::Kind::Drain(message) => TopologyChange::Drain { node: super::node_id(&message.node)? },
        kinds::Kind::SetWeight(message) => {
            TopologyChange::SetWeight { node: super::node_id(&message.node)?, weight: message.weight }
        }
        kinds::Kind::SetWitness(message) => {
            TopologyChange::SetWitness { node: super::node_id(&message.node)?, witness: message.witness }
        }
    })
}

fn from_join(message: kinds::Join) -> Result<Joiner, DecodeError> {
    Ok(Joiner {
        id: super::node_id(&message.node)?,
        shard: super::shard_id(&message.shard)?,
        storage: super::storage_id(&message.storage)?,
        process: super::process_id(&message.process)?,
        address: super::address(message.address)?,
        slots: super::ranges(&message.slots)?,
    })
}
