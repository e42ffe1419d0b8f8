//! Replies on their way out: one write per batch, and what the socket does not take is kept until it does.
//!
//! No further request runs while something is kept, so a client that never reads costs one batch of replies at most. That is
//! limited together with the messages pushed to the client (`pushes`).
//!
//! Large strings are not in the buffer of replies but attached to it, and one vectored write sends both.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::task::{Context, Poll, ready};

use nuthatch_proto::resp::{Attachment, Attachments};

use super::wire::Wire;

/// Up to so many bytes are copied to be kept.
const COPIED_MAX: usize = 64 * 1024;

/// How many attachments one write is offered.
const ATTACHMENTS_PER_WRITE: usize = 32;

/// A write is offered no further attachment after so many bytes of them. Offering a compressed value decompresses it.
const ATTACHED_BYTES_PER_WRITE: usize = 512 * 1024;

/// Bytes that the socket has not taken yet.
#[derive(Debug, Default)]
pub(super) struct Output {
    kept: Vec<u8>,
    /// How many of them are sent.
    sent: usize,
    /// What is left of the attachments. Bytes of `kept` follow each of them.
    attached: VecDeque<Attachment>,
    /// How long they were.
    borrowed: usize,
}

impl Output {
    /// Whether everything was sent.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.kept.len() == self.sent
    }

    /// The memory held until everything is sent.
    pub(super) fn allocated(&self) -> usize {
        self.kept.capacity()
    }

    /// The bytes that it has on loan from the store.
    pub(super) fn borrowed(&self) -> usize {
        self.borrowed
    }

    /// Keeps the replies without sending any yet.
    #[cold]
    pub(super) fn withhold(&mut self, replies: &mut Vec<u8>, attached: Attachments) {
        self.borrowed = attached.bytes();
        self.attached = attached.into_iter().collect();
        self.keep(replies, 0);
        replies.clear();
    }

    /// Like [`Self::send`], for replies with attachments.
    pub(super) fn send_with(
        &mut self,
        stream: &mut Wire<'_>,
        replies: &mut Vec<u8>,
        attached: Attachments,
    ) -> io::Result<()> {
        self.borrowed = attached.bytes();
        self.attached = attached.into_iter().collect();
        let written = write(stream, replies, &mut self.sent, &mut self.attached);
        let result =
            written.or_else(|error| if error.kind() == ErrorKind::WouldBlock { Ok(()) } else { Err(error) });
        if result.is_err() || self.sent == replies.len() {
            *self = Self::default();
        } else {
            // Attachments know their places in the whole buffer.
            let sent = self.sent;
            self.keep(replies, 0);
            self.sent = sent;
        }
        replies.clear();
        result
    }

    /// Sends the replies of a batch, or as much of them as the socket takes; keeps the rest and empties `replies`, also when the
    /// client is gone.
    /// Nothing may be kept from before.
    #[inline]
    pub(super) fn send(&mut self, stream: &mut Wire<'_>, replies: &mut Vec<u8>) -> io::Result<()> {
        let sent = match stream.try_write(replies) {
            Ok(sent) => sent,
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Err(error) => {
                // The buffer is the thread's: what is left in it would be the next client's.
                replies.clear();
                return Err(error);
            }
        };
        if sent < replies.len() {
            self.keep(replies, sent);
        }
        replies.clear();
        Ok(())
    }

    #[cold]
    fn keep(&mut self, replies: &mut Vec<u8>, sent: usize) {
        if replies.len() - sent < COPIED_MAX {
            self.kept.extend_from_slice(&replies[sent..]);
        } else {
            // Much is not copied: the batch's buffer itself is kept, and the thread gets a fresh one.
            self.kept = std::mem::take(replies);
            self.kept.shrink_to_fit();
            self.sent = sent;
        }
    }

    /// Ready when the socket has taken some of what is kept.
    pub(super) fn poll_write(&mut self, stream: &mut Wire<'_>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(stream.poll_write_ready(cx))?;
            match write(stream, &self.kept, &mut self.sent, &mut self.attached) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                written => break written?,
            }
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
