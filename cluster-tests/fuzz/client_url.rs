//! Connection URLs of the Rust client: no input causes a panic, and no error repeats a password.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_client::Builder;
use nuthatch_fuzz::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let url = String::from_utf8_lossy(data);
    // These parameters name files, which the parser would read.
    if !url.contains("cert")
        && let Err(error) = Builder::from_url(&url)
    {
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
});
