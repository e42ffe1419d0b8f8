//! The packed forms that Redis keeps small collections in: listpack, ziplist, zipmap and intset.
//!
//! Each is one blob, copied out of a server's memory as it was. Every offset in it may be wrong, so each element is read
//! from the front on by its own header alone; the lengths for reading backwards are passed over, and the total at the
//! front is not believed.
//!
//! Source: Redis' `listpack.c`, `ziplist.c`, `zipmap.c` and `intset.c`, which describe their forms.

use super::read::{Malformed, Read, Reader};
use crate::value::Item;

const END: u8 = 0xFF;

/// How many bytes a listpack has, in four, and how many elements, in two.
const LISTPACK_HEADER: usize = 6;

/// Who is shown the elements; an error ends the reading.
pub(super) type Visit<'v> = &'v mut dyn FnMut(Item<'_>) -> Read<()>;

/// The elements of a listpack, in order.
pub(super) fn listpack(blob: &[u8], visit: Visit<'_>) -> Read<()> {
    let mut reader = listpack_items(blob)?;
    let mut count = 0;
    while let Some(item) = listpack_item(&mut reader)? {
        visit(item)?;
        count += 1;
    }
    // The highest count means "unknown".
    let announced = u16::from_le_bytes([blob[4], blob[5]]);
    if announced == u16::MAX || usize::from(announced) == count { Ok(()) } else { Err(Malformed) }
}

/// A listpack behind its header.
pub(super) fn listpack_items(blob: &[u8]) -> Read<Reader<'_>> {
    blob.get(LISTPACK_HEADER..).map(Reader::new).ok_or(Malformed)
}

/// The next element of a listpack; none at its end.
pub(super) fn listpack_item<'a>(reader: &mut Reader<'a>) -> Read<Option<Item<'a>>> {
    let before = reader.left();
    let first = reader.byte()?;
    let item = match first {
        END if reader.is_at_end() => return Ok(None),
        0x00..=0x7F => Item::Integer(i64::from(first)),
        0x80..=0xBF => Item::Bytes(reader.take(usize::from(first & 0x3F))?),
        0xC0..=0xDF => {
            let number = i64::from(first & 0x1F) << 8 | i64::from(reader.byte()?);
            Item::Integer(if number >= 1 << 12 { number - (1 << 13) } else { number })
        }
        0xE0..=0xEF => {
            let len = usize::from(first & 0x0F) << 8 | usize::from(reader.byte()?);
            Item::Bytes(reader.take(len)?)
        }
        0xF0 => {
            let len = u32::from_le_bytes(reader.array()?) as usize;
            Item::Bytes(reader.take(len)?)
        }
        0xF1 => Item::Integer(i64::from(i16::from_le_bytes(reader.array()?))),
        0xF2 => Item::Integer(integer_24(reader.array()?)),
        0xF3 => Item::Integer(i64::from(i32::from_le_bytes(reader.array()?))),
        0xF4 => Item::Integer(i64::from_le_bytes(reader.array()?)),
        0xF5..=0xFF => return Err(Malformed),
    };
    let element = before - reader.left();
    // Where the number just fills its bytes, most releases of Redis and Valkey put a zero byte before it, and some do not.
    let lacks_padding = reader.byte()? != 0 && matches!(element, 16_383 | 2_097_151 | 268_435_455);
    reader.take(back_length(element) - 1 - usize::from(lacks_padding))?;
    Ok(Some(item))
}

/// A listpack that is being written, of less than 4 GiB.
pub(super) struct Listpack {
    bytes: Vec<u8>,
    len: usize,
}

impl Listpack {
    pub(super) fn new() -> Self {
        Self { bytes: vec![0; LISTPACK_HEADER], len: 0 }
    }

    /// How many elements it has.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn extend<'a>(&mut self, items: impl IntoIterator<Item = Item<'a>>) {
        items.into_iter().for_each(|item| self.push(item));
    }

    fn push(&mut self, item: Item<'_>) {
        let (begin, out) = (self.bytes.len(), &mut self.bytes);
        match item {
            Item::Integer(number @ 0..0x80) => out.push(number as u8),
            Item::Integer(number @ -0x1000..0x1000) => {
                out.extend((0xC000 | number as u16 & 0x1FFF).to_be_bytes())
            }
            Item::Integer(number) => match i32::try_from(number) {
                Ok(short) => out.extend([0xF3].into_iter().chain(short.to_le_bytes())),
                Err(_) => out.extend([0xF4].into_iter().chain(number.to_le_bytes())),
            },
            Item::Bytes(bytes) => {
                match bytes.len() {
                    len @ ..0x40 => out.push(0x80 | len as u8),
                    len @ ..0x1000 => out.extend((0xE000 | len as u16).to_be_bytes()),
                    len => out.extend([0xF0].into_iter().chain((len as u32).to_le_bytes())),
                }
                out.extend_from_slice(bytes);
            }
        }
        // To be read backwards: seven bits a byte, and the eighth in all but the first.
        let element = out.len() - begin;
        let last = back_length(element) - 1;
        out.extend((0..=last).map(|at| (element >> (7 * (last - at))) as u8 & 0x7F | u8::from(at > 0) << 7));
        self.len += 1;
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let (total, len) = (self.bytes.len() as u32, u16::try_from(self.len).unwrap_or(u16::MAX));
        self.bytes[..4].copy_from_slice(&total.to_le_bytes());
        self.bytes[4..LISTPACK_HEADER].copy_from_slice(&len.to_le_bytes());
        self.bytes
    }
}

/// How many bytes the length behind a listpack's element takes.
fn back_length(element: usize) -> usize {
    match element {
        0..=127 => 1,
        128..=16_382 => 2,
        16_383..=2_097_150 => 3,
        2_097_151..=268_435_454 => 4,
        _ => 5,
    }
}

fn integer_24([low, middle, high]: [u8; 3]) -> i64 {
    i64::from(i32::from_le_bytes([0, low, middle, high]) >> 8)
}

/// The elements of a ziplist, in order.
pub(super) fn ziplist(blob: &[u8], visit: Visit<'_>) -> Read<()> {
    let mut reader = Reader::new(blob);
    reader.take(10)?;
    loop {
        match reader.byte()? {
            END if reader.is_at_end() => return Ok(()),
            END => return Err(Malformed),
            // How long the element before is, in four more bytes.
            0xFE => drop(reader.take(4)?),
            _ => {}
        }
        let first = reader.byte()?;
        visit(match first {
            0x00..=0x3F => Item::Bytes(reader.take(usize::from(first))?),
            0x40..=0x7F => {
                let len = usize::from(first & 0x3F) << 8 | usize::from(reader.byte()?);
                Item::Bytes(reader.take(len)?)
            }
            0x80..=0xBF => {
                let len = u32::from_be_bytes(reader.array()?) as usize;
                Item::Bytes(reader.take(len)?)
            }
            0xC0 => Item::Integer(i64::from(i16::from_le_bytes(reader.array()?))),
            0xD0 => Item::Integer(i64::from(i32::from_le_bytes(reader.array()?))),
            0xE0 => Item::Integer(i64::from_le_bytes(reader.array()?)),
            0xF0 => Item::Integer(integer_24(reader.array()?)),
            0xF1..=0xFD => Item::Integer(i64::from(first & 0x0F) - 1),
            0xFE => Item::Integer(i64::from(i8::from_le_bytes(reader.array()?))),
            0xC1..=0xCF | 0xD1..=0xDF | 0xE1..=0xEF | 0xFF => return Err(Malformed),
        })?;
    }
}

/// The fields and values of a zipmap, in turn.
pub(super) fn zipmap(blob: &[u8], visit: Visit<'_>) -> Read<()> {
    let mut reader = Reader::new(blob);
    reader.byte()?;
    let mut is_value = false;
    loop {
        let len = match reader.byte()? {
            END if reader.is_at_end() && !is_value => return Ok(()),
            END => return Err(Malformed),
            0xFE => u32::from_le_bytes(reader.array()?) as usize,
            len => usize::from(len),
        };
        // A value may have unused room behind it.
        let unused = if is_value { usize::from(reader.byte()?) } else { 0 };
        visit(Item::Bytes(reader.take(len)?))?;
        reader.take(unused)?;
        is_value = !is_value;
    }
}

/// The integers of an intset.
pub(super) fn intset(blob: &[u8], visit: Visit<'_>) -> Read<()> {
    let mut reader = Reader::new(blob);
    let (width, count) = (u32::from_le_bytes(reader.array()?), u32::from_le_bytes(reader.array()?));
    for _ in 0..count {
        visit(Item::Integer(match width {
            2 => i64::from(i16::from_le_bytes(reader.array()?)),
            4 => i64::from(i32::from_le_bytes(reader.array()?)),
            8 => i64::from_le_bytes(reader.array()?),
            _ => return Err(Malformed),
        }))?;
    }
    if reader.is_at_end() { Ok(()) } else { Err(Malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Form = fn(&[u8], Visit<'_>) -> Read<()>;

    #[test]
    fn both_forms_of_a_back_length_are_read_also_in_one_listpack() {
        for element in [16_383, 2_097_151] {
            let value = "a".repeat(element - 5);
            let mut long = Listpack::new();
            long.extend([&value, &value, "hello"].map(|text| Item::Bytes(text.as_bytes())));
            let mut blob = long.finish();
            assert_eq!(blob.remove(LISTPACK_HEADER + element), 0);
            let mut items = Vec::new();
            let read = listpack(&blob, &mut |item| {
                items.push(item.to_vec());
                Ok(())
            });
            assert_eq!(read, Ok(()));
            assert!(items == [value.as_bytes(), value.as_bytes(), b"hello"]);
            blob[4] = 4;
            assert_eq!(listpack(&blob, &mut |_| Ok(())), Err(Malformed));
        }
    }

    #[track_caller]
    fn check(form: Form, blob: &[u8], expected: &[&str]) {
        let mut texts = Vec::new();
        let read = form(blob, &mut |item| {
            texts.push(String::from_utf8_lossy(&item.to_vec()).into_owned());
            Ok(())
        });
        assert_eq!((read, texts), (Ok(()), expected.iter().map(|text| (*text).to_owned()).collect()));
        for len in 0..blob.len() {
            assert_eq!(form(&blob[..len], &mut |_| Ok(())), Err(Malformed), "cut off after {len}");
        }
    }

    #[test]
    fn ziplists_are_read() {
        // A string, an immediate, and integers of every width.
        let blob = b"\x30\0\0\0\x20\0\0\0\x07\0\
            \x00\x02hi\x04\xf3\x02\xfe\x9c\x03\xc0\xe8\x03\x04\xf0\x60\x79\xfe\x05\xd0\x00\x94\x35\x77\
            \x06\xe0\x00\xf2\x05\x2a\x01\x00\x00\x00\xff";
        check(ziplist, blob, &["hi", "2", "-100", "1000", "-100000", "2000000000", "5000000000"]);
        // A long element before, and lengths in two and five bytes.
        let mut blob = vec![0; 10];
        blob.extend_from_slice(b"\x00\x40\x03abc\xfe\x06\x00\x00\x00\x80\x00\x00\x00\x02de\xff");
        check(ziplist, &blob, &["abc", "de"]);
    }

    #[test]
    fn zipmaps_are_read() {
        check(zipmap, b"\x02\x03key\x05\x00value\x01n\x01\x021xx\xff", &["key", "value", "n", "1"]);
    }

    #[test]
    fn intsets_are_read() {
        check(intset, b"\x02\0\0\0\x02\0\0\0\xff\xff\x07\0", &["-1", "7"]);
        check(intset, b"\x08\0\0\0\x01\0\0\0\x00\xf2\x05\x2a\x01\x00\x00\x00", &["5000000000"]);
        assert_eq!(intset(b"\x03\0\0\0\x01\0\0\0abc", &mut |_| Ok(())), Err(Malformed));
    }

    #[test]
    fn listpacks_are_read() {
        let mut blob = vec![0, 0, 0, 0, 7, 0];
        blob.extend_from_slice(b"\x05\x01\x82hi\x03\xdf\xff\x02\xe0\x01a\x03\xf0\x01\0\0\0b\x06");
        blob.extend_from_slice(b"\xf1\xe8\x03\x03\xf2\x60\x79\xfe\x04\xff");
        check(listpack, &blob, &["5", "hi", "-1", "a", "b", "1000", "-100000"]);
    }
}
