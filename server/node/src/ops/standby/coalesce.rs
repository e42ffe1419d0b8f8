//! Joins the batches that have queued up on a link.
//!
//! Applying a batch visits every slot of its link, however few records it has. Small batches fill no socket buffer, so a
//! source does not notice a standby that is too slow for their rate, and the lag would grow even under a light load.

use std::io;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use nuthatch_cluster::standby::frame::Body;

use super::link::Received;

/// Reads wait while a batch is applied, so it stays below what a source sends at once.
const RECORDS_MAX: usize = 512 * 1024;
const BATCHES_MAX: usize = 256;

pub(super) struct Coalescer {
    messages: BoxStream<'static, Received>,
    /// The message that did not fit into the last batch.
    ahead: Option<Received>,
}

impl Coalescer {
    pub(super) fn new(messages: BoxStream<'static, Received>) -> Self {
        Self { messages, ahead: None }
    }

    /// Waits for a message. A batch takes in those behind it that have arrived too.
    pub(super) async fn next(&mut self) -> Received {
        let (mut body, mut records, mut exempt) = match self.ahead.take() {
            Some(message) => message?,
            None => self.messages.next().await.ok_or(io::ErrorKind::UnexpectedEof)??,
        };
        for _ in 1..BATCHES_MAX {
            let Body::Batch(batch) = &mut body else { break };
            match self.messages.next().now_or_never().flatten() {
                Some(Ok((Body::Batch(next), more, _)))
                    if records.len() + more.len() <= RECORDS_MAX && next.supersedes(batch) =>
                {
                    *batch = next;
                    records.extend(more);
                    exempt.resize(records.capacity());
                }
                other => {
                    self.ahead = other;
                    break;
                }
            }
        }
        Ok((body, records, exempt))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use nuthatch_cluster::standby::frame::Batch;

    use super::*;
    use crate::sys::memory::Exempt;

    #[test]
    fn waiting_batches_are_joined_up_to_a_clock_correction_or_the_size_limit() {
        let message = |(wall_offset, time, len)| {
            let mut batch = Box::<Batch>::default();
            batch.wall_offset = wall_offset;
            batch.time = time;
            Ok((Body::Batch(batch), vec![0; len], Exempt::default()))
        };
        let sent = [(1, 1, 10), (1, 2, 20), (1, 3, 0), (2, 4, 1), (2, 5, RECORDS_MAX), (2, 0, 0)];
        let mut messages = Coalescer::new(stream::iter(sent.map(message)).chain(stream::pending()).boxed());
        let received = std::iter::from_fn(|| match messages.next().now_or_never()? {
            Ok((Body::Batch(batch), records, _)) => Some((batch.time, records.len())),
            _ => panic!("only batches were sent"),
        });
        assert_eq!(Vec::from_iter(received), [(3, 30), (4, 1), (5, RECORDS_MAX), (0, 0)]);
    }
}
