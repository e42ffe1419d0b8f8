//! Fixtures and properties of the formats. `cluster-tests/sim/src/standby_sim` tests the protocol.

use nuthatch_proto::framing;
use nuthatch_proto::ids::{Epoch, LogIndex, ReplicationOffset, ShardId};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;
use prost::Message;
use prost::bytes::BytesMut;

use super::Primary;
use super::ancestry::{Ancestry, TOTAL_EPOCHS_MAX};
use super::checkpoint::{Checkpoint, Note, State, Table};
use super::frame::{
    BadPiece, Batch, Body, FRAME_MAX, Frame, Held, Hello, Origin, PIECE_MAX, Reason, Released, Request,
    SLOTS_PER_REQUEST, Wanted,
};
use super::pair::{Pair, Role, cluster_key};
use super::position::{Lineage, Position, shard_key};
use super::sender::Sender;
use super::slots::Slots;
use crate::replication::position::{EPOCHS_MAX, EpochStart, History};
use crate::topology::GroupId;

const SLOT: Slot = Slot::new(3).expect("a slot");
const POSITION: Position =
    Position { shard: 0xb4aa_1622_074c_0ee9, history: 2, epoch: 3, offset: 40, run_id: 0 };
const CHECKPOINT: Checkpoint = Checkpoint {
    pair: 7,
    state: State::Complete as i32,
    source: Some(POSITION),
    offset: 50,
    generation: 4,
    time: 60,
    demotion: 5,
    replace_before: None,
};
const PAIR: Pair = Pair {
    role: Role::Demoting,
    revision: 6,
    id: 7,
    peer: 8,
    generation: 4,
    demotion: 5,
    since: 9,
    replace_before: 10,
    must_fence: true,
};

fn lineage() -> Lineage {
    Lineage::new(
        ShardId([1; 20]),
        History(LogIndex(2)),
        &[EpochStart { epoch: Epoch(3), start: ReplicationOffset(1) }],
    )
}

fn one(number: u32) -> Slots {
    Slots { lengths: vec![number, 1] }
}

fn any_slot() -> impl Strategy<Value = Slot> {
    prop_oneof![0..20_u16, SLOT_COUNT - 3..SLOT_COUNT, 0..SLOT_COUNT].prop_filter_map("a slot", Slot::new)
}

fn encode(frames: &[Frame]) -> BytesMut {
    let mut wire = BytesMut::new();
    for frame in frames {
        let load = framing::encode(frame.clone(), &mut wire);
        wire.extend_from_slice(&load);
    }
    wire
}

fn decode(mut wire: BytesMut) -> Vec<Frame> {
    std::iter::from_fn(|| framing::decode(&mut wire, FRAME_MAX).expect("a frame")).collect()
}

/// Serves every slot with that checkpoint.
struct Owner(Checkpoint, Lineage);

impl Primary for Owner {
    fn serves(&self, _: Slot) -> bool {
        true
    }

    fn has_keys(&self, _: Slot) -> bool {
        true
    }

    fn written(&self, _: Slot) -> u64 {
        self.end()
    }

    fn checkpoint(&self, _: Slot) -> Checkpoint {
        self.0
    }

    fn lineage(&self) -> &Lineage {
        &self.1
    }

    fn end(&self) -> u64 {
        self.0.offset
    }
}

#[test]
fn an_incomplete_slot_stays_incomplete_when_it_moves_after_a_promotion() {
    let (pair, incomplete) = (Pair { role: Role::Active, ..PAIR }, Checkpoint::new(&PAIR, State::Incomplete));
    let owner = Owner(Checkpoint { offset: 50, ..incomplete }, lineage());
    let note = Note::for_handover(&pair, &owner, &[SLOT], |_| panic!("there is nothing to seal"));
    assert_eq!(note, Note::from_iter([(SLOT, incomplete)]));
}

#[test]
fn a_mark_from_before_a_slot_returned_does_not_date_it() {
    let (mut sender, owner) =
        (Sender::default(), Owner(Checkpoint { source: None, ..CHECKPOINT }, lineage()));
    sender.mark(99, 45, &PAIR);
    let wanted = vec![Wanted { slots: one(3), held: Held { source: Some(POSITION), ..Held::default() } }];
    sender
        .accept(&Request { wanted, ..Request::default() }, &PAIR, &owner, |_| panic!("it has a checkpoint"));
    let batch = sender.finish(45, &owner);
    assert_eq!((batch.current, batch.time, batch.demotion), (one(3), 0, 0));
}

#[test]
fn stored_formats_of_version_1() {
    let (stored, note) =
        (include_bytes!("../../fixtures/standby-note-v1.bin"), Note::from_iter([(SLOT, CHECKPOINT)]));
    assert_eq!(note.encode_to_vec(), stored);
    assert_eq!(Note::parse(stored), Ok(note));
    assert!(Note::parse(&[b"\x08\x03", &stored[2..]].concat()).is_err());
    assert_eq!(
        [State::Absent, State::Incomplete, State::Complete, State::Sealed].map(i32::from),
        [0, 1, 2, 3]
    );

    assert_eq!(Pair::parse("1 demoting 6 7 8 4 5 9 10 1"), Some(PAIR));
    assert_eq!(Pair::parse("1 none 7 0 0 0 0 0 0 0"), Some(PAIR.detach()));
    assert_eq!(Pair::parse("2 demoting 6 7 8 4 5 9 10 1"), None);
    assert_eq!(shard_key(ShardId([1; 20])), POSITION.shard);
    assert_eq!(cluster_key(GroupId(*b"abcdefgh        ")), u64::from_be_bytes(*b"ABCDEFGH"));
}

#[test]
fn a_stored_note_of_version_2() {
    let stored = include_bytes!("../../fixtures/standby-note-v2.bin");
    let mut ancestry = Ancestry::default();
    let mut lineage = lineage();
    ancestry.complete(&mut lineage, 9);
    ancestry.insert(&lineage, 45);
    let note = Note::from_iter([(SLOT, CHECKPOINT)]).with_ancestry(ancestry);
    assert_eq!(note.encode_to_vec(), stored);
    let mut table = Table::default();
    table.apply(&Note::parse(stored).unwrap(), 0);
    assert_eq!(table.to_note(), note);
}

#[test]
fn a_stored_checkpoint_knows_its_last_replacement_whatever_its_time() {
    let stored = Checkpoint::decode(&b"\x30\x3c\x40\x64"[..]).unwrap();
    assert_eq!((stored.time, stored.replace_before), (60, Some(100)));
    let pairs = [0, 10, 100, 200].map(|replace_before| Pair { replace_before, ..PAIR });
    assert_eq!(pairs.map(|pair| stored.may_be_replaced(&pair)), [false, true, false, true]);
    assert_eq!(pairs.map(|pair| CHECKPOINT.may_be_replaced(&pair)), [false, false, true, true]);
}

#[test]
fn the_origin_of_a_copy_stays_readable() {
    let held = Held::decode(&b"\x2a\x0f\x0a\x09\x29\x09\0\0\0\0\0\0\0\x10\x04\x18\x05"[..]).unwrap();
    let position = Some(Position { run_id: 9, ..Position::default() });
    assert_eq!(held.origin, Some(Origin { position, generation: 4, demotion: 5 }));
}

#[test]
fn an_ancestry_drops_its_oldest_logs() {
    let epochs = [EpochStart { epoch: Epoch(1), start: ReplicationOffset(0) }; EPOCHS_MAX];
    let log = |history: usize| Lineage::new(ShardId([1; 20]), History(LogIndex(history as u64)), &epochs);
    let mut ancestry = Ancestry::default();
    (0..=TOTAL_EPOCHS_MAX / EPOCHS_MAX).for_each(|history| ancestry.insert(&log(history), 0));
    assert!(!ancestry.has(&log(0)) && ancestry.has(&log(1)));
}

#[test]
fn frames_of_version_1() {
    let wire = BytesMut::from(&include_bytes!("../../fixtures/standby-frames-v1.bin")[..]);
    let (frames, mut payload) = (decode(wire.clone()), Vec::new());
    assert_eq!(encode(&frames), wire);
    frames.iter().for_each(|frame| frame.unpack(&mut payload, 100).unwrap());
    assert_eq!(payload, b"recordsdump");

    let Some(Body::Map(map)) = frames[3].body.clone() else { panic!("no map") };
    assert_eq!((map.primary(POSITION.shard), &map.seeds[0][..]), (Some("a:1"), "b:2"));
    assert!(map.owners().eq(Slot::all().take(8).map(|slot| (slot, POSITION.shard))));
    let held = Held {
        source: Some(POSITION),
        unchanged_since: Some(30),
        is_protected: true,
        demotion: 5,
        origin: None,
    };
    let wanted = vec![Wanted { slots: one(3), held }];
    let batch = Batch {
        request: 9,
        reset: one(1),
        current: one(2),
        leaving: one(3),
        released: vec![Released { slots: one(4), reason: Reason::Lost.into() }],
        position: POSITION,
        time: 60,
        demotion: 5,
        wall_offset: -2,
        behind: 10,
        clock: 11,
        echo: 12,
    };
    let bodies = [
        Body::Hello(Hello {
            version: 1,
            pair: 7,
            generation: 4,
            shard: Some(POSITION.shard),
            fences: true,
            wants_indexes: false,
        }),
        Body::Request(Request { number: 9, cancelled: one(1), wanted, lineage: lineage(), end: 50 }),
        Body::Clock(60),
        Body::Map(map),
        Body::Batch(Box::new(batch)),
        Body::Libraries(8),
        Body::Error("no".into()),
    ];
    assert_eq!(Vec::from_iter(frames.into_iter().filter_map(|frame| frame.body)), bodies);
}

#[test]
fn the_largest_request_fits_a_frame() {
    let max = u64::MAX;
    let source = Some(Position { shard: max, history: max, epoch: max, offset: max, run_id: max });
    let origin = Some(Origin { position: source, generation: max, demotion: max });
    let held = Held { source, unchanged_since: Some(max), is_protected: true, demotion: max, origin };
    let epochs = [EpochStart { epoch: Epoch(max), start: ReplicationOffset(max) }; 2 * EPOCHS_MAX];
    let mut request = Request {
        number: max,
        cancelled: Vec::from_iter(Slot::all().step_by(2)).into(),
        wanted: vec![Wanted { slots: one(16_383), held }; SLOTS_PER_REQUEST],
        lineage: Lineage::new(ShardId([1; 20]), History(LogIndex(max)), &epochs),
        end: max,
    };
    assert!(request.is_within_limits());
    assert!(Frame::from(Body::Request(request.clone())).encoded_len() <= FRAME_MAX);
    request.wanted.push(Wanted::default());
    assert!(!request.is_within_limits());
}

#[test]
fn a_piece_must_have_its_stated_length_within_the_limit() {
    let unpack = |bytes: &[u8]| Frame::decode(bytes).unwrap().unpack(&mut Vec::new(), usize::MAX);
    assert_eq!(unpack(b"\x0a\x03\x20ab\x10\x02"), Ok(()));
    assert_eq!(unpack(b"\x0a\x03\x20ab\x10\x01"), Err(BadPiece::Damaged));
    assert_eq!(unpack(b"\x0a\x03\x20ab\x10\x80\x80\x10"), Err(BadPiece::Damaged));
    assert_eq!(unpack(b"\x0a\x03\x20ab\x10\x81\x80\x10"), Err(BadPiece::TooLong));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_payload_survives_its_frames(pattern in vec(any::<u8>(), 1..300), pieces in 0..3_usize, extra in 0..3_usize) {
        let len = (pieces * PIECE_MAX + extra).saturating_sub(1);
        let payload = Vec::from_iter(pattern.into_iter().cycle().take(len));
        let frames = decode(encode(&Frame::split(Body::Clock(1), &payload)));
        prop_assert_eq!(frames.iter().position(|frame| frame.body.is_some()), Some(frames.len() - 1));
        let unpack = |limit| {
            let mut read = Vec::new();
            frames.iter().try_for_each(|frame| frame.unpack(&mut read, limit)).map(|()| read)
        };
        prop_assert!(unpack(len) == Ok(payload));
        prop_assert!(len == 0 || unpack(len - 1) == Err(BadPiece::TooLong));
    }

    #[test]
    fn a_set_keeps_its_slots(slots in btree_set(any_slot(), 0..30)) {
        let set = Slots::from(Vec::from_iter(slots.iter().rev().chain(&slots).copied()));
        prop_assert!(set.iter().eq(slots));
    }

    #[test]
    fn any_lengths_are_a_set(lengths in vec(prop_oneof![0..3_u32, 0..9_000_u32, Just(u32::MAX)], 0..9)) {
        let set = Slots { lengths };
        prop_assert!(set.iter().is_sorted_by(|slot, next| slot < next));
    }

    #[test]
    fn a_table_survives_a_snapshot(held in btree_map(any_slot(), (1..4, 1..4_u64), 0..30)) {
        let checkpoints =
            held.iter().map(|(&slot, &(state, offset))| (slot, Checkpoint { state, offset, ..CHECKPOINT }));
        let (mut table, mut loaded) = (Table::default(), Table::default());
        table.apply(&checkpoints.clone().collect(), 9);
        loaded.apply(&Note::parse(&table.to_note().encode_to_vec()).unwrap(), 0);
        prop_assert!(checkpoints.eq(held.keys().map(|&slot| (slot, loaded.get(slot)))));
        prop_assert!(loaded == table);
    }

    #[test]
    fn a_pair_has_exactly_its_fields(text in "1 (active|demoting|standby|fenced)( [1-9][0-9]{0,18}){7} [01]") {
        prop_assert_eq!(Pair::parse(&format!("{text} 1")), None);
        prop_assert!((0..text.len()).all(|len| Pair::parse(&text[..len]).is_none()));
        prop_assert_eq!(Pair::parse(&text).map(|pair| pair.to_string()), Some(text));
    }
}
