//! The names and values of a stream's entry, in turn, read where they lie: in a request, in a record or in the stream.

use std::fmt;

use nuthatch_proto::resp::Args;

use crate::value::{IntegerText, Item};

/// How many bytes the length of a name or a value takes in a record.
const LENGTH: usize = size_of::<u32>();

/// An entry of more bytes than this begins a node, whatever the limits are. So it is stored alike in all copies of its stream.
pub(super) const LONG_ENTRY: usize = 64 * 1024;

/// See the module.
#[derive(Clone, Copy)]
pub struct Fields<'a>(Source<'a>);

#[derive(Clone, Copy)]
enum Source<'a> {
    Request(Args<'a>),
    /// Each behind its length.
    Record(&'a [u8]),
    /// Packed items, taken from the two in turn; from the first alone while the second has none.
    Node(&'a [u8], &'a [u8]),
}

impl<'a> Fields<'a> {
    /// Those that a client gives, if they are pairs, and one at least.
    pub(crate) fn of_request(args: Args<'a>) -> Option<Self> {
        are_pairs(args.len()).then_some(Self(Source::Request(args)))
    }

    /// The same for those that were [recorded](Self::record).
    pub(crate) fn of_record(bytes: &'a [u8]) -> Option<Self> {
        let (mut rest, mut count) = (bytes, 0);
        while !rest.is_empty() {
            recorded(&mut rest)?;
            count += 1;
        }
        are_pairs(count).then_some(Self(Source::Record(bytes)))
    }

    /// Packed names and packed values; or both in turn, and nothing.
    pub(crate) fn of_node(names: &'a [u8], values: &'a [u8]) -> Self {
        Self(Source::Node(names, values))
    }

    /// What [`Self::of_node`] was given, if they lie in a stream.
    pub(crate) fn stored(self) -> Option<[&'a [u8]; 2]> {
        match self.0 {
            Source::Node(first, second) => Some([first, second]),
            Source::Request(_) | Source::Record(_) => None,
        }
    }

    /// The packed names and the packed values of a [long](LONG_ENTRY) entry that lies in a stream. Takes no time for any number of fields.
    pub(crate) fn long(self) -> Option<[&'a [u8]; 2]> {
        self.stored().filter(|[names, values]| names.len() + values.len() > LONG_ENTRY)
    }

    /// Appends one name or value as a record has it.
    pub(crate) fn record(out: &mut Vec<u8>, item: Item<'_>) {
        let mut room = IntegerText::new();
        let bytes = item.bytes(&mut room);
        out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        out.extend_from_slice(bytes);
    }

    /// A name, its value, the next name and so on.
    pub(crate) fn iter(self) -> impl Iterator<Item = Item<'a>> + Clone {
        let mut source = self.0;
        std::iter::from_fn(move || match &mut source {
            Source::Request(args) => {
                let first = args.get(0)?;
                *args = args.skip(1);
                Some(Item::new(first))
            }
            Source::Record(rest) => recorded(rest).map(Item::new),
            Source::Node([], _) => None,
            Source::Node(next, other) => {
                let (item, taken) = Item::unpack(next);
                *next = &next[taken..];
                if !other.is_empty() {
                    std::mem::swap(next, other);
                }
                Some(item)
            }
        })
    }

    pub(crate) fn names(self) -> impl Iterator<Item = Item<'a>> + Clone {
        self.iter().step_by(2)
    }

    pub(crate) fn values(self) -> impl Iterator<Item = Item<'a>> + Clone {
        self.iter().skip(1).step_by(2)
    }

    /// About how many bytes they take in a record, which is less than three times as many.
    pub(crate) fn weight(self) -> usize {
        self.iter().map(|item| LENGTH + item.packed_len()).sum()
    }
}

impl fmt::Debug for Fields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

fn are_pairs(count: usize) -> bool {
    count > 0 && count.is_multiple_of(2)
}

fn recorded<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, behind) = rest.split_first_chunk()?;
    let (bytes, behind) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *rest = behind;
    Some(bytes)
}
