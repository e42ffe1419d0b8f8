//! The shell of Nuthatch: sockets, disk, time and tasks around the engine and the cluster crates.
//!
//! The private modules are layers, and each imports only those below it. From the top: `cli`, `server`, `http`, `redis_link`, `net`,
//! `dispatch`, `admin`, `ops`, `state`, `cluster`, `storage`, `effects`, `clients`, `transport`, `telemetry`, `sys`.
//! docs/ARCHITECTURE.md describes them and the tidy test enforces the order.
//!
//! The binary needs only [`run`] and [`Allocator`]. The other exports are for tests.

mod admin;
mod cli;
mod clients;
mod cluster;
mod dispatch;
mod effects;
mod http;
mod net;
mod ops;
mod redis_link;
mod server;
mod state;
mod storage;
mod sys;
mod telemetry;
mod transport;

pub use crate::cli::run;
pub use crate::cluster::metadata::raft_log::RaftLog;
pub use crate::sys::allocator::Allocator;

/// Places at which a test can stop or kill the process.
pub mod failpoints {
    pub use crate::sys::failpoints::{ALWAYS_MOVE, ALWAYS_PARALLEL, CLOCK_RATE, LATE_TURNS, Place, VARIABLE};
}
