//! The frames of a standby link, in [`nuthatch_proto::framing`].
//!
//! The standby sends a [`Hello`] and then [`Request`]s. Any node answers with a [`Map`]; a primary goes on with
//! [`Batch`]es. A message's payload is compressed in pieces, one per frame, and the last frame has the message.

use std::collections::BTreeMap;

use nuthatch_proto::framing::Laden;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use prost::bytes::Bytes;
use prost::{Enumeration, Message, Oneof};

use super::position::{Lineage, Position, shard_key};
use super::slots::{Slots, group, ungroup};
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

/// Opens a link.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct Hello {
    /// The caller's [`VERSION`].
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// The ID of its pair.
    #[prost(fixed64, tag = "2")]
    pub pair: u64,
    /// Its generation.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// The shard whose primary it expects; `None` if it only wants the map.
    #[prost(fixed64, optional, tag = "4")]
    pub shard: Option<u64>,
    /// It was promoted by force. The map confirms that the peer knows.
    #[prost(bool, tag = "5")]
    pub fences: bool,
}

/// What a standby has of a slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct Held {
    #[prost(message, optional, tag = "1")]
    pub(super) source: Option<Position>,
    /// For a cluster that was active: the offset in its own log since which the slot is unchanged.
    #[prost(uint64, optional, tag = "2")]
    pub(super) unchanged_since: Option<u64>,
    /// It has keys, which a source that has lost the slot must not replace.
    #[prost(bool, tag = "3")]
    pub(super) is_protected: bool,
    #[prost(uint64, tag = "4")]
    pub(super) demotion: u64,
    /// What a replacement must descend from; `None` if an operator has released the copy. Builds without cluster
    /// version 5 neither send nor read it.
    #[prost(message, optional, tag = "5")]
    pub(super) origin: Option<Origin>,
}

/// Where a standby's complete copy came from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct Origin {
    /// Its position in a log of the peer; `None` if it is the standby's own data from before a switchover.
    #[prost(message, optional, tag = "1")]
    pub(super) position: Option<Position>,
    /// In that case, the generation and the demotion in which the standby last took writes.
    #[prost(uint64, tag = "2")]
    pub(super) generation: u64,
    #[prost(uint64, tag = "3")]
    pub(super) demotion: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Wanted {
    #[prost(message, required, tag = "1")]
    pub(super) slots: Slots,
    #[prost(message, required, tag = "2")]
    pub(super) held: Held,
}

/// Changes the slots of a link.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(message, required, tag = "2")]
    pub(super) cancelled: Slots,
    #[prost(message, repeated, tag = "3")]
    pub(super) wanted: Vec<Wanted>,
    /// The standby's own log, and its end.
    #[prost(message, required, tag = "4")]
    pub(super) lineage: Lineage,
    #[prost(uint64, tag = "5")]
    pub(super) end: u64,
}

impl Request {
    /// Whether it may be queued. A frame full of empty entries decodes to many times its length.
    pub fn is_within_limits(&self) -> bool {
        let lengths = self.wanted.iter().map(|wanted| wanted.slots.lengths.len()).sum::<usize>();
        self.wanted.len() <= SLOTS_PER_REQUEST
            && lengths.max(self.cancelled.lengths.len()) <= SLOT_COUNT.into()
            && self.lineage.epochs.len() <= 2 * EPOCHS_MAX
    }
}

/// Why a slot leaves a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub(super) enum Reason {
    /// Ask again from the checkpoint.
    Retry = 0,
    /// This log has no more of it: ask the owner.
    Moved = 1,
    /// The records behind the checkpoint are gone: ask for a copy.
    Stale = 2,
    /// The owner may lack writes that the standby has.
    Lost = 3,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Released {
    #[prost(message, required, tag = "1")]
    pub(super) slots: Slots,
    #[prost(enumeration = "Reason", tag = "2")]
    pub(super) reason: i32,
}

/// Describes a payload of records.
#[derive(Clone, PartialEq, Message)]
pub struct Batch {
    /// The last request that it follows.
    #[prost(uint64, tag = "1")]
    pub(super) request: u64,
    /// Slots to empty first, because their copy begins.
    #[prost(message, required, tag = "2")]
    pub(super) reset: Slots,
    /// Slots that are at `position` afterwards.
    #[prost(message, required, tag = "3")]
    pub(super) current: Slots,
    /// The same, but `time` and `demotion` do not apply: another shard may have later writes.
    #[prost(message, required, tag = "4")]
    pub(super) leaving: Slots,
    #[prost(message, repeated, tag = "5")]
    pub(super) released: Vec<Released>,
    /// Where the committed log has been sent up to.
    #[prost(message, required, tag = "6")]
    pub position: Position,
    /// For the checkpoints; 0 if it has not advanced.
    #[prost(uint64, tag = "7")]
    pub time: u64,
    #[prost(uint64, tag = "8")]
    pub(super) demotion: u64,
    /// Milliseconds from the times in the records to the wall clock.
    #[prost(sint64, tag = "9")]
    pub wall_offset: i64,
    /// How many bytes of the log are behind `position`.
    #[prost(uint64, tag = "10")]
    pub behind: u64,
    /// The data clock of the source when it made the batch.
    #[prost(uint64, tag = "11")]
    pub clock: u64,
    /// A time of the standby that is no later than that.
    #[prost(uint64, tag = "12")]
    pub echo: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Shard {
    #[prost(fixed64, tag = "1")]
    key: u64,
    #[prost(string, optional, tag = "2")]
    primary: Option<String>,
    #[prost(message, required, tag = "3")]
    slots: Slots,
}

/// The active cluster's shards. Addresses are `host:port`.
#[derive(Clone, PartialEq, Message)]
pub struct Map {
    #[prost(bytes = "vec", tag = "1")]
    group: Vec<u8>,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(message, repeated, tag = "3")]
    shards: Vec<Shard>,
    /// Some of its nodes.
    #[prost(string, repeated, tag = "4")]
    pub seeds: Vec<String>,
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

/// What a frame says.
#[derive(Clone, PartialEq, Oneof)]
#[non_exhaustive]
pub enum Body {
    /// From the standby, first.
    #[prost(message, tag = "3")]
    Hello(Hello),
    /// From the standby.
    #[prost(message, tag = "4")]
    Request(Request),
    /// The standby's time, every second. Batches echo it, so no clocks are compared.
    #[prost(uint64, tag = "5")]
    Clock(u64),
    /// From the source, first and after each change.
    #[prost(message, tag = "6")]
    Map(Map),
    /// From the source.
    #[prost(message, boxed, tag = "7")]
    Batch(Box<Batch>),
    /// From the source of slot 0. The payload is a `FUNCTION DUMP` of this revision.
    #[prost(uint64, tag = "8")]
    Libraries(u64),
    /// Why the source ends the link.
    #[prost(string, tag = "9")]
    Error(String),
}

/// One frame.
#[derive(Clone, PartialEq, Message)]
pub struct Frame {
    /// An LZ4 block.
    #[prost(bytes = "bytes", tag = "1")]
    piece: Bytes,
    #[prost(uint32, tag = "2")]
    piece_len: u32,
    /// `None` if more of the payload follows.
    #[prost(oneof = "Body", tags = "3, 4, 5, 6, 7, 8, 9")]
    pub body: Option<Body>,
}

/// A frame's piece of payload is unusable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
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
