//! A metadata log of arbitrary bytes: decoding and applying it does not panic, and the topology's invariants hold after
//! each entry.
//!
//! The body is `nuthatch_cluster_tests::topology_log`, taken as a file because the crate itself would bring the server along.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_fuzz::fuzz_target;

#[path = "../src/topology_log.rs"]
#[cfg_attr(not(test), expect(dead_code, reason = "only its tests write logs"))]
mod topology_log;

fuzz_target!(|data: &[u8]| {
    topology_log::apply(data);
});
