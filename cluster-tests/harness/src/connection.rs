//! A RESP connection that never retries, reconnects or follows a redirection: tests must see what a client would hide.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use nuthatch_proto::resp::{Frame, FrameDecoder, encode_request};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

fn encode_all(requests: &[Vec<impl AsRef<str>>]) -> Vec<u8> {
    let mut output = Vec::new();
    for words in requests {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        encode_request(&mut output, &words);
    }
    output
}

/// The part of a reply that has arrived so far.
#[derive(Debug, Default)]
struct PartialReply {
    decoder: FrameDecoder,
    pending: Vec<u8>,
}

impl PartialReply {
    /// Takes bytes up to the end of the reply. Returns their count, and the reply if it is complete.
    fn feed(&mut self, bytes: &[u8]) -> io::Result<(usize, Option<Frame>)> {
        if bytes.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.pending.extend_from_slice(bytes);
        let (decoded, frame) = self.decoder.decode(&self.pending).map_err(io::Error::other)?;
        let unused = if frame.is_some() { self.pending.len() - decoded } else { 0 };
        self.pending.drain(..decoded + unused);
        Ok((bytes.len() - unused, frame))
    }
}

/// A blocking connection. Replies can be read as frames, lines or bytes, in any mix.
///
/// An error reply is a [`Frame`]. An `Err` means that the connection failed or timed out.
#[derive(Debug)]
pub struct Connection<S = TcpStream> {
    stream: BufReader<S>,
    reply: PartialReply,
}

impl Connection {
    /// Connects. The timeout applies to this call and to every later read and write.
    pub fn connect(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        Ok(Self::new(stream))
    }
}

impl<S: Read + Write> Connection<S> {
    /// Wraps an open stream, such as a Unix socket or an accepted connection.
    pub fn new(stream: S) -> Self {
        Self { stream: BufReader::new(stream), reply: PartialReply::default() }
    }

    /// The stream, for its addresses and options.
    pub fn stream(&self) -> &S {
        self.stream.get_ref()
    }

    /// Runs a command.
    pub fn call(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<Frame> {
        let mut request = Vec::new();
        encode_request(&mut request, words);
        self.write_all(&request)?;
        self.frame()
    }

    /// Runs a command whose words are separated by white space.
    pub fn ask(&mut self, line: &str) -> io::Result<Frame> {
        self.call(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs commands as one pipeline.
    pub fn ask_all(&mut self, requests: &[Vec<impl AsRef<str>>]) -> io::Result<Vec<Frame>> {
        self.write_all(&encode_all(requests))?;
        requests.iter().map(|_| self.frame()).collect()
    }

    /// Reads the next reply or push message.
    pub fn frame(&mut self) -> io::Result<Frame> {
        loop {
            let (used, frame) = self.reply.feed(self.stream.fill_buf()?)?;
            self.stream.consume(used);
            if let Some(frame) = frame {
                return Ok(frame);
            }
        }
    }
}

impl<S: Read> Read for Connection<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer)
    }
}

impl<S: Read> BufRead for Connection<S> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.stream.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.stream.consume(amount);
    }
}

impl<S: Write> Write for Connection<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.get_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.get_mut().flush()
    }
}

/// A [`Connection`] for workloads that run many clients on one thread.
#[derive(Debug)]
pub struct AsyncConnection {
    stream: tokio::io::BufReader<tokio::net::TcpStream>,
    reply: PartialReply,
}

impl AsyncConnection {
    /// Connects.
    pub async fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = tokio::net::TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: tokio::io::BufReader::new(stream), reply: PartialReply::default() })
    }

    /// Runs commands as one pipeline. After an error or a cancellation the connection is unusable.
    pub async fn ask_all(&mut self, requests: &[Vec<String>]) -> io::Result<Vec<Frame>> {
        self.stream.write_all(&encode_all(requests)).await?;
        let mut frames = Vec::with_capacity(requests.len());
        for _ in requests {
            frames.push(self.hear().await?);
        }
        Ok(frames)
    }

    /// Reads the next reply or push message. Safe to cancel.
    pub async fn hear(&mut self) -> io::Result<Frame> {
        loop {
            let (used, frame) = self.reply.feed(self.stream.fill_buf().await?)?;
            self.stream.consume(used);
            if let Some(frame) = frame {
                return Ok(frame);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_leaves_the_following_bytes_however_they_arrive() {
        let bytes = b"*2\r\n$5\r\nhello\r\n:1\r\n+OK\r\n$3\r\nab";
        for size in 1..=bytes.len() {
            let stream = BufReader::with_capacity(size, io::Cursor::new(bytes.to_vec()));
            let mut connection = Connection { stream, reply: PartialReply::default() };
            assert_eq!(
                connection.frame().unwrap(),
                Frame::Array(vec![Frame::bulk("hello"), Frame::Integer(1)])
            );
            assert_eq!(connection.line(), "+OK");
            assert_eq!(connection.frame().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        }
    }
}
