//! Takes slots from a primary below cluster version 3, which sends each one whole, in pieces of an RDB file.
//!
//! The slot is built aside and then put in its place.

use nuthatch_engine::SlotCopy;
use nuthatch_proto::rpc::SlotPiece;

use super::super::driver::Shares;
use super::super::wire;
use super::{Ended, resync_step};

/// Adds a piece to the slot that is being built, or begins one.
pub(super) async fn take_piece(
    core: &Shares,
    building: Option<SlotCopy>,
    piece: SlotPiece,
) -> Result<SlotCopy, Ended> {
    let slot = wire::slot(piece.slot)?;
    let mut copy = building.unwrap_or_else(|| SlotCopy::new(slot));
    if copy.slot() != slot || !core.borrow().is_wanted(slot) {
        return Err(Ended::Misfit("chunk of the wrong slot"));
    }
    let db = usize::try_from(piece.database).unwrap_or(usize::MAX);
    let taken = resync_step(core, move |engine, cx| {
        engine.import_piece(cx, &mut copy, db, &piece.keys).map(|()| copy)
    });
    Ok(taken.await??)
}

/// Puts a slot that is whole in its place.
pub(super) async fn put_in_place(core: &Shares, copy: SlotCopy) -> Result<(), Ended> {
    resync_step(core, move |engine, cx| engine.replace_slot(cx, copy)).await
}
