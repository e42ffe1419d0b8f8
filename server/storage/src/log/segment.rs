//! The segment file that is open for appending.
//!
//! A frame whose write failed is kept and written again at the same offset, so the file never has more than a torn tail.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::state::{Mark, State};
use crate::directory::Directory;
use crate::files::TempFile;
use crate::frame::{HEADER_LEN, Header, file_header};
use crate::quota::charge_append;

/// A frame buffer keeps at most this much capacity between writes.
const BUFFER_KEPT: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Segment {
    /// Shared, so that a sync does not block writes.
    pub(super) file: Arc<File>,
    pub(super) len: u64,
    pub(super) synced_len: u64,
    /// The last frame in the file.
    pub(super) written: Mark,
    pub(super) frame: Vec<u8>,
    /// Set while `frame` waits to be written.
    unwritten: Option<Mark>,
}

impl Segment {
    /// Durably creates an empty segment.
    pub(super) fn create(directory: &Directory, number: u32) -> io::Result<Self> {
        let path = directory.segment(number);
        let mut file = TempFile::create(directory.path())?;
        file.write_all(&file_header(number))?;
        file.persist(&path)?;
        Self::open(&path)
    }

    /// Opens a segment that is valid and synced to its end.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = Arc::new(File::options().write(true).open(path)?);
        let len = file.metadata()?.len();
        Ok(Self { file, len, synced_len: len, written: Mark::default(), frame: Vec::new(), unwritten: None })
    }

    /// Writes everything that is queued.
    pub(super) fn write_queue(&mut self, state: &Mutex<State>) -> io::Result<()> {
        self.write_frame()?;
        let Some((mark, label_len)) = state.lock().take_frame(&mut self.frame) else { return Ok(()) };
        let header = Header {
            complete: mark.complete,
            label_len: label_len as u32,
            records_len: (self.frame.len() - HEADER_LEN - label_len) as u64,
            end: mark.end,
            synced_len: self.synced_len,
        };
        header.seal(&mut self.frame, self.len);
        self.unwritten = Some(mark);
        self.write_frame()
    }

    fn write_frame(&mut self) -> io::Result<()> {
        let Some(mark) = self.unwritten else { return Ok(()) };
        charge_append(&self.file, self.len, self.frame.len())?;
        self.file.write_all_at(&self.frame, self.len)?;
        self.len += self.frame.len() as u64;
        (self.written, self.unwritten) = (mark, None);
        self.frame.clear();
        self.frame.shrink_to(BUFFER_KEPT);
        Ok(())
    }
}
