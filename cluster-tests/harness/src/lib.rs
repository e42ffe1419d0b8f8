//! Starts servers and talks RESP to them, for tests and benchmarks.
//!
//! [`Server`] is what a test uses: Nuthatch or a [`Peer`] on a free loopback port, in a temporary directory. Tools that
//! build their own command lines use [`Process`], the layer below it. [`Connection`] is the client of both, and
//! [`Cluster`] forms a cluster of either. [`simulate!`] runs a test with its servers in virtual time.
//!
//! The crate knows a server only as a binary, so it can start any release.

mod cluster;
mod connection;
pub mod data;
pub mod launch;
mod machine;
mod peer;
mod ports;
mod process;
mod relay;
mod reply;
mod server;
pub mod simulation;
mod slow_link;
mod waiting;
mod wire;

use std::thread;
use std::time::{Duration, Instant};

pub use cluster::{Cluster, Node, Shape};
pub use connection::{AsyncConnection, Connection};
pub use machine::{Machine, compile_library};
pub use peer::Peer;
pub use ports::{free_dev_ports, free_port, free_ports, lock_released_ports};
pub use process::Process;
pub use relay::{Relay, Shaper};
pub use reply::first_error;
pub use rustix::process::Signal;
pub use server::{Kind, Server};
pub use slow_link::SlowLink;

/// How long a condition or a reply may take, in virtual time or on the slowest machine. It only ends a test that has failed.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the condition holds.
///
/// # Panics
/// If it does not within [`TIMEOUT`].
#[track_caller]
pub fn eventually(what: &str, holds: impl FnMut() -> bool) {
    assert!(wait_until(holds), "never came true: {what}");
}

/// Waits until the condition holds. Returns false after [`TIMEOUT`].
pub fn wait_until(mut holds: impl FnMut() -> bool) -> bool {
    wait_for(|| holds().then_some(()).ok_or(())).is_ok()
}

/// Repeats a check until it succeeds. Returns its last error after [`TIMEOUT`].
pub fn wait_for<T, E>(mut check: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        match check() {
            Err(_) if begun.elapsed() < TIMEOUT => thread::sleep(Duration::from_millis(10)),
            outcome => return outcome,
        }
    }
}
