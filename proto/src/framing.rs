//! Messages one behind the other on a connection of their own, with what is much in them behind each.
//!
//! ```text
//! frame   length of the message 4 | length of its load 4 | the message | its load
//! ```
//!
//! Both lengths have their highest byte first. A message is protobuf; the one field of it that may be large is taken out, and
//! travels as it lies in memory: who writes does not copy it, and who reads is given a view of what came ([`Laden`]).
//!
//! What it is not: a connection. Who has one reads into a buffer, asks here what is in it, and how much is missing.
//!
//! Invariant: no more is waited for than the reader says that a frame can have, whatever the bytes say.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

/// How many bytes the two lengths take.
const LENGTHS: usize = 8;

/// A message of which one field may be large.
pub trait Laden: Message + Default {
    /// That field, if there is one in this message.
    fn load(&mut self) -> Option<&mut Bytes>;
}

/// Bytes that are no frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Misframed {
    /// Nobody sends so much at a time.
    #[error("frame too large ({0} bytes)")]
    TooLong(usize),
    /// It is no message of that kind.
    #[error("malformed message: {0}")]
    NoMessage(#[from] prost::DecodeError),
    /// It has a load and no place for one.
    #[error("unexpected payload after a message")]
    Overladen,
}

/// Puts a message behind what is in `out`; its load, which is to be sent behind that.
pub fn encode<M: Laden>(mut message: M, out: &mut BytesMut) -> Bytes {
    let load = message.load().map(std::mem::take).unwrap_or_default();
    let length = |length: usize| u32::try_from(length).unwrap_or(u32::MAX);
    out.reserve(LENGTHS + message.encoded_len());
    out.put_u32(length(message.encoded_len()));
    out.put_u32(length(load.len()));
    message.encode_raw(out);
    load
}

/// Takes the first frame away from what has come; none if there is more to come of it. `most`: how many bytes one may have, without
/// its lengths.
///
/// # Errors
/// If that is no frame. What follows is none either.
pub fn decode<M: Laden>(come: &mut BytesMut, most: usize) -> Result<Option<M>, Misframed> {
    let Some((message, load)) = lengths(come) else { return Ok(None) };
    let length = message.saturating_add(load);
    if length > most {
        return Err(Misframed::TooLong(length));
    }
    if come.len() < LENGTHS + length {
        return Ok(None);
    }
    come.advance(LENGTHS);
    let mut read = M::decode(come.split_to(message).freeze())?;
    if load > 0 {
        *read.load().ok_or(Misframed::Overladen)? = come.split_to(load).freeze();
    }
    Ok(Some(read))
}

/// How many bytes the first frame still lacks, as far as is known: of one that [`decode`] waits for.
pub fn missing(come: &[u8]) -> usize {
    let length = lengths(come).map_or(0, |(message, load)| message.saturating_add(load));
    length.saturating_add(LENGTHS).saturating_sub(come.len())
}

fn lengths(come: &[u8]) -> Option<(usize, usize)> {
    let (message, rest) = come.split_first_chunk()?;
    let length = |bytes: &[u8; 4]| usize::try_from(u32::from_be_bytes(*bytes)).unwrap_or(usize::MAX);
    Some((length(message), length(rest.first_chunk()?)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rpc::primary_frame::Frame;
    use crate::rpc::{CopyEnd, PrimaryFrame, ReplicationAppend};

    const MOST: usize = 1 << 20;

    fn append(end: u64, records: &[u8]) -> PrimaryFrame {
        let records = Bytes::copy_from_slice(records);
        PrimaryFrame {
            frame: Some(Frame::Append(ReplicationAppend { end, records, ..Default::default() })),
            ..Default::default()
        }
    }

    fn written(messages: &[PrimaryFrame]) -> Vec<u8> {
        let mut all = Vec::new();
        for message in messages {
            let mut out = BytesMut::new();
            let load = encode(message.clone(), &mut out);
            all.extend([out.freeze(), load].concat());
        }
        all
    }

    /// Reads what comes in pieces of that length, as a connection would.
    fn read(bytes: &[u8], piece: usize) -> Result<Vec<PrimaryFrame>, Misframed> {
        let (mut come, mut found) = (BytesMut::new(), Vec::new());
        for piece in bytes.chunks(piece) {
            come.extend_from_slice(piece);
            while let Some(message) = decode(&mut come, MOST)? {
                found.push(message);
            }
            assert!((1..=LENGTHS + MOST).contains(&missing(&come)), "{}", missing(&come));
        }
        Ok(found)
    }

    #[test]
    fn what_is_much_is_neither_copied_nor_lost() {
        let records = Bytes::from(vec![7; 1000]);
        let mut out = BytesMut::new();
        let load = encode(
            PrimaryFrame { frame: Some(Frame::SlotRecords(records.clone())), ..Default::default() },
            &mut out,
        );
        assert_eq!((load.as_ptr(), out.len() < 20), (records.as_ptr(), true));
        out.extend_from_slice(&load);
        let at = out[out.len() - 1000..].as_ptr();
        let Ok(Some(PrimaryFrame { frame: Some(Frame::SlotRecords(read)), .. })) = decode(&mut out, MOST)
        else {
            panic!("it is whole");
        };
        assert_eq!((read.as_ptr(), read == records, out.len()), (at, true, 0));
    }

    #[test]
    fn what_nobody_sends_is_not_waited_for() {
        let mut long = BytesMut::from(&[0, 16, 0, 0, 0, 0, 0, 1][..]);
        assert_eq!(decode::<PrimaryFrame>(&mut long, MOST), Err(Misframed::TooLong(MOST + 1)));
        let mut longer = BytesMut::from(&[255; 8][..]);
        assert!(matches!(decode::<PrimaryFrame>(&mut longer, MOST), Err(Misframed::TooLong(_))));
        let mut out = BytesMut::new();
        encode(PrimaryFrame { frame: Some(Frame::End(CopyEnd { end: 5 })), ..Default::default() }, &mut out);
        out[7] = 1;
        out.extend_from_slice(b"x");
        assert_eq!(decode::<PrimaryFrame>(&mut out, MOST), Err(Misframed::Overladen));
    }

    proptest! {
        #[test]
        fn frames_are_read_as_they_were_written_however_they_come(
            appends in prop::collection::vec((any::<u64>(), prop::collection::vec(any::<u8>(), 0..60)), 0..6),
            piece in 1..200usize,
        ) {
            let messages: Vec<_> = appends.iter().map(|(end, records)| append(*end, records)).collect();
            prop_assert_eq!(read(&written(&messages), piece), Ok(messages));
        }

        #[test]
        fn whatever_comes_is_read_alike_however_it_comes(
            bytes in prop::collection::vec(prop_oneof![3 => Just(0u8), 1 => 0..20u8, 1 => any::<u8>()], 1..200),
            piece in 1..50usize,
        ) {
            prop_assert_eq!(read(&bytes, piece), read(&bytes, bytes.len()));
        }
    }
}
