//! A network between regions, made of [`Relay`]s on loopback.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::{Relay, Shaper};

/// Delays what passes through its ports, and can be cut.
#[derive(Debug)]
pub struct SlowLink {
    delay: Delay,
    is_cut: AtomicBool,
    relays: Mutex<Vec<Relay>>,
}

#[derive(Debug, Clone, Copy)]
struct Delay(Duration);

impl Shaper for Delay {
    const WINDOW: usize = 64;

    async fn hold(&self, _len: usize, read_at: Instant) -> bool {
        tokio::time::sleep_until((read_at + self.0).into()).await;
        true
    }
}

impl SlowLink {
    /// One without ports.
    pub fn new(round_trip: Duration) -> io::Result<Self> {
        Ok(Self { delay: Delay(round_trip / 2), is_cut: AtomicBool::new(false), relays: Mutex::default() })
    }

    /// Listens on the port `from`, and relays its connections to the port `to`.
    pub fn forward(&self, from: u16, to: u16) -> io::Result<()> {
        let delays = [self.delay; 2];
        let relay =
            Relay::shaped(([127, 0, 0, 1], from).into(), ([127, 0, 0, 1], to).into(), move |_| delays)?;
        relay.cut(self.is_cut.load(Ordering::Relaxed));
        self.relays.lock().expect("no holder panics").push(relay);
        Ok(())
    }

    /// Closes and refuses connections, or accepts them again.
    pub fn cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
        self.relays.lock().expect("no holder panics").iter().for_each(|relay| relay.cut(is_cut));
    }
}
