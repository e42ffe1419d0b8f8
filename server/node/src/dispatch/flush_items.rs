//! Runs Memcached's `flush_all`, which deletes a database's items and leaves its other keys. It walks the keys in steps.

use std::time::Duration;

use nuthatch_engine::{Cursor, OnBusy};
use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::item::{Header, Kind, Operation};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::batch::Batch;
use crate::state::deferral::{Condition, Flow};
use crate::state::keys::FlushItems;
use crate::state::session::wait::Progress;
use crate::state::stepper::Stepper;
use crate::sys::clock;

const SLICE: Duration = Duration::from_millis(1);

pub(super) fn step(batch: &mut Batch<'_>, reply: &mut ReplyWriter<'_>) -> Result<Flow, Redirect> {
    let (thread, db) = (batch.env.thread, batch.session.db);
    let engine = &thread.node.engine;
    let mut flush = match batch.session.wait.progress.take() {
        Some(Progress::FlushItems(flush)) => flush,
        _ => Box::new(FlushItems {
            stepper: Stepper::new(),
            cursor: Cursor::of_database(db),
            gate_changes: engine.gate_changes(),
        }),
    };
    // Items must not move to a shard that has finished.
    if let Some(cluster) = &thread.node.cluster {
        cluster.give_up_moves();
    }
    let began = clock::monotonic();
    let mut cx = batch.engine.context(thread, batch.env.now);
    cx.set_on_busy(OnBusy::Defer);
    let mut ignored = Vec::new();
    let condition = 'walk: loop {
        if engine.gate_changes() != flush.gate_changes {
            return Err(Redirect::TryAgain);
        }
        let mut next = flush.cursor;
        let mut deletions = Vec::new();
        if next
            .step(engine, |key| deletions.extend(key.item_token().map(|token| deletion(key.name(), token))))
            .is_none()
        {
            reply.ok();
            return Ok(Flow::Done);
        }
        for request in &deletions {
            let args = request.as_args();
            ignored.clear();
            let reply = &mut ReplyWriter::new(&mut ignored, Protocol::Resp2);
            let outcome =
                engine.execute(&mut cx, db, DataCommand::McUpdate, args, Slot::of_key(args.at(1)), reply);
            if outcome.is_err() {
                break 'walk cx.take_conflict().map_or(Condition::Step, Condition::from);
            }
        }
        flush.cursor = next;
        if began.elapsed() >= SLICE {
            break Condition::Step;
        }
    };
    batch.session.wait.progress = Some(Progress::FlushItems(flush));
    Ok(batch.session.retry(condition))
}

/// The token spares whatever has replaced the item meanwhile.
fn deletion(key: &[u8], token: u64) -> OwnedArgs {
    let operation = Operation { kind: Kind::Delete, compare: Some(token), ..Operation::default() };
    let mut buffer = [0; Operation::LEN_MAX];
    OwnedArgs::from_iter([b"MC.UPDATE", key, operation.encode(&mut buffer), &Header::default().encode()])
}
