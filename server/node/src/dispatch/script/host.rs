//! The commands that a script calls: whether it may, the slots that they need, and when its time slice is over.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nuthatch_cluster::routing::Access;
use nuthatch_engine::{Conflict, Reservation};
use nuthatch_lua::{Control, Host, NotRun, Progress, Rejected};
use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, lookup};
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::runner::Isolation;
use crate::admin::pubsub;
use crate::clients::monitors::Sender;
use crate::dispatch::guard::OUT_OF_MEMORY;
use crate::dispatch::nested::Nested;
use crate::dispatch::reply::forbid_retry;
use crate::dispatch::transaction::first_slot;
use crate::dispatch::{Batch, route};
use crate::state::queue::NO_SLOT;
use crate::sys::{clock, headroom};

/// How long a script runs before the other connections of its thread do.
const SLICE: Duration = Duration::from_millis(1);

/// The clock is read once for so many commands.
const CALLS_PER_POLL: u32 = 16;

const NOT_LOCAL: &str = "ERR Script attempted to access a non local key in a cluster node";
const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";
const UNDECLARED: &str =
    "ERR Script attempted to access an undeclared key that another script is using; pass all keys in KEYS";

/// What a script may do, and what it has done.
#[derive(Debug, Default)]
pub(super) struct Rules {
    pub(super) read_only: bool,
    /// It may use keys of several slots.
    pub(super) crosses: bool,
    /// It may write when there is no memory left.
    pub(super) allows_oom: bool,
    /// The slot of its keys so far.
    pub(super) slot: Option<Slot>,
    /// ASKING was said before it.
    pub(super) asking: bool,
    /// The client's database, which the script's SELECT does not change.
    pub(super) db: usize,
    /// It has written or published, so a client must not repeat it.
    pub(super) has_effects: bool,
    /// It has run a read-only command.
    pub(super) has_read: bool,
    /// What it is suspended for; none if its slice was over.
    pub(super) conflict: Option<Conflict>,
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

/// The command that a script means; or what is wrong, and the command that it is wrong with.
fn resolve(args: Args<'_>) -> Result<&'static CommandSpec, (Option<&'static CommandSpec>, &'static str)> {
    let spec = args.get(0).and_then(lookup);
    let spec = match (spec, args.get(1)) {
        (Some(container), Some(name)) if !container.subcommands.is_empty() => container.subcommand(name),
        (spec, _) => spec,
    };
    let spec = spec.ok_or((None, "ERR Unknown Redis command called from script"))?;
    if spec.arity_ok(args.len()) {
        Ok(spec)
    } else {
        Err((Some(spec), "ERR Wrong number of args calling Redis command from script"))
    }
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

    /// Whether the script may run the command.
    fn check(&mut self, spec: &CommandSpec, args: Args<'_>) -> Result<Option<Slot>, &'static str> {
        let node = &self.batch.thread.node;
        if spec.flags.contains(Flags::NOSCRIPT) && !node.scripts.undenied.load(Ordering::Relaxed) {
            return Err("ERR This Redis command is not allowed from script");
        }
        if self.rules.read_only && spec.flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE)) {
            return Err("ERR Write commands are not allowed from read-only scripts.");
        }
        if let Some(error) = self.objection(spec) {
            return Err(error);
        }
        if let Some(channels) = pubsub::shard_channels(spec, args)
            && pubsub::served(node.cluster.as_ref(), &node.config, self.batch.session, channels).is_err()
        {
            return Err(NOT_LOCAL);
        }
        let slot = first_slot(spec, args);
        let Some((view, slot)) = self.batch.view.as_ref().zip(slot) else { return Ok(slot) };
        let access = Access {
            write: spec.flags.contains(Flags::WRITE),
            readonly: self.batch.session.readonly,
            asking: self.rules.asking,
        };
        if route::check(view, self.batch.redirector(), spec, args, slot, access).is_err() {
            return Err(NOT_LOCAL);
        }
        if !self.rules.crosses && *self.rules.slot.get_or_insert(slot) != slot {
            return Err("ERR Script attempted to access keys that do not hash to the same slot");
        }
        Ok(Some(slot))
    }

    /// What the state of the server has against the command; nothing once the script has written.
    fn objection(&self, spec: &CommandSpec) -> Option<&'static str> {
        if self.batch.engine.sees_expired {
            // It is the primary's, and has run there.
            return None;
        }
        if self.batch.limited && !spec.flags.contains(Flags::STALE) && self.batch.is_stale() {
            return Some("ERR Can not execute the command on a stale replica");
        }
        if self.batch.limited
            && spec.flags.contains(Flags::WRITE)
            && let Some(refusal) = self.batch.refusal_within_script()
        {
            return Some(refusal);
        }
        if !self.batch.is_guarded() || self.progress.has_written() {
            return None;
        }
        if spec.flags.contains(Flags::WRITE)
            && let Some(refusal) = self.batch.write_refusal()
        {
            return Some(refusal);
        }
        let full = spec.flags.contains(Flags::DENYOOM) && !self.rules.allows_oom && self.batch.out_of_memory;
        full.then_some(OUT_OF_MEMORY)
    }

    /// Reserves the slots of a command.
    fn reserve(&mut self, spec: &CommandSpec, args: Args<'_>, slot: Slot) -> Result<(), NotRun> {
        let node = &self.batch.thread.node;
        let reserved = match spec.handler {
            _ if self.isolation != Isolation::Reservation => Ok(()),
            Handler::Data(command) => {
                node.engine.reserve_for(self.reservation, self.batch.session.db, (command, args, slot))
            }
            Handler::Keyspace(_) => node.engine.reserve_all(self.reservation).map(|()| {
                // No gate shuts from here on.
                self.batch.in_handover = node.pause.has_it_miss_slots(self.batch.now);
            }),
            Handler::Node(_) | Handler::Transaction(_) | Handler::Script(_) | Handler::Container => Ok(()),
        };
        let Err(conflict) = reserved else { return Ok(()) };
        // Only a script that hides its keys from the check of its text gets here without the script lock.
        if !self.reservation.may_wait() && node.engine.lock_scripts(self.reservation).is_err() {
            return Err(self.reject(Some(spec), UNDECLARED.into()));
        }
        self.rules.conflict = Some(conflict);
        Err(NotRun::Later)
    }

    #[cold]
    fn reject(&self, spec: Option<&CommandSpec>, text: Vec<u8>) -> NotRun {
        if let Some(spec) = spec {
            self.batch.thread.counters.command(spec.handler).rejected.add(1);
        }
        self.batch.count_error(&[b"-", text.as_slice()].concat());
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
        let spec = resolve(args).map_or_else(|(spec, _)| spec, Some)?;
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
        let spec = resolve(args).map_err(|(spec, text)| self.reject(spec, text.into()))?;
        self.batch.check_script_call(spec, args).map_err(|Rejected(text)| self.reject(Some(spec), text))?;
        let slot =
            self.check(spec, args).map_err(|text| self.reject(Some(spec), text.into()))?.unwrap_or(NO_SLOT);
        self.reserve(spec, args, slot)?;
        if spec.flags.contains(Flags::WRITE) && !self.progress.begin_write() {
            return Err(self.reject(Some(spec), KILLED.into()));
        }
        let nested = Nested { spec, args, slot, sender: Sender::Script };
        let most = self.batch.engine.settings.lua_memory_limit;
        let mut writer = ReplyWriter::new(reply, protocol).up_to(most).fallible(fits_beside_heap);
        let begin = writer.mark();
        self.batch.run_nested(nested, None, Some(self.reservation.held()), &mut writer);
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
