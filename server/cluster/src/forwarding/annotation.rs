//! What an owner tells the entry node among a client's replies.
//!
//! An annotation is a RESP3 push whose first word is `PROXY`, which no command can produce. It precedes the reply or message that it
//! describes, and the entry node removes it. Numbers are eight bytes, big-endian.

use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::control::{NAME, number};
use super::receipts::Floor;
use super::replies::{elements, string};

/// The start of [`Annotation::Message`]. A subscriber gets one per message, so it is recognised without scanning.
const MESSAGE_START: &[u8] = b">3\r\n$5\r\nPROXY\r\n$5\r\nstamp\r\n$24\r\n";
pub(super) const MESSAGE_LEN: usize = MESSAGE_START.len() + 24 + 2;

/// Identifies a message of a proxy port's client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageId {
    /// Unless 0, the primary of this epoch sends the message through the subscribers' channels.
    pub epoch: u64,
    /// Random, one for each connection or stamped attempt. 0 for a transaction or script that is never sent again.
    pub publisher: u64,
    /// From 1.
    pub number: u64,
}

impl MessageId {
    pub(super) fn encode(self) -> [[u8; 8]; 3] {
        [self.epoch, self.publisher, self.number].map(u64::to_be_bytes)
    }

    pub(super) fn decode([epoch, publisher, count]: [&[u8]; 3]) -> Option<Self> {
        Some(Self { epoch: number(epoch)?, publisher: number(publisher)?, number: number(count)? })
    }
}

/// What a blocked command needs to resume at another owner.
#[derive(Debug, Clone)]
pub struct Waiter {
    /// Its position among the waiters for its keys.
    pub rank: u64,
    /// They replace the last arguments of an XREAD.
    pub stream_ids: OwnedArgs,
}

#[derive(Debug, Clone)]
pub enum Annotation<'a> {
    /// The reply is the command's own result, although it reads like a refusal.
    Result,
    /// A transaction or script has published this message, and the entry node is to broadcast it.
    Published { id: MessageId, channel: &'a [u8], message: &'a [u8] },
    /// The ID of the message that follows.
    Message(MessageId),
    /// The command was blocked. If it is refused now, it resumes elsewhere.
    Suspended(Waiter),
    /// The resumed command is blocked again.
    Resumed,
    /// The stamped command was still blocked after the log had reached this floor.
    Floor(Floor),
}

/// Whether a complete value is an annotation.
#[inline]
pub(crate) fn is_annotation(value: &[u8]) -> bool {
    let [b'>', rest @ ..] = value else { return false };
    rest.splitn(2, |&byte| byte == b'\n').nth(1).is_some_and(|words| words.starts_with(b"$5\r\nPROXY\r\n"))
}

/// The ID in the [`Annotation::Message`] that the bytes start with, if all of that has arrived.
#[inline]
pub(super) fn message_id(bytes: &[u8]) -> Option<MessageId> {
    let numbers = bytes.get(..MESSAGE_LEN)?.strip_prefix(MESSAGE_START)?;
    MessageId::decode([&numbers[..8], &numbers[8..16], &numbers[16..24]])
}

impl<'a> Annotation<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut write = |words: &[&[u8]]| {
            let mut writer = ReplyWriter::new(out, Protocol::Resp3);
            writer.push(1 + words.len());
            writer.bulk(NAME);
            for word in words {
                writer.bulk(word);
            }
        };
        match self {
            Self::Result => write(&[b"result"]),
            Self::Published { id, channel, message } => {
                let [epoch, publisher, number] = id.encode();
                write(&[b"published", &epoch, &publisher, &number, channel, message]);
            }
            Self::Message(id) => write(&[b"stamp", id.encode().as_flattened()]),
            Self::Suspended(Waiter { rank, stream_ids }) => {
                let rank = rank.to_be_bytes();
                let mut words: Vec<&[u8]> = vec![b"suspended", &rank];
                words.extend(stream_ids.as_args().iter());
                write(&words);
            }
            Self::Resumed => write(&[b"resumed"]),
            Self::Floor(floor) => write(&[b"floor", &floor.encode()]),
        }
    }

    /// Reads a value for which [`is_annotation`] holds. `None` if it is malformed or unknown.
    pub fn decode(value: &'a [u8]) -> Option<Self> {
        let mut words = elements(value).skip(1).map(string);
        Some(match words.next()? {
            b"result" => Self::Result,
            b"published" => Self::Published {
                id: MessageId::decode([words.next()?, words.next()?, words.next()?])?,
                channel: words.next()?,
                message: words.next()?,
            },
            b"stamp" => Self::Message(message_id(value)?),
            b"suspended" => {
                Self::Suspended(Waiter { rank: number(words.next()?)?, stream_ids: words.collect() })
            }
            b"resumed" => Self::Resumed,
            b"floor" => Self::Floor(Floor::decode(words.next()?)?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_annotations_of_the_last_release_keep_their_bytes() {
        let number = "$8\r\nnnnnnnnn\r\n";
        for (count, words) in [
            (2, "$6\r\nresult\r\n".to_owned()),
            (7, format!("$9\r\npublished\r\n{}$1\r\nc\r\n$2\r\nhi\r\n", number.repeat(3))),
            (3, format!("$5\r\nstamp\r\n$24\r\n{}\r\n", "n".repeat(24))),
            (4, format!("$9\r\nsuspended\r\n{number}$3\r\n5-0\r\n")),
            (2, "$7\r\nresumed\r\n".to_owned()),
            (3, format!("$5\r\nfloor\r\n$44\r\n{}\r\n", "f".repeat(44))),
        ] {
            let released = format!(">{count}\r\n$5\r\nPROXY\r\n{words}");
            assert!(is_annotation(released.as_bytes()));
            let mut bytes = Vec::new();
            Annotation::decode(released.as_bytes()).unwrap().encode(&mut bytes);
            assert_eq!(String::from_utf8(bytes).unwrap(), released);
        }
    }

    proptest! {
        #[test]
        fn a_message_id_is_read_only_when_complete(numbers: [u64; 3], len in 0..MESSAGE_LEN) {
            let id = MessageId { epoch: numbers[0], publisher: numbers[1], number: numbers[2] };
            let mut bytes = Vec::new();
            Annotation::Message(id).encode(&mut bytes);
            prop_assert_eq!([message_id(&bytes), message_id(&bytes[..len])], [Some(id), None]);
        }
    }
}
