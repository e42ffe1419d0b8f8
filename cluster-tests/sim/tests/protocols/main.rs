//! The slow tier's simulations and models of the cluster's protocols. They run ten times faster with `--profile optimised`.
//!
//! `NUTHATCH_SIM_SEED=1234 cargo test -p nuthatch-sim --test protocols replication::` replays a seed with its trace, and
//! `NUTHATCH_SIM_SEEDS=10000` runs more seeds.

mod handover;
mod handover_model;
mod metadata;
mod receipts;
mod replication;
mod shard_model;

// With glibc's allocator, the simulations spend a third of their time allocating and waiting for its locks.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
