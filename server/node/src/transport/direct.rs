//! Messages between a replica and its primary, or of a forwarding link, on a connection that carries nothing else.
//!
//! All that a primary changes goes this way, and each of its clients that is `insync` waits for the answer. So there is nothing
//! between the messages and the socket but their lengths ([`framing`]): gRPC took as much time for each as all that is
//! done with it.
//!
//! Who reads or writes may be given up at any await and begin again: what was read or written so far is not forgotten.
//!
//! Neighbours: `incoming` accepts such a connection by how it begins ([`PREFACE`]), [`peers`](super::peers) opens one.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpStream};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes, BytesMut};
use nuthatch_proto::framing::{self, Laden};
use nuthatch_proto::ids::NodeId;
use nuthatch_tls::{Detached, Stream};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadHalf, WriteHalf};

use super::callers::Caller;
use super::incoming::{Incoming, Place};
use super::outgoing::Connection;

/// How such a connection begins.
pub(super) const PREFACE: &[u8] = b"NUTHATCH COPIES\r\n";

/// How a forwarding link begins.
pub(super) const FORWARDING_PREFACE: &[u8; PREFACE.len()] = b"NUTHATCH PROXY1\r\n";

/// The node and IO thread that a forwarding link comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct LinkId {
    pub(crate) entry: NodeId,
    pub(crate) thread: u16,
}

/// The longest message to a replica: what is longer goes in parts.
const TOLD_MAX: usize = 1024 * 1024;

/// The longest one to a primary: a wish for every other slot.
const SAID_MAX: usize = 128 * 1024;

/// How much room is made for what comes: more than one message has as a rule.
const ROOM: usize = 128 * 1024;

/// How much room must be left, or more is made. Not all of it each time: messages that are kept for a while share their memory.
const ROOM_LEFT: usize = 8 * 1024;

/// How many bytes wait here before what can be said again is not said.
const WAITING_MAX: usize = 4096;

/// How many bytes the system takes before they can go: more would only wait there, and pings behind them.
const UNSENT_MAX: u32 = 256 * 1024;

/// What comes.
#[derive(Debug)]
pub(crate) struct Reader<R = ReadHalf<Stream>> {
    source: R,
    come: BytesMut,
    /// How long a message may be.
    most: usize,
}

/// What goes.
#[derive(Debug)]
pub(crate) struct Writer<W = WriteHalf<Stream>> {
    sink: W,
    /// What is to go first, and then the load of the last message in it.
    waiting: BytesMut,
    load: Bytes,
    /// TLS may hold bytes that it has reported as written.
    needs_flush: bool,
}

/// A replica's connection to this node, which holds its place among those that others have opened.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
    place: Place,
}

impl Line {
    /// Takes a forwarding link over after its handshake, and returns the local address too. It frees its place: [`LinkId`] limits
    /// the number of links, and they must not crowd out Raft. Fails if the entry node has closed the connection.
    pub(crate) fn move_to_current_runtime(self) -> io::Result<(Reader, Writer, SocketAddr)> {
        let stream = self.reader.source.unsplit(self.writer.sink).move_to_current_runtime()?;
        // An entry node sends nothing until it is answered, so only the end of the connection can be there.
        let pending = SockRef::from(stream.socket()).peek(&mut [MaybeUninit::uninit()]);
        if !pending.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let local = stream.socket().local_addr()?;
        let (source, writer) = split(stream);
        Ok((Reader { source, ..self.reader }, writer, local))
    }

    /// Takes it from its runtime.
    pub(crate) fn detach(self) -> io::Result<DetachedLine> {
        let stream = Detached::new(self.reader.source.unsplit(self.writer.sink))?;
        Ok(DetachedLine {
            writer: Writer::new(Unwatched(stream)),
            come: self.reader.come,
            _place: self.place,
        })
    }

    /// Who has opened it.
    pub(crate) fn caller(&self) -> &Caller {
        &self.place.caller
    }

    /// One that was accepted because it begins with [`PREFACE`].
    pub(crate) fn accepted(incoming: Incoming) -> Self {
        let (come, stream, place) = incoming.into_parts();
        let (source, writer) = split(stream);
        Self { reader: Reader { source, come: come.into(), most: SAID_MAX }, writer, place }
    }
}

/// A replica's connection that any thread may use. Nothing waits: the caller watches the socket.
#[derive(Debug)]
pub(crate) struct DetachedLine {
    writer: Writer<Unwatched>,
    come: BytesMut,
    _place: Place,
}

impl DetachedLine {
    pub(crate) fn socket(&self) -> &Arc<TcpStream> {
        self.writer.sink.0.socket()
    }

    /// Reads once for [`Self::take`]. Returns whether more may be there. The end of the connection is an error.
    pub(crate) fn fill(&mut self) -> io::Result<bool> {
        let stream = &mut self.writer.sink.0;
        let mut buffer = [0; 1024];
        match stream.read(&mut buffer) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => {
                self.come.extend_from_slice(&buffer[..len]);
                Ok(len == buffer.len() || stream.is_encrypted())
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The next message, if it has come whole.
    pub(crate) fn take<M: Laden>(&mut self) -> io::Result<Option<M>> {
        framing::decode(&mut self.come, SAID_MAX)
            .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
    }

    /// Whether bytes wait for room in the socket.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.writer.is_clear()
    }

    /// Sends a message on a line that is not blocked. What the socket does not take waits for [`Self::flush`].
    pub(crate) fn send<M: Laden>(&mut self, message: M) -> io::Result<()> {
        self.writer.put(message);
        if self.writer.load.len() < WAITING_MAX {
            self.writer.waiting.extend_from_slice(&std::mem::take(&mut self.writer.load));
        }
        self.flush()
    }

    /// Sends as much of what waits as the socket takes.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        match self.writer.poll_flush(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(flushed) => flushed,
            Poll::Pending => Ok(()),
        }
    }
}

/// A sink that is pending while its socket is full, and wakes nobody.
#[derive(Debug)]
struct Unwatched(Detached);

fn pending_if_full<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}

impl AsyncWrite for Unwatched {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        pending_if_full(self.0.write(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        pending_if_full(self.0.write_vectored(slices))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        pending_if_full(self.0.flush())
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

/// Moves a connection for short messages to the current runtime, and gives it a small buffer.
pub(crate) fn adopt_small(reader: Reader, writer: Writer) -> io::Result<(Reader, Writer)> {
    let (source, writer) = split(reader.source.unsplit(writer.sink).move_to_current_runtime()?);
    Ok((Reader { source, come: reader.come[..].into(), most: 2 * ROOM_LEFT }, writer))
}

/// Begins a connection to a primary.
pub(crate) fn begin(stream: Stream, preface: &[u8]) -> (Reader, Writer) {
    let (source, mut writer) = split(stream);
    writer.waiting.extend_from_slice(preface);
    (Reader { source, come: BytesMut::new(), most: TOLD_MAX }, writer)
}

/// Continues with messages after a login on a client port.
pub(crate) fn upgrade(connection: Connection) -> (Reader, Writer) {
    let come = connection.unused().into();
    let (source, writer) = split(connection.stream);
    (Reader { source, come, most: TOLD_MAX }, writer)
}

fn split(stream: Stream) -> (ReadHalf<Stream>, Writer) {
    // Where the system refuses that, pings are later.
    let _ = crate::sys::os::limit_unsent(&SockRef::from(stream.socket()), UNSENT_MAX);
    let (source, sink) = tokio::io::split(stream);
    (source, Writer::new(sink))
}

impl<R: AsyncRead + Unpin> Reader<R> {
    /// The next message; none if the other side has ended the connection.
    ///
    /// # Errors
    /// If the connection fails, or brings what is no message.
    pub(crate) async fn next<M: Laden>(&mut self) -> io::Result<Option<M>> {
        loop {
            if let Some(message) = self.take()? {
                return Ok(Some(message));
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    /// Reads more bytes for [`Self::take`]; `false` if the other side has ended the connection.
    ///
    /// # Errors
    /// If the connection fails.
    pub(crate) async fn fill(&mut self) -> io::Result<bool> {
        let missing = framing::missing(&self.come);
        if self.come.capacity() - self.come.len() < missing.max(ROOM_LEFT) {
            self.come.reserve(missing.max(ROOM.min(self.most)));
        }
        Ok(self.source.read_buf(&mut self.come).await? > 0)
    }

    /// The next message, if it has come whole with others.
    ///
    /// # Errors
    /// If it is none.
    pub(crate) fn take<M: Laden>(&mut self) -> io::Result<Option<M>> {
        framing::decode(&mut self.come, self.most)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    fn new(sink: W) -> Self {
        Self { sink, waiting: BytesMut::new(), load: Bytes::new(), needs_flush: false }
    }

    /// Whether all is on its way.
    pub(crate) fn is_clear(&self) -> bool {
        !self.waiting.has_remaining() && !self.load.has_remaining() && !self.needs_flush
    }

    /// Puts a message behind the others, of which none has a load that waits.
    pub(crate) fn put<M: Laden>(&mut self, message: M) {
        debug_assert!(self.load.is_empty(), "it would come before that");
        self.load = framing::encode(message, &mut self.waiting);
    }

    /// The same with a copy of its load, so that more can follow. Returns how many bytes wait.
    pub(crate) fn put_copy<M: Laden>(&mut self, message: M) -> usize {
        let load = framing::encode(message, &mut self.waiting);
        self.waiting.extend_from_slice(&load);
        self.waiting.len()
    }

    /// Sends as much as can go at once, of this too if not much waits. Whether it will be sent.
    pub(crate) fn say<M: Laden>(&mut self, message: M) -> bool {
        let is_heard = self.waiting.len() < WAITING_MAX;
        if is_heard {
            self.put(message);
        }
        // An error shows where the connection is read.
        let _ = self.poll_flush(&mut Context::from_waker(Waker::noop()));
        is_heard
    }

    /// Sends all that waits.
    ///
    /// # Errors
    /// If the connection fails.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_flush(cx)).await
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.waiting.has_remaining() || self.load.has_remaining() {
            self.needs_flush = true;
            let parts = [IoSlice::new(&self.waiting), IoSlice::new(&self.load)];
            let mut written = ready!(Pin::new(&mut self.sink).poll_write_vectored(cx, &parts))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let first = written.min(self.waiting.len());
            self.waiting.advance(first);
            written -= first;
            self.load.advance(written);
        }
        // Not to keep what it was a part of.
        self.load = Bytes::new();
        ready!(Pin::new(&mut self.sink).poll_flush(cx))?;
        self.needs_flush = false;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::rpc::primary_frame::Frame;
    use nuthatch_proto::rpc::{PrimaryFrame, ReplicationAppend};
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    fn append(end: u64, length: usize) -> PrimaryFrame {
        let records = vec![7; length].into();
        PrimaryFrame {
            frame: Some(Frame::Append(ReplicationAppend { end, records, ..Default::default() })),
            ..Default::default()
        }
    }

    fn connected(room: usize) -> (Writer<DuplexStream>, Reader<DuplexStream>) {
        let (one, other) = duplex(room);
        (Writer::new(one), Reader { source: other, come: BytesMut::new(), most: TOLD_MAX })
    }

    #[tokio::test]
    async fn who_is_interrupted_goes_on_where_it_was() {
        let (mut writer, mut reader) = connected(100);
        for end in 0..50 {
            writer.put(append(end, 1000));
            let mut read = None;
            while read.is_none() {
                tokio::select! {
                    // Each is dropped whenever the other has done something.
                    biased;
                    written = writer.flush(), if !writer.is_clear() => written.expect("it is open"),
                    message = reader.next() => read = message.expect("it is open"),
                    () = tokio::task::yield_now() => {}
                }
            }
            assert_eq!(read, Some(append(end, 1000)));
        }
        drop(writer);
        assert_eq!(reader.next::<PrimaryFrame>().await.expect("an end is no error"), None);
    }

    #[tokio::test]
    async fn what_can_be_said_again_does_not_pile_up() {
        let (mut writer, mut reader) = connected(100);
        let said = (0..1000).take_while(|end| writer.say(append(*end, 0))).count();
        assert!((10..=WAITING_MAX).contains(&said), "{said}");
        let reading = async {
            for end in 0..said as u64 {
                assert_eq!(reader.next().await.expect("it is open"), Some(append(end, 0)));
            }
        };
        let (written, ()) = tokio::join!(writer.flush(), reading);
        written.expect("it is open");
        assert!(writer.say(append(0, 0)) && writer.is_clear());
    }
}
