//! Splits a message that is too long for one call, and joins it again.

use nuthatch_proto::rpc::{MessagePart, PublishedMessage};

use crate::clients::pushes::BYTES_MAX;
use crate::sys::headroom;
use crate::transport::pipe::Buffer;

/// Parts with at most `size` bytes of the channel's name, and as many of the message.
pub(super) fn split(mut whole: PublishedMessage, id: u64, size: usize) -> Vec<PublishedMessage> {
    let count = whole.channel.len().max(whole.message.len()).div_ceil(size) as u32;
    let part = |index| PublishedMessage {
        channel: whole.channel.split_to(size.min(whole.channel.len())),
        message: whole.message.split_to(size.min(whole.message.len())),
        part: Some(MessagePart { id, index, count }),
        ..whole
    };
    (0..count).map(part).collect()
}

/// The parts that one member has sent so far.
#[derive(Debug, Default)]
pub(super) struct Joiner {
    expected: Option<MessagePart>,
    channel: Buffer,
    message: Buffer,
}

impl Joiner {
    /// Passes the channel and the message to `deliver` if they are complete now. One that has lost a part is dropped.
    /// Returns `false` if one is dropped for lack of memory, of which its sender knows nothing.
    pub(super) fn add(&mut self, next: &PublishedMessage, deliver: impl FnOnce(&[u8], &[u8])) -> bool {
        if self.expected != next.part {
            *self = Self::default();
        }
        let Some(part) = next.part else {
            deliver(&next.channel, &next.message);
            return true;
        };
        let size = self.channel.len() + self.message.len();
        let _reserved = headroom::scope();
        let fits = (size as u64) < BYTES_MAX && headroom::reserve(3 * size, headroom::SHORT_WAIT).is_ok();
        if (part.index == 0 || self.expected.is_some()) && fits {
            self.channel.extend(&next.channel);
            self.message.extend(&next.message);
            if part.index + 1 < part.count {
                self.expected = Some(MessagePart { index: part.index + 1, ..part });
                return true;
            }
            deliver(&self.channel, &self.message);
        }
        *self = Self::default();
        fits
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn exactly_the_messages_that_lose_no_part_arrive(all in vec(("[a-z]{0,9}", "[a-z]{1,9}", 0..6_u32), 1..6)) {
            let mut joiner = Joiner::default();
            for (id, (channel, message, lost)) in (0..).zip(all) {
                let whole = PublishedMessage { channel: channel.into(), message: message.into(), ..Default::default() };
                let parts = split(whole.clone(), id, 3);
                let mut heard = Vec::new();
                for part in parts.iter().filter(|one| one.part.is_some_and(|part| part.index != lost)) {
                    joiner.add(part, |channel, message| heard.push((channel.to_vec(), message.to_vec())));
                }
                let expected = (lost as usize >= parts.len()).then(|| (whole.channel.to_vec(), whole.message.to_vec()));
                prop_assert_eq!(heard, Vec::from_iter(expected));
            }
        }
    }
}
