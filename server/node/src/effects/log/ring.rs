//! The log's memory: records by their offsets, the newest ones, of a bounded number of bytes.
//!
//! Records lie in chunks and never across two, so what a reader is given is whole records. A chunk that is full never changes,
//! and readers share it: what they take is not copied while others wait to append.
//!
//! A long record has a chunk of its own, in the memory in which it came: nobody who appends or reads waits while it is copied. The
//! longest one takes nobody's place, or whoever is a moment behind would have to begin anew for it.
//!
//! Invariants: the newest record is there, however long it is, until all consumers have it; there are no more bytes than are to be kept, the longest record
//! not counted. Pinned records stay beyond that, up to the budget's bound for them.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use nuthatch_proto::ids::ReplicationOffset;
use parking_lot::MutexGuard;

use super::Found;
use super::open_chunk::OpenChunk;
use crate::sys::memory::BUDGET;

/// How many bytes a chunk has room for. What a replica is sent at a time is at most one, and each message costs.
pub(crate) const CHUNK: usize = 256 * 1024;

/// What takes more is long.
pub(super) const LONG: usize = 4 * CHUNK;

/// Fewer bytes are copied under the lock, because splitting the chunk touches about as many cache lines.
const UNLOCKED_COPY_MIN: usize = 1024;

/// The callers of [`Ring::release_before`] call it about ten times a second.
const RELEASES_PER_FREE: u32 = 8;

/// How many bytes of chunks one release frees. Writers wait for the ring meanwhile.
const FREE_MAX: u64 = 64 * 1024 * 1024;

/// Records that stand one behind the other, and stay as they are.
#[derive(Debug)]
struct Chunk {
    start: u64,
    bytes: Bytes,
    /// The memory it takes.
    room: usize,
}

impl Chunk {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Ring {
    chunks: VecDeque<Chunk>,
    /// The newest records, up to the end.
    newest: OpenChunk,
    /// The bytes of all.
    held: usize,
    /// The memory of the chunks.
    sealed: usize,
    /// Where the longest of the long records begins, and how long it is; 0 if there is none.
    longest: (u64, usize),
    pub(crate) capacity: usize,
    /// Records from this offset on stay beyond the capacity.
    pub(super) pinned: Option<u64>,
    pub(crate) end: u64,
    /// The memory of a chunk that was pushed out, to be filled again.
    spare: BytesMut,
    /// Where the newest records are copied for readers. Its memory is reused once they have dropped their copies.
    copies: BytesMut,
    copies_size: usize,
    /// Chunks that end by this offset are not needed, and new records take their memory.
    unneeded: u64,
    /// The fewest bytes of those that new records left between two releases, and over how many releases.
    surplus: u64,
    releases: u32,
}

impl Default for Ring {
    fn default() -> Self {
        let (chunks, newest, longest, spare) = Default::default();
        Self {
            chunks,
            newest,
            held: 0,
            sealed: 0,
            longest,
            capacity: CHUNK,
            pinned: None,
            end: 0,
            spare,
            copies: BytesMut::new(),
            copies_size: 0,
            unneeded: 0,
            surplus: u64::MAX,
            releases: 0,
        }
    }
}

impl Ring {
    /// The memory it takes, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.sealed + self.newest.capacity() + self.spare.capacity() + self.copies_size
    }

    /// How many bytes fit in so much memory, if their chunks are as full as the present ones.
    pub(super) fn fitting_in(&self, memory: usize) -> usize {
        let taken = (self.sealed + self.newest.len()) as u128;
        (memory as u128 * self.held as u128).checked_div(taken).map_or(memory, |bytes| bytes as usize)
    }

    /// Where the oldest record begins.
    pub(crate) fn start(&self) -> u64 {
        self.chunks.front().map_or(self.end - self.newest.len() as u64, |chunk| chunk.start)
    }

    /// Where the last so many bytes begin, not counting the longest record among them.
    pub(super) fn start_of_last(&self, bytes: usize) -> u64 {
        self.end.saturating_sub(bytes as u64 + self.longest.1 as u64)
    }

    /// How many bytes [`Self::add`] can take without a new chunk.
    pub(super) fn free_in_chunk(&self) -> usize {
        (self.newest.capacity() - self.newest.len()).min(CHUNK)
    }

    /// Puts records at the end, which stay together.
    pub(crate) fn add(&mut self, records: &[u8]) {
        self.reserve(records.len());
        self.newest.append(records);
        self.advance(records.len());
    }

    /// Like [`Self::add`], but copies the records after it has called `publish` and unlocked the ring.
    pub(super) fn add_and_unlock(
        mut ring: MutexGuard<'_, Self>,
        records: &[u8],
        publish: impl FnOnce(&Self),
    ) {
        if records.len() < UNLOCKED_COPY_MIN {
            ring.add(records);
            return publish(&ring);
        }
        ring.reserve(records.len());
        let part = ring.newest.split(records.len());
        let mut part = part.lock();
        ring.advance(records.len());
        publish(&ring);
        drop(ring);
        part.extend_from_slice(records);
    }

    /// Starts a new chunk unless `len` more bytes fit in the open one.
    fn reserve(&mut self, len: usize) {
        if self.newest.len() + len > self.newest.capacity() {
            self.seal();
            if self.newest.capacity() < len.max(CHUNK) {
                *self.newest.join() = BytesMut::with_capacity(len.max(CHUNK));
            }
        }
    }

    fn advance(&mut self, len: usize) {
        self.held += len;
        self.end += len as u64;
        if self.held > self.capacity {
            self.trim();
        }
        debug_assert!(
            self.held <= self.capacity.saturating_add(self.longest.1)
                || self.chunks.len() <= 1
                || self.is_oldest_pinned(),
            "the backlog keeps to its capacity, apart from its longest, newest and pinned records"
        );
    }

    /// Puts long records at the end, which take so much memory.
    pub(super) fn add_long(&mut self, records: Bytes, room: usize) {
        self.seal();
        let (start, len) = (self.end, records.len());
        self.chunks.push_back(Chunk { start, bytes: records, room });
        if len > self.longest.1 {
            self.longest = (start, len);
        }
        (self.held, self.sealed, self.end) = (self.held + len, self.sealed + room, start + len as u64);
        self.trim();
    }

    /// Puts the newest records with the others.
    fn seal(&mut self) {
        if self.newest.is_empty() {
            return;
        }
        if self.spare.capacity() == 0 && self.oldest_ends_by(self.unneeded) {
            self.drop_oldest();
        }
        let mut full = std::mem::replace(self.newest.join(), std::mem::take(&mut self.spare));
        let (len, room) = (full.len(), full.capacity());
        // A page that was never touched would keep the memory around it from being a huge page (`sys/full_memory`).
        full.resize(full.capacity(), 0);
        full.truncate(len);
        self.sealed += room;
        self.chunks.push_back(Chunk { start: self.end - len as u64, bytes: full.into(), room });
    }

    /// Drops the oldest records until there are no more bytes than are to be kept.
    pub(crate) fn trim(&mut self) {
        while self.is_overfull() && self.drop_oldest() {}
    }

    fn is_overfull(&self) -> bool {
        let len = self.held - self.longest.1;
        len > self.capacity && (!self.is_oldest_pinned() || len as u64 > BUDGET.pinned_backlog())
    }

    fn is_oldest_pinned(&self) -> bool {
        self.pinned.is_some_and(|offset| !self.oldest_ends_by(offset))
    }

    /// Releases the chunks that end by that offset. As many stay as new records have lately taken, so a steady stream of writes
    /// allocates nothing.
    pub(crate) fn release_before(&mut self, offset: u64) {
        self.surplus = self.surplus.min(self.unneeded.saturating_sub(self.start()));
        self.unneeded = offset;
        self.releases += 1;
        if self.releases >= RELEASES_PER_FREE {
            self.free_before(offset.min(self.start() + self.surplus));
            self.surplus = u64::MAX;
            self.releases = 0;
        }
        // New records cannot take the memory of a long one.
        let longest_end = self.longest.0 + self.longest.1 as u64;
        if longest_end <= offset {
            self.free_before(longest_end);
        }
    }

    /// Frees the longest record if no consumer needs it, and it exceeds the whole `history`. A cache would evict keys to keep it.
    pub(crate) fn release_long(&mut self, needed: u64, history: usize) {
        let end = self.longest.0 + self.longest.1 as u64;
        if self.longest.1 > history && end <= needed.min(self.pinned.unwrap_or(u64::MAX)) {
            let enough = self.start() + FREE_MAX;
            while self.start() < enough && self.oldest_ends_by(end) && self.pop_oldest() {}
        }
    }

    fn free_before(&mut self, offset: u64) {
        let enough = self.start() + FREE_MAX;
        while self.start() < enough && self.oldest_ends_by(offset) && self.drop_oldest() {}
    }

    /// Frees so many bytes of the oldest records, even if an absent consumer needs them.
    pub(super) fn shrink_by(&mut self, bytes: usize) {
        let goal = self.sealed.saturating_sub(bytes);
        while self.sealed > goal && !self.is_oldest_pinned() && self.drop_oldest() {}
    }

    fn oldest_ends_by(&self, offset: u64) -> bool {
        self.chunks.front().is_some_and(|chunk| chunk.end() <= offset)
    }

    /// Returns false if only the newest record's chunk is left.
    fn drop_oldest(&mut self) -> bool {
        // The newest record is in the last chunk if it is not behind it.
        self.chunks.len() > usize::from(self.newest.is_empty()) && self.pop_oldest()
    }

    fn pop_oldest(&mut self) -> bool {
        let Some(Chunk { start, mut bytes, room }) = self.chunks.pop_front() else { return false };
        self.held -= bytes.len();
        self.sealed -= room;
        if start == self.longest.0 {
            self.longest = self.find_longest();
        }
        if bytes.len() <= CHUNK && bytes.is_unique() {
            // Nobody reads it, so this is the memory itself, and not a copy.
            bytes.clear();
            self.spare = bytes.into();
        }
        true
    }

    fn find_longest(&self) -> (u64, usize) {
        let long = self.chunks.iter().filter(|chunk| chunk.bytes.len() >= LONG);
        long.max_by_key(|chunk| chunk.bytes.len()).map_or((0, 0), |chunk| (chunk.start, chunk.bytes.len()))
    }

    /// Forgets what comes after that offset.
    pub(super) fn cut(&mut self, end: u64) {
        while self.end > end {
            let start = self.end - self.newest.len() as u64;
            self.newest.join().truncate(usize::try_from(end.saturating_sub(start)).unwrap_or(usize::MAX));
            self.end = start + self.newest.len() as u64;
            if self.end > end {
                let Some(chunk) = self.chunks.pop_back() else { break };
                self.sealed -= chunk.room;
                *self.newest.join() = chunk.bytes.into();
            }
        }
        self.end = end;
        self.unneeded = self.unneeded.min(end);
        self.longest = self.find_longest();
        self.held = self.newest.len() + self.chunks.iter().map(|chunk| chunk.bytes.len()).sum::<usize>();
    }

    /// Begins anew at that offset.
    pub(crate) fn clear(&mut self, end: u64) {
        self.chunks.clear();
        self.newest.join().clear();
        self.unneeded = 0;
        (self.held, self.sealed, self.longest, self.end) = (0, 0, (0, 0), end);
    }

    /// The records from there on, as far as one chunk has them.
    pub(crate) fn read(&mut self, from: ReplicationOffset) -> Found {
        if from.0 == self.end {
            return Found::End;
        }
        let newest = self.end - self.newest.len() as u64;
        if from.0 >= newest {
            let at = usize::try_from(from.0 - newest).unwrap_or(usize::MAX);
            let Some(len) = self.newest.len().checked_sub(at) else { return Found::Gone };
            let mut copy = self.read_buffer(len);
            copy.extend_from_slice(&self.newest.join()[at..]);
            return Found::Records(copy.freeze());
        }
        let after = self.chunks.partition_point(|chunk| chunk.end() <= from.0);
        match self.chunks.get(after) {
            Some(chunk) if chunk.start <= from.0 => {
                let at = usize::try_from(from.0 - chunk.start).unwrap_or(usize::MAX);
                Found::Records(chunk.bytes.slice(at..))
            }
            Some(_) | None => Found::Gone,
        }
    }

    /// Like [`Self::read`], but copies records of the open chunk after it has unlocked the ring.
    pub(super) fn read_and_unlock(mut ring: MutexGuard<'_, Self>, from: ReplicationOffset) -> Found {
        let len = usize::try_from(ring.end.saturating_sub(from.0)).unwrap_or(usize::MAX);
        if len < UNLOCKED_COPY_MIN || len > ring.newest.len() {
            return ring.read(from);
        }
        let mut copy = ring.read_buffer(len);
        let at = ring.newest.join().len() - len;
        let part = ring.newest.split(0);
        let part = part.lock();
        drop(ring);
        copy.extend_from_slice(&part[at..]);
        Found::Records(copy.freeze())
    }

    /// An empty buffer for a reader's copy of `len` bytes.
    fn read_buffer(&mut self, len: usize) -> BytesMut {
        if !self.copies.try_reclaim(len) {
            self.copies_size = len.max(CHUNK);
            self.copies = BytesMut::with_capacity(self.copies_size);
        }
        let rest = self.copies.split_off(len);
        std::mem::replace(&mut self.copies, rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_sees_the_batches_of_concurrent_writers_whole_and_in_order() {
        const WRITERS: u8 = 3;
        const BATCHES: usize = 2000;
        let batch = |writer: u8, number: usize| vec![writer; 1 + number * 769 % (4 * UNLOCKED_COPY_MIN)];
        let ring = &parking_lot::Mutex::new(Ring { capacity: usize::MAX, ..Ring::default() });
        std::thread::scope(|threads| {
            for writer in 0..WRITERS {
                threads.spawn(move || {
                    for number in 0..BATCHES {
                        let batch = batch(writer, number);
                        Ring::add_and_unlock(ring.lock(), &batch, |_| {});
                    }
                });
            }
            let mut seen = [0; WRITERS as usize];
            let mut offset = ReplicationOffset(0);
            while seen.iter().any(|count| *count < BATCHES) {
                let found = Ring::read_and_unlock(ring.lock(), offset);
                assert_ne!(found, Found::Gone);
                let Found::Records(mut records) = found else { continue };
                offset.0 += records.len() as u64;
                while let Some(&writer) = records.first() {
                    let expected = batch(writer, seen[usize::from(writer)]);
                    assert!(records.split_to(expected.len()) == expected, "before {offset}");
                    seen[usize::from(writer)] += 1;
                }
            }
        });
    }

    #[test]
    fn pinned_records_stay_beyond_the_capacity_until_the_pin_moves() {
        let mut ring = Ring { capacity: 2 * CHUNK, pinned: Some(CHUNK as u64 + 1), ..Ring::default() };
        for _ in 0..8 {
            ring.add(&[0; CHUNK]);
            ring.add_long(vec![0; LONG].into(), LONG);
        }
        assert_eq!(ring.start(), CHUNK as u64);
        ring.pinned = Some(ring.end);
        ring.trim();
        assert!(ring.memory() <= LONG + 4 * CHUNK, "{}", ring.memory());
    }

    #[test]
    fn released_chunks_are_reused_and_otherwise_freed() {
        let mut ring = Ring { capacity: 64 * CHUNK, ..Ring::default() };
        for round in 0..4 * RELEASES_PER_FREE {
            let before = ring.memory();
            for _ in 0..4 {
                ring.add(&[0; CHUNK]);
            }
            ring.release_before(ring.end - CHUNK as u64);
            assert!(round < 2 || ring.memory() == before, "round {round}");
        }
        for _ in 0..2 * RELEASES_PER_FREE {
            ring.release_before(ring.end - CHUNK as u64);
        }
        assert_eq!(ring.start(), ring.end - CHUNK as u64);
    }

    #[test]
    fn a_record_beyond_the_history_goes_once_it_is_acknowledged() {
        let mut ring = Ring { capacity: 64 * CHUNK, ..Ring::default() };
        ring.add(&[0; 10]);
        ring.add_long(vec![0; 4 * LONG].into(), 4 * LONG);
        ring.release_long(ring.end - 1, LONG);
        ring.release_long(ring.end, 4 * LONG);
        assert_eq!(ring.start(), 0);
        ring.release_long(ring.end, LONG);
        assert!(ring.start() == ring.end && ring.memory() < LONG);
        assert_eq!(ring.read(ReplicationOffset(ring.end)), Found::End);
    }

    #[test]
    fn the_memory_of_a_burst_returns_while_writes_go_on() {
        let mut ring = Ring { capacity: 64 * CHUNK, ..Ring::default() };
        for round in 0..2 * RELEASES_PER_FREE {
            for _ in 0..if round == 0 { 30 } else { 4 } {
                ring.add(&[0; CHUNK]);
            }
            ring.release_before(ring.end - CHUNK as u64);
        }
        assert!(ring.memory() <= 6 * CHUNK, "{}", ring.memory());
        ring.add_long(vec![0; 4 * LONG].into(), 4 * LONG);
        ring.add(&[0; CHUNK]);
        ring.release_before(ring.end - CHUNK as u64);
        assert!(ring.memory() <= 2 * CHUNK, "{}", ring.memory());
    }
}
