//! A long element that is added to a collection: copied to where it will stay before its slot is locked, and then only linked in.
//!
//! Whoever counts keys, or looks for one to evict, locks that slot too, and is not to wait for the copying of a hundred megabytes.

use super::slot::{Absent, Target};
use super::{Applied, Divergence};
use crate::base::End;
use crate::format::record::Change;
use crate::store::effect::Effect;
use crate::value::stream::{LooseEntry, Stream, StreamChange};
use crate::value::{Hash, LONG, Limits, List, LooseElement, LooseRecord, Set, SortedSet};

/// An element that is in no collection yet.
#[derive(Debug)]
pub(super) enum Loose {
    Field(LooseRecord),
    Member(LooseRecord),
    Scored(LooseRecord),
    Element(End, LooseElement),
    Entry(LooseEntry),
}

impl Loose {
    /// The element that a change adds, if it does so. For records that were read, of more than [`LONG`] bytes.
    pub(super) fn of(change: &Change<'_>, limits: &Limits) -> Option<Self> {
        let record = |key: &[u8], value: &[u8]| {
            (key.len() + value.len() > LONG).then(|| LooseRecord::new(key, value, limits))
        };
        if let Change::Effect(Effect::HashSet { field, value, .. }) = *change {
            record(field, value).map(Self::Field)
        } else if let Change::Effect(Effect::SetAdd { member, .. }) = *change {
            record(member, &[]).map(Self::Member)
        } else if let Change::Effect(Effect::SortedSetAdd { member, score, .. }) = *change {
            record(member, &score.to_le_bytes()).map(Self::Scored)
        } else if let Change::Effect(Effect::ListPush { end, element, .. }) = *change {
            (element.len() > LONG).then(|| Self::Element(end, LooseElement::new(element)))
        } else if let Change::Effect(Effect::Stream { change: StreamChange::Add { id, fields }, .. }) =
            *change
        {
            LooseEntry::new(id, fields).map(Self::Entry)
        } else {
            None
        }
    }
}

impl Target<'_, '_, '_> {
    /// Does what the change would do that the element was made of.
    pub(super) fn adopt(&mut self, key: &[u8], loose: Loose) -> Applied {
        match loose {
            Loose::Field(field) => self.change(key, Absent::Empty, |hash: &mut Hash, limits| {
                hash.adopt(field, limits);
                Ok(())
            }),
            Loose::Member(member) => self.change(key, Absent::Empty, |set: &mut Set, limits| {
                set.adopt(member, limits).then_some(()).ok_or(Divergence::ElementThere)
            }),
            Loose::Scored(member) => self.change(key, Absent::Empty, |set: &mut SortedSet, limits| {
                set.adopt(member, limits);
                Ok(())
            }),
            Loose::Element(end, element) => self.change(key, Absent::Empty, |list: &mut List, _| {
                list.adopt(end, element);
                Ok(())
            }),
            Loose::Entry(entry) => self.change(key, Absent::Empty, |stream: &mut Stream, _| {
                stream.adopt(entry).then_some(()).ok_or(Divergence::NoElement)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::slot::Slot;

    use super::*;
    use crate::format::record::{Record, append};
    use crate::testing::Bench;
    use crate::value::Item;
    use crate::value::stream::{Fields, StreamId};

    #[test]
    fn it_comes_to_the_same_as_any_record_whatever_is_there() {
        let (key, long, slot) = (&b"k"[..], &vec![b'x'; LONG + 1][..], Slot::of_key(b"k"));
        let mut pair = Vec::new();
        [b"f", long].into_iter().for_each(|text| Fields::record(&mut pair, Item::Bytes(text)));
        let fields = Fields::of_record(&pair).expect("a pair");
        let entry = StreamChange::Add { id: StreamId { ms: 5, seq: 0 }, fields };
        for (effect, before) in [
            (Effect::HashSet { key, field: b"f", value: long }, "HSET k g v, HPEXPIRE k 9 FIELDS 1 g"),
            (Effect::SetAdd { key, member: long }, "SADD k 1"),
            (Effect::SortedSetAdd { key, member: long, score: 1.0 }, "ZADD k 1 a 2 b"),
            (Effect::ListPush { key, end: End::Left, element: long }, "RPUSH k a b"),
            (Effect::Stream { key, change: entry }, "XADD k 1 f v"),
        ] {
            let mut bytes = Vec::new();
            append(&mut bytes, 0, slot, &effect).expect("it is short enough");
            let (record, _) = Record::read(&bytes).expect("it was just written").expect("whole");
            for before in ["GET k", "SET k v", before] {
                let [mut adopting, mut plain] = [(); 2].map(|()| Bench::new());
                before.split(", ").for_each(|command| assert_eq!(adopting.run(command), plain.run(command)));
                for _twice in 0..2 {
                    let (engine, mut cx) = adopting.parts();
                    let adopted = (
                        engine.apply_prepared(&mut cx, engine.prepare(&bytes)).is_ok(),
                        engine.digest_slot(slot, || ()),
                    );
                    let (engine, mut cx) = plain.parts();
                    let applied = engine.apply_record(&mut cx, &record).is_ok();
                    assert_eq!(adopted, (applied, engine.digest_slot(slot, || ())), "after {before}");
                }
            }
        }
    }
}
