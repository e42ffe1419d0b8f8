//! The mark with which a script reserves a slot ([`crate::execute::reservation`]), and what others do at a slot that is taken.

use std::time::Duration;

use crate::store::slot::Place;

/// Identifies a reservation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Holder(pub(super) u32);

impl Holder {
    /// What commands outside of scripts run as.
    pub(crate) const NONE: Self = Self(0);

    /// Numbers repeat only after two thousand million others; an interpreter keeps its own for life.
    pub(crate) fn numbered(number: u32) -> Self {
        Self(number % (WANTED - 1) + 1)
    }
}

/// Set while something waits for the mark to go.
const WANTED: u32 = 1 << 31;

/// A holder or none, and whether anything waits for it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mark(u32);

impl Mark {
    #[inline]
    pub(crate) fn holder(self) -> Holder {
        Holder(self.0 & !WANTED)
    }

    #[inline]
    pub(crate) fn is_free(self) -> bool {
        self.0 == 0
    }

    /// Whether another holder has it.
    #[inline]
    pub(crate) fn excludes(self, own: Holder) -> bool {
        !self.is_free() && self.holder() != own
    }

    /// Must not exclude that holder.
    #[inline]
    pub(crate) fn take(&mut self, holder: Holder) {
        debug_assert!(!self.excludes(holder), "one script at a time reserves a slot");
        self.0 |= holder.0;
    }

    /// Notes that something waits, unless it is free; whether it is taken.
    pub(crate) fn want(&mut self) -> bool {
        if !self.is_free() {
            self.0 |= WANTED;
        }
        !self.is_free()
    }

    /// Frees it if that holder has it; whether anything waited for that.
    #[inline]
    pub(crate) fn free(&mut self, holder: Holder) -> bool {
        self.holder() == holder && std::mem::take(&mut self.0) & WANTED != 0
    }
}

/// How often a mark is looked at again before the caller has to wait. Most scripts end within microseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backoff(u8);

impl Backoff {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const BRIEF: Self = Self(16);

    /// Spins for about a microsecond; `None` when the attempts are used up.
    #[cold]
    pub(crate) fn spin(&mut self) -> Option<()> {
        self.0 = self.0.checked_sub(1)?;
        (0..48).for_each(|_| std::hint::spin_loop());
        Some(())
    }
}

/// What a command does if another one keeps its slot locked for long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnBusy {
    /// It blocks its thread.
    Wait,
    /// It reports a [`Conflict`], as for a slot that a script has reserved.
    Defer,
}

/// How long to wait for a slot's lock.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Timeout {
    Command(OnBusy),
    After(Duration),
}

impl From<OnBusy> for Timeout {
    fn from(on_busy: OnBusy) -> Self {
        Self::Command(on_busy)
    }
}

impl From<Duration> for Timeout {
    fn from(time: Duration) -> Self {
        Self::After(time)
    }
}

/// Whose reservations make a lock fail.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Respect {
    /// For work that neither changes nor copies keys, or that checks the mark itself.
    Nobody,
    /// All but this holder's, if they outlast the backoff.
    AllBut(Holder, Backoff),
}

impl Respect {
    pub(crate) const ALL: Self = Self::AllBut(Holder::NONE, Backoff::NONE);
    pub(crate) const ALL_AFTER_SPIN: Self = Self::AllBut(Holder::NONE, Backoff::BRIEF);
}

/// Why a command cannot run yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conflict(pub(crate) Cause);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Slot(Place),
    ScriptLock,
    Suspended,
}

impl Conflict {
    /// It has to wait until no script is suspended, and no slow command is in the way of the global lock.
    pub const SUSPENDED: Self = Self(Cause::Suspended);
}
