//! Frames between nodes: whatever the bytes, reading them does not panic, and what is read does not depend on
//! how they were delivered.
//!
//! The first input byte chooses the sizes of the pieces, the rest is the stream.

#![cfg_attr(fuzzing, no_main)]

use bytes::BytesMut;
use nuthatch_cluster::forwarding::frame::{Frame, Hello};
use nuthatch_fuzz::fuzz_target;
use nuthatch_proto::framing::{self, Laden, Misframed};
use nuthatch_proto::rpc::{PrimaryFrame, RaftMessage, ReplicaFrame};

/// How long a frame may be.
const MOST: usize = 1000;

fuzz_target!(|data: &[u8]| {
    let Some((&choice, stream)) = data.split_first() else { return };
    let pieces = [1 + usize::from(choice & 15), 1 + usize::from(choice >> 4)];
    let whole = [stream.len().max(1)];
    assert_eq!(frames::<PrimaryFrame>(stream, &whole), frames::<PrimaryFrame>(stream, &pieces));
    assert_eq!(frames::<ReplicaFrame>(stream, &whole), frames::<ReplicaFrame>(stream, &pieces));
    assert_eq!(frames::<RaftMessage>(stream, &whole), frames::<RaftMessage>(stream, &pieces));
    assert_eq!(frames::<Hello>(stream, &whole), frames::<Hello>(stream, &pieces));
    assert_eq!(frames::<Frame>(stream, &whole), frames::<Frame>(stream, &pieces));
});

/// All frames of the stream, and how it ended.
fn frames<M: Laden + PartialEq>(stream: &[u8], pieces: &[usize]) -> (Vec<M>, Option<Misframed>) {
    let (mut come, mut found, mut rest) = (BytesMut::new(), Vec::new(), stream);
    for piece in pieces.iter().cycle() {
        if rest.is_empty() {
            break;
        }
        let (next, others) = rest.split_at((*piece).min(rest.len()));
        come.extend_from_slice(next);
        rest = others;
        loop {
            match framing::decode(&mut come, MOST) {
                Ok(Some(frame)) => found.push(frame),
                Ok(None) => break,
                Err(error) => return (found, Some(error)),
            }
        }
        assert!((1..=8 + MOST).contains(&framing::missing(&come)));
    }
    (found, None)
}
