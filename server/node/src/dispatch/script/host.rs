//! Runs the commands that a script calls, and ends its time slices.

use std::time::Duration;

use nuthatch_engine::Reservation;
use nuthatch_lua::{Control, Host, NotRun, Progress, Rejected};
use nuthatch_proto::command_table::{CommandSpec, Flags};
use nuthatch_proto::memory::Purpose;
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};

use crate::dispatch::batch::Batch;
use crate::dispatch::command::{Caller, Command, Origin, first_slot};
use crate::dispatch::refusal::Refusal;
use crate::dispatch::reply::forbid_retry;
use crate::dispatch::runner::{Isolation, Rules};
use crate::dispatch::{account, nested, request, resolve};
use crate::state::deferral::Flow;
use crate::state::queue::NO_SLOT;
use crate::sys::clock;

/// How long a script runs before the other connections of its thread do.
const SLICE: Duration = Duration::from_millis(1);

/// The clock is read once for so many commands.
const CALLS_PER_POLL: u32 = 16;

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
        Self {
            slice_end: batch.tally.started + SLICE,
            batch,
            reservation,
            progress,
            rules,
            isolation,
            calls: 0,
        }
    }

    #[cold]
    fn reject(&self, spec: Option<&CommandSpec>, text: Vec<u8>) -> NotRun {
        account::refused(self.batch.env.thread, spec, &text);
        NotRun::Rejected(Rejected(text))
    }
}

impl Host for Commands<'_, '_> {
    fn is_permitted(&self, args: Args<'_>) -> Option<bool> {
        let renamed = self.batch.env.thread.node.config.declared().renames.resolve(args);
        let args = renamed.request(args);
        // Scripts may ask about a command without giving all of its arguments.
        let spec = resolve::from_script(args).map_or_else(|(spec, _)| spec, Some)?;
        Some(self.batch.session.check(spec, args).is_ok())
    }

    fn poll(&mut self) -> Control {
        #[cfg(debug_assertions)]
        crate::sys::failpoints::charge_script();
        let now = clock::since_epoch();
        self.batch.engine.polled_time = now;
        let may_suspend = self.isolation != Isolation::GlobalLock { may_suspend: false };
        let is_stopped = self.batch.env.thread.node.scripts.running.is_stopped();
        if self.progress.is_killed() || is_stopped || self.batch.env.thread.memory.must_restart() {
            Control::Kill
        } else if may_suspend && now >= self.slice_end {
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
        let renamed = self.batch.env.thread.node.config.declared().renames.resolve(args);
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
        let mut writer =
            ReplyWriter::new(reply, protocol).up_to(most).metered(self.batch.env.thread, Purpose::WriteReply);
        let begin = writer.mark();
        let ran = request::run(self.batch, command, &mut origin, &mut writer, |batch, origin, reply| {
            nested::run(batch, command, origin, reply)
        });
        let outcome = writer.outcome(begin);
        self.rules.was_redirected |= matches!(ran, Err(Refusal::Redirect(_))) || outcome.is_redirection();
        match ran {
            Err(refusal) => {
                crate::dispatch::reject::count_cross_slot(self.batch.session, &refusal, Some(spec));
                return Err(self.reject(Some(spec), refusal.into()));
            }
            Ok(Flow::Retry) if self.batch.env.thread.memory.must_restart() => {
                return Err(NotRun::Rejected(Rejected(nested::NO_MEMORY.into())));
            }
            Ok(Flow::Retry | Flow::Pending | Flow::Suspended) => return Err(NotRun::Later),
            Ok(Flow::Done | Flow::Close) => {}
        }
        let has_run = outcome == Outcome::Done;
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
