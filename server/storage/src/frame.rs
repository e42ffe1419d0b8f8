//! The format of a log segment: a file header, then frames. A frame is one write, and is replayed whole or not at all.
//!
//! A crash leaves the end of the file short, or with sectors that read as zeros. A frame that fails its checksum counts
//! as torn only if it shows one of these signs (etcd's rule) and no later frame says that it had been synced. Anything
//! else is damage.

use std::io::{self, Read, Seek, SeekFrom};

use crate::error::Problem;

const MAGIC: &[u8; 8] = b"NUTHLOG\n";
const VERSION: u32 = 1;

/// The length of a segment without frames.
pub(crate) const FILE_HEADER_LEN: u64 = 16;
/// The length of a frame without records and label.
pub(crate) const HEADER_LEN: usize = 38;

/// The first byte of a frame. Not zero, so that a written frame never starts like an unwritten sector.
const MARKER: u8 = 0xA5;
const SECTOR: u64 = 512;
const SCAN_WINDOW: u64 = 1 << 20;

pub(crate) fn file_header(segment: u32) -> Vec<u8> {
    [&MAGIC[..], &VERSION.to_le_bytes(), &segment.to_le_bytes()].concat()
}

/// What a frame says about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    /// See [`crate::Position::complete`]; holds if this is the last frame.
    pub(crate) complete: bool,
    /// The length of the label behind the records; 0 if the label is unchanged.
    pub(crate) label_len: u32,
    pub(crate) records_len: u64,
    /// The replication offset after the records.
    pub(crate) end: u64,
    /// How much of the file had been synced when the frame was written.
    pub(crate) synced_len: u64,
}

impl Header {
    /// Fills in the first [`HEADER_LEN`] bytes of a frame that will be written at file offset `at`.
    pub(crate) fn seal(self, frame: &mut [u8], at: u64) {
        let (header, payload) = frame.split_at_mut(HEADER_LEN);
        header[..2].copy_from_slice(&[MARKER, u8::from(self.complete)]);
        header[2..6].copy_from_slice(&self.label_len.to_le_bytes());
        header[6..14].copy_from_slice(&self.records_len.to_le_bytes());
        header[14..22].copy_from_slice(&self.end.to_le_bytes());
        header[22..30].copy_from_slice(&self.synced_len.to_le_bytes());
        header[30..34].copy_from_slice(&crc32fast::hash(payload).to_le_bytes());
        let checksum = header_checksum(&header[..34], at);
        header[34..].copy_from_slice(&checksum);
    }

    /// The header and the checksum of its payload, if `bytes` start with a valid one.
    fn decode(bytes: &[u8], at: u64) -> Option<(Self, u32)> {
        let bytes: &[u8; HEADER_LEN] = bytes.first_chunk()?;
        if bytes[0] != MARKER || bytes[34..] != header_checksum(&bytes[..34], at) {
            return None;
        }
        let header = Self {
            complete: bytes[1] == 1,
            label_len: u32::from_le_bytes(*bytes[2..].first_chunk()?),
            records_len: u64::from_le_bytes(*bytes[6..].first_chunk()?),
            end: u64::from_le_bytes(*bytes[14..].first_chunk()?),
            synced_len: u64::from_le_bytes(*bytes[22..].first_chunk()?),
        };
        (header.records_len <= header.end)
            .then_some((header, u32::from_le_bytes(*bytes[30..].first_chunk()?)))
    }
}

/// Covers the file offset too, so that a misplaced frame, or one stored in a value, is not valid.
fn header_checksum(fields: &[u8], at: u64) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&at.to_le_bytes());
    hasher.update(fields);
    hasher.finalize().to_le_bytes()
}

/// A frame whose checksums match.
#[derive(Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Its offset in the file.
    pub at: u64,
    /// The replication offset of its first record.
    pub start: u64,
    /// Effect records.
    pub records: &'a [u8],
    /// The new label; empty if it is unchanged.
    pub label: &'a [u8],
    /// See [`crate::Position::complete`]; holds if this is the last frame.
    pub complete: bool,
}

/// A longer buffer serves one frame, because the data that follows may need its memory.
const REUSED_MAX: usize = 1 << 20;

/// Reads the frames of one segment. It never allocates more than the file holds.
#[derive(Debug)]
pub struct FrameReader<R> {
    input: R,
    len: u64,
    at: u64,
    payload: Vec<u8>,
}

impl<R: Read + Seek> FrameReader<R> {
    /// Checks the file header of segment number `segment`.
    pub fn new(mut input: R, segment: u32) -> Result<Self, Problem> {
        let len = input.seek(SeekFrom::End(0))?;
        let header = read_at(&mut input, 0, FILE_HEADER_LEN)?;
        if header == file_header(segment) {
            return Ok(Self { input, len, at: FILE_HEADER_LEN, payload: Vec::new() });
        }
        match header.strip_prefix(MAGIC).and_then(<[u8]>::first_chunk).copied().map(u32::from_le_bytes) {
            Some(version) if version > VERSION => Err(Problem::Version(version.into())),
            Some(_) | None => Err(Problem::damaged(0, format!("not segment {segment} of an append log"))),
        }
    }

    /// The length of the frames read so far, with the file header.
    pub fn valid_len(&self) -> u64 {
        self.at
    }

    /// The last frame's records, followed by its label.
    pub(crate) fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// The next frame, or `None` at the end. A torn tail is [`Problem::Torn`].
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, Problem> {
        let at = self.at;
        if at == self.len {
            return Ok(None);
        }
        let payload_at = at + HEADER_LEN as u64;
        let left = self.len.checked_sub(payload_at).ok_or(Problem::Torn(at))?;
        let mut bytes = [0; HEADER_LEN];
        self.input.read_exact(&mut bytes)?;
        let Some((header, checksum)) = Header::decode(&bytes, at) else {
            return Err(self.classify(payload_at)?);
        };
        let payload_len = header.records_len.saturating_add(header.label_len.into());
        if payload_len > left {
            return Err(Problem::Torn(at));
        }
        let len = usize::try_from(payload_len).map_err(io::Error::other)?;
        if len.max(self.payload.capacity()) > REUSED_MAX {
            self.payload = Vec::new();
        }
        self.payload.resize(len, 0);
        self.input.read_exact(&mut self.payload)?;
        if crc32fast::hash(&self.payload) != checksum {
            return Err(self.classify(payload_at + payload_len)?);
        }
        self.at = payload_at + payload_len;
        let (records, label) = self.payload.split_at(self.payload.len() - header.label_len as usize);
        Ok(Some(Frame {
            at,
            start: header.end - header.records_len,
            records,
            label,
            complete: header.complete,
        }))
    }

    /// Decides whether the bad frame that reaches to `end` is torn or damaged.
    fn classify(&mut self, end: u64) -> io::Result<Problem> {
        let is_torn = self.has_unwritten_sector(end)? && !self.was_synced()?;
        Ok(if is_torn { Problem::Torn(self.at) } else { Problem::damaged(self.at, "checksum mismatch") })
    }

    fn has_unwritten_sector(&mut self, end: u64) -> io::Result<bool> {
        let bytes = read_at(&mut self.input, self.at, end.next_multiple_of(SECTOR) - self.at)?;
        let (first, rest) = bytes.split_at(bytes.len().min((SECTOR - self.at % SECTOR) as usize));
        Ok(rest.chunks(SECTOR as usize).chain([first]).any(|sector| sector.iter().all(|&byte| byte == 0)))
    }

    /// Whether a later frame was written after the bad one had been synced.
    fn was_synced(&mut self) -> io::Result<bool> {
        for from in (self.at..self.len).step_by(SCAN_WINDOW as usize) {
            let window = read_at(&mut self.input, from, SCAN_WINDOW + HEADER_LEN as u64)?;
            let mut headers =
                window.windows(HEADER_LEN).zip(from..).filter_map(|(bytes, at)| Header::decode(bytes, at));
            if headers.any(|(header, _)| header.synced_len > self.at) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Up to `len` bytes from offset `at`.
fn read_at(input: &mut (impl Read + Seek), at: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.seek(SeekFrom::Start(at))?;
    input.take(len).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    /// A segment, and the offset of each frame followed by the file's length.
    fn segment(payloads: &[Vec<u8>], synced: bool) -> (Vec<u8>, Vec<u64>) {
        let (mut file, mut offsets, mut end) = (file_header(1), vec![FILE_HEADER_LEN], 0);
        for payload in payloads {
            let (at, records_len) = (file.len() as u64, payload.len() as u64);
            end += records_len;
            let mut frame = [&[0; HEADER_LEN], &payload[..]].concat();
            let synced_len = if synced { at } else { FILE_HEADER_LEN };
            Header { complete: synced, label_len: 0, records_len, end, synced_len }.seal(&mut frame, at);
            file.extend(frame);
            offsets.push(file.len() as u64);
        }
        (file, offsets)
    }

    fn read(file: &[u8]) -> (Vec<Vec<u8>>, Option<Problem>) {
        let (mut reader, mut payloads) = (FrameReader::new(io::Cursor::new(file), 1).unwrap(), Vec::new());
        loop {
            match reader.next_frame() {
                Ok(Some(frame)) => payloads.push(frame.records.to_vec()),
                end => return (payloads, end.err()),
            }
        }
    }

    /// An offset behind the file header, and the index of its frame.
    fn pick(index: Index, offsets: &[u64]) -> (usize, usize) {
        let at = 16 + index.index(*offsets.last().unwrap() as usize - 16);
        (at, offsets.partition_point(|&offset| offset <= at as u64) - 1)
    }

    fn payloads() -> impl Strategy<Value = Vec<Vec<u8>>> {
        vec((1..=255_u8, 1..1500_usize).prop_map(|(byte, len)| vec![byte; len]), 1..8)
    }

    proptest! {

        #[test]
        fn a_short_file_yields_its_whole_frames(payloads in payloads(), index: Index, synced: bool) {
            let (file, offsets) = segment(&payloads, synced);
            let (at, frame) = pick(index, &offsets);
            let (found, problem) = read(&file[..at]);
            prop_assert_eq!(&found[..], &payloads[..frame]);
            match problem {
                None => prop_assert_eq!(at as u64, offsets[frame]),
                Some(problem) => prop_assert!(matches!(problem, Problem::Torn(at) if at == offsets[frame])),
            }
        }

        #[test]
        fn a_flipped_bit_is_damage(payloads in payloads(), index: Index, bit in 0..8_u8, synced: bool) {
            let (mut file, offsets) = segment(&payloads, synced);
            let (at, frame) = pick(index, &offsets);
            file[at] ^= 1_u8 << bit;
            let is_damage = matches!(read(&file).1, Some(Problem::Damaged { offset, .. }) if offset == offsets[frame]);
            prop_assert!(is_damage);
        }

        #[test]
        fn a_zeroed_sector_is_torn_unless_it_was_synced(payloads in payloads(), index: Index, synced: bool) {
            let (mut file, offsets) = segment(&payloads, synced);
            let sector = pick(index, &offsets).0 / 512 * 512;
            let end = file.len().min(sector + 512);
            file[sector.max(16)..end].fill(0);
            let (found, problem) = read(&file);
            prop_assert_eq!(&found[..], &payloads[..found.len()]);
            let has_witness = synced && offsets[payloads.len() - 1] >= end as u64;
            prop_assert_eq!(matches!(problem.unwrap(), Problem::Torn(_)), !has_witness);
        }
    }

    #[test]
    fn a_newer_version_and_another_segment_are_refused() {
        let mut file = file_header(1);
        assert!(matches!(
            FrameReader::new(io::Cursor::new(&file), 2),
            Err(Problem::Damaged { offset: 0, .. })
        ));
        file[8] = 2;
        assert!(matches!(FrameReader::new(io::Cursor::new(&file), 1), Err(Problem::Version(2))));
    }
}
