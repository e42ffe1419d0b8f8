//! Gives a subscriber of a proxy port each message once, also when the primary of the single layout fails.
//!
//! The primary sends all messages through the subscriber's channel, which puts them in one order. But it can fail after it has
//! acknowledged a `PUBLISH` and before it has sent the message, or the other way round, and then the command is sent again.
//! So the publisher's entry node numbers its messages, and broadcasts a copy of each after the reply. A copy that overtakes its
//! original is kept, and delivered if the channel ends first.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::RangeInclusive;

use bytes::Bytes;
use foldhash::quality::FixedState;
use nuthatch_proto::ids::Timestamp;
use parking_lot::MutexGuard;

use super::{Kind, Stamp};
use crate::clients::Client;
use crate::sys::memory::Exempt;

/// The most publishers with a message in transit, counted once for each subscription.
const SOURCES_MAX: usize = 4096;

/// No copy is kept behind so many bytes of them. Subscribers share the text of a message, but not its overhead.
const COPIED_BYTES_MAX: usize = 32 * 1024 * 1024;
const COPY_OVERHEAD: usize = 160;

/// A copy without an original for so long was published before the client subscribed.
const COPY_AGE_MAX_MS: u64 = 10_000;

/// Stands for one of a client's subscriptions, each of which gets the message.
pub(crate) fn subscription(kind: Kind, name: &[u8]) -> u64 {
    FixedState::default().hash_one((kind as u8, name))
}

/// A subscription and a publisher.
type Source = (u64, u64);

#[derive(Debug)]
struct Kept {
    /// Ascends in order of arrival.
    sequence: u64,
    arrived: Timestamp,
    epoch: u64,
    message: Bytes,
    _overhead: Exempt,
}

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// The last number that was delivered, while that message may arrive again, and the epoch of its latest original.
    delivered: BTreeMap<Source, (u64, u64)>,
    /// By source and number.
    copies: BTreeMap<(Source, u64), Kept>,
    copied_bytes: usize,
    last_sequence: u64,
    next_expiry: Timestamp,
    /// The last copy that did not fit, until its original arrives.
    dropped: Option<(Source, Stamp)>,
    /// The epoch of the last copies that never arrived, and when that was reported.
    missed: Option<(u64, Timestamp)>,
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
        let source = (subscription, stamp.publisher);
        self.dropped.take_if(|dropped| dropped.0 == source && dropped.1.number <= stamp.number);
        // Earlier copies can no longer be delivered in order.
        self.remove_copies((source, 0)..=(source, stamp.number)) == Some(stamp.number)
            || self.advance(source, stamp.number, stamp.epoch)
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
        if now >= self.next_expiry {
            self.expire(now);
        }
        match self.delivered.get(&source) {
            // The publisher has its reply from that primary, so it does not send the message again.
            Some(&last) if last == (stamp.number, stamp.epoch) => _ = self.delivered.remove(&source),
            Some(&(last, _)) if last >= stamp.number => {}
            _ if stamp.epoch <= self.complete_epoch => {}
            _ if stamp.epoch < self.open_epoch => return self.advance(source, stamp.number, 0),
            _ if self.copied_bytes >= COPIED_BYTES_MAX => self.dropped = Some((source, stamp)),
            _ => {
                self.copied_bytes += COPY_OVERHEAD + message.len();
                self.last_sequence += 1;
                let kept = Kept {
                    sequence: self.last_sequence,
                    arrived: now,
                    epoch: stamp.epoch,
                    message: message.clone(),
                    _overhead: Exempt::new(COPY_OVERHEAD),
                };
                self.copies.insert((source, stamp.number), kept);
            }
        }
        false
    }

    /// Notes that copies of this epoch will not arrive. Returns `false` if their originals may be lost already.
    pub(super) fn note_missed_copies(&mut self, epoch: u64, now: Timestamp) -> bool {
        self.missed = self.missed.max(Some((epoch, now)));
        epoch <= self.complete_epoch || epoch >= self.open_epoch
    }

    /// The channel has ended, so copies take the place of originals. Returns `false` if one that may be needed is missing.
    pub(crate) fn detach(&mut self, now: Timestamp, mut deliver: impl FnMut(&[u8])) -> bool {
        self.expire(now);
        self.open_epoch = u64::MAX;
        self.copied_bytes = 0;
        let mut copies = Vec::from_iter(std::mem::take(&mut self.copies));
        copies.sort_unstable_by_key(|(_, copy)| copy.sequence);
        for ((source, number), copy) in copies {
            if copy.epoch > self.complete_epoch && self.advance(source, number, 0) {
                deliver(&copy.message);
            }
        }
        let dropped = self.dropped.take().map(|(_, stamp)| stamp.epoch);
        let missed = self.missed.take().filter(|(_, at)| now.0.saturating_sub(at.0) < COPY_AGE_MAX_MS);
        dropped.max(missed.map(|(epoch, _)| epoch)).is_none_or(|epoch| epoch <= self.complete_epoch)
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
        self.remove_copies(((subscription, 0), 0)..=((subscription, u64::MAX), u64::MAX));
        self.dropped.take_if(|(source, _)| source.0 == subscription);
    }

    /// Records a delivery, unless this message or a later one of its source was delivered. The epoch of a copy counts as 0.
    fn advance(&mut self, source: Source, number: u64, epoch: u64) -> bool {
        if self.delivered.len() >= SOURCES_MAX {
            self.delivered.pop_first();
        }
        let last = self.delivered.entry(source).or_default();
        let is_new = last.0 < number;
        *last = (number, epoch).max(*last);
        is_new
    }

    /// Returns the number of the last one.
    fn remove_copies(&mut self, range: RangeInclusive<(Source, u64)>) -> Option<u64> {
        let mut last = None;
        while let Some((&key, copy)) = self.copies.range(range.clone()).next() {
            self.copied_bytes -= COPY_OVERHEAD + copy.message.len();
            self.copies.remove(&key);
            last = Some(key.1);
        }
        last
    }

    fn expire(&mut self, now: Timestamp) {
        self.next_expiry = Timestamp(now.0 + COPY_AGE_MAX_MS);
        self.copies.retain(|_, copy| now.0.saturating_sub(copy.arrived.0) < COPY_AGE_MAX_MS);
        self.copied_bytes = self.copies.values().map(|copy| COPY_OVERHEAD + copy.message.len()).sum();
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const NOW: Timestamp = Timestamp(1);

    fn stamp(epoch: u64, number: u8) -> Stamp {
        Stamp { epoch, publisher: 7, number: u64::from(number) + 1 }
    }

    #[test]
    fn missed_copies_matter_only_if_their_channel_ends_incomplete() {
        for (is_complete, now, is_whole) in
            [(true, NOW, true), (false, NOW, false), (false, Timestamp(20_000), true)]
        {
            let mut inbox = Inbox::default();
            inbox.attach(1);
            assert!(inbox.note_missed_copies(1, NOW));
            if is_complete {
                inbox.complete(1);
            }
            assert_eq!(inbox.detach(now, |_| {}), is_whole);
            inbox.attach(2);
            assert_eq!(inbox.note_missed_copies(1, now), is_complete);
        }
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
    fn a_failure_replays_no_overtaken_copy_and_reports_a_dropped_one() {
        let mut inbox = Inbox::default();
        let large = Bytes::from(vec![0; COPIED_BYTES_MAX]);
        inbox.accept_copy(0, stamp(1, 0), &"early".into(), NOW);
        assert!(inbox.accept(0, stamp(1, 1)));
        assert!((1..4).all(|number| !inbox.accept_copy(0, stamp(1, number), &large, NOW)));
        let mut lengths = Vec::new();
        assert!(!inbox.detach(NOW, |message| lengths.push(message.len())));
        assert_eq!(lengths, [large.len()]);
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
