//! A large value on its way: what part of it the target has, and which changes concern that part.
//!
//! A string is sent from its first byte on, a list from its first element, a stream by its positions, the others in the order in
//! which a scan shows their elements. So of every change it is known whether it is about the part that the target has: then it is passed
//! on, perhaps cut to that part; or not: then it comes with a later piece. Nothing has a value begin anew.
//!
//! The key's deadline is told with the last piece. Until then the target may not even have the key, where all that was sent of it
//! is gone again.
//!
//! A collection that loses its last element is gone without a word. Of a list that is known, since its length is; of the
//! others it is seen when a value of another type takes the place. One of the same type takes up where the old one was.

use crate::base::End;
use crate::format::record::Change;
use crate::store::effect::Effect;
use crate::value::stream::Position;
use crate::value::{Kind, ScanOrder};

/// What part of a value the target has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    /// None: there is no such key.
    Nothing,
    /// So many bytes of a string.
    Bytes(usize),
    /// So many elements of a list, and how many there are.
    Elements { count: usize, of: usize },
    /// The elements of a collection of that type that a scan shows before it comes to a cursor; perhaps there are none.
    Scanned { kind: Kind, cursor: u64 },
    /// A stream up to [`Large::position`].
    Stream,
    /// So many divisible bytes of a module type's value. Every change applies to that part.
    Module(usize),
    /// All of it with its deadline, or there is no such key any more.
    All,
}

impl Sent {
    /// How many bytes, if it may be a string.
    pub(super) fn bytes(self) -> Option<usize> {
        match self {
            Self::Nothing => Some(0),
            Self::Bytes(count) => Some(count),
            Self::Elements { .. } | Self::Scanned { .. } | Self::Stream | Self::Module(_) | Self::All => None,
        }
    }

    /// How many elements, if it may be a list.
    pub(super) fn elements(self) -> Option<usize> {
        match self {
            Self::Nothing => Some(0),
            Self::Elements { count, .. } => Some(count),
            Self::Bytes(_) | Self::Scanned { .. } | Self::Stream | Self::Module(_) | Self::All => None,
        }
    }

    /// Up to which cursor, if it may be of that type.
    pub(super) fn cursor(self, wanted: Kind) -> Option<u64> {
        match self {
            Self::Nothing => Some(0),
            Self::Scanned { kind, cursor } => (kind == wanted).then_some(cursor),
            Self::Bytes(_) | Self::Elements { .. } | Self::Stream | Self::Module(_) | Self::All => None,
        }
    }
}

/// A key below the point of the walk that is not sent whole.
#[derive(Debug)]
pub(super) struct Large {
    pub(super) db: usize,
    pub(super) key: Box<[u8]>,
    pub(super) sent: Sent,
    /// The words of the last position that was sent of a stream.
    pub(super) position: Vec<Vec<u8>>,
}

/// What the target is to be told of a change.
#[derive(Debug)]
pub(super) enum Verdict<'a> {
    /// Nothing: it comes with a later piece.
    Later,
    /// The record as it is.
    Same,
    /// This instead.
    Other(Effect<'a>),
    /// That there is no such key, which there may be.
    Gone,
}

impl Large {
    pub(super) fn new(db: usize, key: Box<[u8]>) -> Self {
        Self { db, key, sent: Sent::Nothing, position: Vec::new() }
    }

    pub(super) fn is(&self, db: usize, key: &[u8]) -> bool {
        self.db == db && *self.key == *key
    }

    /// What the target is to be told of a change of the key.
    pub(super) fn judge<'a>(&mut self, change: &Change<'a>, order: &ScanOrder) -> Verdict<'a> {
        let effect = match *change {
            Change::Effect(effect) => effect,
            Change::Object { .. } => return self.replaced(),
            Change::Event(_) => return Verdict::Later,
        };
        match effect {
            Effect::Set { .. } | Effect::SetObject { .. } | Effect::SetModule { .. } => self.replaced(),
            Effect::ChangeModule { .. } if self.sent == Sent::Nothing => Verdict::Later,
            Effect::ChangeModule { .. } if matches!(self.sent, Sent::Module(_)) => Verdict::Same,
            Effect::ChangeModule { .. } => self.replaced(),
            Effect::Delete { .. } | Effect::Expire { .. } => {
                let had = std::mem::replace(&mut self.sent, Sent::All);
                if had == Sent::Nothing { Verdict::Later } else { Verdict::Gone }
            }
            Effect::Deadline { .. } | Effect::Reserve { .. } => Verdict::Later,
            // They are about more than one key, and judged by the walk.
            Effect::Rename { .. } | Effect::Move { .. } | Effect::SwapSlot { .. } | Effect::FlushSlot => {
                Verdict::Later
            }
            Effect::SetRange { key, offset, bytes } => match self.sent.bytes() {
                Some(count) if offset < count => {
                    let bytes = &bytes[..bytes.len().min(count - offset)];
                    Verdict::Other(Effect::SetRange { key, offset, bytes })
                }
                Some(_) => Verdict::Later,
                None => self.replaced(),
            },
            Effect::HashSet { field, .. }
            | Effect::HashDeadline { field, .. }
            | Effect::HashDelete { field, .. }
            | Effect::HashExpire { field, .. } => self.element(Kind::Hash, field, order),
            Effect::SetAdd { member, .. } | Effect::SetRemove { member, .. } => {
                self.element(Kind::Set, member, order)
            }
            Effect::SortedSetAdd { member, .. }
            | Effect::SortedSetRemove { member, .. }
            | Effect::SortedSetPop { member, .. } => self.element(Kind::SortedSet, member, order),
            Effect::Stream { change, .. } => match self.sent {
                Sent::Stream if change.position() <= Position::of_words(&self.position) => Verdict::Same,
                Sent::Nothing | Sent::Stream => Verdict::Later,
                Sent::Bytes(_)
                | Sent::Elements { .. }
                | Sent::Scanned { .. }
                | Sent::Module(_)
                | Sent::All => self.replaced(),
            },
            Effect::ListPush { end, .. } => self.list(|count, of| match end {
                End::Left if count > 0 => (count + 1, of + 1, Verdict::Same),
                End::Left | End::Right => (count, of + 1, Verdict::Later),
            }),
            Effect::ListInsert { index, .. } => self.list(|count, of| match index < count {
                true => (count + 1, of + 1, Verdict::Same),
                false => (count, of + 1, Verdict::Later),
            }),
            Effect::ListSet { index, .. } => {
                self.list(|count, of| (count, of, if index < count { Verdict::Same } else { Verdict::Later }))
            }
            Effect::ListPop { key, end, count: popped } => self.list(|count, of| {
                let of = of.saturating_sub(popped);
                let left = match end {
                    End::Left => count.saturating_sub(popped),
                    End::Right => count.min(of),
                };
                let pop = Effect::ListPop { key, end, count: count - left };
                (left, of, if left < count { Verdict::Other(pop) } else { Verdict::Later })
            }),
            Effect::ListRemove { key, from, indexes, element } => self.list(|count, of| {
                let had = indexes.below(count);
                let (left, remove) =
                    (count - had.count(), Effect::ListRemove { key, from, indexes: had, element });
                let verdict = if left < count { Verdict::Other(remove) } else { Verdict::Later };
                (left, of.saturating_sub(indexes.count()), verdict)
            }),
        }
    }

    /// The record has all of the new value; or what was there was gone, at the target too, and the record begins another.
    fn replaced(&mut self) -> Verdict<'static> {
        self.sent = Sent::All;
        Verdict::Same
    }

    /// A change of one element of a collection of that type.
    fn element(&mut self, kind: Kind, element: &[u8], order: &ScanOrder) -> Verdict<'static> {
        match self.sent.cursor(kind) {
            Some(cursor) if order.is_behind(cursor, element) => Verdict::Same,
            Some(_) => Verdict::Later,
            None => self.replaced(),
        }
    }

    /// A change of a list, of which the target has some elements of so many.
    fn list<'a>(&mut self, change: impl FnOnce(usize, usize) -> (usize, usize, Verdict<'a>)) -> Verdict<'a> {
        let (count, of) = match self.sent {
            Sent::Nothing => return Verdict::Later,
            Sent::Elements { count, of } => (count, of),
            Sent::Bytes(_) | Sent::Scanned { .. } | Sent::Stream | Sent::Module(_) | Sent::All => {
                return self.replaced();
            }
        };
        let (count, of, verdict) = change(count, of);
        self.sent = if of == 0 { Sent::All } else { Sent::Elements { count, of } };
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::effect::Indexes;
    use crate::testing::text_of;

    /// What the target is told of a change where so much is sent, and what is sent then.
    #[track_caller]
    fn check(sent: Sent, effect: Effect<'_>, told: &str, then: Sent) {
        let mut large = Large { sent, ..Large::new(0, b"k".as_slice().into()) };
        let verdict = match large.judge(&Change::Effect(effect), &ScanOrder::new(1)) {
            Verdict::Later => "later".to_owned(),
            Verdict::Same => "same".to_owned(),
            Verdict::Gone => "gone".to_owned(),
            Verdict::Other(effect) => text_of(effect),
        };
        assert_eq!((&*verdict, large.sent), (told, then), "{effect:?} after {sent:?}");
    }

    #[test]
    fn changes_of_a_string_are_cut_to_what_is_sent() {
        let write = |offset| Effect::SetRange { key: b"k", offset, bytes: b"abc" };
        check(Sent::Bytes(9), write(6), "range k 6 abc", Sent::Bytes(9));
        check(Sent::Bytes(9), write(7), "range k 7 ab", Sent::Bytes(9));
        check(Sent::Bytes(9), write(9), "later", Sent::Bytes(9));
        check(Sent::Nothing, write(0), "later", Sent::Nothing);
    }

    #[test]
    fn changes_of_a_list_are_cut_to_what_is_sent() {
        let (key, element): (&[u8], &[u8]) = (b"k", b"e");
        let sent = |count, of| Sent::Elements { count, of };
        let push = |end| Effect::ListPush { key, end, element };
        let pop = |end, count| Effect::ListPop { key, end, count };
        let insert = |index| Effect::ListInsert { key, index, element };
        let set = |index| Effect::ListSet { key, index, element };
        let remove = |gaps| Effect::ListRemove { key, from: End::Right, indexes: Indexes(gaps), element };
        for (count, effect, told, then) in [
            (4, push(End::Left), "same", sent(5, 10)),
            (0, push(End::Left), "later", sent(0, 10)),
            (4, push(End::Right), "later", sent(4, 10)),
            (9, push(End::Right), "later", sent(9, 10)),
            (4, pop(End::Left, 1), "pop k Left 1", sent(3, 8)),
            (4, pop(End::Left, 7), "pop k Left 4", sent(0, 2)),
            (0, pop(End::Left, 7), "later", sent(0, 2)),
            (4, pop(End::Right, 5), "later", sent(4, 4)),
            (4, pop(End::Right, 7), "pop k Right 2", sent(2, 2)),
            (4, pop(End::Right, 9), "pop k Right 4", Sent::All),
            (0, pop(End::Left, 9), "later", Sent::All),
            (4, insert(3), "same", sent(5, 10)),
            (4, insert(4), "later", sent(4, 10)),
            (4, set(3), "same", sent(4, 9)),
            (4, set(4), "later", sent(4, 9)),
            (4, remove(&[3, 0]), "lrem k Right 1 e", sent(3, 7)),
            (4, remove(&[4, 1]), "later", sent(4, 7)),
            (4, remove(&[0; 9]), "lrem k Right 4 e", Sent::All),
        ] {
            check(sent(count, 9), effect, told, then);
        }
        check(Sent::Nothing, pop(End::Left, 1), "later", Sent::Nothing);
    }

    #[test]
    fn changes_of_elements_that_a_scan_has_shown_are_passed_on() {
        let order = ScanOrder::new(1);
        let sent = Sent::Scanned { kind: Kind::Hash, cursor: 1 };
        let is_sent = |field: &String| order.is_behind(1, field.as_bytes());
        let fields = || (0..100).map(|n: u32| n.to_string());
        assert!((30..70).contains(&fields().filter(is_sent).count()), "a cursor of 1 is half way");
        for name in fields() {
            let (told, field) = (if is_sent(&name) { "same" } else { "later" }, name.as_bytes());
            let (key, deadline) = (b"k", None);
            for effect in [
                Effect::HashSet { key, field, value: b"v" },
                Effect::HashDeadline { key, field, deadline },
                Effect::HashDelete { key, field },
                Effect::HashExpire { key, field },
            ] {
                check(sent, effect, told, sent);
            }
        }
    }

    #[test]
    fn another_value_is_passed_on_whole_and_an_end_wherever_the_key_may_be() {
        let key = b"k".as_slice();
        let scanned = Sent::Scanned { kind: Kind::Set, cursor: 1 };
        for sent in [Sent::Bytes(3), Sent::Elements { count: 1, of: 2 }, scanned] {
            check(sent, Effect::Set { key, value: b"", deadline: None }, "same", Sent::All);
            check(sent, Effect::Delete { key }, "gone", Sent::All);
            check(sent, Effect::Expire { key }, "gone", Sent::All);
            check(sent, Effect::Deadline { key, deadline: None }, "later", sent);
        }
        check(Sent::Nothing, Effect::Delete { key }, "later", Sent::All);
        // The set lost its last member before.
        check(scanned, Effect::HashSet { key, field: b"f", value: b"v" }, "same", Sent::All);
        check(scanned, Effect::ListPush { key, end: End::Left, element: b"e" }, "same", Sent::All);
    }
}
