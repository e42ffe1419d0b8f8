//! The frames of a standby link, in [`nuthatch_proto::framing`].
//!
//! The standby sends a [`Hello`] and then [`Request`]s. Any node answers with a [`Map`]; a primary goes on with
//! [`Batch`]es. A message's payload is compressed in pieces, one per frame, and the last frame has the message.

use std::collections::BTreeMap;

use nuthatch_proto::framing::Laden;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use prost::bytes::Bytes;

use super::messages::Shard;
pub use super::messages::frame::Body;
pub use super::messages::{Batch, Frame, Hello, Map, Request};
pub(super) use super::messages::{Held, Origin, Reason, Released, Wanted};
use super::position::shard_key;
use super::slots::{group, ungroup};
use crate::replication::position::EPOCHS_MAX;
use crate::topology::{Node, NodeState, Topology};

/// The version of the protocol.
pub const VERSION: u32 = 1;
/// The longest frame.
pub const FRAME_MAX: usize = 1024 * 1024;
/// The most payload in one frame, before compression.
pub const PIECE_MAX: usize = 256 * 1024;
/// How many addresses a cluster remembers of its peer.
pub const SEEDS_MAX: usize = 12;
/// Keeps a request within a frame.
pub(super) const SLOTS_PER_REQUEST: usize = 4096;

impl Request {
    /// Whether it may be queued. A frame full of empty entries decodes to many times its length.
    pub fn is_within_limits(&self) -> bool {
        let lengths = self.wanted.iter().map(|wanted| wanted.slots.lengths.len()).sum::<usize>();
        self.wanted.len() <= SLOTS_PER_REQUEST
            && lengths.max(self.cancelled.lengths.len()) <= SLOT_COUNT.into()
            && self.lineage.epochs.len() <= 2 * EPOCHS_MAX
    }
}

impl Map {
    /// The map of that topology, with plain or TLS ports.
    pub fn new(topology: &Topology, tls: bool) -> Self {
        let address = |node: &Node| {
            (node.state != NodeState::Failed)
                .then(|| format!("{}:{}", node.address.host, node.client_port(tls)))
        };
        let owners = Vec::from_iter(Slot::all().filter_map(|slot| Some((slot, topology.owner(slot)?.id))));
        let mut slots = BTreeMap::from_iter(group(&owners).map(|(slots, shard)| (shard, slots)));
        let shards = topology.shards().iter().map(|shard| Shard {
            key: shard_key(shard.id),
            primary: topology.node(shard.primary.node).filter(|_| !shard.is_offline()).and_then(address),
            slots: slots.remove(&shard.id).unwrap_or_default(),
        });
        let seeds = topology.nodes().filter_map(address).take(SEEDS_MAX).collect();
        Self {
            group: topology.group().0.to_vec(),
            index: topology.applied().0,
            shards: shards.collect(),
            seeds,
        }
    }

    /// The address of a shard's primary, unless it has none that works.
    pub fn primary(&self, shard: u64) -> Option<&str> {
        self.shards.iter().find(|known| known.key == shard)?.primary.as_deref()
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = (Slot, u64)> {
        ungroup(self.shards.iter().map(|shard| (&shard.slots, shard.key)))
    }

    /// A forced recovery starts another group, whose indexes cannot be compared.
    pub(super) fn replaces(&self, known: &Self) -> bool {
        self.group != known.group || self.index > known.index
    }
}

/// A frame's piece of payload is unusable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadPiece {
    /// It exceeds [`PIECE_MAX`], the caller's limit, or the free memory.
    #[error("a standby message is too large")]
    TooLong,
    /// It does not decompress to its stated length.
    #[error("a standby message is damaged")]
    Damaged,
}

impl Laden for Frame {
    fn load(&mut self) -> Option<&mut Bytes> {
        Some(&mut self.piece)
    }
}

impl From<Body> for Frame {
    fn from(body: Body) -> Self {
        Self { body: Some(body), ..Self::default() }
    }
}

impl Frame {
    /// The frames of a message.
    pub fn split(body: Body, payload: &[u8]) -> Vec<Self> {
        let frame = |piece: &[u8]| {
            let mut block = lz4_flex::block::compress(piece);
            block.shrink_to_fit();
            Self { piece: block.into(), piece_len: piece.len() as u32, body: None }
        };
        let mut frames: Vec<_> = payload.chunks(PIECE_MAX).map(frame).collect();
        let last = frames.pop().unwrap_or_default();
        frames.push(Self { body: Some(body), ..last });
        frames
    }

    /// Appends its piece to a payload that may have `limit` bytes.
    pub fn unpack(&self, payload: &mut Vec<u8>, limit: usize) -> Result<(), BadPiece> {
        let (start, len) = (payload.len(), self.piece_len as usize);
        if len > PIECE_MAX || start + len > limit || payload.try_reserve(len).is_err() {
            return Err(BadPiece::TooLong);
        }
        payload.resize(start + len, 0);
        let unpacked = match self.piece.is_empty() {
            true => Some(0),
            false => lz4_flex::block::decompress_into(&self.piece, &mut payload[start..]).ok(),
        };
        if unpacked == Some(len) { Ok(()) } else { Err(BadPiece::Damaged) }
    }
}

impl Batch {
    /// Whether this batch, with the records of the one before it in front of its own, has the effect of both.
    pub fn supersedes(&self, earlier: &Self) -> bool {
        let only_advances = |batch: &Self| {
            batch.reset.iter().chain(batch.leaving.iter()).next().is_none() && batch.released.is_empty()
        };
        only_advances(self)
            && only_advances(earlier)
            && self.request == earlier.request
            && self.current == earlier.current
            && self.wall_offset == earlier.wall_offset
            && (self.time != 0 || earlier.time == 0)
    }
}
