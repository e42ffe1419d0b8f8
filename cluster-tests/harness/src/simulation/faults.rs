//! The faults that a simulated test can cause in the links, threads and disks of its servers.

use std::ffi::c_int;
use std::time::Duration;

use super::library::{self, nanoseconds};
use super::noise;
use crate::Server;

/// What stops for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stall {
    /// One of the next threads to run, with any lock that it holds.
    Thread,
    /// All threads. The server's sockets still take connections and data.
    Process,
    /// Every write and sync of a file.
    Disk,
}

impl Stall {
    pub(super) fn begin(self, host: c_int, duration: Duration) {
        match self {
            Self::Thread => library::stall_thread(host, nanoseconds(duration)),
            Self::Process => library::stall_process(host, nanoseconds(duration)),
            Self::Disk => library::stall_disk(host, nanoseconds(duration)),
        }
    }
}

/// One direction of the network between two servers. The noise leaves it alone until it is dropped, and then it heals.
#[derive(Debug)]
#[must_use = "the link heals when this is dropped"]
pub struct Link {
    from: c_int,
    to: c_int,
}

impl Link {
    /// Sets the one-way delay, and the bytes per second that all connections share.
    pub fn shape(&self, delay: Duration, rate: Option<u64>) {
        library::shape_link(self.from, self.to, nanoseconds(delay), rate.unwrap_or(0));
    }

    /// Holds every packet back. Connections stay open and silent, and new ones get no answer.
    pub fn cut(&self) {
        library::cut_link(self.from, self.to, u64::MAX);
    }

    /// Delivers what a cut has held back.
    pub fn reconnect(&self) {
        library::cut_link(self.from, self.to, 0);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.reconnect();
        noise::release_link(self.from, self.to);
    }
}

impl Server {
    /// Takes control of the link from this server to another. Needs a simulation.
    pub fn link_to(&self, other: &Self) -> Link {
        let (from, to) = (self.host().number(), other.host().number());
        noise::reserve_link(from, to);
        Link { from, to }
    }

    /// Begins a stall, and returns at once. Needs a simulation.
    pub fn stall(&self, what: Stall, duration: Duration) {
        what.begin(self.host().number(), duration);
    }
}
