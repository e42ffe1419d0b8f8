//! The ID of a stream's entry: a time in milliseconds, and a number among those of that millisecond.

use smallvec::SmallVec;

/// Ordered as entries are.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// Before the dash.
    pub ms: u64,
    /// Behind it.
    pub seq: u64,
}

impl StreamId {
    /// 0-0, which no entry has.
    pub(crate) const MIN: Self = Self { ms: 0, seq: 0 };
    pub(crate) const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    fn number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.seq)
    }

    fn of(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, seq: number as u64 }
    }

    pub(crate) fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::of)
    }

    pub(crate) fn previous(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::of)
    }

    /// As RDB files have it.
    pub(crate) fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self::of(u128::from_be_bytes(bytes.try_into().ok()?)))
    }

    /// As clients see it.
    pub(crate) fn text(self) -> SmallVec<[u8; 64]> {
        let mut number = itoa::Buffer::new();
        let mut text = SmallVec::from_slice(number.format(self.ms).as_bytes());
        text.push(b'-');
        text.extend_from_slice(number.format(self.seq).as_bytes());
        text
    }

    /// How far its two parts are from those of another, which is small where the two are near.
    pub(crate) fn offset_from(self, base: Self) -> [i64; 2] {
        [self.ms.wrapping_sub(base.ms) as i64, self.seq.wrapping_sub(base.seq) as i64]
    }

    /// The one that is so far from this.
    pub(crate) fn offset_by(self, [ms, seq]: [i64; 2]) -> Self {
        Self { ms: self.ms.wrapping_add_signed(ms), seq: self.seq.wrapping_add_signed(seq) }
    }
}
