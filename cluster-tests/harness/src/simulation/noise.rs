//! The small faults that a seed causes throughout every simulation: links change, and threads, processes and disks stall.
//!
//! They stay far below the default timeouts, as in a healthy data centre, so no test has to expect a failover from them.
//! The links of the test's own clients have no delay.

use std::collections::BTreeSet;
use std::ffi::c_int;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{env, thread};

use super::Stall;
use super::library::{self, nanoseconds};
use crate::data::Generator;

const MB: u64 = 1_000_000;

/// A seed draws one limit for the delay of its links, and one for the time between two faults.
const LONGEST_DELAYS: [Duration; 3] =
    [Duration::from_micros(50), Duration::from_micros(400), Duration::from_millis(2)];
const LONGEST_GAPS: [Duration; 3] =
    [Duration::from_millis(40), Duration::from_millis(200), Duration::from_secs(1)];

/// In bytes per second; 0 is unlimited.
const RATES: [u64; 3] = [0, 1250 * MB, 125 * MB];

/// Also the longest cut of a link.
const LONGEST_STALL: Duration = Duration::from_millis(40);

static NOISE: LazyLock<Mutex<Noise>> = LazyLock::new(|| Mutex::new(Noise::new()));

struct Noise {
    generator: Generator,
    longest_delay: Duration,
    longest_gap: Duration,
    last_host: c_int,
    /// Those of the servers that the test has not dropped.
    hosts: Vec<c_int>,
    /// The links that the test controls.
    reserved: BTreeSet<(c_int, c_int)>,
    is_stopped: bool,
}

fn noise() -> MutexGuard<'static, Noise> {
    NOISE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Noise {
    fn new() -> Self {
        let seed = env::var("SIMULATION_SEED").ok().and_then(|seed| u64::from_str_radix(&seed, 16).ok());
        let mut generator = Generator::new(seed.expect("a simulation has a seed"));
        Self {
            longest_delay: generator.pick(&LONGEST_DELAYS),
            longest_gap: generator.pick(&LONGEST_GAPS),
            generator,
            last_host: 0,
            hosts: Vec::new(),
            reserved: BTreeSet::new(),
            is_stopped: false,
        }
    }

    fn up_to(&mut self, longest: Duration) -> Duration {
        Duration::from_micros(self.generator.below(longest.as_micros() as usize) as u64)
    }

    fn reshape_link(&mut self, from: c_int, to: c_int) {
        let delay = self.up_to(self.longest_delay);
        library::shape_link(from, to, nanoseconds(delay), self.generator.pick(&RATES));
    }

    fn cause_fault(&mut self) {
        if self.is_stopped || self.hosts.is_empty() {
            return;
        }
        let host = self.generator.pick(&self.hosts);
        let other = self.generator.pick(&self.hosts);
        let has_link = host != other && !self.reserved.contains(&(host, other));
        // Short stalls are the most common.
        let duration = self.up_to(LONGEST_STALL) / self.generator.pick(&[1, 4, 16]);
        match self.generator.below(6) {
            0 if has_link => self.reshape_link(host, other),
            1 if has_link => library::cut_link(host, other, nanoseconds(duration)),
            2 => Stall::Process.begin(host, duration),
            3 => Stall::Disk.begin(host, duration),
            _ => Stall::Thread.begin(host, duration),
        }
    }
}

pub(super) fn start() {
    thread::spawn(|| {
        loop {
            let mut noise = noise();
            noise.cause_fault();
            let longest_gap = noise.longest_gap;
            let gap = noise.up_to(longest_gap);
            drop(noise);
            thread::sleep(gap);
        }
    });
}

/// Causes no further fault, for a test that measures exact times. Links keep their delays.
pub fn stop_noise() {
    noise().is_stopped = true;
}

pub(super) fn reserve_link(from: c_int, to: c_int) {
    assert!(noise().reserved.insert((from, to)), "the test already controls this link");
}

pub(super) fn release_link(from: c_int, to: c_int) {
    let mut noise = noise();
    noise.reserved.remove(&(from, to));
    noise.reshape_link(from, to);
}

/// The simulated machine of one server.
#[derive(Debug)]
pub(crate) struct Host(c_int);

impl Host {
    /// Adds a host with links to all others.
    pub(crate) fn add() -> Self {
        let mut noise = noise();
        noise.last_host += 1;
        let host = noise.last_host;
        for other in noise.hosts.clone() {
            noise.reshape_link(host, other);
            noise.reshape_link(other, host);
        }
        noise.hosts.push(host);
        Self(host)
    }

    pub(crate) fn number(&self) -> c_int {
        self.0
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        noise().hosts.retain(|&host| host != self.0);
    }
}
