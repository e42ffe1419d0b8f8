//! Room for more data where memory is short: who evicts keys, and how many.
//!
//! Whoever is about to write pays, before his command runs: he evicts until no more is used than may be, but no more keys
//! than his share ([`share`]), which grows with what he brings. So memory stays where it is however fast clients write, and
//! nobody waits for long. The rest is evicted between the commands, twenty times a second
//! (`expiry`): what a command made of data that was there already, and what a lower limit leaves over.
//!
//! Memory that large values held comes back in pieces, and what is on its way back counts as evicted: no more goes for it.
//!
//! Not here: which keys go ([`nuthatch_engine::Eviction`]), and what is used ([`memory`]).

use std::mem;

use nuthatch_engine::Evicted;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;

use super::thread::{EngineSide, Thread};
use crate::sys::memory;

/// How many keys any command evicts at most.
const SHARE: usize = 32;

/// For so many bytes of its own, a command evicts one more: keys take more than that.
const BYTES_PER_KEY: usize = 32;

/// How many allocations of large values are given back in place of evicting a key.
const FREED_AT_ONCE: usize = 64;

/// How many keys that command has to evict at most.
pub(crate) fn share(args: Args<'_>) -> usize {
    SHARE + args.iter().map(<[u8]>::len).sum::<usize>() / BYTES_PER_KEY
}

impl EngineSide {
    /// Evicts keys until there is room, but not more than `share`; false if there is none and nothing to evict either. The
    /// thread has a turn.
    pub(crate) fn make_room(&mut self, thread: &Thread, now: Timestamp, share: usize) -> bool {
        let Some(eviction) = self.settings.eviction else { return false };
        let engine = &thread.node.engine;
        let mut chart = mem::take(&mut self.chart);
        let mut is_possible = true;
        for _ in 0..share {
            if !memory::is_over_limit(&self.settings) {
                break;
            }
            if engine.lazyfree().pending > 0 {
                engine.reclaim(FREED_AT_ONCE);
                continue;
            }
            match engine.evict(&mut self.context(thread, now), eviction, &mut chart) {
                Evicted::Key => {}
                // Slots are about to change hands: nobody is refused memory for that.
                Evicted::Later => break,
                Evicted::Nothing => {
                    is_possible = false;
                    break;
                }
            }
        }
        self.chart = chart;
        is_possible
    }
}
