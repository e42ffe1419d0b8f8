//! Records of effects: whatever the bytes, reading and applying them does not panic, what is read does
//! not depend on how it was delivered, and there is one way only to write it.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_engine::record::{Change, Group, Record, append};
use nuthatch_engine::{Context, Effect, Engine, EngineOptions, NoEffects, Rng, Stats};
use nuthatch_fuzz::fuzz_target;
use nuthatch_proto::ids::Timestamp;

/// Strings may become longer than the fuzzer has memory.
const OFFSET_MAX: usize = 1 << 20;

fuzz_target!(|data: &[u8]| {
    let engine = Engine::new(EngineOptions { databases: 2, in_cluster: false, hash_seed: 1 });
    engine.set_passive(true);
    let (mut stats, mut rng) = (Stats::default(), Rng::new(1));
    let mut cx = Context::new(Timestamp(1_000), &NoEffects, &mut stats, &mut rng);
    if is_harmless(data) {
        let _ = engine.apply(&mut cx, data);
    }
    let _ = engine.import_history(cx.now, data);
});

/// Whether all records can be applied here.
fn is_harmless(data: &[u8]) -> bool {
    let mut rest = data;
    loop {
        if let Ok(Some(group)) = Group::read(rest) {
            rest = &rest[group.header_len..];
            continue;
        }
        let Ok(Some((record, taken))) = Record::read(rest) else { return true };
        let (bytes, behind) = rest.split_at(taken);
        assert!((0..taken).all(|len| matches!(Record::read(&bytes[..len]), Ok(None))));
        match record.change {
            Change::Effect(Effect::SetRange { offset, .. }) if offset > OFFSET_MAX => return false,
            Change::Effect(Effect::Reserve { capacity, .. }) if capacity > OFFSET_MAX => return false,
            Change::Effect(effect) => {
                let mut again = Vec::new();
                append(&mut again, record.db, record.slot, &effect).expect("it is as short as it was");
                // Eviction history may stand between the length and the effect.
                let length = again.iter().take_while(|&&byte| byte > 0x7F).count() + 1;
                assert!(bytes.ends_with(&again[length + 1..]));
                // The head's version says whether events follow.
                assert_eq!(bytes[taken - (again.len() - length)] & 0x1F, again[length] & 0x1F);
            }
            Change::Object { .. } | Change::Event(_) => {}
        }
        rest = behind;
    }
}

#[test]
fn a_group_with_a_note_keeps_its_stored_format() {
    let stored = include_bytes!("seeds/effect_record/noted_group");
    let note: &[u8] = include_bytes!("seeds/standby/note");
    let records: &[u8] = include_bytes!("seeds/effect_record/string");
    assert_eq!(Group::with_note(note, records.to_vec()), stored);
    let group = Group::read(stored).unwrap().unwrap();
    assert_eq!((group.note, group.records, group.encoded_len()), (note, records, stored.len()));
    assert!((0..stored.len()).all(|len| matches!(Group::read(&stored[..len]), Ok(None))));
}
