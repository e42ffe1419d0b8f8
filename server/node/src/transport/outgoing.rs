//! A connection to another server's client port, for `REPLICAOF`, imports, `MIGRATE` and the standby link.
//!
//! Callers set the timeouts and word the errors. A read that is cancelled loses no bytes.

use std::io;

use nuthatch_proto::resp::encode_request;
use nuthatch_tls::{Connector, Stream};
use tokio::io::AsyncReadExt;

/// An empty buffer shrinks to this capacity.
const KEPT_MAX: usize = 1 << 20;

/// Encodes a command in one allocation: a large value must not make the buffer double.
pub(crate) fn request(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut request = Vec::with_capacity(words.iter().map(|word| word.as_ref().len() + 32).sum());
    encode_request(&mut request, words);
    request
}

/// The request that logs in.
pub(crate) fn login(user: Option<&[u8]>, password: &[u8]) -> Vec<u8> {
    request(&[&[&b"AUTH"[..]], user.as_slice(), &[password]].concat())
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) stream: Stream,
    /// What was read; used up to `start`.
    input: Vec<u8>,
    start: usize,
}

impl Connection {
    pub(crate) async fn open(host: &str, port: u16, tls: Option<&Connector>) -> io::Result<Self> {
        Ok(Self { stream: Stream::connect(host, port, tls).await?, input: Vec::new(), start: 0 })
    }

    /// Reads once, with space for at least `capacity` bytes. Returns 0 at the end of the stream.
    pub(crate) async fn fill(&mut self, capacity: usize) -> io::Result<usize> {
        self.input.drain(..std::mem::take(&mut self.start));
        if self.input.is_empty() {
            self.input.shrink_to(KEPT_MAX);
        }
        // The buffer grows with what has arrived, never with what was announced.
        self.input.reserve(capacity);
        self.stream.read_buf(&mut self.input).await
    }

    pub(crate) fn unused(&self) -> &[u8] {
        &self.input[self.start..]
    }

    /// The buffer and the start of its unused bytes, for decoding in place.
    pub(crate) fn unused_mut(&mut self) -> (&mut [u8], usize) {
        (&mut self.input, self.start)
    }

    /// Marks up to `count` bytes as used, and returns them.
    pub(crate) fn consume(&mut self, count: usize) -> &[u8] {
        let from = self.start;
        self.start += count.min(self.unused().len());
        &self.input[from..self.start]
    }

    /// The length of the next line with its line feed, if all of it has arrived.
    pub(crate) fn line_len(&self) -> Option<usize> {
        self.unused().iter().position(|&byte| byte == b'\n').map(|at| at + 1)
    }

    /// Reads through the next line feed. Stops early after `max` bytes, or at the end of the stream.
    pub(crate) async fn line(&mut self, max: usize) -> io::Result<&[u8]> {
        while self.line_len().is_none() && self.unused().len() < max && self.fill(1024).await? > 0 {}
        Ok(self.consume(self.line_len().unwrap_or(max).min(max)))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_line_ends_at_its_line_feed_its_limit_or_the_end_of_the_stream() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut connection = Connection::open("127.0.0.1", port, None).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(b"+OK\r\n-too long\r\n-endless...").await.unwrap();
        for expected in ["+OK\r\n", "-too lon", "g\r\n", "-endless"] {
            assert_eq!(connection.line(8).await.unwrap(), expected.as_bytes());
        }
        drop(server);
        assert_eq!(connection.line(8).await.unwrap(), b"...");
        assert_eq!(connection.line(8).await.unwrap(), b"");
    }
}
