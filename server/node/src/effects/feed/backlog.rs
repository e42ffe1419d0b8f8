//! The replication ID, offset and backlog of the command stream: what decides a partial resync.
//!
//! Invariant: two servers that report the same [`Position`] have the same data. So a node writes only under an ID that
//! it has generated since it last lost track of its data, and a replica stores its primary's bytes unchanged. While the
//! backlog is inactive, writes may go uncounted, and there is no position.

use std::ops::Range;

use bytes::Bytes;
use nuthatch_engine::JsonDialect;
use nuthatch_proto::ids::ReplicationOffset;

use crate::effects::log::Found;
use crate::effects::log::ring::{CHUNK, Ring};
use crate::sys::clock;

const SIZE_MIN: usize = 64 * 1024;

/// Bytes enter the ring in such pieces, so that its chunks are nearly full.
const PIECE: usize = CHUNK / 16;

/// A point in a command stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) replid: String,
    /// How many bytes precede it.
    pub(crate) offset: u64,
    /// The database that the stream has selected there.
    pub(crate) db: usize,
    /// That of the server which writes the stream.
    pub(crate) dialect: JsonDialect,
}

/// What INFO shows.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) replid: String,
    pub(crate) former: Option<Position>,
    /// How many bytes a replica may lack; `None` if the backlog is inactive.
    pub(crate) len: Option<u64>,
    pub(crate) offset: u64,
}

#[derive(Debug)]
pub(super) struct Backlog {
    replid: String,
    /// Where the stream had another ID last.
    former: Option<Position>,
    /// Another server may know `replid`.
    is_shared: bool,
    offset: u64,
    /// `None`: the next command comes with a SELECT.
    pub(super) selected: Option<usize>,
    pub(super) dialect: JsonDialect,
    ring: Option<Ring>,
    size: usize,
}

impl Default for Backlog {
    fn default() -> Self {
        Self {
            replid: new_id(),
            former: None,
            is_shared: false,
            offset: 0,
            selected: None,
            dialect: JsonDialect::default(),
            ring: None,
            size: SIZE_MIN,
        }
    }
}

fn new_id() -> String {
    // It has to be unique, but need not be secret.
    clock::random_id()
        .unwrap_or_else(|_| format!("{:08x}{:032x}", std::process::id(), clock::since_epoch().as_nanos()))
}

impl Backlog {
    pub(super) fn is_active(&self) -> bool {
        self.ring.is_some()
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) fn memory(&self) -> usize {
        self.ring.as_ref().map_or(0, Ring::memory)
    }

    fn len(&self) -> Option<u64> {
        self.ring.as_ref().map(|ring| (ring.end - ring.start()).min(self.size as u64))
    }

    pub(super) fn status(&self) -> Status {
        Status {
            replid: self.replid.clone(),
            former: self.former.clone(),
            len: self.len(),
            offset: self.offset,
        }
    }

    pub(super) fn resize(&mut self, size: usize) {
        self.size = size.max(SIZE_MIN);
        if let Some(ring) = &mut self.ring {
            // The ring drops a chunk at a time.
            ring.capacity = self.size.saturating_add(CHUNK);
            ring.trim();
        }
    }

    /// The offsets that it holds; none while it is inactive.
    pub(super) fn span(&self) -> Option<Range<u64>> {
        self.ring.as_ref().map(|ring| ring.start()..ring.end)
    }

    pub(super) fn release(&mut self, unneeded: u64, needed: u64, history: usize) {
        if let Some(ring) = &mut self.ring {
            ring.release_long(needed, history);
            ring.release_before(unneeded);
        }
    }

    fn end(&self) -> Position {
        Position {
            replid: self.replid.clone(),
            offset: self.offset,
            db: self.selected.unwrap_or(0),
            dialect: self.dialect,
        }
    }

    /// The end of the stream, for a replica that continues from there.
    pub(super) fn share(&mut self) -> Position {
        self.is_shared = true;
        self.end()
    }

    /// The position of the data. An ID that nobody else knows is of no use, so the former one stands in for it until the first write.
    pub(super) fn position(&self) -> Option<Position> {
        let former = self.former.clone().filter(|former| !self.is_shared && former.offset == self.offset);
        self.is_active().then(|| former.unwrap_or_else(|| self.end()))
    }

    /// Starts to count this node's own writes, unless it does.
    pub(super) fn activate(&mut self) {
        if !self.is_active() {
            self.adopt(Position {
                replid: new_id(),
                offset: self.offset,
                db: 0,
                dialect: JsonDialect::default(),
            });
            self.selected = None;
        }
    }

    /// The data is no longer that of any position.
    pub(super) fn deactivate(&mut self) {
        if self.is_active() {
            *self = Self { offset: self.offset, size: self.size, ..Self::default() };
        }
    }

    /// Raises the offset of an inactive backlog.
    pub(super) fn skip_to(&mut self, offset: u64) {
        if !self.is_active() {
            self.offset = self.offset.max(offset);
        }
    }

    /// The data is that of `position`, and what follows comes from a primary.
    pub(super) fn adopt(&mut self, position: Position) {
        if self.position().as_ref() != Some(&position) {
            self.ring.insert(Ring::default()).clear(position.offset);
            self.resize(self.size);
            self.former = None;
        }
        self.former.take_if(|former| former.replid == position.replid);
        (self.replid, self.offset) = (position.replid, position.offset);
        (self.selected, self.is_shared) = (Some(position.db), true);
        self.dialect = position.dialect;
    }

    /// The primary continues the stream under that ID; whether it is a new one.
    pub(super) fn rename(&mut self, replid: &str) -> bool {
        let is_new = self.replid != replid;
        if is_new {
            self.former = self.position();
            replid.clone_into(&mut self.replid);
        }
        is_new
    }

    /// What follows are this node's own writes.
    pub(super) fn fork(&mut self) {
        self.rename(&new_id());
        self.dialect = JsonDialect::default();
        (self.selected, self.is_shared) = (None, false);
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        self.offset += bytes.len() as u64;
        match &mut self.ring {
            Some(ring) if bytes.len() > self.size => ring.clear(self.offset),
            Some(ring) => bytes.chunks(PIECE).for_each(|piece| ring.add(piece)),
            None => {}
        }
    }

    /// The bytes that a replica at that ID and offset lacks, or why it needs a full resync.
    pub(super) fn since(&mut self, replid: &[u8], mut offset: u64) -> Result<Vec<Bytes>, &'static str> {
        const GONE: &str = "the replica is further behind than the backlog reaches";
        let (len, ring) = self.len().zip(self.ring.as_mut()).ok_or("there is no backlog")?;
        let shared_until = match &self.former {
            _ if self.replid.as_bytes() == replid => self.offset,
            Some(former) if former.replid.as_bytes() == replid => former.offset,
            _ => return Err("the replica has another replication ID"),
        };
        if offset > shared_until {
            return Err("the replica is ahead of this node");
        } else if self.offset - offset > len {
            return Err(GONE);
        }
        let mut missed = Vec::new();
        loop {
            match ring.read(ReplicationOffset(offset)) {
                Found::Records(bytes) => {
                    offset += bytes.len() as u64;
                    missed.push(bytes);
                }
                Found::End => return Ok(missed),
                Found::Gone => return Err(GONE),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_engine::Rng;

    use super::*;

    #[test]
    fn it_reaches_back_exactly_as_far_as_its_size() {
        let (mut backlog, mut all) = (Backlog::default(), Vec::new());
        backlog.activate();
        let replid = backlog.share().replid.into_bytes();
        for byte in 0..100 {
            all.extend_from_slice(&[byte; 20_011]);
            backlog.append(&[byte; 20_011]);
            let first = all.len().saturating_sub(SIZE_MIN);
            assert!(backlog.since(&replid, first as u64).unwrap().concat() == all[first..]);
            assert!(backlog.since(&replid, (first as u64).wrapping_sub(1)).is_err());
            assert!(backlog.memory() <= 4 * CHUNK);
        }
    }

    /// A server whose data is the sequence of all its writes.
    #[derive(Default)]
    struct Server {
        backlog: Backlog,
        is_relaying: bool,
        data: Vec<u8>,
        saved: (Vec<u8>, Option<Position>),
    }

    impl Server {
        fn write(&mut self, bytes: &[u8]) {
            if std::mem::take(&mut self.is_relaying) {
                self.backlog.deactivate();
            }
            self.data.extend_from_slice(bytes);
            if self.backlog.is_active() {
                self.backlog.append(bytes);
            }
        }

        fn restart(&mut self) {
            (self.data, self.backlog, self.is_relaying) = (self.saved.0.clone(), Backlog::default(), false);
            if let Some(position) = self.saved.1.clone() {
                self.backlog.adopt(position);
                self.backlog.fork();
            }
        }

        /// Returns whether the resync was partial.
        fn follow(&mut self, primary: &mut Self) -> bool {
            self.is_relaying = true;
            let position = self.backlog.position().inspect(|position| self.backlog.adopt(position.clone()));
            let missed = position.and_then(|at| primary.backlog.since(at.replid.as_bytes(), at.offset).ok());
            if let Some(missed) = &missed {
                self.backlog.rename(&primary.backlog.share().replid);
                self.backlog.append(&missed.concat());
                self.data.extend(missed.concat());
            } else {
                primary.backlog.activate();
                self.backlog.adopt(primary.backlog.share());
                self.data.clone_from(&primary.data);
            }
            missed.is_some()
        }
    }

    #[test]
    fn simulated_partial_resyncs_leave_the_same_data() {
        let mut partial = 0;
        for seed in 0..300 {
            let (mut rng, mut servers) = (Rng::new(seed), <[Server; 3]>::default());
            for step in 0..200 {
                servers.swap(0, rng.below(3));
                let [server, other, _] = &mut servers;
                match rng.below(10) {
                    0 | 1 if std::mem::take(&mut server.is_relaying) => server.backlog.fork(),
                    0..=2 => server.write(&[step]),
                    3 => server.saved = (server.data.clone(), server.backlog.position()),
                    4 => server.restart(),
                    _ => {
                        partial += usize::from(server.follow(other));
                        assert_eq!(server.data, other.data, "seed {seed}, step {step}");
                    }
                }
            }
        }
        assert!(partial > 5000, "only {partial} resyncs were partial");
    }
}
