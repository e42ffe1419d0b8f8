//! Keeps bytes for a while: a few in memory, and the rest in an unnamed file.
//!
//! The file's pages are reused, so it is only as long as the most that it held at once. It is never synced. If it cannot be
//! written, bytes stay in memory, because a node without a disk must still be able to serve a replica.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use crate::quota::charge_append;

const PAGE: usize = 32 * 1024;

/// Bytes that a [`Scratch`] keeps.
#[derive(Debug)]
pub(super) enum Chunk {
    Memory(Box<[u8]>),
    Page { offset: u64, len: usize },
}

#[derive(Debug)]
pub(super) struct Scratch {
    directory: PathBuf,
    memory_max: usize,
    /// The bytes in memory.
    pub(super) memory: usize,
    /// Created when it is first needed.
    file: Option<File>,
    file_len: u64,
    free_pages: Vec<u64>,
    /// The first error, after which nothing more goes to the file.
    failure: Option<io::Error>,
}

impl Scratch {
    pub(super) fn new(directory: PathBuf, memory_max: usize) -> Self {
        Self {
            directory,
            memory_max,
            memory: 0,
            file: None,
            file_len: 0,
            free_pages: Vec::new(),
            failure: None,
        }
    }

    /// Why more is in memory than should be, if it is.
    pub(super) fn overflow(&self) -> Option<String> {
        let error = self.failure.as_ref().filter(|_| self.memory > self.memory_max)?;
        Some(format!("cannot write a scratch file in {}: {error}", self.directory.display()))
    }

    pub(super) fn put(&mut self, bytes: &[u8]) -> Vec<Chunk> {
        bytes.chunks(PAGE).map(|page| self.put_page(page)).collect()
    }

    fn put_page(&mut self, bytes: &[u8]) -> Chunk {
        if self.memory + bytes.len() > self.memory_max && self.failure.is_none() {
            match self.write(bytes) {
                Ok(offset) => return Chunk::Page { offset, len: bytes.len() },
                Err(error) => self.failure = Some(error),
            }
        }
        self.memory += bytes.len();
        Chunk::Memory(bytes.into())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<u64> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(tempfile::tempfile_in(&self.directory)?),
        };
        let offset = self.free_pages.pop().unwrap_or(self.file_len);
        if offset == self.file_len {
            charge_append(file, offset, PAGE)?;
            self.file_len += PAGE as u64;
        }
        file.write_all_at(bytes, offset).map(|()| offset)
    }

    /// Appends a chunk to `out`, and frees its space.
    pub(super) fn take(&mut self, chunk: Chunk, out: &mut Vec<u8>) -> io::Result<()> {
        match chunk {
            Chunk::Memory(bytes) => {
                self.memory -= bytes.len();
                out.extend_from_slice(&bytes);
                Ok(())
            }
            Chunk::Page { offset, len } => {
                self.free_pages.push(offset);
                let from = out.len();
                out.resize(from + len, 0);
                self.file.as_ref().ok_or(io::ErrorKind::NotFound)?.read_exact_at(&mut out[from..], offset)
            }
        }
    }
}
