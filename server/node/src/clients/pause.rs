//! CLIENT PAUSE and UNPAUSE: commands of all clients wait until a time, or until somebody says that they may go on.
//!
//! While a shard changes its primary in good order, commands on data wait as well ([`Switch`]): at the old primary until it can
//! say who the new one is, at the new one until it serves. So clients see a short wait in place of errors. The same is so for
//! slots that are about to change hands, and then only for what is about them.
//!
//! Nothing here holds a command back: the data path asks before it runs one ([`Pause::holds`]) and leaves it to its
//! connection, which sleeps until the pause should be over, or is ended, and tries again. A pause of writes lets everything
//! else through. While there is a pause, no key is removed because its time has come: whoever reads it is told that it is
//! gone. Fields of hashes do go, because a hash cannot be read without them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use nuthatch_cluster::topology::{Migration, MigrationId, SlotRange};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Client;
use super::maintenance::{FailoverSignal, Site};

/// Why commands on data wait while a shard changes its primary, or a server ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Switch {
    /// Another member is about to take over from this node, or it ends with what it saves now: nothing may be read or written until
    /// that is decided.
    MakingWay,
    /// This node was made the primary and does not serve yet. Who has waited for [`ARRIVAL_MAX`] hears so.
    Arriving,
    /// Replicas take what they lack before this server ends: nothing may be written.
    CatchingUp,
    /// FAILOVER: writes wait until it is known which server is the primary.
    Failover,
}

/// How long commands wait for a new primary to serve, in milliseconds: as long as a failover may take. One that has lost its replicas
/// again by then does not serve before they are back.
pub(crate) const ARRIVAL_MAX: u64 = 2_000;

/// Why slots may change hands in a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Leaving {
    /// Their keys are with their new owner.
    Migration(MigrationId),
    /// It has no keys, and is given away.
    Gift(Slot),
    /// Not yet: the migration has to catch up first, and writes alone wait for that.
    Behind(MigrationId),
}

/// Has what is about a slot without keys wait, for as long as it lives.
pub(crate) struct Gift<'a>(&'a Pause, Slot);

impl Drop for Gift<'_> {
    fn drop(&mut self) {
        self.0.retain_slots(|why| why != Leaving::Gift(self.1));
    }
}

/// What a pause asks of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Concern {
    /// It has nothing to do with data.
    Other,
    /// It looks at data.
    Data,
    /// It changes data, or sends what replicas would have to hear.
    Writes,
}

/// Until when commands wait, and which; times are in milliseconds since the epoch, 0 is no pause.
#[derive(Debug, Default)]
pub(crate) struct Pause {
    /// The latest of those below: all that is looked at while there is no pause.
    until: AtomicU64,
    pauses: Mutex<Pauses>,
    /// Slots of which nothing may be read or written until it is decided whose they are.
    leaving: Mutex<BTreeMap<Leaving, Vec<SlotRange>>>,
    /// How many commands wait.
    waiting: AtomicUsize,
    /// Wakes them when a pause is ended.
    pub(crate) ended: Notify,
    pub(crate) failovers: FailoverSignal,
}

#[derive(Debug, Default, Clone, Copy)]
struct Pauses {
    /// CLIENT PAUSE.
    clients: u64,
    /// Whether all commands wait for that, not only those that write.
    all: bool,
    making_way: u64,
    arriving: u64,
    catching_up: u64,
    failover: u64,
    reattachment: u64,
    /// Slots are about to change hands.
    leaving: bool,
}

impl Pause {
    /// Whether there is a pause.
    #[inline]
    pub(crate) fn is_on(&self, now: Timestamp) -> bool {
        self.until.load(Ordering::Relaxed) > now.0
    }

    /// How many commands wait.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Whether a command of that concern has to wait.
    #[cold]
    pub(crate) fn holds(&self, now: Timestamp, concern: Concern) -> bool {
        let pauses = *self.pauses.lock();
        (pauses.clients > now.0 && (pauses.all || concern == Concern::Writes))
            || (pauses.making_way.max(pauses.arriving) > now.0 && concern != Concern::Other)
            || (pauses.catching_up.max(pauses.failover) > now.0 && concern == Concern::Writes)
    }

    /// Whether a shard's change of primary holds commands back: what they would be told now is not so in a moment.
    #[cold]
    pub(crate) fn is_switching(&self, now: Timestamp) -> bool {
        let pauses = *self.pauses.lock();
        pauses.making_way.max(pauses.arriving).max(pauses.failover) > now.0
    }

    /// The reason, the held commands and the milliseconds left (0 if unknown), in the words of Valkey's INFO.
    pub(crate) fn describe(&self, now: Timestamp) -> (&'static str, &'static str, u64) {
        let pauses = *self.pauses.lock();
        let reasons = [
            ("client_pause", pauses.clients),
            ("shutdown_in_progress", pauses.catching_up),
            (
                "failover_in_progress",
                pauses.making_way.max(pauses.arriving).max(pauses.failover).max(pauses.reattachment),
            ),
            ("slot_migration_in_progress", if pauses.leaving { u64::MAX } else { 0 }),
        ];
        let Some((reason, until)) = reasons.into_iter().find(|&(_, until)| until > now.0) else {
            return ("none", "none", 0);
        };
        let held = if self.holds(now, Concern::Data) { "all" } else { "write" };
        (reason, held, if until == u64::MAX { 0 } else { until - now.0 })
    }

    /// When it ends by itself, in milliseconds since the epoch.
    pub(crate) fn until(&self) -> u64 {
        self.until.load(Ordering::Relaxed)
    }

    fn change(&self, change: impl FnOnce(&mut Pauses)) {
        let mut pauses = self.pauses.lock();
        change(&mut pauses);
        let leaving = if pauses.leaving { u64::MAX } else { 0 };
        let switches = pauses.making_way.max(pauses.arriving).max(pauses.catching_up).max(pauses.failover);
        let until = pauses.clients.max(switches).max(pauses.reattachment).max(leaving);
        self.until.store(until, Ordering::Relaxed);
        drop(pauses);
        self.ended.notify_waiters();
    }

    /// Holds writes until then, while the clients of proxy ports move to this new primary.
    pub(crate) fn await_reattachment(&self, until: Timestamp) {
        self.change(|pauses| pauses.reattachment = until.0);
        if until != Timestamp(0) {
            self.failovers.raise(Site::ThisNode);
        }
    }

    pub(crate) fn awaits_reattachment(&self, now: Timestamp) -> bool {
        self.pauses.lock().reattachment > now.0
    }

    /// Whether this new primary still holds commands, or has released commands that have not run yet.
    pub(crate) fn has_delayed_commands(&self, now: Timestamp) -> bool {
        let pauses = *self.pauses.lock();
        pauses.arriving.max(pauses.reattachment) > now.0 || (!self.is_on(now) && self.waiting() > 0)
    }

    /// Whether CLIENT PAUSE is in effect.
    pub(crate) fn is_requested(&self, now: Timestamp) -> bool {
        self.pauses.lock().clients > now.0
    }

    /// Has what is about these slots wait.
    pub(crate) fn hold_slots(&self, migration: MigrationId, slots: Vec<SlotRange>) {
        self.hold_ranges(Leaving::Migration(migration), slots);
    }

    /// Has writes to the slots of a migration wait, or go on.
    pub(crate) fn brake(&self, migration: &Migration, is_on: bool) {
        let why = Leaving::Behind(migration.id);
        match is_on {
            true => self.hold_ranges(why, migration.slots.clone()),
            false => self.retain_slots(|other| other != why),
        }
    }

    /// Has what is about that slot wait while it is given away.
    pub(crate) fn hold_gift(&self, slot: Slot) -> Gift<'_> {
        self.hold_ranges(Leaving::Gift(slot), vec![SlotRange::single(slot)]);
        Gift(self, slot)
    }

    pub(crate) fn hold_ranges(&self, why: Leaving, slots: Vec<SlotRange>) {
        let mut leaving = self.leaving.lock();
        leaving.insert(why, slots);
        self.change(|pauses| pauses.leaving = true);
    }

    /// The same for who may not have heard yet what became of the migration: that is asked when the slots are held, for if it
    /// was decided just before, nobody else would let them go.
    pub(crate) fn hold_undecided(
        &self,
        migration: MigrationId,
        slots: Vec<SlotRange>,
        is_undecided: impl FnOnce() -> bool,
    ) {
        self.hold_slots(migration, slots);
        if !is_undecided() {
            self.let_slots_go(|other| other != migration);
        }
    }

    /// It is decided whose the slots of migrations are, but for those that `undecided` names.
    pub(crate) fn let_slots_go(&self, undecided: impl Fn(MigrationId) -> bool) {
        self.retain_slots(|why| match why {
            Leaving::Migration(migration) => undecided(migration),
            Leaving::Gift(_) | Leaving::Behind(_) => true,
        });
    }

    fn retain_slots(&self, stays: impl Fn(Leaving) -> bool) {
        if !self.pauses.lock().leaving {
            return;
        }
        let mut leaving = self.leaving.lock();
        leaving.retain(|why, _| stays(*why));
        self.change(|pauses| pauses.leaving = !leaving.is_empty());
    }

    /// Whether a command has to wait because of the slots that it is about; none if it is about all.
    pub(crate) fn holds_slot(&self, slot: Option<Slot>) -> bool {
        self.holds_for(slot, Concern::Data)
    }

    pub(crate) fn holds_for(&self, slot: Option<Slot>, concern: Concern) -> bool {
        let leaving = self.leaving.lock();
        let held = leaving
            .iter()
            .filter(|(why, _)| concern == Concern::Writes || !matches!(why, Leaving::Behind(_)));
        let mut ranges = held.flat_map(|(_, ranges)| ranges);
        ranges.any(|range| slot.is_none_or(|slot| (range.first()..=range.last()).contains(&slot)))
    }

    pub(crate) fn has_paused_slots(&self) -> bool {
        self.pauses.lock().leaving
    }

    pub(crate) fn brakes(&self) -> bool {
        self.leaving.lock().keys().any(|why| matches!(why, Leaving::Behind(_)))
    }

    /// Whether a command on the keys of all slots would leave some out because they are about to change hands.
    pub(crate) fn has_it_miss_slots(&self, now: Timestamp) -> bool {
        self.is_on(now) && self.holds_slot(None)
    }

    pub(crate) fn end(&self) {
        self.change(|pauses| pauses.clients = 0);
    }

    pub(crate) fn start(&self, until: u64, all: bool, now: Timestamp) {
        self.change(|pauses| {
            // A second pause makes the first longer or stricter, never the other way round.
            let before = if pauses.clients > now.0 { pauses.clients } else { 0 };
            pauses.all = all || (before > 0 && pauses.all);
            pauses.clients = until.max(before);
        });
    }

    /// Has commands on data wait from now on.
    pub(crate) fn hold(&self, switch: Switch, now: Timestamp) {
        self.change(|pauses| match switch {
            Switch::MakingWay => pauses.making_way = u64::MAX,
            Switch::Arriving => pauses.arriving = now.0.saturating_add(ARRIVAL_MAX),
            Switch::CatchingUp => pauses.catching_up = u64::MAX,
            Switch::Failover => pauses.failover = u64::MAX,
        });
        if switch != Switch::CatchingUp {
            self.failovers.raise(Site::ThisNode);
        }
    }

    /// That is over: commands on data go on, here or where the shard's primary is now.
    pub(crate) fn let_go(&self, switch: Switch) {
        let is_held = |pauses: &Pauses| match switch {
            Switch::MakingWay => pauses.making_way,
            Switch::Arriving => pauses.arriving,
            Switch::CatchingUp => pauses.catching_up,
            Switch::Failover => pauses.failover,
        };
        if is_held(&self.pauses.lock()) > 0 {
            self.change(|pauses| match switch {
                Switch::MakingWay => pauses.making_way = 0,
                Switch::Arriving => pauses.arriving = 0,
                Switch::CatchingUp => pauses.catching_up = 0,
                Switch::Failover => pauses.failover = 0,
            });
        }
    }
}

/// A command that waits, counted and shown until it does no more or its client is gone.
pub(crate) struct Waiting<'a>(&'a Pause, &'a Client);

impl<'a> Waiting<'a> {
    pub(crate) fn new(pause: &'a Pause, client: &'a Client) -> Self {
        pause.waiting.fetch_add(1, Ordering::Relaxed);
        client.set_paused(true);
        Self(pause, client)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
        self.1.set_paused(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_by_itself_and_only_grows() {
        let (pause, at) = (Pause::default(), Timestamp);
        let (reads, writes) = (Concern::Data, Concern::Writes);
        assert!(!pause.holds(at(5), writes));
        pause.start(10, false, at(5));
        assert!(pause.holds(at(9), writes) && !pause.holds(at(9), reads) && !pause.holds(at(10), writes));
        pause.start(8, true, at(6));
        assert!(pause.holds(at(9), Concern::Other), "it keeps its end and becomes stricter");
        pause.start(20, false, at(15));
        assert!(!pause.holds(at(16), reads), "the first one was over");
    }

    #[test]
    fn slots_that_are_about_to_leave_hold_what_is_about_them() {
        let (pause, now) = (Pause::default(), Timestamp(5));
        let slots = vec![SlotRange::from_numbers(3, 9).expect("a range")];
        pause.hold_slots(MigrationId(1), slots);
        pause.hold_slots(MigrationId(2), vec![SlotRange::from_numbers(20, 20).expect("a range")]);
        assert!(pause.is_on(now) && !pause.holds(now, Concern::Writes));
        let held = |pause: &Pause| [3, 9, 10, 20].map(|number| pause.holds_slot(Slot::new(number)));
        assert_eq!((held(&pause), pause.holds_slot(None)), ([true, true, false, true], true));
        pause.let_slots_go(|migration| migration == MigrationId(2));
        assert_eq!((held(&pause), pause.is_on(now)), ([false, false, false, true], true));
        let gift = pause.hold_gift(Slot::new(9).expect("a slot"));
        pause.let_slots_go(|_| false);
        assert_eq!((held(&pause), pause.is_on(now)), ([false, true, false, false], true));
        drop(gift);
        assert!(!pause.is_on(now) && !pause.holds_slot(None));
    }

    #[test]
    fn slots_whose_migration_was_given_up_meanwhile_hold_nobody() {
        let (pause, now) = (Pause::default(), Timestamp(5));
        let slots = || vec![SlotRange::from_numbers(3, 9).expect("a range")];
        let decided = || {
            assert!(pause.is_on(now), "whoever decides from now on lets them go");
            false
        };
        pause.hold_undecided(MigrationId(1), slots(), decided);
        assert!(!pause.is_on(now) && !pause.holds_slot(Slot::new(3)));
        pause.hold_undecided(MigrationId(2), slots(), || true);
        assert!(pause.is_on(now) && pause.holds_slot(Slot::new(3)));
    }

    #[test]
    fn a_change_of_primary_holds_what_is_about_data_whatever_clients_are_told() {
        let (pause, now) = (Pause::default(), Timestamp(5));
        pause.hold(Switch::MakingWay, now);
        pause.end();
        assert!(pause.is_on(Timestamp(u64::MAX - 1)) && pause.holds(now, Concern::Data));
        assert!(!pause.holds(now, Concern::Other));
        pause.hold(Switch::Arriving, now);
        pause.let_go(Switch::MakingWay);
        assert!(pause.holds(now, Concern::Writes) && !pause.is_on(Timestamp(5 + ARRIVAL_MAX)));
        pause.start(9, false, now);
        pause.let_go(Switch::Arriving);
        assert!(pause.holds(now, Concern::Writes) && !pause.holds(now, Concern::Data));
        pause.end();
        pause.hold(Switch::CatchingUp, now);
        assert!(pause.holds(now, Concern::Writes) && !pause.holds(now, Concern::Data));
        pause.let_go(Switch::CatchingUp);
        assert!(!pause.is_on(now));
    }
}
