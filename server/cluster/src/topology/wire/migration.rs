//! Migrations, and their changes, as messages.

use nuthatch_proto::ids::Epoch;
use nuthatch_proto::rpc::{
    self, TopologyAbortReason as Reason, TopologyMigrationState as State, topology_change as kinds,
};

use super::super::migration::{AbortReason, Migration, MigrationId, MigrationState};
use super::DecodeError;
use crate::topology::TopologyChange;

fn id(number: u64) -> Result<MigrationId, DecodeError> {
    super::counter(number, "a migration's id").map(MigrationId)
}

/// Why a migration was given up, as a message has it.
pub fn abort_reason_number(reason: AbortReason) -> i32 {
    let reason = match reason {
        AbortReason::Cancelled => Reason::Cancelled,
        AbortReason::SourceChanged => Reason::SourceChanged,
        AbortReason::TargetChanged => Reason::TargetChanged,
        AbortReason::SlotsReassigned => Reason::SlotsReassigned,
        AbortReason::FellBehind => Reason::FellBehind,
        AbortReason::LinkLost => Reason::LinkLost,
        AbortReason::TargetFull => Reason::TargetFull,
        AbortReason::PauseOverrun => Reason::PauseOverrun,
        AbortReason::CopyDiffers => Reason::CopyDiffers,
        AbortReason::Flushed => Reason::Flushed,
    };
    reason.into()
}

/// Reads what [`abort_reason_number`] wrote.
pub fn abort_reason(number: i32) -> Result<AbortReason, DecodeError> {
    Ok(match Reason::try_from(number) {
        Ok(Reason::Cancelled) => AbortReason::Cancelled,
        Ok(Reason::SourceChanged) => AbortReason::SourceChanged,
        Ok(Reason::TargetChanged) => AbortReason::TargetChanged,
        Ok(Reason::SlotsReassigned) => AbortReason::SlotsReassigned,
        Ok(Reason::FellBehind) => AbortReason::FellBehind,
        Ok(Reason::LinkLost) => AbortReason::LinkLost,
        Ok(Reason::TargetFull) => AbortReason::TargetFull,
        Ok(Reason::PauseOverrun) => AbortReason::PauseOverrun,
        Ok(Reason::CopyDiffers) => AbortReason::CopyDiffers,
        Ok(Reason::Flushed) => AbortReason::Flushed,
        Ok(Reason::Unspecified) | Err(_) => {
            return Err(DecodeError::Impossible("a migration's abort reason"));
        }
    })
}

pub(super) fn message(migration: &Migration) -> rpc::TopologyMigration {
    let (state, reason) = match migration.state {
        MigrationState::Syncing => (State::Syncing, 0),
        MigrationState::Committed => (State::Committed, 0),
        MigrationState::Done => (State::Done, 0),
        MigrationState::Aborted(reason) => (State::Aborted, abort_reason_number(reason)),
    };
    rpc::TopologyMigration {
        id: migration.id.0,
        slots: super::spans(&migration.slots),
        from: migration.from.0.to_vec().into(),
        from_epoch: migration.from_epoch.0,
        to: migration.to.0.to_vec().into(),
        to_epoch: migration.to_epoch.0,
        state: state.into(),
        reason,
        dropped: migration.is_dropped,
    }
}

pub(super) fn migration(message: &rpc::TopologyMigration) -> Result<Migration, DecodeError> {
    let state = match State::try_from(message.state) {
        Ok(State::Syncing) => MigrationState::Syncing,
        Ok(State::Committed) => MigrationState::Committed,
        Ok(State::Done) => MigrationState::Done,
        Ok(State::Aborted) => MigrationState::Aborted(abort_reason(message.reason)?),
        Ok(State::Unspecified) | Err(_) => return Err(DecodeError::Impossible("a migration's state")),
    };
    // What goes with another state is nothing, so that equal values have equal bytes.
    if state.is_not_aborted() && message.reason != 0 {
        return Err(DecodeError::Impossible("a migration's abort reason"));
    }
    Ok(Migration {
        id: id(message.id)?,
        slots: super::ranges(&message.slots)?,
        from: super::shard_id(&message.from)?,
        from_epoch: Epoch(message.from_epoch),
        to: super::shard_id(&message.to)?,
        to_epoch: Epoch(message.to_epoch),
        state,
        is_dropped: message.dropped,
    })
}

impl MigrationState {
    fn is_not_aborted(self) -> bool {
        !matches!(self, Self::Aborted(_))
    }
}

pub(super) fn from_start(message: &kinds::StartMigration) -> Result<TopologyChange, DecodeError> {
    let (from, to) = (super::node_id(&message.from)?, super::node_id(&message.to)?);
    Ok(TopologyChange::StartMigration { slots: super::ranges(&message.slots)?, from, to })
}

pub(super) fn to_commit(id: MigrationId, from_epoch: Epoch, to_epoch: Epoch) -> kinds::Kind {
    let (id, from_epoch, to_epoch) = (id.0, from_epoch.0, to_epoch.0);
    kinds::Kind::CommitMigration(kinds::CommitMigration { id, from_epoch, to_epoch })
}

pub(super) fn from_commit(message: &kinds::CommitMigration) -> Result<TopologyChange, DecodeError> {
    let (from_epoch, to_epoch) = (Epoch(message.from_epoch), Epoch(message.to_epoch));
    Ok(TopologyChange::CommitMigration { id: id(message.id)?, from_epoch, to_epoch })
}

pub(super) fn to_abort(id: MigrationId, reason: AbortReason) -> kinds::Kind {
    kinds::Kind::AbortMigration(kinds::AbortMigration { id: id.0, reason: abort_reason_number(reason) })
}

pub(super) fn from_abort(message: &kinds::AbortMigration) -> Result<TopologyChange, DecodeError> {
    Ok(TopologyChange::AbortMigration { id: id(message.id)?, reason: abort_reason(message.reason)? })
}

pub(super) fn from_finish(message: &kinds::FinishMigration) -> Result<TopologyChange, DecodeError> {
    Ok(TopologyChange::FinishMigration { id: id(message.id)? })
}
