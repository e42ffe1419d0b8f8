//! A backup manifest of arbitrary bytes: parsing does not panic, and what is accepted survives a round trip.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_backup::Manifest;
use nuthatch_fuzz::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(manifest) = Manifest::parse(data) {
        assert_eq!(Manifest::parse(manifest.to_json().as_bytes()).ok(), Some(manifest));
    }
});
