//! Builds each fuzz target in two ways: for libFuzzer under `cargo fuzz`, and otherwise as a test that replays its corpus.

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
            $crate::replay(env!("CARGO_CRATE_NAME"), $target);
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
