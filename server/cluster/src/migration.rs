//! Live resharding: how slots change hands while clients write to them.
//!
//! The source's primary sends the keys of the slots, and what is changed in them meanwhile, as one stream of records. The
//! target's primary applies them behind shut gates, has them on its whole in-sync set, and says so. When little is missing the
//! source shuts the gates too, sends the rest, and gives the slots up with a last word: what they should hold. The target has the
//! metadata group commit that they are its ([`crate::topology::migration`]) once its in-sync set holds just that.
//!
//! ```text
//! source   greets -- copies -- shuts -- says what there is ------------------ sends clients on
//! target       ready -- holds, holds ...        finds it so -- commits -- opens
//! ```
//!
//! Who serves is never a matter of messages or of timers: from the moment at which the source has shut its gates it serves the
//! slots again only when the migration is seen to be aborted, and the target only when it is seen to be committed. Timers
//! decide when to ask for an abort, and the group's log whether that or the commit came first.
//!
//! Here are the two sides as machines ([`source`], [`target`]): time and what is so come in, what to do next comes out. What a
//! record is, and how one is sent or applied, they do not know.

pub mod keeping;
pub mod source;
pub mod target;

use crate::mutation::{Mutation, Rules};

/// How many migrations a source works on at a time; its others wait.
pub const AT_ONCE: usize = 2;

/// How much and how long, in bytes and milliseconds, and by which rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// How much may be on its way, or not yet on the target's whole in-sync set, while slots are copied; and as much again of changes.
    /// A fast or long link gets up to four times as much.
    pub window: u64,
    /// How much may be missing when the gates are shut.
    pub lag: u64,
    /// How long what is missing may take to arrive then, by what was last seen.
    pub drain_ms: u64,
    /// How much of the log may wait to be passed on before writers of the slots are slowed down.
    pub behind: u64,
    /// For how long at a time they wait then, once the target has taken nothing for 250 ms.
    pub brake_ms: u64,
    /// After how long of following, without ever being near, they are slowed down too; after twice as long the gates are shut all the same.
    pub patience_ms: u64,
    /// How long they may be shut before the source asks for an abort.
    pub pause_ms: u64,
    /// How long one side may hear nothing of the other.
    pub silence_ms: u64,
    /// How long the new owner must have been safe before the former one drops what it has.
    pub keep_ms: u64,
    /// What tests break.
    pub rules: Rules,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            window: 1024 * 1024,
            lag: 256 * 1024,
            drain_ms: 20,
            behind: 4 * 1024 * 1024,
            brake_ms: 15,
            patience_ms: 2_000,
            pause_ms: 250,
            silence_ms: 5_000,
            keep_ms: 10_000,
            rules: Rules::default(),
        }
    }
}

/// How often the time for a handover doubles.
const PAUSE_DOUBLINGS_MAX: u32 = 3;

impl Limits {
    /// The limits for a lease of that length. A cluster that tolerates longer stalls of a primary tolerates them in a handover too.
    pub fn with_lease(lease_ms: u64) -> Self {
        let base = Self::default();
        Self { pause_ms: lease_ms / 2, silence_ms: base.silence_ms.max(lease_ms), ..base }
    }

    /// The limits after so many handovers in a row have timed out. On a busy machine, the same time would never suffice.
    #[must_use]
    pub fn after_timeouts(self, count: u32) -> Self {
        Self { pause_ms: (self.pause_ms << count.min(PAUSE_DOUBLINGS_MAX)).min(self.silence_ms), ..self }
    }

    /// Whether one side has heard nothing of the other for too long.
    fn is_silence(&self, ms: u64) -> bool {
        ms >= self.silence_ms && !self.rules.broken(Mutation::EndlessSilence)
    }
}
