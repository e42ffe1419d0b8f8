//! The slots for which a query still needs an answer.
//!
//! Each primary is asked for the missing slots that it owns, and answers with the slots that it has read and their result. So a
//! migration makes the entry node ask again only for the slots that moved before they were read.

use std::collections::BTreeMap;

use nuthatch_proto::ids::NodeId;
use nuthatch_proto::slot::{Slot, SlotSet};

use crate::forwarding::control::Control;
use crate::forwarding::replies::{elements, string};
use crate::replication::timing::Time;

#[derive(Debug)]
pub struct Cover {
    pub missing: SlotSet,
    /// See [`Control::Share`].
    pub round: Vec<u8>,
    /// When the query times out.
    pub end: Time,
}

impl Cover {
    /// The control message for each owner of a missing slot.
    pub(super) fn requests(&self, ranges: &[(Slot, Slot, NodeId)], now: Time) -> BTreeMap<NodeId, Vec<u8>> {
        let mut owned = BTreeMap::<_, SlotSet>::new();
        for &(first, last, owner) in ranges {
            owned.entry(owner).or_default().add_from(&self.missing, first, last);
        }
        owned.retain(|_, slots| !slots.is_empty());
        let timeout_ms = self.end.since(now);
        let encode = |slots| Control::Share { slots, round: &self.round, timeout_ms }.encode();
        owned.into_iter().map(|(owner, slots)| (owner, encode(slots))).collect()
    }

    /// Returns whether a reply belongs to the result. An error ends the query.
    pub(super) fn accept(&mut self, reply: &[u8]) -> bool {
        if !reply.starts_with(b"*") {
            self.missing = SlotSet::default();
            return true;
        }
        let slots = elements(reply).next().map(string).and_then(SlotSet::decode);
        slots.is_some_and(|slots| !slots.is_empty() && self.missing.subtract(&slots))
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::args::OwnedArgs;
    use nuthatch_proto::resp::encode_request;
    use nuthatch_proto::slot::SLOT_COUNT;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// In each attempt, two owners have another border, and lose a range before they have read it.
        #[test]
        fn each_slot_is_answered_once(attempts in vec((1..SLOT_COUNT, 0..SLOT_COUNT, 0..SLOT_COUNT), 0..4)) {
            let slot = |number| Slot::new(number).unwrap();
            let mut cover = Cover { missing: SlotSet::all(), round: Vec::new(), end: Time(9) };
            let mut answers = vec![0; SLOT_COUNT.into()];
            for (border, start, len) in attempts.into_iter().chain([(1, 0, 0)]) {
                let ranges = [(slot(0), slot(border - 1), NodeId([0; _])), (slot(border), slot(SLOT_COUNT - 1), NodeId([1; _]))];
                for (owner, request) in cover.requests(&ranges, Time(0)) {
                    let words = OwnedArgs::from_iter(elements(&request).map(string));
                    let Some(Control::Share { slots, .. }) = Control::decode(words.as_args()) else { panic!("no share") };
                    let mut read = slots.clone();
                    for slot in Slot::all().filter(|&slot| slots.contains(slot)) {
                        prop_assert_eq!(owner.0[0], u8::from(slot.number() >= border));
                        if (start..start + len).contains(&slot.number()) {
                            read.remove(slot);
                        } else {
                            answers[slot.index()] += 1;
                        }
                    }
                    let mut reply = Vec::new();
                    encode_request(&mut reply, &[read.as_bytes(), b""]);
                    prop_assert_eq!([cover.accept(&reply), cover.accept(&reply)], [!read.is_empty(), false]);
                }
            }
            prop_assert!(cover.missing.is_empty() && answers.iter().all(|&count| count == 1));
        }
    }
}
