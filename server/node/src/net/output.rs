//! Replies on their way out: one write per batch, and what the socket does not take is kept until it does.
//!
//! Large strings are not in the buffer of replies but attached to it, and one vectored write sends both.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::task::{Context, Poll, ready};

use nuthatch_proto::resp::{Attachment, Attachments};

use super::wire::Wire;

/// Up to so many bytes are copied to be kept.
const COPIED_MAX: usize = 64 * 1024;

/// The replies of further batches join a segment until it has this length.
const SEGMENT_LEN: usize = 16 * 1024;

/// How many attachments one write is offered.
const ATTACHMENTS_PER_WRITE: usize = 32;

/// A write is offered no further attachment after so many bytes of them. Offering a compressed value decompresses it.
const ATTACHED_BYTES_PER_WRITE: usize = 512 * 1024;

/// Replies that the socket has not taken yet, oldest first.
#[derive(Debug, Default)]
pub(super) struct Output {
    segments: VecDeque<Segment>,
    /// The sums over them.
    size: Size,
}

#[derive(Debug, Default)]
struct Segment {
    bytes: Vec<u8>,
    /// How many of them are sent.
    sent: usize,
    /// What is left of the attachments. Bytes of the segment follow each of them.
    attached: VecDeque<Attachment>,
    size: Size,
}

/// In bytes.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Size {
    pub(super) allocated: usize,
    /// On loan from the store, or shared with other clients.
    pub(super) borrowed: usize,
    /// The requests that have run while these replies were waiting.
    pub(super) requests: usize,
}

impl Output {
    /// Whether everything was sent.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(super) fn size(&self) -> Size {
        self.size
    }

    /// Requests of so many bytes have run.
    pub(super) fn note_requests(&mut self, bytes: usize) {
        if let Some(last) = self.segments.back_mut() {
            last.size.requests += bytes;
            self.size.requests += bytes;
        }
    }

    /// The next replies are kept without an attempt to write them.
    pub(super) fn cork(&mut self) {
        if self.is_empty() {
            self.segments.push_back(Segment::default());
        }
    }

    /// Like [`Self::send`], for replies with attachments.
    pub(super) fn send_with(
        &mut self,
        stream: &mut Wire<'_>,
        replies: &mut Vec<u8>,
        attached: Attachments,
    ) -> io::Result<()> {
        let mut attached = attached.into_iter().collect();
        let mut sent = 0;
        if self.is_empty() {
            let written = write(stream, replies, &mut sent, &mut attached);
            if let Some(error) = written.err().filter(|error| error.kind() != ErrorKind::WouldBlock) {
                replies.clear();
                return Err(error);
            }
        }
        self.keep(replies, sent, attached);
        Ok(())
    }

    /// Sends the replies of a batch, or as much of them as the socket takes; keeps the rest and empties `replies`, also when the
    /// client is gone.
    #[inline]
    pub(super) fn send(&mut self, stream: &mut Wire<'_>, replies: &mut Vec<u8>) -> io::Result<()> {
        let written = if self.is_empty() { stream.try_write(replies) } else { Ok(0) };
        let sent = match written {
            Ok(sent) => sent,
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Err(error) => {
                // The buffer is the thread's: what is left in it would be the next client's.
                replies.clear();
                return Err(error);
            }
        };
        if sent < replies.len() {
            self.keep(replies, sent, VecDeque::new());
        }
        replies.clear();
        Ok(())
    }

    /// Keeps the replies from `sent` on, and empties their buffer.
    #[cold]
    pub(super) fn keep(&mut self, replies: &mut Vec<u8>, sent: usize, mut attached: VecDeque<Attachment>) {
        let unsent = &replies[sent..];
        if unsent.is_empty() {
            return replies.clear();
        }
        let is_short = unsent.len() < COPIED_MAX;
        let may_append = is_short && self.segments.back().is_some_and(|last| last.bytes.len() < SEGMENT_LEN);
        if !may_append {
            self.segments.push_back(Segment::default());
        }
        let Some(last) = self.segments.back_mut() else { return };
        if is_short {
            for attachment in &mut attached {
                attachment.at = attachment.at - sent + last.bytes.len();
            }
            last.bytes.extend_from_slice(unsent);
            replies.clear();
        } else {
            // Much is not copied: the batch's buffer itself is kept, and the thread gets a fresh one.
            last.bytes = std::mem::take(replies);
            last.bytes.shrink_to_fit();
            last.sent = sent;
        }
        let borrowed: usize = attached.iter().map(|attachment| attachment.bytes.size()).sum();
        last.attached.append(&mut attached);
        last.size.borrowed += borrowed;
        self.size.borrowed += borrowed;
        self.size.allocated += last.bytes.capacity() - last.size.allocated;
        last.size.allocated = last.bytes.capacity();
    }

    /// Ready when the socket has taken some of what is kept, or of what the stream itself holds.
    pub(super) fn poll_write(&mut self, stream: &mut Wire<'_>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut nothing = Segment::default();
        if self.is_empty() {
            ready!(stream.poll_write_ready(cx))?;
        }
        let first = self.segments.front_mut().unwrap_or(&mut nothing);
        loop {
            match write(stream, &first.bytes, &mut first.sent, &mut first.attached) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => ready!(stream.poll_write_ready(cx))?,
                written => break written?,
            }
        }
        if first.sent == first.bytes.len() {
            self.size.allocated -= first.size.allocated;
            self.size.borrowed -= first.size.borrowed;
            self.size.requests -= first.size.requests;
            self.segments.pop_front();
        }
        if self.is_empty() {
            *self = Self::default();
        }
        Poll::Ready(Ok(()))
    }
}

/// Writes once, from `sent` on with the attachments in their places, and advances both past what the socket took.
fn write(
    stream: &mut Wire<'_>,
    buffer: &[u8],
    sent: &mut usize,
    attached: &mut VecDeque<Attachment>,
) -> io::Result<()> {
    let mut slices = [IoSlice::new(&[]); 2 * ATTACHMENTS_PER_WRITE + 1];
    let (mut count, mut from) = (0, *sent);
    let mut offered = 0;
    for Attachment { at, bytes } in attached.iter().take(ATTACHMENTS_PER_WRITE) {
        if offered >= ATTACHED_BYTES_PER_WRITE {
            break;
        }
        offered += bytes.size();
        (slices[count], slices[count + 1]) = (IoSlice::new(&buffer[from..*at]), IoSlice::new(bytes));
        (count, from) = (count + 2, *at);
    }
    let end = attached.get(count / 2).map_or(buffer.len(), |next| next.at);
    slices[count] = IoSlice::new(&buffer[from..end]);

    let mut taken = stream.try_write_vectored(&slices[..=count])?;
    while let Some(next) = attached.front_mut()
        && let Some(within) = taken.checked_sub(next.at - *sent)
    {
        *sent = next.at;
        taken = within.saturating_sub(next.bytes.size());
        next.bytes.advance(within);
        if next.bytes.size() > 0 {
            break;
        }
        attached.pop_front();
    }
    *sent += taken;
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::transport::stream::Stream;

    #[tokio::test]
    async fn nothing_is_left_for_the_next_client_of_one_that_is_gone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let peer = TcpStream::connect(address).await.expect("a connection");
        let (stream, _) = listener.accept().await.expect("the other end");
        let mut stream = Wire::Resp(Stream::Tcp(stream));
        drop(peer);
        let (mut output, mut replies) = (Output::default(), Vec::new());
        // The first bytes are refused by the other side, and the next by this one.
        loop {
            replies.extend_from_slice(b"+OK\r\n");
            std::future::poll_fn(|cx| stream.poll_write_ready(cx)).await.expect("a socket");
            if output.send(&mut stream, &mut replies).is_err() {
                break;
            }
        }
        assert!(replies.is_empty());
    }
}
