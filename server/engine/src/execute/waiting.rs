//! Clients that wait for an element of a key, and how they come by it.
//!
//! A client that finds none of its keys to have what it wants is put in the queue of each of them, under the locks that
//! it looked with. Whoever changes one of the keys serves the queue, in the order in which the clients came, before its
//! own locks are given back: nobody can take the element in between. A waiting client is claimed once
//! ([`Waiter::claim`]): by who serves it, by who ends its wait, or by itself when its time is up; the rest find it
//! claimed and pass on.
//!
//! Some wait in order to move an element to another key. Its slot must be locked by who serves them, so a slot tells
//! where those who wait in it want to move to ([`crate::store::attention`]), and it is locked together with those slots.
//!
//! The engine neither waits nor knows the time: the shell ends the wait, and hears of its end through a [`Mailbox`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::memory::Purpose;
use nuthatch_proto::outcome::Outcome as CommandOutcome;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use smallvec::{SmallVec, smallvec};

use crate::command::{self, Request};
use crate::engine::locked::{Guard, LockedSlots, typed};
use crate::engine::{Engine, Refused};
use crate::store::context::Context;
use crate::store::effect::Running;
use crate::store::mark::{OnBusy, Respect};
use crate::store::slot::Place;
use crate::store::waiter::{Demand, Mailbox, Outcome, Waiter};
use crate::value::{Kind, List};

/// A wait that has begun. To be given back with [`Engine::leave`] when it has ended: the queues know it until then.
#[derive(Debug)]
pub struct Wait {
    waiter: Arc<Waiter>,
    keys: BTreeSet<(Place, Box<[u8]>)>,
    /// With repetitions.
    key_count: usize,
    deadline: Option<Timestamp>,
}

impl Wait {
    /// Who waits.
    pub fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Whether time alone can bring it entries (XREADGROUP CLAIM), which the caller learns from [`Engine::has_claimable`].
    pub fn claims(&self) -> bool {
        matches!(&self.waiter.demand, Demand::Stream(reader) if reader.claim.is_some())
    }

    /// For an XREAD with these arguments, its IDs with `$` and `+` resolved. Empty for other commands.
    pub fn stream_ids(&self, args: Args<'_>) -> Vec<String> {
        let Demand::Stream(reader) = &self.waiter.demand else { return Vec::new() };
        let keys = args.skip(args.len() - 2 * self.key_count).take(self.key_count);
        let ids = keys.iter().filter_map(|key| reader.after.get(key).filter(|_| reader.member.is_none()));
        ids.map(|id| format!("{}-{}", id.ms, id.seq)).collect()
    }

    /// Until when; none is for ever.
    pub fn deadline(&self) -> Option<Timestamp> {
        self.deadline
    }
}

/// What has become of a command that may have to wait.
pub enum Attempt {
    /// Its reply is written.
    Answered(CommandOutcome),
    /// Nothing is written, and the mailbox hears of the end.
    Waiting(Wait),
}

impl Engine {
    /// Makes the engine a copy, which hides what is past its deadline and removes it only when a record says so
    /// ([`Self::apply`]), or no longer. While it is one, only commands that write nothing may be run, and their time is
    /// to be the primary's. Who waits for an element is sent away: a copy gives nobody anything. To be called while no thread has a
    /// turn.
    pub fn set_passive(&self, passive: bool) {
        self.shared().passive.store(passive, Ordering::Relaxed);
        if passive {
            Slot::all().for_each(|slot| self.dismiss(slot));
        }
    }

    /// Stops expiry and eviction as [`Self::set_passive`] does, whatever the node's role. Call it under the global lock.
    pub fn set_frozen(&self, frozen: bool) {
        if !self.shared().frozen.swap(frozen, Ordering::Relaxed) && frozen {
            Slot::all().for_each(|slot| self.dismiss(slot));
        }
    }

    /// For how many keys anybody waits, and for how many of them a consumer of a group. It looks into every slot.
    pub fn awaited_keys(&self) -> (usize, usize) {
        self.report(OnBusy::Wait).awaited_keys()
    }

    /// Whether a waiting XREADGROUP would find entries if it ran again at `now`.
    pub fn has_claimable(&self, wait: &Wait, now: Timestamp) -> bool {
        let Demand::Stream(reader) = &wait.waiter.demand else { return false };
        wait.keys.iter().any(|(place, key)| {
            let Some(slot) = self.slot(*place).lock(OnBusy::Defer, Respect::Nobody) else { return false };
            let entry = slot.get(self.shared().hashed(key));
            matches!(typed(entry.map(|entry| entry.value())), Ok(Some(stream)) if reader.has_answer(stream, key, now))
        })
    }

    /// Puts a client in the queues of its keys.
    fn enter(
        &self,
        request: Request<'_>,
        slots: &mut LockedSlots<'_>,
        protocol: Protocol,
        mailbox: Arc<dyn Mailbox>,
    ) -> Wait {
        let place = |key: &[u8]| Place { db: slots.db(), slot: Slot::of_key(key) };
        let keys: BTreeSet<_> = request.keys.iter().map(|key| (place(key), Box::from(key))).collect();
        let destination = match &request.demand {
            Demand::Move { destination, .. } => Some(place(destination)),
            Demand::List { .. } | Demand::SortedSet(_) | Demand::Stream(_) => None,
        };
        let priorities = if keys.len() > 1 {
            let mut seen = BTreeSet::new();
            request
                .keys
                .iter()
                .filter(|key| seen.insert(*key))
                .map(|key| (place(key), Box::from(key)))
                .collect()
        } else {
            Vec::new()
        };
        let id = self.next_number();
        let waiter = Arc::new(Waiter {
            id,
            rank: mailbox.resumed_rank().inspect(|&rank| self.skip_past_number(rank)).unwrap_or(id),
            demand: request.demand,
            priorities,
            destination: destination.filter(|place| keys.iter().any(|(own, _)| own != place)),
            protocol,
            claimed: AtomicBool::new(false),
            mailbox,
        });
        for (place, key) in &keys {
            if let Some(slot) = slots.slot(*place) {
                slot.attention_mut().wait(key, &waiter);
            }
        }
        Wait { waiter, keys, key_count: request.keys.len(), deadline: request.deadline }
    }

    /// Takes a client whose wait has ended out of the queues it is still in. If it has not, it ends.
    pub fn leave(&self, wait: Wait) {
        wait.waiter.claim();
        for (place, key) in wait.keys {
            let waiter = Arc::clone(&wait.waiter);
            self.clean_up(place, move |attention| attention.leave(&key, &waiter));
        }
    }

    /// Gives those who wait for these keys of a copy what streams have for them.
    pub(crate) fn serve_copied(
        &self,
        cx: &mut Context<'_>,
        place: Place,
        slot: Guard<'_>,
        keys: &[Box<[u8]>],
    ) {
        let mut slots = LockedSlots::one(self, place.db, place.slot, slot);
        keys.iter().for_each(|key| serve_readers(cx, &mut slots, place, key));
    }

    /// The same for all who wait in a slot whose keys have come anew, in any database.
    pub(crate) fn serve_anew(&self, cx: &mut Context<'_>, slot: Slot) {
        let mut data = self.cell(slot).force_lock();
        if data.all_attention().next().is_none() {
            return;
        }
        let places = Vec::from_iter(data.databases().into_iter().map(|db| Place { db, slot }));
        data.select(self.shared(), places[0]);
        serve_all_copied(cx, &mut LockedSlots::one(self, places[0].db, slot, data), &places);
    }

    /// The same in all slots with keys.
    pub(crate) fn serve_all_anew(&self, cx: &mut Context<'_>) {
        self.occupied_anywhere(0).for_each(|slot| self.serve_anew(cx, slot));
    }

    /// Ends the waits in a slot that is not served here any more. Its watched keys count as changed: elsewhere they may be.
    pub fn dismiss(&self, slot: Slot) {
        self.tell_observer(|observer| observer.slot_changed(slot));
        let mut data = self.cell(slot).force_lock();
        if data.all_attention().next().is_none() {
            return;
        }
        for db in data.databases() {
            data.select(self.shared(), Place { db, slot }).attend_less(|attention| {
                for waiter in attention.dismiss() {
                    waiter.end(Outcome::Moved);
                }
            });
        }
    }

    /// Runs a command that may have to wait.
    pub fn execute_or_wait(
        &self,
        cx: &mut Context<'_>,
        db: usize,
        (command, args, slot): (DataCommand, Args<'_>, Slot),
        mailbox: Arc<dyn Mailbox>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Attempt, Refused> {
        let first = Place { db, slot };
        let places = command::places(command, args, first, self).unwrap_or_else(|| smallvec![first]);
        let locked = self.lock_with_destinations(db, &places, cx.on_busy, self.all_but(cx.holder));
        let mut slots = locked.map_err(|conflict| cx.refuse(conflict))?;
        slots.check_gates(&places)?;
        slots.note_reads(cx);
        let start = reply.mark();
        cx.touched.set_noting(slots.is_attended());
        if slots.is_followed() {
            if let Err(error) = super::preserve(&mut slots, cx, command, args) {
                return Ok(Attempt::Answered(super::fail(error, start, reply)));
            }
            cx.sink.begin(db, Running::Data(command, args));
        }
        cx.sink.join();
        let tried = command::attempt(command, mailbox.resumed_rank().is_some(), cx, &mut slots, args, reply);
        let tried = tried.map_err(|error| super::fail(error, start, reply));
        cx.on_reply.inspect(|observer| observer(reply));
        cx.sink.part();
        slots.note_reads(cx);
        if slots.is_followed() {
            cx.sink.done(true);
            cx.sink.end();
        }
        cx.touched.set_noting(false);
        Ok(match tried {
            Ok(None) => {
                super::settle(cx, &mut slots);
                Attempt::Answered(CommandOutcome::Done)
            }
            Ok(Some(request)) => Attempt::Waiting(self.enter(request, &mut slots, reply.protocol(), mailbox)),
            Err(outcome) => Attempt::Answered(outcome),
        })
    }
}

/// Gives all who wait at these locked places of a copy what streams have for them.
pub(crate) fn serve_all_copied(cx: &mut Context<'_>, slots: &mut LockedSlots<'_>, places: &[Place]) {
    for &place in places {
        slots.select(place.db);
        let Some(attention) = slots.slot(place).and_then(|slot| slot.attention()) else { continue };
        for key in Vec::<Box<[u8]>>::from_iter(attention.awaited().map(Box::from)) {
            serve_readers(cx, slots, place, &key);
        }
    }
}

/// Gives those who wait for a key what it has for them now, until it has nothing more or nobody is left.
pub(crate) fn serve(cx: &mut Context<'_>, slots: &mut LockedSlots<'_>, place: Place, key: &[u8]) {
    slots.select(place.db);
    serve_readers(cx, slots, place, key);
    while slots.slot(place).is_some_and(|slot| slot.is_awaited(key)) {
        let Some(kind) =
            slots.entry(cx, key).and_then(|entry| entry.kind()).filter(|&kind| kind != Kind::Stream)
        else {
            return;
        };
        let len = slots.look::<List>(cx, key).ok().flatten().map_or(1, List::len);
        let Some(waiter) = slots.slot(place).and_then(|slot| slot.next_waiter(key, kind, len)) else {
            return;
        };
        // A transaction or script may also have filled a key that the client named earlier. Its slot is then locked.
        let mut earlier = waiter.priorities.iter().take_while(|(_, other)| **other != *key);
        let preferred = earlier.find(|(place, other)| {
            slots.slot(*place).is_some()
                && slots.entry(cx, other).and_then(|entry| entry.kind()) == Some(kind)
        });
        give(&waiter, cx, slots, &[preferred.map_or(key, |(_, other)| other)]);
    }
}

/// The same for those who read a stream, each of whom has its own place in it.
fn serve_readers(cx: &mut Context<'_>, slots: &mut LockedSlots<'_>, place: Place, key: &[u8]) {
    let attention = slots.slot(place).and_then(|slot| slot.attention());
    let readers: SmallVec<[_; 8]> =
        attention.into_iter().flat_map(|attention| attention.readers(key)).cloned().collect();
    for waiter in readers {
        let Demand::Stream(reader) = &waiter.demand else { continue };
        if !reader.is_due(cx, slots, key) {
            continue;
        }
        if let Some(slot) = slots.slot(place) {
            slot.attend_less(|attention| attention.leave(key, &waiter));
        }
        // A transaction or script may have added to several of the client's streams. Their slots are then locked.
        let mut keys: SmallVec<[&[u8]; 8]> = SmallVec::new();
        for (place, other) in &waiter.priorities {
            if slots.slot(*place).is_some() && reader.is_due(cx, slots, other) {
                keys.push(other);
            }
        }
        if keys.is_empty() {
            keys.push(key);
        }
        give(&waiter, cx, slots, &keys);
    }
}

/// Ends the wait of one who has left a key's queue with what the keys have for it.
fn give(waiter: &Waiter, cx: &mut Context<'_>, slots: &mut LockedSlots<'_>, keys: &[&[u8]]) {
    if (waiter.writes() && waiter.mailbox.is_refused()) || waiter.mailbox.is_revoked() {
        waiter.end(Outcome::Moved);
    }
    if !waiter.mailbox.is_open() || !waiter.claim() {
        return;
    }
    if let Demand::Move { destination, .. } = &waiter.demand {
        // The command that serves the waiter has not named these changes to a running snapshot.
        for key in keys.iter().copied().chain([&**destination]) {
            let place = Place { db: slots.db(), slot: Slot::of_key(key) };
            let engine = slots.engine();
            if let Some(slot) = slots.slot(place) {
                engine.preserve_key(place, slot, key);
            }
        }
    }
    let mut out = Vec::new();
    // Also without followers: a writable replica must tell this write from those of its primary.
    if waiter.writes() {
        cx.sink.begin(slots.db(), Running::Serving);
    }
    let purpose = if waiter.writes() { Purpose::WriteReply } else { Purpose::ReadReply };
    let mut reply = ReplyWriter::new(&mut out, waiter.protocol).metered(cx.memory, purpose);
    let begin = reply.mark();
    // After a transaction or a script, nothing else keeps the effects of BLMOVE or XREADGROUP together.
    cx.sink.join();
    let attempt = waiter.mailbox.attempt().filter(|_| waiter.writes());
    attempt.inspect(|&attempt| cx.sink.begin_serving(attempt));
    let met = command::meet(&waiter.demand, cx, slots, keys, &mut reply);
    let outcome = super::conclude(met, begin, &mut reply);
    // The client has changed nothing then. It runs its command again, and waits for the memory by itself.
    let lacks_memory = matches!(outcome, CommandOutcome::Short(_)) || (reply.is_cut() && !waiter.writes());
    if reply.is_cut() {
        reply.refuse(begin);
    }
    let error = (reply.outcome(begin) != CommandOutcome::Done).then(|| reply.last_error().to_vec());
    attempt.inspect(|_| cx.sink.end_serving(&out));
    cx.sink.part();
    if waiter.writes() {
        cx.sink.done(true);
        if slots.is_followed() {
            cx.sink.end();
        }
    }
    waiter.mailbox.deliver(if lacks_memory {
        Outcome::Moved
    } else {
        error.map_or(Outcome::Reply(out), Outcome::Error)
    });
}

#[cfg(test)]
mod tests;
