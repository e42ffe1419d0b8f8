//! Adapters between chunked transfers and the blocking RDB reader and writer.

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};
use ring::digest::{Context, SHA256};

/// Reads from a function that returns chunks, and `None` at the end.
pub(crate) struct ChunkReader<F> {
    next: F,
    chunk: Bytes,
}

impl<F: FnMut() -> io::Result<Option<Bytes>>> ChunkReader<F> {
    pub(crate) fn new(next: F) -> Self {
        Self { next, chunk: Bytes::new() }
    }
}

impl<F: FnMut() -> io::Result<Option<Bytes>>> Read for ChunkReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() {
            self.chunk = (self.next)()?.unwrap_or_default();
        }
        (&mut self.chunk).reader().read(buffer)
    }
}

/// Computes the SHA-256 of the bytes that are read or written through it.
pub(crate) struct Hashed<T> {
    inner: T,
    digest: Context,
}

impl<T> Hashed<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self { inner, digest: Context::new(&SHA256) }
    }

    /// The checksum so far, as `sha256sum` prints it.
    pub(crate) fn sha256(&self) -> String {
        self.digest.clone().finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).inspect(|&read| self.digest.update(&buffer[..read]))
    }
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).inspect(|&written| self.digest.update(&bytes[..written]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
