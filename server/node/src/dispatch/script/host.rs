//! The commands that a script calls: the slots that they need, and when its time slice is over.

use std::cell::Cell;
use std::time::Duration;

use nuthatch_engine::internal::reserve_for;
use nuthatch_engine::{Conflict, Reservation};
use nuthatch_lua::{Control, Host, NotRun, Progress, Rejected};
use nuthatch_proto::internal::command_table::{CommandSpec, Flags, Handler};
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::runner::Isolation;
use crate::admin::{Deferral, Flow};
use crate::dispatch::eviction::Full;
use crate::dispatch::refusal::Refusal;
use crate::dispatch::reply::forbid_retry;
use crate::dispatch::request::{self, Command, Origin};
use crate::dispatch::route::first_slot;
use crate::dispatch::{Batch, account, resolve};
use crate::state::queue::NO_SLOT;
use crate::sys::{clock, headroom};

/// How long a script runs before the other connections of its thread do.
const SLICE: Duration = Duration::from_millis(1);

/// The clock is read once for so many commands.
const CALLS_PER_POLL: u32 = 16;

/// What a script may do, and what it has done.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct Rules {
    pub(in crate::dispatch) read_only: bool,
    /// It may use keys of several slots.
    pub(in crate::dispatch) crosses: bool,
    /// The limit that the client's database had reached when it began.
    pub(in crate::dispatch) full: Option<Full>,
    pub(in crate::dispatch) allows_oom: bool,
    /// The database of its last admitted write.
    pub(in crate::dispatch) written_db: Cell<Option<usize>>,
    /// The slot of its keys so far.
    pub(in crate::dispatch) slot: Option<Slot>,
    /// ASKING was said before it.
    pub(in crate::dispatch) asking: bool,
    /// The client's database, which the script's SELECT does not change.
    pub(in crate::dispatch) db: usize,
    /// It has written or published, so a client must not repeat it.
    pub(super) has_effects: bool,
    /// It has run a read-only command.
    pub(super) has_read: bool,
    /// What it is suspended for; none if its slice was over.
    pub(super) conflict: Option<Conflict>,
}

/// The script that calls a command.
pub(in crate::dispatch) struct Caller<'r> {
    pub(in crate::dispatch) reservation: &'r mut Reservation,
    pub(in crate::dispatch) progress: &'r Progress,
    pub(in crate::dispatch) rules: &'r mut Rules,
    /// Whether that command names a key.
    pub(in crate::dispatch) has_keys: bool,
    isolation: Isolation,
}

impl Caller<'_> {
    /// Reserves the slots of a command. `Some` if the script has to be suspended for them.
    pub(in crate::dispatch) fn reserve(
        &mut self,
        batch: &mut Batch<'_>,
        Command { spec, args, slot }: Command<'_>,
    ) -> Result<Option<Flow>, Refusal> {
        let node = &batch.thread.node;
        let reserved = match spec.handler {
            _ if self.isolation != Isolation::Reservation => Ok(()),
            Handler::Data(command) => {
                reserve_for(&node.engine, self.reservation, batch.session.db, (command, args, slot))
            }
            Handler::Keyspace(_) => node.engine.reserve_all(self.reservation).map(|()| {
                // No gate shuts from here on.
                batch.in_handover = node.pause.has_it_miss_slots(batch.now);
            }),
            Handler::Node(_) | Handler::Transaction(_) | Handler::Script(_) | Handler::Container => Ok(()),
        };
        let Err(conflict) = reserved else {
            let is_killed = spec.flags.contains(Flags::WRITE) && !self.progress.begin_write();
            return if is_killed { Err(Refusal::ScriptKilled) } else { Ok(None) };
        };
        // Only a script that hides its keys from the check of its text gets here without the script lock.
        if !self.reservation.may_wait() && node.engine.lock_scripts(self.reservation).is_err() {
            return Err(Refusal::ScriptKeyUndeclared);
        }
        self.rules.conflict = Some(conflict);
        Ok(Some(Flow::Defer(Deferral::Conflict(conflict))))
    }
}

/// What runs the commands of a script, for one time slice.
pub(super) struct Commands<'r, 'a> {
    batch: &'r mut Batch<'a>,
    reservation: &'r mut Reservation,
    progress: &'r Progress,
    rules: &'r mut Rules,
    isolation: Isolation,
    calls: u32,
    slice_end: Duration,
}

impl<'r, 'a> Commands<'r, 'a> {
    pub(super) fn new(
        batch: &'r mut Batch<'a>,
        reservation: &'r mut Reservation,
        progress: &'r Progress,
        rules: &'r mut Rules,
        isolation: Isolation,
    ) -> Self {
        rules.conflict = None;
        Self { slice_end: batch.started + SLICE, batch, reservation, progress, rules, isolation, calls: 0 }
    }

    #[cold]
    fn reject(&self, spec: Option<&CommandSpec>, text: Vec<u8>) -> NotRun {
        account::refused(self.batch.thread, spec, &text);
        NotRun::Rejected(Rejected(text))
    }
}

/// The reply of a command is copied into the Lua heap.
fn fits_beside_heap(bytes: usize) -> bool {
    headroom::can_allocate(bytes.saturating_mul(2))
}

impl Host for Commands<'_, '_> {
    fn is_permitted(&self, args: Args<'_>) -> Option<bool> {
        let renamed = self.batch.thread.node.config.declared().renames.resolve(args);
        let args = renamed.request(args);
        // Scripts may ask about a command without giving all of its arguments.
        let spec = resolve::from_script(args).map_or_else(|(spec, _)| spec, Some)?;
        Some(self.batch.session.check(spec, args).is_ok())
    }

    fn poll(&mut self) -> Control {
        let may_suspend = self.isolation != Isolation::GlobalLock { may_suspend: false };
        if self.progress.is_killed() || self.batch.thread.node.scripts.running.is_stopped() {
            Control::Kill
        } else if may_suspend && clock::since_epoch() >= self.slice_end {
            Control::Suspend
        } else {
            Control::Continue
        }
    }

    fn call(&mut self, args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Result<(), NotRun> {
        self.calls = self.calls.wrapping_add(1);
        if self.calls.is_multiple_of(CALLS_PER_POLL) && self.poll() == Control::Suspend {
            return Err(NotRun::Later);
        }
        let renamed = self.batch.thread.node.config.declared().renames.resolve(args);
        let args = renamed.request(args);
        let spec = resolve::from_script(args).map_err(|(spec, text)| self.reject(spec, text.into()))?;
        let slot = first_slot(spec, args);
        let command = Command { spec, args, slot: slot.unwrap_or(NO_SLOT) };
        let mut origin = Origin::Script(Caller {
            reservation: self.reservation,
            progress: self.progress,
            rules: self.rules,
            has_keys: slot.is_some(),
            isolation: self.isolation,
        });
        let most = self.batch.engine.settings.lua_memory_limit;
        let mut writer = ReplyWriter::new(reply, protocol).up_to(most).fallible(fits_beside_heap);
        let begin = writer.mark();
        match request::run(self.batch, command, &mut origin, &mut writer) {
            Err(refusal) => return Err(self.reject(Some(spec), refusal.into())),
            Ok(Flow::Defer(_)) => return Err(NotRun::Later),
            Ok(Flow::Done | Flow::Close) => {}
        }
        let has_run = !writer.since(begin).starts_with(b"-");
        self.rules.has_effects |= has_run && spec.flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE));
        self.rules.has_read |= spec.flags.contains(Flags::READONLY);
        if writer.is_cut() {
            writer.refuse(begin);
        } else if self.rules.has_effects && !has_run {
            forbid_retry(&mut writer, begin);
        }
        Ok(())
    }
}
