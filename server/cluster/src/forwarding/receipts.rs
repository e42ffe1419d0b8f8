//! How an entry node learns what became of `insync` requests whose primary has failed.
//!
//! The entry node precedes them with a [`Stamp`], and the owner runs them only in the epoch that it names. Each request that
//! changes anything logs a [`Receipt`] in one piece with its effects. Once a later epoch is served, the stamped requests can no
//! longer run, and the log says which did: a prefix of them. There is no table of clients, so trimming the backlog frees everything.
//!
//! ```text
//! receipt   attempt 16 | position 4 | length 4 | replies
//! ```
//!
//! Numbers are little-endian. A receipt also has the replies since the previous one. Otherwise `GET k` would be sent again after
//! a later `SET k` has survived, and see the future.

#[cfg(test)]
mod tests;

use nuthatch_proto::ids::{Epoch, LogIndex, ReplicationOffset, ShardId};
use prost::bytes::{Buf, BufMut};

use super::replies::Scanner;
use crate::replication::position::EpochStart;
use crate::topology::property::codec::read::recovered_in;
use crate::topology::{Shard, Topology};

/// The most bytes of replies that one attempt logs. Later receipts say only that their request ran.
pub const REPLIES_MAX: usize = 1024 * 1024;

/// The same for one write and all the blocked commands that it serves.
const GROUP_MAX: usize = 16 * REPLIES_MAX;

/// One primary's time in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardEpoch {
    /// The shard.
    pub shard: ShardId,
    /// Changes when the shard starts empty.
    pub history: LogIndex,
    /// The primary's epoch.
    pub epoch: Epoch,
}

impl ShardEpoch {
    /// That of the shard's present primary.
    pub fn of(shard: &Shard) -> Self {
        Self { shard: shard.id, history: shard.history, epoch: shard.epoch }
    }
}

/// A committed offset that a primary has reported. The receipts of requests that it has not run yet lie beyond it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Floor {
    /// Who reported it.
    pub primary: ShardEpoch,
    /// An offset in its log.
    pub offset: ReplicationOffset,
}

impl Floor {
    const LEN: usize = 44;

    /// Takes over a later report of the same primary.
    pub(crate) fn raise(&mut self, other: Option<Self>) {
        if let Some(other) = other.filter(|other| other.primary == self.primary) {
            self.offset = self.offset.max(other.offset);
        }
    }

    /// Its form on a link.
    pub fn encode(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        let mut out = &mut bytes[..];
        out.put_slice(&self.primary.shard.0);
        for number in [self.primary.history.0, self.primary.epoch.0, self.offset.0] {
            out.put_u64_le(number);
        }
        bytes
    }

    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (shard, mut rest) = bytes.split_first_chunk().filter(|_| bytes.len() == Self::LEN)?;
        let history = LogIndex(rest.get_u64_le());
        let primary = ShardEpoch { shard: ShardId(*shard), history, epoch: Epoch(rest.get_u64_le()) };
        Some(Self { primary, offset: ReplicationOffset(rest.get_u64_le()) })
    }
}

/// Identifies one attempt to run requests on one channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// Never used twice.
    pub attempt: u128,
    /// How many of the following requests it covers.
    pub requests: u32,
    /// Names the only epoch in which they may run.
    pub floor: Floor,
}

impl Stamp {
    /// The encoded length.
    pub(crate) const LEN: usize = 20 + Floor::LEN;

    /// Whether `insync` requests to the shard get one. A primary that does not log for replicas must refuse it.
    pub(crate) fn applies_to(shard: &Shard) -> bool {
        !shard.replicas.is_empty()
    }

    /// Its form on a link.
    pub fn encode(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        let mut out = &mut bytes[..];
        out.put_u128_le(self.attempt);
        out.put_u32_le(self.requests);
        out.put_slice(&self.floor.encode());
        bytes
    }

    /// `None` if the bytes are malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let attempt = bytes.try_get_u128_le().ok()?;
        let requests = bytes.try_get_u32_le().ok()?;
        Some(Self { attempt, requests, floor: Floor::decode(bytes)? })
    }

    /// Where the serving primary, whose log has these epochs, begins to look for receipts, and its findings if there are none.
    /// `None` if that log proves nothing. Nor does it if the backlog begins later.
    pub fn search(
        &self,
        topology: &Topology,
        epochs: &[EpochStart],
    ) -> Option<(ReplicationOffset, Findings)> {
        let ShardEpoch { shard, history, epoch } = self.floor.primary;
        let shard = topology.shard(shard).filter(|shard| shard.history == history)?;
        // A copy from disk may lack a write that others have seen.
        if recovered_in(topology, shard.id) > epoch || epochs.first()?.epoch > epoch {
            return None;
        }
        let from = epochs.iter().find(|entry| entry.epoch >= epoch)?.start.max(self.floor.offset);
        let next = epochs.iter().find(|entry| entry.epoch > epoch);
        (epochs.last()?.epoch == shard.epoch && next.is_none_or(|next| from <= next.start))
            .then(|| (from, Findings { is_final: next.is_some(), ..Findings::default() }))
    }
}

/// Says that an attempt's requests have run up to the one at `position`, which counts from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt<'a> {
    /// As in the stamp.
    pub attempt: u128,
    /// The request's place among the stamped ones.
    pub position: u32,
    /// They continue those of the attempt's earlier receipts. Empty if they are too large, or do not exist yet.
    pub replies: &'a [u8],
}

impl<'a> Receipt<'a> {
    /// Appends it to the receipts of a group. Returns whether its replies fit.
    pub fn append_to(self, out: &mut Vec<u8>) -> bool {
        let fits = self.replies.len() <= REPLIES_MAX && out.len() < GROUP_MAX;
        let replies = if fits { self.replies } else { &[] };
        out.put_u128_le(self.attempt);
        out.put_u32_le(self.position);
        out.put_u32_le(replies.len() as u32);
        out.put_slice(replies);
        fits
    }

    /// Takes the first one off the bytes. `None` if it is malformed.
    pub fn read(bytes: &mut &'a [u8]) -> Option<Self> {
        let attempt = bytes.try_get_u128_le().ok()?;
        let position = bytes.try_get_u32_le().ok()?;
        let len = bytes.try_get_u32_le().ok()? as usize;
        Some(Self { attempt, position, replies: bytes.split_off(..len).filter(|_| len <= REPLIES_MAX)? })
    }
}

/// Makes the receipts of a channel at the owner.
#[derive(Debug, Default)]
pub struct Recorder {
    attempt: u128,
    answered: u32,
    /// The position of the last receipt.
    logged: u32,
    /// The replies since then.
    unlogged: Vec<u8>,
    /// How many more bytes may be logged. `None` once a reply is missing.
    budget: Option<usize>,
}

impl Recorder {
    const CAPACITY_KEPT: usize = 1024;

    /// Starts over for a new stamp.
    pub fn begin(&mut self, attempt: u128) {
        self.release();
        let unlogged = std::mem::take(&mut self.unlogged);
        *self = Self { attempt, answered: 0, logged: 0, unlogged, budget: Some(REPLIES_MAX) };
    }

    /// The receipt of the running request, for effects that are logged before it ends.
    pub fn started(&self) -> Receipt<'static> {
        Receipt { attempt: self.attempt, position: self.answered.saturating_add(1), replies: &[] }
    }

    /// Appends the running request's receipt to `out`. `reply` has its pieces, unless it was too large to make.
    pub fn record(&mut self, reply: Option<&[&[u8]]>, out: &mut Vec<u8>) {
        match reply {
            Some(pieces) => pieces.iter().for_each(|piece| self.keep(piece)),
            None => self.release(),
        }
        if !(Receipt { replies: &self.unlogged, ..self.started() }).append_to(out) {
            self.release();
        }
        self.unlogged.clear();
        self.logged = self.started().position;
    }

    /// Ends every request, with or without a receipt.
    pub fn note_reply(&mut self, reply: &[u8]) {
        self.answered = self.started().position;
        if self.logged != self.answered {
            self.keep(reply);
        }
    }

    /// Logs no more replies of this attempt.
    pub fn release(&mut self) {
        self.budget = None;
        self.unlogged.clear();
        self.unlogged.shrink_to(Self::CAPACITY_KEPT);
    }

    /// The bytes that it has allocated.
    pub fn memory(&self) -> usize {
        self.unlogged.capacity()
    }

    fn keep(&mut self, bytes: &[u8]) {
        self.budget = self.budget.and_then(|budget| budget.checked_sub(bytes.len()));
        match self.budget {
            Some(_) => self.unlogged.extend_from_slice(bytes),
            None => self.release(),
        }
    }
}

/// What a log says of an attempt. The default says nothing.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Findings {
    /// So many requests have run.
    ran: u32,
    /// The others have had no effect, and never will.
    is_final: bool,
    /// The replies to the first of them.
    replies: Vec<u8>,
}

impl Findings {
    /// Takes the attempt's receipts in the order of the log. `None` if they exceed the limit.
    pub fn add(&mut self, receipt: Receipt<'_>) -> Option<()> {
        self.ran = self.ran.max(receipt.position);
        (self.replies.len() + receipt.replies.len() <= REPLIES_MAX)
            .then(|| self.replies.extend_from_slice(receipt.replies))
    }

    /// Whether any request of the attempt is in the log.
    pub fn has_receipt(&self) -> bool {
        self.ran > 0
    }

    /// Takes out the replies that follow so many replies and then so many pushes, which the entry node has already.
    pub fn take_replies(&mut self, mut replies: u32, mut pushes: u32) -> Vec<u8> {
        let all = std::mem::take(&mut self.replies);
        let mut rest = &all[..];
        while replies > 0 || (pushes > 0 && rest.starts_with(b">")) {
            let Ok(Some(len)) = Scanner::default().scan(rest) else { return Vec::new() };
            match rest[0] {
                b'>' => pushes -= u32::from(replies == 0),
                _ => replies -= 1,
            }
            rest = &rest[len..];
        }
        rest.to_vec()
    }

    /// Whether to send the request at that position again. One that `was_lost` before may be what crashes the primaries.
    pub fn allows_resend(&self, position: u32, was_lost: bool) -> bool {
        self.is_final && position > self.ran && !was_lost
    }

    /// Its form on a link.
    pub fn encode(&self) -> Vec<u8> {
        [&self.ran.to_le_bytes()[..], &[self.is_final.into()], &self.replies].concat()
    }

    /// `None` if the bytes are malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let ran = bytes.try_get_u32_le().ok()?;
        let is_final = bytes.try_get_u8().ok().filter(|&flag| flag <= 1)? == 1;
        (bytes.len() <= REPLIES_MAX).then(|| Self { ran, is_final, replies: bytes.to_vec() })
    }
}
