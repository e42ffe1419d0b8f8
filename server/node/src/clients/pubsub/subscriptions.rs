//! What one client is subscribed to, and the words its kinds of subscription have.
//!
//! Kept with what others see of the client, not in its session: a slot that leaves the node takes subscriptions away
//! without asking the client's task. Confirmations count channels and patterns together and channels of shards apart.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

pub(crate) use nuthatch_cluster::forwarding::control::SubscriptionKind as Kind;
use nuthatch_proto::resp::ReplyWriter;

use crate::clients::registration_cost;

/// The first words of what a subscriber is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Words {
    pub(crate) subscribed: &'static str,
    pub(crate) unsubscribed: &'static str,
    pub(crate) message: &'static str,
}

/// The words of this kind.
pub(crate) fn words(kind: Kind) -> Words {
    let words = |subscribed, unsubscribed, message| Words { subscribed, unsubscribed, message };
    match kind {
        Kind::Channel => words("subscribe", "unsubscribe", "message"),
        Kind::Pattern => words("psubscribe", "punsubscribe", "pmessage"),
        Kind::ShardChannel => words("ssubscribe", "sunsubscribe", "smessage"),
    }
}

/// One client's subscriptions, by kind.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    names: [BTreeSet<Arc<[u8]>>; 3],
    /// The length of all names of each kind.
    bytes: [usize; 3],
}

impl Subscriptions {
    /// Whether there is none at all.
    pub(crate) fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    /// The memory that they take.
    pub(crate) fn cost(&self) -> usize {
        registration_cost(self.lens().iter().sum(), self.bytes.iter().sum())
    }

    /// How many of each kind there are.
    pub(crate) fn lens(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeSet::len)
    }

    /// What a confirmation says of the kind: how many subscriptions there are that are counted together.
    pub(crate) fn counted(&self, kind: Kind) -> usize {
        let [channels, patterns, shard_channels] = self.lens();
        match kind {
            Kind::Channel | Kind::Pattern => channels + patterns,
            Kind::ShardChannel => shard_channels,
        }
    }

    pub(crate) fn contains(&self, kind: Kind, name: &[u8]) -> bool {
        self.names[kind as usize].contains(name)
    }

    pub(super) fn insert(&mut self, kind: Kind, name: Arc<[u8]>) {
        let len = name.len();
        if self.names[kind as usize].insert(name) {
            self.bytes[kind as usize] += len;
        }
    }

    pub(super) fn remove(&mut self, kind: Kind, name: &[u8]) -> bool {
        let removed = self.names[kind as usize].remove(name);
        if removed {
            self.bytes[kind as usize] -= name.len();
        }
        removed
    }

    pub(super) fn take(&mut self, kind: Kind) -> BTreeSet<Arc<[u8]>> {
        self.bytes[kind as usize] = 0;
        mem::take(&mut self.names[kind as usize])
    }

    /// The names of one kind, in their order.
    pub(crate) fn names(&self, kind: Kind) -> Vec<Arc<[u8]>> {
        self.names[kind as usize].iter().cloned().collect()
    }
}

/// Writes what a subscriber is told of a change of its subscriptions.
pub(crate) fn confirm(writer: &mut ReplyWriter<'_>, word: &str, name: Option<&[u8]>, count: usize) {
    writer.push(3);
    writer.bulk(word.as_bytes());
    writer.bulk_or_null(name);
    writer.count(count);
}
