//! What only the primaries know of a proxy port's client: whether it is blocked, and what it watches.
//!
//! Between nodes, each such channel is a big-endian record: the client's ID (8 bytes), flags (4) and its watched keys (4).

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use nuthatch_engine::TouchFlag;

use super::Clients;

const BLOCKED: u128 = 1 << 32;
const HAS_TIMEOUT: u128 = 1 << 33;
const TOUCHED: u128 = 1 << 34;

/// Of all channels of one client.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ChannelState {
    pub(crate) is_blocked: bool,
    pub(crate) has_timeout: bool,
    pub(crate) watched: u32,
    /// A watched key has changed.
    pub(crate) is_touched: bool,
}

/// The records of this node's channels.
pub(crate) fn encode(clients: &Clients) -> Vec<u8> {
    let mut records = Vec::new();
    for channel in clients.channels(|_| true) {
        let transaction = channel.transaction();
        let flags = [
            (BLOCKED, channel.is_blocked() || channel.is_paused()),
            (HAS_TIMEOUT, channel.is_blocked() && channel.has_timeout.load(Ordering::Relaxed)),
            (TOUCHED, transaction.touched.as_ref().is_some_and(TouchFlag::is_touched)),
        ];
        let flags: u128 = flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).sum();
        let state = flags | u128::from(u32::try_from(transaction.watched).unwrap_or(u32::MAX));
        if state != 0 {
            records.extend(((u128::from(channel.public_id()) << 64) | state).to_be_bytes());
        }
    }
    records
}

/// The states by client ID, from the records of any number of nodes.
pub(crate) fn decode(records: &[u8]) -> HashMap<u64, ChannelState> {
    let mut states = HashMap::<_, ChannelState>::new();
    for record in records.as_chunks().0.iter().copied().map(u128::from_be_bytes) {
        let state = states.entry((record >> 64) as u64).or_default();
        state.is_blocked |= record & BLOCKED != 0;
        state.has_timeout |= record & HAS_TIMEOUT != 0;
        state.is_touched |= record & TOUCHED != 0;
        state.watched = state.watched.max(record as u32);
    }
    states
}
