//! The text of a script: its shebang line and the check of its keys panic on no input, and a call with a literal key is never
//! taken for one with declared keys.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_fuzz::fuzz_target;
use nuthatch_lua::{Digest, Source};

fuzz_target!(|data: &[u8]| {
    let is_confined =
        |text: &[u8]| Source::new(Digest::of(b""), text).is_ok_and(|source| source.uses_only_declared_keys);
    is_confined(data);
    assert!(!is_confined(&[b"redis.call('get', 'k');", data].concat()));
});
