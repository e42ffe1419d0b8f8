//! Why a change is refused: the text is what the client is answered, Redis's own where Redis has one.
//!
//! A refusal is decided by the pure apply function, so every node decides it alike; it changes nothing.

use nuthatch_proto::ids::{Epoch, NodeId, ShardId};
use nuthatch_proto::slot::Slot;

use super::ClusterVersion;
use super::migration::{AbortReason, MAX_MIGRATIONS};

/// Why a [`TopologyChange`](super::TopologyChange) cannot be applied. `Display` is the error's text, its code first.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// ADDSLOTS of a slot with an owner.
    #[error("ERR Slot {0} is already busy")]
    SlotBusy(Slot),
    /// DELSLOTS of a slot without an owner.
    #[error("ERR Slot {0} is already unassigned")]
    SlotUnassigned(Slot),
    /// DELSLOTS at another node than the slot's owner.
    #[error("ERR Slot {slot} is served by node {owner}. Send this command to that node")]
    SlotOfOther {
        /// The first such slot.
        slot: Slot,
        /// The primary of the shard that has it.
        owner: NodeId,
    },
    /// One command names a slot twice.
    #[error("ERR Slot {0} specified multiple times")]
    SlotRepeated(Slot),
    /// The slot's owner is not the one the proposer went by.
    #[error("ERR The owner of slot {0} changed in the meantime")]
    SlotMoved(Slot),
    /// A shard still has an old copy of the slot, which must not come back.
    #[error("TRYAGAIN Slot {0} was just migrated, and its old copy has not been deleted yet")]
    SlotKept(Slot),
    /// A joining node brings a slot that has an owner.
    #[error("ERR Slot {slot} of the joining node {joiner} is already owned by node {owner}")]
    JoinClash {
        /// The first such slot.
        slot: Slot,
        /// Who would join.
        joiner: NodeId,
        /// The primary of the shard that has it.
        owner: NodeId,
    },
    /// No member has that id.
    #[error("ERR Unknown node {0}")]
    UnknownNode(NodeId),
    /// Without that member nobody might have its shard's data.
    #[error(
        "ERR Node {0} may have the last copy of its shard: no other node is reachable, in sync and \
         not drained"
    )]
    LastCopy(NodeId),
    /// That primary is to go, and any replica may be about to take over from it.
    #[error(
        "ERR The shard's master is being drained: first repeat CLUSTER NODE DRAIN {0} until it answers OK"
    )]
    PrimaryDrained(NodeId),
    /// Slots are given to primaries only.
    #[error("ERR Target node is not a master")]
    NotAPrimary(NodeId),
    /// A known id comes with another data directory: it was wiped, or two nodes share an id.
    #[error("ERR Node {0} is known with another data directory. Forget it first, or reset it to a new id")]
    OtherStorage(NodeId),
    /// The proposer went by an earlier life of the node.
    #[error("ERR Node {0} has been restarted in the meantime")]
    OtherIncarnation(NodeId),
    /// A joining node brings a shard id that another node's shard has.
    #[error("ERR Shard {0} already exists")]
    ShardExists(ShardId),
    /// The address cannot be shown to clients.
    #[error("ERR Invalid node address specified: {0}")]
    InvalidAddress(String),
    /// CLUSTER FORGET of the node that was asked.
    #[error("ERR I tried hard but I can't forget myself...")]
    ForgetMyself,
    /// The node still owns slots.
    #[error("ERR Node {0} owns slots. Move them with CLUSTER NODE DRAIN before forgetting it")]
    OwnsSlots(NodeId),
    /// Others copy what the node serves.
    #[error("ERR Node {0} has replicas of the slots it owns. Move them to another primary first")]
    HasReplicas(NodeId),
    /// CLUSTER FORGET at a replica, of its primary.
    #[error("ERR Can't forget my master!")]
    ForgetMyPrimary,
    /// A witness has no data.
    #[error("ERR Node {0} is a witness and cannot have slots or replicas")]
    Witness(NodeId),
    /// Who has data, or is to have some, cannot become a witness.
    #[error("ERR Node {0} owns or replicates slots, so it cannot be a witness")]
    NoWitness(NodeId),
    /// CLUSTER REPLICATE of the node that was asked.
    #[error("ERR Can't replicate myself")]
    ReplicateMyself,
    /// CLUSTER REPLICATE of a replica.
    #[error("ERR I can only replicate a master, not a replica.")]
    ReplicateReplica,
    /// CLUSTER REPLICATE at a primary that owns slots or has keys.
    #[error("ERR To set a master the node must be empty and without assigned slots.")]
    ReplicateNotEmpty,
    /// What the shard holds would be lost with that node.
    #[error("ERR Node {0} holds the only copy of its shard that is in sync")]
    LastInSync(NodeId),
    /// No shard has that id.
    #[error("ERR Unknown shard {0}")]
    UnknownShard(ShardId),
    /// The proposer went by another epoch of the shard.
    #[error("ERR Shard {shard} has advanced to epoch {epoch}")]
    OtherEpoch {
        /// The shard.
        shard: ShardId,
        /// Its epoch.
        epoch: Epoch,
    },
    /// The proposer went by another state of the shard's in-sync set.
    #[error("ERR The in-sync set of shard {0} changed in the meantime")]
    OtherInSyncSet(ShardId),
    /// Only the primary changes the in-sync set.
    #[error("ERR Node {node} is not the primary of shard {shard}")]
    NotItsPrimary {
        /// The shard.
        shard: ShardId,
        /// Who proposed.
        node: NodeId,
    },
    /// Who is to leave the in-sync set, or to be promoted, is not in it in that life.
    #[error("ERR Node {0} is not in sync with its shard")]
    NotInSync(NodeId),
    /// Who is to be in sync, or to begin anew, does not belong to the shard.
    #[error("ERR Node {0} is not a replica of that shard")]
    NotAReplica(NodeId),
    /// Nobody is elected for a shard whose last copy is lost.
    #[error("ERR Shard {0} is offline: no copy of it is left")]
    ShardOffline(ShardId),
    /// A shard whose data may be there still does not begin from nothing.
    #[error(
        "ERR Shard {0} is not offline: a copy of it is left. If its nodes are lost for good, switch them off and wait until CLUSTER NODES shows them as fail"
    )]
    NotOffline(ShardId),
    /// Without it nobody could elect a leader: it is alone, or its part is being changed before another's.
    #[error("ERR Node {0} is the last voter of the metadata group")]
    LastVoter(NodeId),
    /// The proposal would not fit an entry of the log.
    #[error("ERR The change is too large for the cluster's metadata")]
    TooLarge,
    /// A member may run a release that lacks the version.
    #[error("ERR Node {node} has not confirmed that it supports cluster version {version}")]
    VersionUnconfirmed {
        /// The member.
        node: NodeId,
        /// The proposed version.
        version: ClusterVersion,
    },
    /// There is room for no more members.
    #[error("ERR The cluster has reached its limit of {0} nodes")]
    TooManyNodes(usize),
    /// The users would take too many bytes.
    #[error("ERR The rules of all users would exceed the cluster's limit of {0} bytes")]
    UsersTooLarge(usize),
    /// A user has changed since the proposer read it.
    #[error("TRYAGAIN The user was changed by another command at the same time")]
    UserChanged,
    /// The function libraries would take too many bytes.
    #[error("ERR The code of all libraries would exceed the cluster's limit of {0} bytes")]
    LibrariesTooLarge(usize),
    /// The function libraries have changed since the proposer read them.
    #[error("TRYAGAIN The libraries were changed by another command at the same time")]
    LibrariesChanged,
    /// There is room for no more settings.
    #[error("ERR The cluster has reached its limit of {0} settings")]
    TooManySettings(usize),
    /// A setting's name or value is empty or too long.
    #[error("ERR Invalid cluster setting")]
    InvalidSetting,
    /// A proposal comes so late that its outcome is forgotten.
    #[error("ERR The proposal was already processed, and its result is no longer available")]
    Outdated,
    /// One proposal holds more changes than it may.
    #[error("ERR Too many cluster changes in one transaction (at most {0})")]
    TooManyChanges(usize),
    /// A migration from or to a node that is declared dead.
    #[error("ERR Node {0} is marked as failed")]
    NodeFailed(NodeId),
    /// A migration to the shard that has the slots.
    #[error("ERR Target node is the source itself")]
    MigrateToItself,
    /// A migration of nothing.
    #[error("ERR No slots to migrate")]
    NoSlots,
    /// The slot is in another migration.
    #[error("ERR Slot {0} is already being migrated")]
    SlotMigrating(Slot),
    /// So many are under way.
    #[error("ERR Too many slot migrations are under way (at most {0})")]
    TooManyMigrations(usize),
    /// No such migration, or it ended long ago.
    #[error("ERR Unknown slot migration {0}")]
    UnknownMigration(u64),
    /// The proposer went by other epochs than those in which the migration began.
    #[error("ERR The slot migration began in another epoch")]
    OtherMigration,
    /// It was given up.
    #[error("ERR The slot migration was aborted: {0}")]
    MigrationAborted(AbortReason),
    /// It cannot be given up any more.
    #[error("ERR The slots have been handed over already")]
    MigrationCommitted,
    /// It cannot be done yet.
    #[error("ERR The slots have not been handed over yet")]
    MigrationSyncing,
    /// A shard's weight is beyond what the ring takes.
    #[error("ERR The weight must be at most {0}")]
    TooHeavy(u32),
    /// Slots would be split among shards.
    #[error("ERR With cluster-layout single, one shard owns all slots and none migrates")]
    SplitSingleLayout,
    /// Another drain or removal has overtaken this one.
    #[error("TRYAGAIN Another drain or removal changed the cluster at the same time")]
    IntentChanged,
    /// Another step of a standby pair has overtaken this one.
    #[error("TRYAGAIN The cluster's standby role has changed meanwhile")]
    PairChanged,
    /// The standby role cannot be parsed.
    #[error("ERR Invalid standby role")]
    InvalidPair,
    /// The change would not reach the standby before it takes over.
    #[error("READONLY A switchover to the standby cluster is in progress")]
    Switchover,
    /// Slots would have two sources.
    #[error("ERR A cluster cannot be a standby and run CLUSTER IMPORT at the same time")]
    StandbyImport,
    /// The search index's name is taken.
    #[error("Index already exists")]
    IndexExists,
    /// The definition differs from the one that the proposer saw.
    #[error("TRYAGAIN The index or alias was changed meanwhile")]
    IndexChanged,
    /// The leader has found another process with the node's ID. It holds the explanation.
    #[error("{DUPLICATE_NODE}{0}")]
    DuplicateNode(String),
    /// A reason that is only passed on to the client.
    #[error("{0}")]
    Other(String),
}

const DUPLICATE_NODE: &str = "ERR Duplicate node ID: ";

impl Rejected {
    /// The inverse of `Display` for the rejections that a node or a tool acts on. All others become [`Self::Other`].
    ///
    /// Outcomes are stored and sent as text. Other releases match the same texts, so those must not change.
    pub fn from_text(text: String) -> Self {
        if let Some(reason) = text.strip_prefix(DUPLICATE_NODE) {
            return Self::DuplicateNode(reason.to_owned());
        }
        let node = text.rsplit(' ').next().and_then(|word| word.parse().ok());
        [
            Self::UserChanged,
            Self::LibrariesChanged,
            Self::IntentChanged,
            Self::IndexChanged,
            Self::IndexExists,
            Self::TooManyMigrations(MAX_MIGRATIONS),
        ]
        .into_iter()
        .chain(node.map(Self::UnknownNode))
        .find(|known| known.to_string() == text)
        .unwrap_or(Self::Other(text))
    }

    /// Whether another change came first, so that a change that is planned again may succeed.
    pub fn is_conflict(&self) -> bool {
        matches!(
            self,
            Self::UserChanged
                | Self::LibrariesChanged
                | Self::IntentChanged
                | Self::IndexChanged
                | Self::IndexExists
        )
    }
}
