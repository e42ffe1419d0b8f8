//! Deletes an expired `TEMPORARY` index of a standalone node, between commands.

use std::sync::Arc;

use nuthatch_engine::Documents;
use nuthatch_search::{Edit, Halt, Schema, Sweep};

use super::delete;
use crate::admin::search::SLICE;
use crate::dispatch::expiry::between_commands;
use crate::dispatch::thread::Thread;
use crate::ops::indexes::{self, Author};
use crate::sys::clock;

/// Like `FT.DROPINDEX DD`. Ends early if a client drops the index, or the node becomes a replica.
pub(crate) async fn drop_with_documents(thread: &Thread, db: usize, schema: &Arc<Schema>) {
    let node = &*thread.node;
    let Some(index) = node.engine.index(db, schema.name()).filter(|index| index.schema() == schema) else {
        return;
    };
    let mut sweep = Sweep::new(Arc::clone(schema));
    let exists = || node.engine.index(db, schema.name()).is_some_and(|current| Arc::ptr_eq(&current, &index));
    while exists() && !node.role.is_replica() {
        let began = clock::monotonic();
        let outcome = between_commands(thread, |side| -> Result<(), Halt> {
            let mut cx = side.context(thread, clock::now());
            let documents = Documents::of_command(&node.engine, &cx, db, &|_, _| true);
            // Such an index also covers keys that it was meant to leave out.
            while !schema.skips_initial_scan()
                && sweep.step(&documents, |key| delete(&node.engine, &mut cx, db, key))?
            {
                if began.elapsed() >= SLICE {
                    return Err(Halt::Yield);
                }
            }
            thread.tap.log_writes();
            Ok(indexes::apply(node, db, &Edit::drop_of(schema), Author::Client)?)
        });
        match outcome {
            Some(Ok(()) | Err(Halt::Failed(_))) => return,
            Some(Err(Halt::Yield)) => tokio::task::yield_now().await,
            // A script or a pause is in the way.
            Some(Err(_)) | None => node.temporary_indexes.notified().await,
        }
    }
}
