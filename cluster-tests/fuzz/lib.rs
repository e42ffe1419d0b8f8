//! Builds each fuzz target in two ways: for libFuzzer under `cargo fuzz`, and otherwise as a test that replays its corpus.

#[cfg(test)]
extern crate self as nuthatch_fuzz;

#[cfg(test)]
mod acl_rules;
#[cfg(test)]
mod backup_manifest;
#[cfg(test)]
mod bloom;
#[cfg(test)]
mod certificate;
#[cfg(test)]
mod client_url;
#[cfg(test)]
mod cluster_nodes;
#[cfg(test)]
mod data_files;
#[cfg(test)]
mod effect_record;
#[cfg(test)]
mod forwarded_replies;
#[cfg(test)]
mod forwarding_control;
#[cfg(test)]
mod frame_decode;
#[cfg(test)]
mod function_library;
#[cfg(test)]
mod json;
pub mod memcached;
#[cfg(test)]
mod memcached_binary;
#[cfg(test)]
mod memcached_text;
#[cfg(test)]
mod node_frames;
#[cfg(test)]
mod position_token;
#[cfg(test)]
mod rdb_file;
#[cfg(test)]
mod receipts;
#[cfg(test)]
mod redis_aof;
#[cfg(test)]
mod request_decode;
#[cfg(test)]
mod script_source;
#[cfg(test)]
mod search;
#[cfg(test)]
mod standby;
#[cfg(test)]
mod topology;

use std::path::Path;
use std::{fs, panic};

#[cfg(fuzzing)]
pub use libfuzzer_sys::fuzz_target;

/// Defines a program and a test that [`replay`] the target's corpus.
#[cfg(not(fuzzing))]
#[macro_export]
macro_rules! fuzz_target {
    ($target:expr) => {
        fn main() {
            $crate::replay(module_path!().trim_start_matches("nuthatch_fuzz::"), $target);
        }

        #[test]
        fn corpus() {
            main();
        }
    };
}

/// Runs the target on every file in `seeds/NAME` and, if a fuzzing run has left it, in `corpus/NAME`.
///
/// # Panics
/// If the target has no seeds, or panics on a file.
pub fn replay(name: &str, target: fn(&[u8])) {
    let files = |folder| {
        let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).join(name));
        entries.into_iter().flatten().map(|entry| entry.expect("the folder is readable").path())
    };
    assert!(files("seeds").next().is_some(), "add at least one input to seeds/{name}");
    for path in files("seeds").chain(files("corpus")) {
        let input = fs::read(&path).expect("the input is readable");
        assert!(panic::catch_unwind(|| target(&input)).is_ok(), "{name} fails on {}", path.display());
    }
}

#[test]
fn every_target_is_replayed() {
    let targets =
        include_str!("Cargo.toml").split("[[bin]]").skip(1).filter_map(|table| table.split('"').nth(1));
    let mut targets = Vec::from_iter(targets);
    targets.sort_unstable();
    let modules =
        include_str!("lib.rs").lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
    assert_eq!(targets, Vec::from_iter(modules));
}
