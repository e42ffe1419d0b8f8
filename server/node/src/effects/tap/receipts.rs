//! Logs the receipts of stamped requests in one piece with the records that a thread has gathered.

use std::sync::atomic::Ordering;

use nuthatch_cluster::forwarding::receipts::Receipt;
use tokio::sync::watch;

use super::Tap;
use crate::clients::pubsub::commit::Publication;
use crate::effects::log::lane::Records;

const CAPACITY_KEPT: usize = 16 * 1024;

/// What is logged in one piece.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) records: Records,
    /// Those of the requests that have ended.
    receipts: Vec<u8>,
    /// The thread's own request, and a blocked one that it serves.
    running: Option<Receipt<'static>>,
    served: Option<Receipt<'static>>,
    publication: Option<Publication>,
    /// Present if the request has published, so that replicas wait for all its writes.
    pub(super) publishing: Option<watch::Sender<()>>,
}

impl Group {
    pub(super) fn begin_serving(&mut self, attempt: u128) {
        // A blocking command is alone in its attempt.
        self.served = Some(Receipt { attempt, position: 1, replies: &[] });
    }

    pub(super) fn end_serving(&mut self, reply: &[u8]) {
        if let Some(receipt) = self.served.take().filter(|_| !self.records.is_empty()) {
            Receipt { replies: reply, ..receipt }.append_to(&mut self.receipts);
        }
    }
}

impl Tap {
    /// Names the stamped request that the following effects belong to, or none.
    pub(crate) fn set_running(&self, started: Option<Receipt<'static>>) {
        self.gathered.lock().running = started;
    }

    /// Ends it, while its records are still gathered. If it has changed or published anything, `record` appends its receipt.
    pub(crate) fn end_running(&self, publication: Option<Publication>, record: impl FnOnce(&mut Vec<u8>)) {
        let mut group = self.gathered.lock();
        group.running = None;
        if !group.records.is_empty() || publication.is_some() {
            record(&mut group.receipts);
            group.publication = publication;
            self.has_gathered.store(true, Ordering::Relaxed);
        }
    }

    /// Logs that receipt now, and none of the gathered records.
    pub(crate) fn log_started(&self, started: Receipt<'static>) {
        if self.effects.is_recorded() && !self.effects.is_closed() {
            self.log_piece(&mut Group { running: Some(started), ..Group::default() });
        }
    }

    /// Logs a part of a request's records. Only that part may survive, so it says that the request has started.
    pub(super) fn log_piece(&self, group: &mut Group) {
        for started in [group.running, group.served].into_iter().flatten() {
            started.append_to(&mut group.receipts);
        }
        self.log_group(group, false);
    }

    /// `is_atomic`: the records get a header even without receipts, if they span slots or databases.
    #[inline]
    pub(super) fn log_group(&self, group: &mut Group, is_atomic: bool) {
        if group.receipts.is_empty() {
            if is_atomic {
                group.records.group();
            }
            return self.effects.log.push_all(&self.lane, &mut group.records);
        }
        self.effects.log.push_with_receipts(&self.lane, &mut group.records, &group.receipts);
        group.receipts.clear();
        group.receipts.shrink_to(CAPACITY_KEPT);
        group.publication = None;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nuthatch_engine::{Effect, EffectSink, record};
    use nuthatch_proto::slot::Slot;

    use super::*;
    use crate::effects::Effects;
    use crate::effects::log::Found;
    use crate::effects::tap::STORED_GATHERED_MAX;

    #[test]
    fn the_first_piece_of_a_huge_transaction_says_that_it_has_started() {
        let effects = Arc::new(Effects::default());
        effects.keep_log(true);
        let start = effects.log.end();
        let tap = Tap::new(Arc::default(), Arc::clone(&effects));
        let started = Receipt { attempt: 7, position: 3, replies: &[] };
        let _unfinished = tap.gather();
        tap.set_running(Some(started));
        let value = &vec![0; STORED_GATHERED_MAX + 1];
        tap.emit(0, Slot::of_key(b"a"), &Effect::Set { key: b"a", value, deadline: None });
        tap.bring_in();
        let Found::Records(piece) = effects.log.read(start) else { panic!("nothing was logged") };
        let mut group = record::Group::read(&piece).unwrap().unwrap();
        assert_eq!(Receipt::read(&mut group.receipts), Some(started));
    }
}
