//! Memcached items, and the arguments and replies of the commands on them: `MC.READ`, `MC.UPDATE` and `MC.WRITE`.
//!
//! An item is a string that begins with a [`Header`], so files, replication and compression treat it like any other.
//! Each command takes a key, an [`Operation`] and an item. Its reply is a [`Status`] as an integer, or a [`Report`] as a string.

use bitflags::bitflags;

use crate::commands::DataCommand;

/// No UTF-8 text begins with the first byte. The last is the version of the header.
pub const MAGIC: [u8; 3] = [0xfd, b'M', 1];

const OPERATION_VERSION: u8 = 1;

/// The option with which FLUSHDB deletes only the items.
pub const FLUSH_ITEMS: &str = "MC.ITEMS";

/// A larger expiry time is a Unix time.
pub const RELATIVE_EXPIRY_MAX: i64 = 30 * 24 * 60 * 60;

bitflags! {
    /// The state byte of a header.
    #[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
    pub struct State: u8 {
        /// The item was invalidated.
        const STALE = 1;
        /// A client has won the lease to compute the next value.
        const LEASED = 1 << 1;
        /// The client chose the token, so a smaller one is older.
        const ORDERED_TOKEN = 1 << 2;
    }

    /// The switches of an operation.
    #[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
    pub struct Options: u8 {
        /// Success is answered with a [`Report`].
        const REPORT = 1;
        /// The item's data follows that.
        const DATA = 1 << 1;
        /// A deletion, or a write with an old token, marks the item as stale.
        const INVALIDATE = 1 << 2;
        /// A deletion leaves an item without data.
        const TOMBSTONE = 1 << 3;
        /// The read does not count as a use for eviction.
        const NO_TOUCH = 1 << 4;
        /// The report has the idle time.
        const IDLE_TIME = 1 << 5;
        /// `recache` is compared with the new expiry time.
        const RECACHE_AFTER_TOUCH = 1 << 6;
    }
}

/// What precedes an item's data.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The lease.
    pub state: State,
    /// The client's own bits.
    pub flags: u32,
    /// The CAS value.
    pub token: u64,
}

impl Header {
    /// The magic, the state, the flags and the token, in little-endian order.
    pub const LEN: usize = 16;

    /// The stored form.
    #[inline]
    pub fn encode(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..3].copy_from_slice(&MAGIC);
        bytes[3] = self.state.bits();
        bytes[4..8].copy_from_slice(&self.flags.to_le_bytes());
        bytes[8..].copy_from_slice(&self.token.to_le_bytes());
        bytes
    }

    /// The header and the data of a string. `None` if it is no item.
    #[inline]
    pub fn split(mut string: &[u8]) -> Option<(Self, &[u8])> {
        let rest = &mut string;
        if take(rest)? != MAGIC {
            return None;
        }
        let state = State::from_bits_retain(u8::from_le_bytes(take(rest)?));
        let flags = u32::from_le_bytes(take(rest)?);
        let token = u64::from_le_bytes(take(rest)?);
        Some((Self { state, flags, token }, string))
    }
}

#[inline]
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// What an operation does. Nodes exchange the numbers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the Memcached command of its name")]
pub enum Kind {
    #[default]
    Get = 0,
    Set = 1,
    Add = 2,
    Replace = 3,
    Append = 4,
    Prepend = 5,
    Delete = 6,
    Increment = 7,
    Decrement = 8,
}

impl Kind {
    /// In the order of their numbers.
    pub const ALL: [Self; 9] = [
        Self::Get,
        Self::Set,
        Self::Add,
        Self::Replace,
        Self::Append,
        Self::Prepend,
        Self::Delete,
        Self::Increment,
        Self::Decrement,
    ];

    /// Whether the request brings data.
    #[inline]
    pub fn stores(self) -> bool {
        matches!(self, Self::Set | Self::Add | Self::Replace | Self::Append | Self::Prepend)
    }
}

/// One request on one item. Expiry times are Memcached's: 0 is never, and a negative one has passed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    /// What it does.
    pub kind: Kind,
    /// Its switches.
    pub options: Options,
    /// The token that the item must have.
    pub compare: Option<u64>,
    /// The item's new expiry time.
    pub expiry: Option<i64>,
    /// If present, a missing item is created with this expiry time.
    pub create: Option<i64>,
    /// The reader wins the lease of an item that expires before this time.
    pub recache: Option<i64>,
    /// The step of a counter, or the most data that an append may leave.
    pub amount: Option<u64>,
    /// The value of a counter that is created.
    pub initial: Option<u64>,
}

impl Operation {
    /// The version, the kind, the options, a bit for each number that is present, and those numbers.
    pub const LEN_MAX: usize = 4 + 6 * 8;

    /// The command with the least rights that can run it. Only `MC.WRITE` needs memory.
    #[inline]
    pub fn command(&self) -> DataCommand {
        if self.kind.stores() || self.create.is_some() {
            DataCommand::McWrite
        } else if self.kind != Kind::Get || self.expiry.is_some() {
            DataCommand::McUpdate
        } else {
            DataCommand::McRead
        }
    }

    /// Whether it stores its item whatever the key holds.
    pub fn overwrites(&self) -> bool {
        self.kind == Kind::Set && self.compare.is_none()
    }

    /// The argument.
    #[inline(always)]
    pub fn encode<'a>(&self, buffer: &'a mut [u8; Self::LEN_MAX]) -> &'a [u8] {
        let [expiry, create, recache] =
            [self.expiry, self.create, self.recache].map(|time| time.map(i64::cast_unsigned));
        let mut present = 0;
        let mut len = 4;
        for (bit, number) in
            [self.compare, expiry, create, recache, self.amount, self.initial].into_iter().enumerate()
        {
            if let Some(number) = number {
                present |= 1 << bit;
                buffer[len..len + 8].copy_from_slice(&number.to_le_bytes());
                len += 8;
            }
        }
        buffer[..4].copy_from_slice(&[OPERATION_VERSION, self.kind as u8, self.options.bits(), present]);
        &buffer[..len]
    }

    /// `None` unless [`Self::encode`] has written the bytes.
    #[inline]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let [OPERATION_VERSION, kind, options, present @ 0..64] = take(&mut bytes)? else { return None };
        if bytes.len() != 8 * present.count_ones() as usize {
            return None;
        }
        let mut number =
            |bit: u8| if present & 1 << bit == 0 { None } else { take(&mut bytes).map(u64::from_le_bytes) };
        Some(Self {
            kind: *Kind::ALL.get(usize::from(kind))?,
            options: Options::from_bits(options)?,
            compare: number(0),
            expiry: number(1).map(u64::cast_signed),
            create: number(2).map(u64::cast_signed),
            recache: number(3).map(u64::cast_signed),
            amount: number(4),
            initial: number(5),
        })
    }
}

/// The outcome of an operation. Nodes exchange the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// It has succeeded.
    Done = 0,
    /// There is no item.
    Missing = 1,
    /// The condition of an add, a replace or an append does not hold.
    NotStored = 2,
    /// The item has another token.
    Mismatch = 3,
    /// The item is no counter.
    NotNumeric = 4,
}

impl Status {
    /// In the order of their numbers.
    pub const ALL: [Self; 5] = [Self::Done, Self::Missing, Self::NotStored, Self::Mismatch, Self::NotNumeric];
}

/// The item that an operation has found or left.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Report {
    /// Its state is that before the operation won the lease.
    pub header: Header,
    /// The length of the data.
    pub size: u64,
    /// The seconds that it had left before the operation; -1 if it had no expiry time.
    pub old_ttl: i64,
    /// The same afterwards.
    pub ttl: i64,
    /// A counter's value, or the seconds since the last use.
    pub number: u64,
    /// Whether the operation has created it for a miss.
    pub is_created: bool,
    /// No client had read the item before.
    pub is_unread: bool,
    /// Whether the client has won the lease.
    pub has_won: bool,
}

impl Report {
    /// The length of its encoding.
    pub const LEN: usize = Header::LEN + 4 * 8 + 2;

    /// The start of the reply.
    pub fn encode(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..Header::LEN].copy_from_slice(&self.header.encode());
        let numbers = [self.size, self.old_ttl.cast_unsigned(), self.ttl.cast_unsigned(), self.number];
        for (place, number) in bytes[Header::LEN..].chunks_exact_mut(8).zip(numbers) {
            place.copy_from_slice(&number.to_le_bytes());
        }
        let history = if self.is_created { 1 } else { 2 * u8::from(self.is_unread) };
        bytes[Self::LEN - 2..].copy_from_slice(&[history, self.has_won.into()]);
        bytes
    }

    /// `None` unless the bytes begin with a report.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (header, mut rest) = Header::split(bytes)?;
        let rest = &mut rest;
        Some(Self {
            header,
            size: u64::from_le_bytes(take(rest)?),
            old_ttl: i64::from_le_bytes(take(rest)?),
            ttl: i64::from_le_bytes(take(rest)?),
            number: u64::from_le_bytes(take(rest)?),
            is_unread: rest.first() == Some(&2),
            is_created: take(rest)? == [1],
            has_won: take(rest)? == [1],
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_formats_of_version_1_are_fixed() {
        let header = Header { state: State::STALE | State::LEASED, flags: 0x0102, token: 0x0304 };
        let stored = b"\xfdM\x01\x03\x02\x01\0\0\x04\x03\0\0\0\0\0\0data";
        assert_eq!(Header::split(stored), Some((header, &b"data"[..])));
        assert_eq!(header.encode(), stored[..Header::LEN]);
        assert_eq!(Header::split(&stored[..Header::LEN - 1]), None);

        let add =
            Operation { kind: Kind::Add, options: Options::REPORT, expiry: Some(-2), ..Operation::default() };
        assert_eq!(Operation::decode(b"\x01\x02\x01\x02\xfe\xff\xff\xff\xff\xff\xff\xff"), Some(add));
        assert_eq!(Operation::decode(b"\x02\x00\x00\x00"), None);

        let report = Report {
            is_unread: false,
            header,
            size: 1,
            old_ttl: 2,
            ttl: 3,
            number: 4,
            is_created: false,
            has_won: true,
        };
        let numbers = [1_u64, 2, 3, 4].map(u64::to_le_bytes).concat();
        let reply = [&stored[..Header::LEN], &numbers, &[0, 1]].concat();
        assert_eq!(report.encode()[..], reply);
        assert_eq!(Report::decode(&reply), Some(report));
    }

    proptest! {
        #[test]
        fn an_operation_has_one_encoding(kind in 0..10_u8, options: u8, present in 0..70_u8, numbers: [u64; 6]) {
            let mut bytes = vec![OPERATION_VERSION, kind, options, present];
            bytes.extend(numbers.iter().take(present.count_ones() as usize).flat_map(|number| number.to_le_bytes()));
            let operation = Operation::decode(&bytes);
            prop_assert_eq!(operation.is_some(), kind < 9 && options < 128 && present < 64);
            if let Some(operation) = operation {
                prop_assert_eq!(operation.encode(&mut [0; Operation::LEN_MAX]).to_vec(), bytes);
            }
        }
    }
}
