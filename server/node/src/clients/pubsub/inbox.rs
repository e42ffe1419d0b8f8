//! Gives a subscriber of a proxy port each message once, also when the primary of the single layout fails.
//!
//! The primary sends all messages through the subscriber's channel, which puts them in one order. But it can fail after it has
//! acknowledged a `PUBLISH` and before it has sent the message, or the other way round, and then the command is sent again.
//! So the publisher's entry node numbers its messages, and broadcasts a copy of each after the reply. A copy that overtakes its
//! original is kept, and delivered if the channel ends first.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use nuthatch_proto::ids::Timestamp;
use parking_lot::MutexGuard;

use super::Kind;
use crate::clients::Client;

/// The most publishers with a message in transit, counted once for each subscription.
const SOURCES_MAX: usize = 4096;

/// Limits of the kept copies. One without an original for so long was published before the client subscribed.
const COPIES_MAX: usize = 1024;
const COPIED_BYTES_MAX: usize = 1024 * 1024;
const COPY_AGE_MAX_MS: u64 = 10_000;

/// Identifies a message of a proxy port's client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// Unless 0, the primary of this epoch sends the message through the subscribers' channels.
    pub(crate) epoch: u64,
    /// Random, one for each connection. 0 for a message of a transaction or script, which is never sent again.
    pub(crate) publisher: u64,
    pub(crate) number: u64,
}

/// Stands for one of a client's subscriptions, each of which gets the message.
pub(crate) fn subscription(kind: Kind, name: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((kind as u8, name))
}

#[derive(Debug)]
struct Copy {
    subscription: u64,
    stamp: Stamp,
    arrived: Timestamp,
    message: Bytes,
}

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// By subscription and publisher, the last number that was delivered, while that message may arrive again.
    delivered: BTreeMap<(u64, u64), u64>,
    copies: VecDeque<Copy>,
    copied_bytes: usize,
    /// The last epoch whose primary has confirmed that it has sent everything.
    complete_epoch: u64,
    /// No original of an earlier epoch will arrive.
    open_epoch: u64,
}

impl Client {
    pub(crate) fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.get_or_init(Box::default).lock()
    }
}

impl Inbox {
    /// Whether to deliver a message from the channel.
    pub(crate) fn accept(&mut self, subscription: u64, stamp: Stamp) -> bool {
        let is_its = |copy: &Copy| {
            (copy.subscription, copy.stamp.publisher, copy.stamp.number)
                == (subscription, stamp.publisher, stamp.number)
        };
        match self.copies.iter().position(is_its) {
            Some(index) => self.remove_copy(index).is_some(),
            None => self.advance(subscription, stamp),
        }
    }

    /// Whether to deliver a broadcast copy now.
    pub(super) fn accept_copy(
        &mut self,
        subscription: u64,
        stamp: Stamp,
        message: &Bytes,
        now: Timestamp,
    ) -> bool {
        let source = (subscription, stamp.publisher);
        match self.delivered.get(&source) {
            // The publisher has its reply, so it does not send the message again.
            Some(&last) if last == stamp.number => _ = self.delivered.remove(&source),
            Some(&last) if last > stamp.number => {}
            _ if stamp.epoch <= self.complete_epoch => {}
            _ if stamp.epoch < self.open_epoch => return self.advance(subscription, stamp),
            _ => {
                self.copied_bytes += message.len();
                self.copies.push_back(Copy { subscription, stamp, arrived: now, message: message.clone() });
                while self.copies.len() > COPIES_MAX || self.copied_bytes > COPIED_BYTES_MAX {
                    self.remove_copy(0);
                }
            }
        }
        false
    }

    /// The channel has ended, so copies take the place of originals.
    pub(crate) fn detach(&mut self, now: Timestamp, mut deliver: impl FnMut(&[u8])) {
        self.open_epoch = u64::MAX;
        while let Some(copy) = self.remove_copy(0) {
            let is_missing = copy.stamp.epoch > self.complete_epoch
                && now.0.saturating_sub(copy.arrived.0) < COPY_AGE_MAX_MS;
            if is_missing && self.advance(copy.subscription, copy.stamp) {
                deliver(&copy.message);
            }
        }
    }

    /// The client has subscribed at the primary of this epoch.
    pub(crate) fn attach(&mut self, epoch: u64) {
        self.open_epoch = epoch;
    }

    /// Every original of this epoch has arrived.
    pub(crate) fn complete(&mut self, epoch: u64) {
        self.complete_epoch = epoch;
    }

    pub(super) fn unsubscribe(&mut self, subscription: u64) {
        while let Some((&source, _)) =
            self.delivered.range((subscription, 0)..=(subscription, u64::MAX)).next()
        {
            self.delivered.remove(&source);
        }
        self.copies.retain(|copy| copy.subscription != subscription);
        self.copied_bytes = self.copies.iter().map(|copy| copy.message.len()).sum();
    }

    /// Records a delivery, unless this message or a later one of its publisher was delivered.
    fn advance(&mut self, subscription: u64, stamp: Stamp) -> bool {
        let source = (subscription, stamp.publisher);
        if self.delivered.get(&source).is_some_and(|&last| last >= stamp.number) {
            return false;
        }
        if self.delivered.len() >= SOURCES_MAX {
            self.delivered.pop_first();
        }
        self.delivered.insert(source, stamp.number);
        true
    }

    fn remove_copy(&mut self, index: usize) -> Option<Copy> {
        self.copies.remove(index).inspect(|copy| self.copied_bytes -= copy.message.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const NOW: Timestamp = Timestamp(1);

    fn stamp(epoch: u64, number: u8) -> Stamp {
        Stamp { epoch, publisher: 7, number: number.into() }
    }

    /// Interleaves the originals and the copies of one epoch.
    fn arrive(
        inbox: &mut Inbox,
        epoch: u64,
        mut paths: [std::ops::Range<u8>; 2],
        order: &[bool],
        heard: &mut Vec<u8>,
    ) {
        for &is_copy in order.iter().chain(&[false, true].repeat(16)) {
            heard.extend(paths[usize::from(is_copy)].next().filter(|&number| match is_copy {
                true => inbox.accept_copy(0, stamp(epoch, number), &vec![number].into(), NOW),
                false => inbox.accept(0, stamp(epoch, number)),
            }));
        }
    }

    proptest! {
        #[test]
        fn a_failing_primary_neither_loses_nor_repeats_a_message(
            sent in 0..12_u8,
            acknowledged in 0..12_u8,
            late in 0..4_u8,
            order in vec(any::<bool>(), 48),
        ) {
            let mut inbox = Inbox::default();
            let mut heard = Vec::new();
            let copied = acknowledged.saturating_sub(late);
            arrive(&mut inbox, 1, [0..sent, 0..copied], &order[..24], &mut heard);
            inbox.detach(NOW, |message| heard.extend(message));
            inbox.attach(2);
            arrive(&mut inbox, 1, [0..0, copied..acknowledged], &[], &mut heard);
            arrive(&mut inbox, 2, [acknowledged..16, acknowledged..16], &order[24..], &mut heard);
            prop_assert_eq!(heard, Vec::from_iter(0..16));
            prop_assert_eq!(inbox.copied_bytes, 0);
        }
    }

    #[test]
    fn a_planned_failover_delivers_no_message_from_before_the_subscription() {
        let mut inbox = Inbox::default();
        assert!(!inbox.accept_copy(0, stamp(1, 1), &"early".into(), NOW));
        inbox.complete(1);
        inbox.detach(NOW, |_| panic!("the primary has sent everything"));
        assert!(!inbox.accept_copy(0, stamp(1, 2), &"early".into(), NOW));
    }
}
