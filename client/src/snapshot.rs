//! Downloads a node's data as an RDB file, as `redis-cli --rdb` does.
//!
//! The transfer has a connection of its own. After `SYNC` the server sends a newline every second while it writes the
//! snapshot, then `$length` and the file.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::time::timeout;

use crate::connection::Environment;
use crate::connection::wire::{Profile, Socket, Wire, ended, stalled};
use crate::error::{Effect, Error, ErrorKind};

const CHUNK_MAX: u64 = 256 * 1024;
const LINE_MAX: u64 = 4096;

/// An RDB file that a node is sending; see [`Client::snapshot`](crate::Client::snapshot).
#[derive(Debug)]
pub struct Snapshot {
    address: Arc<str>,
    stream: BufReader<Socket>,
    stall_timeout: Duration,
    size: u64,
    remaining: u64,
}

impl Snapshot {
    pub(crate) async fn request(address: &Arc<str>, environment: &Environment) -> Result<Self, ErrorKind> {
        let stall_timeout = environment.options.stall_timeout;
        let mut wire =
            Wire::open(address, environment, Profile::Default, environment.options.connect_timeout).await?;
        let reply = timeout(stall_timeout, wire.ask(&["REPLCONF", "rdb-only", "1"])).await;
        if let Some(refusal) = reply.map_err(|_| stalled())??.as_error() {
            return Err(ErrorKind::Server(refusal.to_owned()));
        }
        wire.send(&["SYNC"]).await?;
        let mut stream = BufReader::new(wire.socket);
        let size = read_size(&mut stream, stall_timeout).await?;
        Ok(Self { address: Arc::clone(address), stream, stall_timeout, size, remaining: size })
    }

    /// The length of the whole file in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The next bytes of the file, or `None` at its end.
    ///
    /// # Errors
    /// The connection ends or stalls before the end of the file.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let wanted = self.remaining.min(CHUNK_MAX);
        if wanted == 0 {
            return Ok(None);
        }
        let mut chunk = BytesMut::with_capacity(wanted as usize);
        let read = timeout(self.stall_timeout, (&mut self.stream).take(wanted).read_buf(&mut chunk)).await;
        let read = read.map_err(|_| stalled()).and_then(ended);
        let read = read.map_err(|kind| Error::new(kind, Effect::Unknown).at(&self.address, None))?;
        self.remaining -= read as u64;
        Ok(Some(chunk.freeze()))
    }
}

async fn read_size(stream: &mut BufReader<Socket>, stall_timeout: Duration) -> Result<u64, ErrorKind> {
    loop {
        let mut line = Vec::new();
        let read = timeout(stall_timeout, stream.take(LINE_MAX).read_until(b'\n', &mut line)).await;
        ended(read.map_err(|_| stalled())?)?;
        let line = String::from_utf8_lossy(line.trim_ascii_end());
        if let Some(refusal) = line.strip_prefix('-') {
            return Err(ErrorKind::Server(refusal.to_owned()));
        }
        if !line.is_empty() {
            let size = line.strip_prefix('$').and_then(|digits| digits.parse().ok());
            return size.ok_or(ErrorKind::Unexpected { expected: "the length of a snapshot" });
        }
    }
}
