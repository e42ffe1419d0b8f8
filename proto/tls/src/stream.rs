//! Connections with and without TLS.
//!
//! Unlike a socket, a TLS stream may keep bytes that it has reported as written. Flush it before waiting for an answer.

use std::io::{self, ErrorKind, IoSlice, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::{Certificate, Connector};

/// A TLS connection after its handshake.
#[derive(Debug)]
pub struct Encrypted(Option<Box<TlsStream<TcpStream>>>);

impl Encrypted {
    pub(crate) fn new(stream: TlsStream<TcpStream>) -> Self {
        Self(Some(Box::new(stream)))
    }

    fn inner(&self) -> &TlsStream<TcpStream> {
        self.0.as_ref().expect("only `into_parts` takes it")
    }

    fn inner_mut(&mut self) -> &mut TlsStream<TcpStream> {
        self.0.as_mut().expect("only `into_parts` takes it")
    }

    pub(crate) fn into_parts(mut self) -> (TcpStream, rustls::Connection) {
        match *self.0.take().expect("only this takes it") {
            TlsStream::Client(stream) => {
                let (socket, session) = stream.into_inner();
                (socket, session.into())
            }
            TlsStream::Server(stream) => {
                let (socket, session) = stream.into_inner();
                (socket, session.into())
            }
        }
    }

    /// The socket, for its addresses, options and readiness.
    pub fn socket(&self) -> &TcpStream {
        self.inner().get_ref().0
    }

    /// The socket, for registering it with another runtime.
    #[doc(hidden)]
    pub fn socket_mut(&mut self) -> &mut TcpStream {
        self.inner_mut().get_mut().0
    }

    /// The verified certificate of the other side.
    pub fn peer_certificate(&self) -> Option<Certificate> {
        Certificate::parse(self.inner().get_ref().1.peer_certificates()?.first()?)
    }

    /// Whether encrypted bytes wait for room in the socket.
    pub fn has_unsent(&self) -> bool {
        self.inner().get_ref().1.wants_write()
    }

    /// Ready when a read may succeed, which includes data that is already decrypted.
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (socket, session) = self.inner().get_ref();
        if session.wants_read() { socket.poll_read_ready(cx) } else { Poll::Ready(Ok(())) }
    }

    /// Sends what is unsent, then as much of `bytes` as fits without waiting. Returns how many of them were taken.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.try_write_vectored(&[io::IoSlice::new(bytes)])
    }

    /// The same for several slices, which share records.
    pub fn try_write_vectored(&mut self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.try_flush()?;
        let mut room = [io::IoSlice::new(&[]); 8];
        let count = slices.len().min(room.len());
        room[..count].copy_from_slice(&slices[..count]);
        let (mut rest, mut taken) = (&mut room[..count], 0);
        while rest.iter().any(|slice| !slice.is_empty()) {
            let mut writer = match self.inner_mut() {
                TlsStream::Client(stream) => stream.get_mut().1.writer(),
                TlsStream::Server(stream) => stream.get_mut().1.writer(),
            };
            match writer.write_vectored(rest)? {
                0 => return Err(ErrorKind::WriteZero.into()),
                count => {
                    taken += count;
                    io::IoSlice::advance_slices(&mut rest, count);
                }
            }
            match self.try_flush() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                flushed => flushed?,
            }
        }
        Ok(taken)
    }

    /// Tells the other side that nothing more follows. Reading is still possible.
    #[doc(hidden)]
    pub async fn shutdown(&mut self) -> io::Result<()> {
        std::future::poll_fn(|cx| Pin::new(self.inner_mut()).poll_shutdown(cx)).await
    }

    fn try_flush(&mut self) -> io::Result<()> {
        while self.has_unsent() {
            let written = match self.inner_mut() {
                TlsStream::Client(stream) => {
                    let (socket, session) = stream.get_mut();
                    session.write_tls(&mut NonBlocking(socket))
                }
                TlsStream::Server(stream) => {
                    let (socket, session) = stream.get_mut();
                    session.write_tls(&mut NonBlocking(socket))
                }
            };
            if written? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

impl Drop for Encrypted {
    /// Without `close_notify`, OpenSSL reports an orderly close as an error.
    fn drop(&mut self) {
        if let Some(stream) = &mut self.0 {
            stream.get_mut().1.send_close_notify();
            let _ = self.try_flush();
        }
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(self.inner_mut()).poll_read(cx, buffer).map(|read| match read {
            // Many peers omit `close_notify`. Every protocol above has lengths and detects truncation itself.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
            read => read,
        })
    }
}

struct NonBlocking<'a>(&'a TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        match records {
            // `send` skips the file layer that `writev` goes through.
            [record] => self.write(record),
            _ => self.0.try_write_vectored(records),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A TCP connection that may be encrypted.
#[derive(Debug)]
pub enum Stream {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS.
    Tls(Encrypted),
}

impl Stream {
    /// Connects, with TLS if there is a connector. The caller bounds the time.
    pub async fn connect(host: &str, port: u16, tls: Option<&Connector>) -> io::Result<Self> {
        Self::start(TcpStream::connect((host, port)).await?, host, tls).await
    }

    /// Like [`Self::connect`], on a socket that is already connected to `host`.
    pub async fn start(socket: TcpStream, host: &str, tls: Option<&Connector>) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        match tls {
            // Boxed, so that the caller's future does not grow by a TLS session.
            Some(tls) => Box::pin(tls.connect(host, socket)).await.map(Self::Tls),
            None => Ok(Self::Plain(socket)),
        }
    }

    /// Writes and flushes.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await?;
        self.flush().await
    }

    /// The socket, for its addresses and options.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.socket(),
        }
    }

    /// Moves the connection from the runtime that opened it to the current one.
    #[cfg(unix)]
    pub fn move_to_current_runtime(self) -> io::Result<Self> {
        use std::os::fd::AsFd;

        match self {
            Self::Plain(socket) => TcpStream::from_std(socket.into_std()?).map(Self::Plain),
            Self::Tls(mut stream) => {
                // The socket cannot be taken out of the session, so a duplicate replaces it.
                let socket = stream.socket_mut();
                *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
                Ok(Self::Tls(stream))
            }
        }
    }

    fn writer(self: Pin<&mut Self>) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket),
            Self::Tls(stream) => Pin::new(stream.inner_mut()),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_read(cx, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.writer().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(cx)
    }
}
