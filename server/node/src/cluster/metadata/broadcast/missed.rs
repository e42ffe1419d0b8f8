//! The channels of the messages that may not have reached a member. The next call reports them, before any later message.

use std::collections::BTreeSet;

use bytes::Bytes;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::rpc::{MissedMessages, PublishedMessage};

use crate::sys::clock;

/// With more channels, or a longer name, all of the member's subscribers count as affected.
const CHANNELS_MAX: usize = 256;
const NAME_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Missed {
    /// With whether it is a shard channel.
    channels: BTreeSet<(bool, Bytes)>,
    is_any: bool,
    /// The epoch that all missed PUBLISH messages have, or 0 if they differ.
    epoch: Option<u64>,
    /// When the last message was dropped.
    last: Option<Timestamp>,
}

impl Missed {
    pub(super) fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    pub(super) fn add(&mut self, messages: &[PublishedMessage]) {
        for (position, message) in messages.iter().enumerate() {
            self.last = Some(clock::now());
            if !message.in_shard {
                self.note_epoch(message.epoch);
            }
            // Only the first part of a message names its channel.
            if message.part.is_some_and(|part| part.index > 0) {
                self.is_any |= position == 0;
                continue;
            }
            self.is_any |= message.channel.len() > NAME_MAX;
            if !self.is_any {
                // A copy, because the name shares its memory with the message.
                self.insert(message.in_shard, Bytes::copy_from_slice(&message.channel));
            }
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.last = self.last.max(other.last);
        self.is_any |= other.is_any;
        if let Some(epoch) = other.epoch {
            self.note_epoch(epoch);
        }
        for (in_shard, channel) in other.channels {
            self.insert(in_shard, channel);
        }
    }

    fn note_epoch(&mut self, epoch: u64) {
        self.epoch = Some(if self.epoch.is_none_or(|known| known == epoch) { epoch } else { 0 });
    }

    fn insert(&mut self, in_shard: bool, channel: Bytes) {
        self.channels.insert((in_shard, channel));
        if self.channels.len() > CHANNELS_MAX {
            self.is_any = true;
            self.channels.clear();
        }
    }

    pub(super) fn report(&self) -> Option<MissedMessages> {
        let age_ms = clock::now().0.saturating_sub(self.last?.0);
        let names = |wanted| {
            let listed = self.channels.iter().filter(move |(in_shard, _)| *in_shard == wanted);
            listed.map(|(_, channel)| channel.clone()).collect()
        };
        Some(MissedMessages {
            channels: names(false),
            shard_channels: names(true),
            is_any: self.is_any,
            age_ms,
            copies_epoch: self.epoch.unwrap_or(0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_channels_is_bounded() {
        let message =
            |number: usize| PublishedMessage { channel: number.to_string().into(), ..Default::default() };
        let mut missed = Missed::default();
        assert_eq!(missed.report(), None);
        missed.add(&Vec::from_iter((0..2 * CHANNELS_MAX).map(|number| message(number / 2))));
        let report = missed.report().unwrap();
        assert_eq!((report.channels.len(), report.is_any), (CHANNELS_MAX, false));
        missed.add(&[message(CHANNELS_MAX)]);
        let report = missed.report().unwrap();
        assert_eq!((report.channels.len(), report.is_any), (0, true));
    }
}
