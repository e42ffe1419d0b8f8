//! Disconnects the subscribers of messages that another node could not deliver. Pub/sub has no other way to report a gap.

use std::collections::BTreeMap;

use nuthatch_proto::glob::{Case, matches};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::rpc::MissedMessages;

use super::{Kind, Pubsub};

impl Pubsub {
    pub(crate) fn disconnect_affected(&self, missed: &MissedMessages, now: Timestamp) {
        let connected_by = Timestamp(now.0.saturating_sub(missed.age_ms));
        let mut affected = BTreeMap::new();
        for kind in Kind::ALL {
            for entry in self.table(kind) {
                let name = &entry.key()[..];
                let has_missed = missed.is_any
                    || match kind {
                        Kind::Channel => missed.channels.iter().any(|channel| channel == name),
                        Kind::Pattern => {
                            missed.channels.iter().any(|channel| matches(name, channel, Case::Sensitive))
                        }
                        Kind::ShardChannel => missed.shard_channels.iter().any(|channel| channel == name),
                    };
                for client in entry.values().filter(|client| has_missed && client.created <= connected_by) {
                    // A client of a proxy port gets broadcasts at its entry node, and shard messages through its channels.
                    let is_affected = if kind == Kind::ShardChannel {
                        !client.is_proxied()
                    } else if client.is_proxied() && missed.copies_epoch != 0 {
                        !client.inbox().note_missed_copies(missed.copies_epoch, now)
                    } else {
                        client.forwarded.is_none()
                    };
                    if is_affected && !client.is_killed() {
                        affected.insert(client.id, client.clone());
                    }
                }
            }
        }
        if !affected.is_empty() {
            tracing::warn!(
                clients = affected.len(),
                "Disconnecting subscribers that have missed messages of another node"
            );
        }
        for client in affected.values() {
            client.kill();
        }
    }
}
