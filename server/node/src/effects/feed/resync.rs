//! How the command stream survives broken links and role changes.
//!
//! A standalone replica *relays*: its stream is its primary's, byte for byte, so that any server of a chain can resume
//! from any other. Once its data differs from the primary's, by a local write or a skipped command, it stops relaying
//! and renders a stream of its own, as a primary does.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use nuthatch_engine::{Engine, JsonDialect};

use super::backlog::{Position, Status};
use super::{FOLLOWED, Feed, Follower, Place, RELAYED, REPLICA, Stream};
use crate::clients::pushes::Chain;
use crate::effects::log::retention::Consumers;
use crate::sys::clock;
use crate::sys::memory::BUDGET;

impl Feed {
    /// Whether the node is a standalone replica.
    pub(crate) fn is_replica(&self) -> bool {
        self.hearers.load(Ordering::Relaxed) & REPLICA != 0
    }

    /// Changes only under the lock of the stream.
    pub(crate) fn is_relaying(&self) -> bool {
        self.hearers.load(Ordering::Relaxed) & RELAYED != 0
    }

    /// The position of the data, if it has one. The caller holds the global lock.
    pub(in crate::effects) fn position(&self) -> Option<Position> {
        self.stream.lock().backlog.position()
    }

    pub(crate) fn status(&self) -> Status {
        self.stream.lock().backlog.status()
    }

    /// Applies `repl-backlog-size`, and drops what no follower needs.
    pub(crate) fn resize_backlog(&self, bytes: u64) {
        let size = BUDGET.backlog_size(usize::try_from(bytes).unwrap_or(usize::MAX));
        let stream = &mut *self.stream.lock();
        stream.backlog.resize(size.most);
        let Some(span) = stream.backlog.span() else { return };
        // A follower that is getting its snapshot has a buffer of its own.
        let online =
            stream.followers.iter().map(|place| &place.follower).filter(|follower| follower.is_online());
        let oldest = online.map(|follower| follower.acknowledged()).min().unwrap_or(span.end);
        let present = stream.followers.len();
        stream.expected =
            if stream.retention.has_lost_absent() { present } else { stream.expected.max(present) };
        let consumers = Consumers { oldest, are_all_present: present >= stream.expected, unseen_lag: 0 };
        let unneeded = stream.retention.update(clock::now(), consumers, span, size);
        stream.backlog.release(unneeded, stream.retention.needed(), size.history);
    }

    /// Frees a primary's backlog after `ttl` seconds without replicas, unless that is 0. To be called each second.
    pub(crate) fn expire_backlog(&self, engine: &Engine, ttl: u64) {
        if !self.is_on() {
            return;
        }
        let mut stream = self.stream.lock();
        stream.idle_seconds = if stream.followers.is_empty() { stream.idle_seconds + 1 } else { 0 };
        if ttl > 0 && stream.idle_seconds > ttl && !self.is_relaying() {
            stream.backlog.deactivate();
        }
        let is_unused = stream.followers.is_empty() && !stream.backlog.is_active();
        drop(stream);
        if is_unused {
            engine.try_stand_still(|| self.update_rendering(engine, &self.stream.lock()));
        }
    }

    /// Renders effects as commands exactly if they are needed. The caller holds the global lock.
    pub(super) fn update_rendering(&self, engine: &Engine, stream: &Stream) {
        let renders = !self.is_relaying() && (stream.backlog.is_active() || !stream.followers.is_empty());
        self.set(FOLLOWED, renders);
        engine.follow(renders);
    }

    /// Attaches a replica that has the stream up to `offset`. Returns the current ID and the bytes that it lacks.
    pub(crate) fn resume(
        &self,
        follower: &Arc<Follower>,
        replid: &[u8],
        offset: u64,
    ) -> Result<(String, Vec<Bytes>), &'static str> {
        let mut stream = self.stream.lock();
        let has_stale_times = !follower.follows_clock && stream.last_clock_step >= Some(offset);
        let missed = stream
            .backlog
            .since(replid, offset)
            .and_then(|missed| if has_stale_times { Err("the clock was corrected") } else { Ok(missed) })
            .inspect_err(|_| _ = self.refused.fetch_add(1, Ordering::Relaxed))?;
        self.count_sync(true);
        stream.followers.push(Place { follower: Arc::clone(follower), kept: Some(Chain::default()) });
        Ok((stream.backlog.share().replid, missed))
    }

    /// How many partial resyncs were refused.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Makes the node a replica, which relays from `position` if its data has one. The caller holds the global lock.
    pub(crate) fn demote(&self, engine: &Engine, position: Option<Position>) {
        let mut stream = self.stream.lock();
        stream.disconnect();
        self.set(REPLICA, true);
        self.set(RELAYED, position.is_some());
        match position {
            Some(position) => stream.backlog.adopt(position),
            None => stream.backlog.deactivate(),
        }
        let end = stream.backlog.offset();
        stream.last_clock_step.take_if(|step| *step >= end);
        self.update_rendering(engine, &stream);
    }

    /// Makes the node a primary, after it has applied a stream up to `offset`. The caller holds the global lock.
    pub(crate) fn promote(&self, engine: &Engine, offset: u64) {
        let mut stream = self.stream.lock();
        if self.is_relaying() {
            stream.backlog.fork();
            // They learn the new ID when they resume.
            stream.disconnect();
        } else if stream.followers.is_empty() {
            stream.backlog.skip_to(offset);
        }
        (stream.idle_seconds, stream.asked) = (0, None);
        self.set(REPLICA | RELAYED, false);
        self.local_expiry.clear();
        self.update_rendering(engine, &stream);
    }

    /// Continues behind data that was loaded at startup. The ID is new, because the old stream may have gone on after the save.
    pub(crate) fn restore(&self, engine: &Engine, position: Position) {
        engine.stand_still(|| {
            self.demote(engine, Some(position));
            self.promote(engine, 0);
        });
    }

    /// The primary has granted a partial resync under that ID.
    pub(crate) fn continue_as(&self, replid: &str, dialect: JsonDialect) {
        let mut stream = self.stream.lock();
        if self.is_relaying() && stream.backlog.rename(replid) {
            stream.backlog.dialect = dialect;
            stream.disconnect();
        }
    }

    /// Passes on whole commands of the primary, after which `db` is selected. The caller still holds the execution guard
    /// under which they ran, so that a snapshot's position matches its data.
    pub(crate) fn relay(&self, bytes: &[u8], db: usize) {
        let mut stream = self.stream.lock();
        if self.is_relaying() {
            stream.backlog.selected = Some(db);
            stream.send(bytes);
        }
    }

    /// The data differs from the primary's from now on.
    pub(crate) fn stop_relaying(&self) {
        if self.is_relaying() {
            self.dismiss();
        }
    }
}
