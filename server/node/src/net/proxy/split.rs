//! Joins the replies to a request that `dispatch/forward/split` has split by slot.

use nuthatch_cluster::forwarding::replies::elements;
use nuthatch_proto::command_table::Merge;
use nuthatch_proto::resp::ReplyWriter;

use super::merge::merge;
use crate::state::split::{Pieces, Split};

const MISSING: &[u8] = b"-UNCERTAIN A primary's reply to EXEC lacks this command\r\n";

/// `replies` has one reply for each part. `writes` says whether any part writes.
pub(super) fn join(split: &Split, replies: &[&[u8]], writes: bool, out: &mut ReplyWriter<'_>) {
    match split {
        Split::Command(pieces) => join_pieces(pieces, replies, out),
        // One slot's failure is the whole transaction's.
        Split::Transaction { .. } if replies.iter().any(|reply| reply.starts_with(b"-")) => {
            merge(Merge::First, &[], replies, writes, 0, out)
        }
        Split::Transaction { commands, order } => {
            let mut parts: Vec<_> = replies.iter().copied().map(elements).collect();
            let mut results = order.iter().map(|&part| parts[part].next().unwrap_or(MISSING));
            out.array(commands.len());
            for command in commands {
                match command {
                    Some(pieces) => {
                        join_pieces(pieces, &Vec::from_iter(results.by_ref().take(pieces.count)), out)
                    }
                    None => out.raw(results.next().unwrap_or(MISSING)),
                }
            }
        }
    }
}

fn join_pieces(pieces: &Pieces, replies: &[&[u8]], out: &mut ReplyWriter<'_>) {
    merge(pieces.merge, &pieces.order, replies, pieces.writes, 0, out);
}
