//! Simulations, models and transcripts of the cluster's protocols, in one binary because each binary takes long to build.

mod handover;
mod handover_model;
mod metadata;
mod receipts;
mod replication;
mod scenarios;
mod shard_model;

// With glibc's allocator, the simulations spend a third of their time allocating and waiting for its locks.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
