//! The input as the frames of a standby link, as a stored note and as a pair's setting. Whatever is accepted survives being
//! written and read again, payloads keep their limit, and no peer can change a slot that was not asked of it.

#![cfg_attr(fuzzing, no_main)]

use std::convert::Infallible;

use bytes::BytesMut;
use nuthatch_cluster::replication::position::{EpochStart, History};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::standby::Primary;
use nuthatch_cluster::standby::checkpoint::{Checkpoint, Note, State, Table};
use nuthatch_cluster::standby::frame::{Batch, Body, FRAME_MAX, Frame, Request};
use nuthatch_cluster::standby::pair::Pair;
use nuthatch_cluster::standby::position::{Lineage, shard_key};
use nuthatch_cluster::standby::receiver::Receiver;
use nuthatch_cluster::standby::refusal::generation_in_refusal;
use nuthatch_cluster::standby::sender::Sender;
use nuthatch_fuzz::fuzz_target;
use nuthatch_proto::framing;
use nuthatch_proto::ids::{Epoch, LogIndex, ReplicationOffset, ShardId};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

const SHARD: ShardId = ShardId([1; 20]);
const SERVED: usize = 6;
const END: u64 = 50;
const PAYLOAD_MAX: usize = 1000;

fuzz_target!(|data: &[u8]| check(data));

fn check(data: &[u8]) {
    if let Some(pair) = str::from_utf8(data).ok().and_then(Pair::parse) {
        assert_eq!(Pair::parse(&pair.to_string()), Some(pair));
    }
    assert_ne!(str::from_utf8(data).ok().and_then(generation_in_refusal), Some(u64::MAX));
    if let Ok(note) = Note::parse(data) {
        assert!(note.iter().count() <= SLOT_COUNT.into());
        let (mut table, mut loaded) = (Table::default(), Table::default());
        table.apply(&note, END);
        loaded.apply(&table.to_note(), 0);
        assert_eq!(loaded.to_note(), table.to_note());
        let mut completed = lineage();
        table.ancestry().complete(&mut completed, 1);
        assert!(completed.contains(lineage().position(END), END));
    }
    check_frames(data.into());
}

fn lineage() -> Lineage {
    Lineage::new(SHARD, History(LogIndex(2)), &[EpochStart { epoch: Epoch(3), start: ReplicationOffset(1) }])
}

fn check_frames(mut wire: BytesMut) {
    let pair = Pair::parse("1 standby 1 7 8 4 0 0 0 0").expect("a pair");
    let node = Node { pair, lineage: lineage() };
    let (mut sender, mut receiver, mut payload) = (Sender::default(), Receiver::new(pair), Vec::new());
    receiver.set_slots(&Vec::from_iter(Slot::all().take(SERVED + 1)));
    while let Ok(Some(frame)) = framing::decode::<Frame>(&mut wire, FRAME_MAX) {
        let mut again = BytesMut::new();
        let load = framing::encode(frame.clone(), &mut again);
        again.extend_from_slice(&load);
        assert_eq!(framing::decode(&mut again, usize::MAX), Ok(Some(frame.clone())));
        let _ = frame.unpack(&mut payload, PAYLOAD_MAX);
        assert!(payload.len() <= PAYLOAD_MAX);
        match frame.body {
            Some(Body::Request(request)) => node.receive(&mut receiver, &node.answer(&mut sender, &request)),
            Some(Body::Batch(batch)) => node.receive(&mut receiver, &batch),
            Some(Body::Map(map)) => receiver.set_map(map),
            Some(_) | None => {}
        }
        let requests = receiver.plan(Time(0), &node, &mut |_| true);
        assert!(requests.iter().all(|(_, request)| request.is_within_limits()));
    }
}

/// A primary with slots in every state.
struct Node {
    pair: Pair,
    lineage: Lineage,
}

impl Node {
    fn answer(&self, sender: &mut Sender, request: &Request) -> Batch {
        sender.accept(request, &self.pair, self, |_| END);
        for slot in Vec::from_iter(sender.to_copy()) {
            assert!(self.serves(slot));
            sender.copied(slot, Some(END), self);
        }
        assert!((END / 2..=END).contains(&sender.cursor(END / 2, END, self)));
        sender.finish(END, self)
    }

    fn receive(&self, receiver: &mut Receiver, batch: &Batch) {
        let Ok(()) = receiver.receive(Time(0), shard_key(SHARD), batch, self, |update| {
            assert!(update.slots.is_sorted() && update.slots.iter().all(|slot| self.serves(*slot)));
            let mut changed = update.note.iter().map(|(slot, _)| slot).chain(update.reset.iter().copied());
            assert!(changed.all(|slot| update.slots.contains(&slot)));
            Ok::<_, Infallible>(None)
        });
    }
}

impl Primary for Node {
    fn serves(&self, slot: Slot) -> bool {
        slot.index() < SERVED
    }

    fn has_keys(&self, slot: Slot) -> bool {
        slot.index() > 0
    }

    fn written(&self, slot: Slot) -> u64 {
        END.min(slot.number().into())
    }

    fn checkpoint(&self, slot: Slot) -> Checkpoint {
        let states = [State::Absent, State::Incomplete, State::Complete, State::Sealed];
        Checkpoint::new(&self.pair, states[slot.index() % states.len()])
    }

    fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    fn end(&self) -> u64 {
        END
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    const SEEDS: [&[u8]; 4] = [
        include_bytes!("seeds/standby/ancestry"),
        include_bytes!("seeds/standby/frames"),
        include_bytes!("seeds/standby/note"),
        include_bytes!("seeds/standby/pair"),
    ];

    proptest! {
        #[test]
        fn damaged_seeds(damage in vec((any::<Index>(), any::<u8>()), 1..4)) {
            for mut bytes in SEEDS.map(Vec::from) {
                damage.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
                super::check(&bytes);
            }
        }
    }
}
