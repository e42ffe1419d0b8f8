//! When the replies of a batch of commands may be sent: the rules R2 and R6 seen from a client's connection.
//!
//! A batch notes in which reign it ran (one epoch of one primary), and up to where the log tells of what its replies say:
//! that is its [`Stake`]. Its replies go out when the stake is covered:
//!
//! - with `insync`, what was written is on every member of the in-sync set, and these are enough; what was only read is on
//!   every member of it, so that no failover takes back what a client has seen;
//! - with `async`, what was written has been sent to the replicas that have readers, and a failover would lose nothing that is older
//!   than the lease. Otherwise it waits as with `insync`;
//! - always, the lease is good *after* the commands ran. A process may be stopped between any two steps; one that was
//!   stopped before this look finds the lease over, and one that is stopped behind it is only late.
//!
//! Until then they wait. The wait ends without the replies when the reign is over, when too few members are left in sync, or
//! when the lease has been over for so long that another primary must be expected.

use nuthatch_proto::ids::ReplicationOffset;

use super::timing::Time;

/// For how long a primary whose lease is over hopes for a new promise before it answers that it is cut off.
pub(crate) const PATIENCE_MS: u64 = 500;

/// An offset that nobody has looked up: no log is as long.
pub const UNKNOWN: ReplicationOffset = ReplicationOffset(u64::MAX);

/// What the replies of a batch rest on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stake {
    /// The reign in which the commands ran.
    pub reign: u64,
    /// Whether they are to be on the whole in-sync set.
    pub insync: bool,
    /// Whether one of them wrote.
    pub wrote: bool,
    /// Where the last change ends that they made or may have seen. For `async` commands that is [`UNKNOWN`] until they wait.
    pub offset: ReplicationOffset,
}

/// How a primary stands, as its driver last said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    /// The reign that this is of.
    pub reign: u64,
    /// What is on the whole in-sync set.
    pub commit: ReplicationOffset,
    /// What is, while that had enough members.
    pub released: ReplicationOffset,
    /// What was written to every link that has readers and room. [`UNKNOWN`] if there is no such link.
    pub sent: ReplicationOffset,
    /// Until when `async` writes need no acknowledgement.
    pub async_until: Time,
    /// Until when reads are good.
    pub lease_until: Time,
    /// Whether the in-sync set has enough members for `insync` writes.
    pub is_enough: bool,
    /// Whether the lease has been over for longer than [`PATIENCE_MS`].
    pub is_cut_off: bool,
}

/// What is to become of replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// They are sent.
    Send,
    /// They wait.
    Wait,
    /// They are not sent: nobody knows whether what they say holds.
    Doubt,
}

impl Stake {
    /// Whether the in-sync set has all that the replies need.
    #[inline]
    fn is_confirmed(&self, seen: &Seen) -> bool {
        match (self.insync, self.wrote) {
            (true, true) => self.offset <= seen.released,
            (true, false) | (false, true) => self.offset <= seen.commit,
            (false, false) => true,
        }
    }

    /// What is to become of the replies; `now` is asked only where there is a lease.
    #[inline]
    pub fn judge(&self, seen: &Seen, now: impl FnOnce() -> Time) -> Verdict {
        if seen.reign != self.reign {
            return Verdict::Doubt;
        }
        let is_confirmed = self.is_confirmed(seen);
        if is_confirmed || (!self.insync && self.offset <= seen.sent) {
            let until = if is_confirmed { seen.lease_until } else { seen.async_until };
            if until == Time::NEVER || now() < until {
                return Verdict::Send;
            }
        }
        let hopeless = !is_confirmed && self.insync && self.wrote && !seen.is_enough;
        if hopeless || seen.is_cut_off { Verdict::Doubt } else { Verdict::Wait }
    }
}

/// Notices when a lease has been over for too long. Time in which the driver did not run does not count: what was missed
/// may be waiting in its sockets.
#[derive(Debug, Default, Clone, Copy)]
pub struct Patience {
    over_since: Option<Time>,
}

impl Patience {
    /// Whether it is at its end.
    pub fn is_over(&mut self, now: Time, lease_until: Time) -> bool {
        if now < lease_until {
            self.over_since = None;
            return false;
        }
        now.since(*self.over_since.get_or_insert(now)) >= PATIENCE_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEEN: Seen = Seen {
        reign: 1,
        commit: ReplicationOffset(20),
        released: ReplicationOffset(10),
        sent: UNKNOWN,
        async_until: Time(100),
        lease_until: Time(100),
        is_enough: true,
        is_cut_off: false,
    };

    fn stake(insync: bool, wrote: bool, offset: u64) -> Stake {
        Stake { reign: 1, insync, wrote, offset: ReplicationOffset(offset) }
    }

    #[track_caller]
    fn check(stake: Stake, seen: Seen, now: u64, verdict: Verdict) {
        assert_eq!(stake.judge(&seen, || Time(now)), verdict, "{stake:?} at {now} of {seen:?}");
    }

    #[test]
    fn a_write_waits_for_enough_members_and_a_read_for_all() {
        check(stake(true, true, 10), SEEN, 99, Verdict::Send);
        check(stake(true, true, 11), SEEN, 99, Verdict::Wait);
        check(stake(true, false, 20), SEEN, 99, Verdict::Send);
        check(stake(true, false, 21), SEEN, 99, Verdict::Wait);
        check(stake(false, true, 21), SEEN, 99, Verdict::Send);
        let alone = Seen { is_enough: false, ..SEEN };
        check(stake(true, true, 11), alone, 99, Verdict::Doubt);
        check(stake(true, true, 10), alone, 99, Verdict::Send);
        check(stake(true, false, 21), alone, 99, Verdict::Wait);
    }

    #[test]
    fn an_async_write_waits_when_a_failover_would_lose_writes_older_than_the_lease() {
        let behind = Seen { async_until: Time(99), is_enough: false, ..SEEN };
        check(stake(false, true, UNKNOWN.0), behind, 98, Verdict::Send);
        check(stake(false, true, UNKNOWN.0), behind, 99, Verdict::Wait);
        check(stake(false, true, 21), behind, 99, Verdict::Wait);
        check(stake(false, true, 20), behind, 99, Verdict::Send);
        check(stake(false, false, UNKNOWN.0), behind, 99, Verdict::Send);
    }

    #[test]
    fn an_async_write_is_sent_to_replicas_with_readers_first() {
        let read = Seen { sent: ReplicationOffset(30), ..SEEN };
        check(stake(false, true, UNKNOWN.0), read, 99, Verdict::Wait);
        check(stake(false, true, 31), read, 99, Verdict::Wait);
        check(stake(false, true, 30), read, 99, Verdict::Send);
        check(stake(false, false, UNKNOWN.0), read, 99, Verdict::Send);
    }

    #[test]
    fn nothing_is_sent_after_the_lease() {
        for insync in [true, false] {
            check(stake(insync, false, 1), SEEN, 100, Verdict::Wait);
            check(stake(insync, false, 1), Seen { is_cut_off: true, ..SEEN }, 700, Verdict::Doubt);
            check(stake(insync, false, 1), Seen { reign: 2, ..SEEN }, 99, Verdict::Doubt);
        }
    }

    #[test]
    fn without_a_lease_no_clock_is_read() {
        let seen = Seen { lease_until: Time::NEVER, ..SEEN };
        assert_eq!(stake(true, true, 10).judge(&seen, || panic!("it was read")), Verdict::Send);
        assert_eq!(stake(true, true, 11).judge(&SEEN, || panic!("it was read")), Verdict::Wait);
    }

    #[test]
    fn patience_begins_when_somebody_looks() {
        let mut patience = Patience::default();
        assert!(!patience.is_over(Time(0), Time(10)));
        assert!(!patience.is_over(Time(3_000), Time(10)), "the process was stopped");
        assert!(!patience.is_over(Time(3_499), Time(10)));
        assert!(patience.is_over(Time(3_500), Time(10)));
        assert!(!patience.is_over(Time(3_510), Time(4_000)));
        assert!(!patience.is_over(Time(4_000), Time(4_000)));
    }
}
