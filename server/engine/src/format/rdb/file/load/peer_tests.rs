//! Snapshots and payloads of each supported RDB version, as the peers wrote them.

use proptest::prelude::*;

use super::tests::{loaded, loaded_some};
use super::*;
use crate::format::rdb::{self, BadPayload};
use crate::testing::Bench;
use crate::testing::peers::PEERS;
use crate::value::Limits;
use crate::{Loaded, Wanted};

const SKIPPING: Wanted = Wanted { expired: false, known_only: true };

#[test]
fn snapshots_are_loaded() {
    for peer in &PEERS {
        let (mut bench, result) = loaded(peer.rdb);
        result.expect(peer.name);
        peer.check(&mut bench);
    }
}

#[test]
fn every_key_of_a_snapshot_can_be_restored() {
    for peer in &PEERS {
        let (mut bench, mut reader) = (Bench::new(), RdbReader::new(peer.rdb).unwrap());
        assert_eq!(reader.aux("redis-bits"), Some(&b"64"[..]));
        while let Some(key) = reader.next_key().unwrap() {
            let expiry = key.expiry.map_or(0, |time| time.0).to_string();
            bench.db = key.db;
            assert_eq!(
                bench.run_words(&[&b"RESTORE"[..], key.key, expiry.as_bytes(), &key.payload(), b"ABSTTL"]),
                "+OK"
            );
        }
        bench.db = 0;
        peer.check(&mut bench);
    }
}

#[test]
fn unsupported_items_are_named_or_skipped() {
    let array = b"\x1c\x02ar\x03\x01\x01\x00\x03\x01x\x01\x01\x05\0\0\0\0\0\0\0\x02\x00\x01y";
    let vectors = b"\x07\x02v\n\x81\xbd\xe7\x2d\xa2\xbb\x1e\xb4\x00\x02\x01\x00";
    let cases: [(&[u8], &[u8], &str); 4] = [
        (b"REDIS0014", array, "an array (the key 'ar')"),
        (b"REDIS0012", vectors, r"the data of a module (the key 'v\n', type vectorset)"),
        (b"REDIS0013", b"\xf3\x01name\x02\x05\x00", "the key metadata of a module (the key 'k')"),
        (b"VALKEY080", b"\xf3\x01j\x01\x5d\xcd\x5d\xce", "an unfinished slot migration (the job 'j')"),
    ];
    for (magic, item, expected) in cases {
        let file = [magic, item, b"\x00\x01k\x01v\xff", &[0; 8]].concat();
        let error = loaded(&file).1.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(
            loaded_some(&file, SKIPPING).1.unwrap(),
            Loaded { keys: 1, passed_over: 1, ..Loaded::default() }
        );
    }
}

#[test]
fn the_version_decides_what_a_type_number_means() {
    let error = |value: &[u8], version| {
        rdb::restore(&rdb::with_footer(value.to_vec(), version), &Limits::default()).err()
    };
    let hash = b"\x16\x01\x01f\x01v\xff\xff\xff\xff\xff\xff\xff\xff";
    assert_eq!(error(hash, 80), None);
    assert_eq!(error(hash, 12), Some(BadPayload::Format));
    assert_eq!([error(hash, 15), error(hash, 81)], [Some(BadPayload::Format), None]);
    assert_eq!(error(hash, 222), Some(BadPayload::Footer));
    assert_eq!(error(b"\x1c", 14), Some(BadPayload::Unsupported("an array")));
    assert!(matches!(loaded(b"REDIS0080").1, Err(LoadError::TooNew(80))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn verifying_predicts_loading(peer in 0..PEERS.len(), at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        // Without a checksum, only the parsers can notice the damage.
        let mut file = PEERS[peer].rdb.to_vec();
        file.last_chunk_mut::<8>().unwrap().fill(0);
        *at.get_mut(&mut file) = byte;
        let (bench, result) = loaded_some(&file, SKIPPING);
        let verified = bench.engine.verify_rdb(&file[..], SKIPPING);
        prop_assert_eq!(verified.err().map(|error| error.to_string()), result.err().map(|error| error.to_string()));
    }
}
