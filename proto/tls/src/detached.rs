//! A connection that belongs to no runtime, so that any thread can read and write it without waking another.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;

use crate::Stream;

/// A non-blocking [`Stream`]. What would wait fails with [`ErrorKind::WouldBlock`].
#[derive(Debug)]
pub struct Detached {
    socket: Arc<TcpStream>,
    session: Option<Box<rustls::Connection>>,
}

impl Detached {
    /// Takes the stream from its runtime.
    pub fn new(stream: Stream) -> io::Result<Self> {
        let (socket, session) = match stream {
            Stream::Plain(socket) => (socket, None),
            Stream::Tls(stream) => {
                let (socket, session) = stream.into_parts();
                (socket, Some(Box::new(session)))
            }
        };
        Ok(Self { socket: Arc::new(socket.into_std()?), session })
    }

    /// The socket, for its readiness.
    pub fn socket(&self) -> &Arc<TcpStream> {
        &self.socket
    }

    /// With TLS, a short read does not show that the socket is empty.
    pub fn is_encrypted(&self) -> bool {
        self.session.is_some()
    }
}

impl Read for Detached {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut socket = &*self.socket;
        let Some(session) = &mut self.session else { return socket.read(buffer) };
        loop {
            match session.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read,
            }
            session.read_tls(&mut socket)?;
            session.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

impl Write for Detached {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush()?;
        match (&mut self.session, slices) {
            (Some(session), _) => session.writer().write_vectored(slices),
            // `send` skips the file layer that `writev` goes through.
            (None, [first, rest @ ..]) if rest.iter().all(|slice| slice.is_empty()) => {
                (&*self.socket).write(first)
            }
            (None, _) => (&*self.socket).write_vectored(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Some(session) = self.session.as_mut().filter(|session| session.wants_write()) {
            if session.write_tls(&mut &*self.socket)? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

impl Drop for Detached {
    /// Threads that watch the socket keep it open, so closing it would not end the connection.
    fn drop(&mut self) {
        if let Some(session) = &mut self.session {
            session.send_close_notify();
        }
        let _ = self.flush();
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}
