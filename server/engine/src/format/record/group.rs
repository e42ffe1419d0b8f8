//! The record that precedes the changes of one request to several slots or databases.
//!
//! ```text
//! group   13 | head | database 0 | slot of the first change 2 | subkind 0 | bytes of the changes 8
//! noted   length | head | database 0 | slot 0 2 | subkind 1 | bytes of the changes 8 | note
//! stamped length | head | database 0 | slot of the first change 2 | subkind 2 or 3 | bytes of the changes 8 | receipts
//! ```
//!
//! A note holds the checkpoints of a standby cluster. Receipts hold the replies of forwarded requests, and need cluster version 5.
//! The engine reads neither. Subkind 3 has exactly one change, so a replica that ignores the header cannot stop inside the group.
//!
//! A replica applies a group under the locks of all its slots. Readers that work slot by slot skip this record.

use super::append::number;
use super::read::frame;
use super::{KIND_BITS, Malformed, Record, VERSION, kind};

const HEAD: u8 = VERSION << KIND_BITS | kind::GROUP;
const ATOMIC: u8 = 0;
const NOTED: u8 = 1;
const STAMPED: u8 = 2;
const STAMPED_SINGLE: u8 = 3;

/// Records that readers must see all at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Group<'a> {
    /// The records behind the header.
    pub records: &'a [u8],
    /// The header's note, or nothing.
    pub note: &'a [u8],
    /// The length of the header.
    pub header_len: usize,
    /// The header's receipts, or nothing.
    pub receipts: &'a [u8],
    /// Its record can be applied like one outside a group.
    pub(crate) is_single: bool,
}

impl<'a> Group<'a> {
    /// The length of the record that begins a group without a note.
    pub(crate) const HEADER_LEN: usize = 14;

    /// Whether the bytes begin with a group's header.
    #[inline]
    pub fn starts(bytes: &[u8]) -> bool {
        bytes
            .iter()
            .take(5)
            .position(|byte| *byte < 0x80)
            .is_some_and(|last| bytes.get(last + 1) == Some(&HEAD))
    }

    /// The group that the bytes begin with; `None` if they begin with another record, or end within the group.
    #[inline(always)]
    pub fn read(bytes: &'a [u8]) -> Result<Option<Self>, Malformed> {
        // A replica asks this twice of every record. Most are short, and either plain or a forwarded write.
        match *bytes {
            [0..0x80, head, ..] | [0x80..=0xFF, 0..0x80, head, ..] if head != HEAD => Ok(None),
            [
                len @ 14..0x80,
                HEAD,
                0,
                _,
                0..0x40,
                STAMPED_SINGLE,
                low @ 1..=0xFF,
                high,
                0,
                0,
                0,
                0,
                0,
                0,
                ..,
            ] => {
                let header_len = 1 + usize::from(len);
                let records =
                    bytes.get(header_len..header_len + usize::from(u16::from_le_bytes([low, high])));
                Ok(records.map(|records| Self {
                    records,
                    note: &[],
                    header_len,
                    receipts: &bytes[Self::HEADER_LEN..header_len],
                    is_single: true,
                }))
            }
            _ => Self::read_any(bytes),
        }
    }

    fn read_any(bytes: &'a [u8]) -> Result<Option<Self>, Malformed> {
        if !Self::starts(bytes) {
            return Ok(None);
        }
        let Some((mut fields, taken)) = frame(bytes)? else { return Ok(None) };
        fields.begin()?;
        let subkind = fields.byte("subkind")?;
        let len = usize::try_from(u64::from_le_bytes(fields.array("length")?)).ok();
        let (note, receipts): (&[u8], &[u8]) = match (subkind, fields.rest()) {
            (ATOMIC, []) => (&[], &[]),
            (NOTED, note @ [_, ..]) => (note, &[]),
            (STAMPED | STAMPED_SINGLE, receipts @ [_, ..]) => (&[], receipts),
            _ => return Err(Malformed::Value("subkind")),
        };
        Ok(len.and_then(|len| bytes[taken..].get(..len)).map(|records| Self {
            records,
            note,
            header_len: taken,
            receipts,
            is_single: subkind == STAMPED_SINGLE && !records.is_empty(),
        }))
    }

    /// Its length with the header.
    pub fn encoded_len(self) -> usize {
        self.header_len + self.records.len()
    }

    /// Makes the records, of which there may be none, a group with that note.
    pub fn with_note(note: &[u8], mut records: Vec<u8>) -> Vec<u8> {
        records.reserve_exact(Self::HEADER_LEN + 10 + note.len());
        prepend(&mut records, 0, if note.is_empty() { ATOMIC } else { NOTED }, note);
        records
    }

    /// Makes the records a group. With receipts there may be no record. Without, those of one slot in one database stay as they are.
    #[inline]
    pub fn wrap(records: &mut Vec<u8>, receipts: Option<&[u8]>) {
        if let Some(receipts) = receipts {
            let first = Record::slot_of(records).ok().flatten();
            let is_single = first.is_some_and(|(_, len)| len == records.len());
            let subkind = if is_single { STAMPED_SINGLE } else { STAMPED };
            prepend(records, first.map_or(0, |(slot, _)| slot.number()), subkind, receipts);
        } else if let Some((slot, true)) = first_slot(records) {
            prepend(records, slot, ATOMIC, &[]);
        }
    }

    /// The length of a header at the start of the bytes that a replica may pass over, or 0.
    #[inline]
    pub(crate) fn skipped_len(bytes: &'a [u8]) -> usize {
        Self::read(bytes).ok().flatten().filter(|group| group.is_single).map_or(0, |group| group.header_len)
    }
}

/// The slot of the first record, and whether another is of a different slot or database.
fn first_slot(mut records: &[u8]) -> Option<(u16, bool)> {
    let mut places = std::iter::from_fn(|| {
        let (mut fields, taken) = frame(records).ok()??;
        records = &records[taken..];
        fields.begin().ok().map(|(_, db, slot)| (db, slot))
    });
    let first = places.next()?;
    Some((first.1.number(), places.any(|place| place != first)))
}

fn prepend(records: &mut Vec<u8>, slot: u16, subkind: u8, payload: &[u8]) {
    const FIELDS_LEN: usize = Group::HEADER_LEN - 1;
    let len = records.len();
    let mut length = [0; 10];
    let used = number(&mut length, (FIELDS_LEN + payload.len()) as u64);
    let header_len = used + FIELDS_LEN + payload.len();
    // Doubling could take gigabytes.
    records.reserve_exact(header_len);
    records.resize(header_len + len, 0);
    records.copy_within(..len, header_len);
    records[..length.len()].copy_from_slice(&length);
    let fields = &mut records[used..header_len];
    let [low, high] = slot.to_le_bytes();
    fields[..5].copy_from_slice(&[HEAD, 0, low, high, subkind]);
    fields[5..FIELDS_LEN].copy_from_slice(&(len as u64).to_le_bytes());
    fields[FIELDS_LEN..].copy_from_slice(payload);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_path_agrees_whichever_byte_is_changed() {
        let mut group = vec![0; 300];
        prepend(&mut group, 9, STAMPED_SINGLE, b"receipt");
        for (at, byte) in (0..Group::HEADER_LEN).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut changed = group.clone();
            changed[at] = byte;
            for bytes in [&changed[..], &changed[..20], &changed[..100]] {
                assert_eq!(Group::read(bytes), Group::read_any(bytes), "{at} {byte}");
            }
        }
    }
}
