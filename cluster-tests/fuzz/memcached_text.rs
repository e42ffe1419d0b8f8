//! Memcached's text and meta requests. The first input byte chooses the size of the pieces.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_fuzz::{fuzz_target, memcached};

fuzz_target!(|data: &[u8]| {
    if let Some((&choice, requests)) = data.split_first() {
        memcached::check(choice, &[b"mn\r\n", requests].concat());
    }
});
