//! Slots that a script has reserved: two-phase locking across its commands.
//!
//! A script marks each slot before it uses it, and clears all marks when it ends. The mark is read under the slot's lock, which the
//! script holds only while one of its commands runs. So no thread ever blocks on a script. A command that finds another's mark does
//! nothing, holds nothing and reports a [`Conflict`]; its caller waits and tries again.
//!
//! There is no deadlock, because only the holder of the script lock may wait while it has reservations
//! ([`Reservation::may_wait`]). Any other script reserves all its slots at once, or none.
//!
//! A script that is suspended holds no execution guard. It is counted instead, and the global lock waits for it.

use std::sync::atomic::Ordering;

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;
use smallvec::SmallVec;

use crate::command;
use crate::engine::{Engine, Refused};
use crate::execute::transaction::Transaction;
use crate::store::context::Context;
use crate::store::mark::{Cause, Conflict, Holder, Mark, OnBusy, Respect};
use crate::store::slot::{Gate, Place};
use crate::store::touched::HeldBack;

/// So many of a script's newest slots are recognised without their locks.
const RECENT: usize = 16;

/// The slots of one script. It can be used again after [`Engine::end_reservation`].
#[derive(Debug)]
pub struct Reservation {
    holder: Holder,
    held: HeldBack,
    places: Vec<Place>,
    has_script_lock: bool,
    extent: Extent,
    is_suspended: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// The slots in `places`.
    Listed,
    /// Any slot may have the mark.
    Growing,
    /// Every slot has it.
    All,
}

impl Reservation {
    /// What the script's commands are run with ([`Context::hold_back`]).
    pub fn held(&self) -> &HeldBack {
        &self.held
    }

    /// Whether the script can wait for a slot without the risk of a deadlock.
    pub fn may_wait(&self) -> bool {
        self.has_script_lock || (self.places.is_empty() && self.extent == Extent::Listed)
    }

    fn has(&self, place: Place) -> bool {
        self.extent == Extent::All || self.places.iter().rev().take(RECENT).any(|own| *own == place)
    }

    fn add(&mut self, place: Place, mark: &mut Mark) {
        if mark.holder() != self.holder {
            mark.take(self.holder);
            self.places.push(place);
            self.held.holder = self.holder;
        }
    }
}

impl Transaction<'_> {
    /// Reserves its slots, and hands over what its commands have changed. Once it is dropped, eviction and compaction can reach them.
    pub fn hand_over(&mut self, reservation: &mut Reservation) {
        self.slots.each_mark(|place, mark| reservation.add(place, mark));
        reservation.held.keys.get_mut().append(&mut self.held);
    }
}

impl Engine {
    /// A reservation without slots.
    pub fn reservation(&self) -> Reservation {
        Reservation {
            holder: Holder::numbered(self.reservations.holders.fetch_add(1, Ordering::Relaxed)),
            held: HeldBack::default(),
            places: Vec::new(),
            has_script_lock: false,
            extent: Extent::Listed,
            is_suspended: false,
        }
    }

    /// Takes the script lock, for a script whose slots are not known in advance.
    pub fn lock_scripts(&self, reservation: &mut Reservation) -> Result<(), Conflict> {
        let mut backoff = self.backoff();
        while !reservation.has_script_lock {
            let mut mark = self.reservations.script_lock.0.lock();
            if mark.is_free() {
                mark.take(reservation.holder);
                reservation.has_script_lock = true;
            } else {
                drop(mark);
                backoff.spin().ok_or(Conflict(Cause::ScriptLock))?;
            }
        }
        Ok(())
    }

    /// Reserves the slots of all keys, or none. The inner error names a slot whose gate is shut.
    pub fn reserve_keys(
        &self,
        reservation: &mut Reservation,
        db: usize,
        keys: Args<'_>,
    ) -> Result<Result<(), Refused>, Conflict> {
        let mut places: SmallVec<[Place; 8]> =
            keys.iter().map(|key| Place { db, slot: Slot::of_key(key) }).collect();
        places.sort_unstable();
        places.dedup();
        self.reserve(reservation, db, &places)
    }

    /// Also reserves the slots that blocked clients move elements to: they are served when the script ends.
    fn reserve(
        &self,
        reservation: &mut Reservation,
        db: usize,
        places: &[Place],
    ) -> Result<Result<(), Refused>, Conflict> {
        let on_busy = if reservation.may_wait() { OnBusy::Defer } else { OnBusy::Wait };
        if let [place] = *places {
            let mut slot =
                self.slot(place).lock(on_busy, Respect::Nobody).ok_or(Conflict(Cause::Slot(place)))?;
            if slot.gate() == Gate::Open && slot.mark.is_free() && !slot.is_attended() {
                reservation.add(place, &mut slot.mark);
                return Ok(Ok(()));
            }
        }
        let mut slots = self.lock_with_destinations(db, places, on_busy, self.all_but(reservation.holder))?;
        slots.each_mark(|place, mark| reservation.add(place, mark));
        Ok(slots.check_gates(places))
    }

    /// Reserves every slot, for a command on whole databases. After a conflict it keeps what it has got.
    pub fn reserve_all(&self, reservation: &mut Reservation) -> Result<(), Conflict> {
        if reservation.extent == Extent::All {
            return Ok(());
        }
        self.lock_scripts(reservation)?;
        let holder = reservation.holder;
        (reservation.extent, reservation.held.holder) = (Extent::Growing, holder);
        for slot in Slot::all() {
            let locked = self.cell(slot).lock(OnBusy::Wait, self.all_but(holder));
            locked.ok_or(Conflict(Cause::Slot(Place { db: 0, slot })))?.mark.take(holder);
        }
        reservation.extent = Extent::All;
        Ok(())
    }

    /// The script is about to give up its execution guard before it has ended.
    pub fn suspend(&self, reservation: &mut Reservation) {
        if !std::mem::replace(&mut reservation.is_suspended, true) {
            self.turns.suspend();
        }
    }

    /// Serves the clients that wait for what the script changed, and frees its slots. Returns whether that may end a conflict.
    pub fn end_reservation(&self, cx: &mut Context<'_>, reservation: &mut Reservation) -> bool {
        let held = std::mem::take(&mut reservation.held);
        if self.is_followed() || !held.keys.borrow().is_empty() {
            self.release(cx, held);
        }
        let (holder, mut was_wanted) = (reservation.holder, false);
        let mut free = |slot| was_wanted |= self.cell(slot).force_lock().mark.free(holder);
        if std::mem::replace(&mut reservation.extent, Extent::Listed) == Extent::Listed {
            reservation.places.iter().for_each(|place| cx.note_read(Some(place.slot)));
            reservation.places.iter().for_each(|place| free(place.slot));
        } else {
            cx.note_read(None);
            Slot::all().for_each(free);
        }
        reservation.places.clear();
        reservation.places.shrink_to(RECENT * 4);
        if std::mem::take(&mut reservation.has_script_lock) {
            was_wanted |= self.reservations.script_lock.0.lock().free(holder);
        }
        if std::mem::take(&mut reservation.is_suspended) {
            self.turns.end_suspension();
            was_wanted = true;
        }
        was_wanted
    }

    /// Whether the conflict lasts. [`Self::end_reservation`] reports the end of one with a script, but not with a slow command.
    pub fn is_in_conflict(&self, conflict: Conflict) -> bool {
        self.conflict_lasts(Holder::NONE, conflict)
    }

    /// The same for a script's conflict. The slot that it found busy may be one that it has reserved itself.
    pub fn is_script_in_conflict(&self, reservation: &Reservation, conflict: Conflict) -> bool {
        self.conflict_lasts(reservation.holder, conflict)
    }

    fn conflict_lasts(&self, own: Holder, Conflict(cause): Conflict) -> bool {
        match cause {
            Cause::Slot(place) => self
                .cell(place.slot)
                .lock(OnBusy::Defer, Respect::Nobody)
                .is_none_or(|mut slot| slot.mark.excludes(own) && slot.mark.want()),
            Cause::ScriptLock => self.reservations.script_lock.0.lock().want(),
            Cause::Suspended => self.has_suspended_scripts() || self.turns.has_slow_batch(),
        }
    }

    /// Whether a thread wants the global lock and waits for suspended scripts. No script should begin meanwhile.
    #[inline]
    pub fn is_draining(&self) -> bool {
        self.turns.is_draining()
    }

    /// Lets scripts begin again, in case that thread has lost interest.
    pub fn stop_draining(&self) {
        self.turns.set_draining(false);
    }

    /// Reserves the slots that a command needs, or none; `slot` is that of its first key. A shut gate is the command's to report.
    #[inline]
    pub fn reserve_for(
        &self,
        reservation: &mut Reservation,
        db: usize,
        (command, args, slot): (DataCommand, Args<'_>, Slot),
    ) -> Result<(), Conflict> {
        let first = Place { db, slot };
        let several = command::places(command, args, first, self);
        let places = several.as_deref().unwrap_or(std::slice::from_ref(&first));
        if places.iter().all(|place| reservation.has(*place)) {
            return Ok(());
        }
        self.reserve(reservation, db, places).map(|_refused| ())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nuthatch_proto::resp::args::OwnedArgs;
    use nuthatch_proto::resp::{Protocol, ReplyWriter};

    use super::*;
    use crate::testing::Bench;

    fn reserve(engine: &Engine, reservation: &mut Reservation, keys: &str) -> Result<(), Conflict> {
        let keys: OwnedArgs = keys.split(' ').collect();
        engine.reserve_keys(reservation, 0, keys.as_args()).map(|open| open.expect("gates are open"))
    }

    fn end(bench: &mut Bench, reservation: &mut Reservation) -> bool {
        let (engine, mut cx) = bench.parts();
        engine.end_reservation(&mut cx, reservation)
    }

    fn refused(key: &str) -> String {
        format!("-{}", Refused { slot: Slot::of_key(key.as_bytes()) })
    }

    #[test]
    fn a_reserved_slot_serves_only_its_script() {
        let mut bench = Bench::new();
        let mut script = bench.engine.reservation();
        assert_eq!(reserve(&bench.engine, &mut script, "a"), Ok(()));
        for command in ["GET a", "SET a 1", "MSET b 1 a 1", "RENAME b a"] {
            bench.check(command, &refused("a"));
        }
        bench.check("SET b 2", "+OK");
        let (engine, mut cx) = bench.parts();
        cx.hold_back(Some(script.held()));
        let (args, mut out) = (["SET", "a", "3"].iter().collect::<OwnedArgs>(), Vec::new());
        let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
        let ran =
            engine.execute(&mut cx, 0, DataCommand::Set, args.as_args(), Slot::of_key(b"a"), &mut reply);
        assert_eq!(ran, Ok(nuthatch_proto::outcome::Outcome::Done));
        drop(cx);
        assert!(!end(&mut bench, &mut script), "nothing waits");
        bench.check("MGET a b", "[3 2]");
    }

    #[test]
    fn slots_are_reserved_all_or_none_and_a_waiter_is_remembered() {
        let mut bench = Bench::new();
        let [mut first, mut second] = [(); 2].map(|()| bench.engine.reservation());
        assert_eq!(reserve(&bench.engine, &mut first, "b"), Ok(()));
        let conflict = reserve(&bench.engine, &mut second, "a b c").expect_err("b is taken");
        assert!(second.may_wait() && !first.may_wait());
        bench.check("MSET a 1 c 1", "+OK");
        assert!(bench.engine.is_in_conflict(conflict));
        assert!(end(&mut bench, &mut first));
        assert!(!bench.engine.is_in_conflict(conflict));
        assert_eq!(reserve(&bench.engine, &mut second, "a b c"), Ok(()));
    }

    #[test]
    fn a_script_that_found_its_own_slot_busy_does_not_wait_for_itself() {
        let bench = Bench::new();
        let engine = &bench.engine;
        let mut script = engine.reservation();
        assert_eq!(engine.lock_scripts(&mut script), Ok(()));
        assert_eq!(reserve(engine, &mut script, "a"), Ok(()));
        let locked = engine.slot(Place { db: 0, slot: Slot::of_key(b"a") }).force_lock();
        let conflict = reserve(engine, &mut script, "a").expect_err("the slot is busy");
        assert!(engine.is_script_in_conflict(&script, conflict));
        drop(locked);
        assert!(!engine.is_script_in_conflict(&script, conflict));
        assert!(engine.is_script_in_conflict(&engine.reservation(), conflict));
    }

    #[test]
    fn one_script_has_the_script_lock() {
        let mut bench = Bench::new();
        let [mut first, mut second] = [(); 2].map(|()| bench.engine.reservation());
        assert_eq!(bench.engine.lock_scripts(&mut first), Ok(()));
        assert_eq!(reserve(&bench.engine, &mut first, "a"), Ok(()));
        assert!(first.may_wait() && bench.engine.lock_scripts(&mut second).is_err());
        end(&mut bench, &mut first);
        assert_eq!(bench.engine.lock_scripts(&mut second), Ok(()));
    }

    #[test]
    fn all_slots_include_those_of_databases_to_come() {
        let mut bench = Bench::new();
        let mut script = bench.engine.reservation();
        assert_eq!(bench.engine.reserve_all(&mut script), Ok(()));
        bench.db = 7;
        bench.check("SET a 1", &refused("a"));
        end(&mut bench, &mut script);
        bench.check("SET a 1", "+OK");
    }

    #[test]
    fn background_work_leaves_a_reserved_slot_alone() {
        let mut bench = Bench::new();
        bench.check("SET a 1 PX 10", "+OK");
        let (mut script, slot) = (bench.engine.reservation(), Slot::of_key(b"a"));
        assert_eq!(reserve(&bench.engine, &mut script, "a"), Ok(()));
        let expire = |bench: &mut Bench| {
            bench.now += 200;
            let (engine, mut cx) = bench.parts();
            engine.expire_due(&mut cx, 100);
            engine.count_keys_in_slot(0, slot)
        };
        assert_eq!(expire(&mut bench), 1);
        assert!(!bench.engine.try_shut(slot));
        let before = bench.engine.dirty_reads();
        bench.check("DBSIZE", ":1");
        assert_ne!(bench.engine.dirty_reads(), before);
        end(&mut bench, &mut script);
        assert_eq!(expire(&mut bench), 0);
    }

    #[test]
    fn the_global_lock_waits_for_a_suspended_script() {
        let mut bench = Bench::new();
        let (mut script, seat) = (bench.engine.reservation(), bench.engine.seat());
        bench.engine.suspend(&mut script);
        assert!(!bench.engine.turns_have_ended(Duration::ZERO));
        assert_eq!((bench.engine.alone(&seat, || ()), bench.engine.is_draining()), (None, true));
        assert!(end(&mut bench, &mut script));
        assert_eq!((bench.engine.alone(&seat, || ()), bench.engine.is_draining()), (Some(()), false));
    }
}
