//! Deletes each `TEMPORARY` search index, with its documents, once no query or write has used it for its timeout.
//!
//! A standalone primary does that itself, and in a cluster the primary of the first slot. Its timers start when it takes that role.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Instant;

use nuthatch_search::{Index, Schema};

use super::proxy::Links;
use crate::dispatch::search::temporary::drop_with_documents;
use crate::dispatch::thread::Thread;
use crate::state::Node;
use crate::sys::clock;

/// A cluster's shards are asked so many times in each timeout.
const CHECKS_PER_TIMEOUT: u32 = 8;

struct IdleTimer {
    /// An index that is created again gets a new timer.
    index: Weak<Index>,
    uses: usize,
    changed: Instant,
    checked: Instant,
}

pub(super) async fn expire(thread: Rc<Thread>, links: Option<Rc<Links>>) {
    let node = &*thread.node;
    let mut timers = BTreeMap::<(usize, String), IdleTimer>::new();
    loop {
        node.temporary_indexes.notified().await;
        let mut previous = std::mem::take(&mut timers);
        if !is_in_charge(node) {
            continue;
        }
        for (db, schema) in node.engine.definitions().iter() {
            let Some(timeout) = schema.idle_timeout() else { continue };
            let key = (db, schema.encode().to_owned());
            let Some(index) = node.engine.index(db, schema.name()).map(|index| Arc::downgrade(&index)) else {
                continue;
            };
            let mut timer = previous.remove(&key).filter(|timer| timer.index.ptr_eq(&index));
            if timer.as_ref().is_none_or(|timer| timer.checked.elapsed() >= timeout / CHECKS_PER_TIMEOUT) {
                let now = clock::monotonic();
                // While a shard is unavailable, its clients cannot use the index either.
                let Some(uses) = count_uses(node, links.as_ref(), db, schema).await else { continue };
                let changed = timer
                    .filter(|timer| timer.uses == uses)
                    .map_or_else(clock::monotonic, |timer| timer.changed);
                if now.saturating_duration_since(changed) >= timeout {
                    match &links {
                        Some(links) => links.drop_with_documents(db, schema).await,
                        None => drop_with_documents(&thread, db, schema).await,
                    }
                    continue;
                }
                timer = Some(IdleTimer { index, uses, changed, checked: now });
            }
            timers.extend(timer.map(|timer| (key, timer)));
        }
    }
}

fn is_in_charge(node: &Node) -> bool {
    let has_first_slot = node.cluster.as_ref().is_none_or(|cluster| {
        let view = cluster.view();
        let first = view.topology.owner(nuthatch_proto::slot::Slot::of_key(b""));
        view.topology.pair().role.is_writable() && first.is_some_and(|shard| shard.primary.node == view.me)
    });
    has_first_slot && !node.role.is_replica() && !node.role.is_loading()
}

async fn count_uses(node: &Node, links: Option<&Rc<Links>>, db: usize, schema: &Schema) -> Option<usize> {
    match links {
        Some(links) => links.count_uses(db, schema).await,
        None => node.engine.index(db, schema.name()).map(|index| index.uses()),
    }
}
