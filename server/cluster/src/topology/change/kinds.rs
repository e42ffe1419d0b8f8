//! The kinds of change that the server proposes and applies.

use std::sync::Arc;

use nuthatch_proto::ids::{Epoch, Incarnation, LogIndex, NodeId, ShardId};
use nuthatch_proto::slot::Slot;

use crate::topology::{
    AbortReason, Address, ClusterVersion, CopyReport, Grant, Joiner, LibraryUpdate, MigrationId, NodeState,
    ProcessId, Profile, Property, Role, SlotRange, StorageId, UserUpdate,
};

/// A change of the topology.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopologyChange {
    /// A member's process has started, or its address has changed. A new process is a new incarnation: the index of
    /// this entry.
    Register {
        /// The member.
        node: NodeId,
        /// Its data directory, which must be the one it is known with.
        storage: StorageId,
        /// The process.
        process: ProcessId,
        /// Where it answers now.
        address: Address,
    },
    /// [`Self::Register`] by a process that has loaded a copy of its shard. Cluster version 1 ignores the copy.
    RegisterWithCopy {
        /// The member.
        node: NodeId,
        /// Its data directory, which must be the one it is known with.
        storage: StorageId,
        /// The process.
        process: ProcessId,
        /// Where it answers now.
        address: Address,
        /// What it has loaded.
        copy: CopyReport,
    },
    /// A node becomes a member and brings its shard and slots. Repeated for a member, it updates its address.
    Join {
        /// The node.
        joiner: Joiner,
        /// Its part in the metadata group to begin with, as the leader decided.
        role: Role,
    },
    /// A proxy-only node joins, in place of any other at its address. `Leave` removes it.
    JoinProxy {
        /// The node. It gets neither its shard nor its slots.
        joiner: Joiner,
    },
    /// A member is removed and remembered as forgotten (CLUSTER FORGET).
    Forget {
        /// Who is removed.
        node: NodeId,
        /// The node that was asked.
        by: NodeId,
    },
    /// A member takes itself out, slots and all (CLUSTER RESET).
    Leave {
        /// The member.
        node: NodeId,
    },
    /// Slots without an owner are given to a member's shard (CLUSTER ADDSLOTS).
    AddSlots {
        /// The shard's primary.
        node: NodeId,
        /// As the client named them, in that order.
        ranges: Vec<SlotRange>,
    },
    /// A member's shard loses slots of its own (CLUSTER DELSLOTS).
    DelSlots {
        /// The shard's primary.
        node: NodeId,
        /// As the client named them, in that order.
        ranges: Vec<SlotRange>,
    },
    /// A member's shard loses all its slots (CLUSTER FLUSHSLOTS).
    FlushSlots {
        /// The shard's primary.
        node: NodeId,
    },
    /// A slot without keys gets another owner (CLUSTER SETSLOT NODE). The proposer vouches for the emptiness.
    SetSlotNode {
        /// The slot.
        slot: Slot,
        /// The primary of the shard that gets it.
        node: NodeId,
        /// The owner that the proposer went by.
        expected: Option<ShardId>,
    },
    /// All slots without an owner are given to the shards that can be served, as the ring has it.
    AssignByRing,
    /// The metadata group's configuration changed a member's part.
    SetRole {
        /// The member.
        node: NodeId,
        /// Its part from now on.
        role: Role,
    },
    /// A member is declared failed, or active again.
    SetState {
        /// The member.
        node: NodeId,
        /// The life that was observed.
        incarnation: Incarnation,
        /// Its health from now on.
        state: NodeState,
    },
    /// The cluster version rises.
    RaiseVersion {
        /// The new version.
        to: ClusterVersion,
        /// The processes that reported support for it. Every member's must be among them.
        supporters: Vec<ProcessId>,
    },
    /// A member publishes its options.
    SetProfile {
        /// The member.
        node: NodeId,
        /// Its options from now on.
        profile: Profile,
    },
    /// ACL users are created, changed or deleted.
    SetUsers {
        /// Their new state.
        updates: Vec<UserUpdate>,
    },
    /// Function libraries are loaded or deleted.
    SetLibraries {
        /// The revision of the libraries that the proposer saw.
        expected: LogIndex,
        /// The changes, in order.
        updates: Vec<LibraryUpdate>,
    },
    /// Scripts are stored, as far as they fit.
    SetScripts {
        /// Whether all others are removed first.
        flush: bool,
        /// Their texts.
        texts: Vec<Arc<[u8]>>,
    },
    /// A property of the cluster, a shard or a member gets a new value.
    Set(Property),
    /// A cluster-wide option is set, or removed (CONFIG SET).
    Config {
        /// Its name.
        key: String,
        /// Its value; `None` removes it.
        value: Option<String>,
    },
    /// A member gives up its own shard, or its place in another, and copies a primary's; not in sync yet (CLUSTER
    /// REPLICATE). The proposer vouches that it has no keys. A replica that names itself becomes
    /// the empty primary of a new shard.
    Replicate {
        /// Who is to copy.
        node: NodeId,
        /// The primary of the shard that is to be copied.
        primary: NodeId,
    },
    /// A primary no longer waits for a member of its in-sync set.
    ShrinkIsr {
        /// The shard.
        shard: ShardId,
        /// The shard's epoch that the proposer went by.
        epoch: Epoch,
        /// The version of the in-sync set that the proposer went by.
        isr_version: u64,
        /// The primary, which alone may propose this.
        by: Grant,
        /// Who is in sync no more.
        out: Grant,
    },
    /// A replica has caught up with its primary, and is waited for from now on.
    GrowIsr {
        /// The shard.
        shard: ShardId,
        /// The shard's epoch that the proposer went by.
        epoch: Epoch,
        /// The version of the in-sync set that the proposer went by.
        isr_version: u64,
        /// The primary, which alone may propose this.
        by: Grant,
        /// Who is in sync from now on.
        member: Grant,
    },
    /// A member of the in-sync set becomes the primary, in the next epoch. The proposer vouches that all it names have
    /// been fenced: they take nothing from the former primary any more, and have promised it nothing.
    Promote {
        /// The shard.
        shard: ShardId,
        /// The epoch that ends.
        epoch: Epoch,
        /// Who becomes the primary.
        primary: Grant,
        /// Who stays in sync with it, besides itself.
        fenced: Vec<Grant>,
    },
    /// A member is there for its vote alone, or is one like all others again.
    SetWitness {
        /// The member.
        node: NodeId,
        /// Whether it is a witness from now on.
        witness: bool,
    },
    /// A shard whose last copy is lost begins from nothing: an operator's word, never a machine's.
    ForceEmpty {
        /// The shard.
        shard: ShardId,
        /// The member that becomes its primary.
        node: NodeId,
    },
    /// A shard without a live in-sync member continues from a copy that may lack writes (CLUSTER ACCEPT-COPY).
    AcceptCopy {
        /// The shard.
        shard: ShardId,
        /// The epoch that ends.
        epoch: Epoch,
        /// The new primary. It proposes this, and vouches that it holds a copy.
        member: Grant,
    },
    /// Slots begin to move to another shard with their keys.
    StartMigration {
        /// Which, all of them the source's.
        slots: Vec<SlotRange>,
        /// The primary of the shard that they leave.
        from: NodeId,
        /// The primary of the shard that they go to.
        to: NodeId,
    },
    /// Slots that were copied belong to the other shard from now on. The proposer is that shard's primary, and vouches
    /// that its in-sync set holds all that the source ever acknowledged, and that the source serves them no more.
    CommitMigration {
        /// The migration.
        id: MigrationId,
        /// The source's epoch in which it gave them up.
        from_epoch: Epoch,
        /// The target's epoch in which it took them.
        to_epoch: Epoch,
    },
    /// A migration is given up: the slots stay where they are.
    AbortMigration {
        /// The migration.
        id: MigrationId,
        /// Why.
        reason: AbortReason,
    },
    /// The former owner of slots may drop what it kept of them; or the target of an aborted migration has dropped what had come.
    FinishMigration {
        /// The migration.
        id: MigrationId,
    },
    /// How much of the slots a shard should own, in proportion to the others.
    SetWeight {
        /// A member of the shard.
        node: NodeId,
        /// 100 is usual; 0 takes all its slots away.
        weight: u32,
    },
    /// A member may go, so that its copy counts for nothing until it starts again. Refused unless another one stays.
    Drain {
        /// The member.
        node: NodeId,
    },
}
