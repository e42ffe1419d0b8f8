//! Checks requests against their user's permissions and rate limit: on arrival, again at EXEC, and inside scripts.
//!
//! A blocked command is checked again by its `Letterbox`. For a user without restrictions each check is one branch.

use nuthatch_acl::Denial;
use nuthatch_lua::Rejected;
use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, NodeCommand};
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::Batch;
use crate::admin::audit;
use crate::clients::monitors::Sender;

/// Rejecting one of these would change the meaning of the pipelined commands behind it.
fn is_exempt_from_rate(spec: &CommandSpec) -> bool {
    use NodeCommand::{Asking, ClientDurability, ClientReply, ReadOnly, ReadWrite, Select};
    spec.flags.contains(Flags::NO_AUTH)
        || matches!(spec.handler, Handler::Transaction(_))
        || matches!(
            spec.handler,
            Handler::Node(Asking | ClientDurability | ClientReply | ReadOnly | ReadWrite | Select)
        )
}

impl Batch<'_> {
    /// Whether a request may run. If so, it is charged to the rate limit; if not, nothing has happened.
    #[inline]
    pub(super) fn try_authorize(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        self.session.restrictions().is_none() || self.is_within_restrictions(spec, args)
    }

    // Out of line, to keep the loop over requests small.
    #[inline(never)]
    fn is_within_restrictions(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        self.session.login().is_none_or(|login| {
            login.user.check(spec, args).is_ok() && (login.try_charge(self.now) || is_exempt_from_rate(spec))
        })
    }

    /// Answers a request for which [`Self::try_authorize`] has failed.
    #[cold]
    pub(super) fn reject_unauthorized(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) {
        let Some(login) = self.session.login() else { return };
        let error = match login.user.check(spec, args) {
            Err(denial) => format!("{} {}", denial.code(), self.deny(denial, spec, args, Sender::Client)),
            Ok(()) => {
                login.count_rejected_command();
                format!(
                    "RATELIMIT User {} has exceeded its limit of {} commands per second",
                    login.name(),
                    login.rate
                )
            }
        };
        self.reject(Some(spec), error.as_bytes(), reply);
    }

    /// Whether a queued command may still run at EXEC. If not, writes its error.
    pub(super) fn authorize_queued(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> bool {
        let Err(denial) = self.session.check(spec, args) else { return true };
        audit::denial(&self.thread.node, self.session, spec, args, denial, Sender::Client);
        let begin = reply.mark();
        self.reject(Some(spec), denial.exec_error().as_bytes(), reply);
        self.silence_part(begin, reply);
        false
    }

    /// Checks a command that a script calls.
    #[inline]
    pub(super) fn check_script_call(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Rejected> {
        self.session.check(spec, args).map_err(|denial| {
            let message = self.deny(denial, spec, args, Sender::Script);
            Rejected(format!("ERR ACL failure in script: {message}").into_bytes())
        })
    }

    /// Records a denial and returns its message.
    #[cold]
    fn deny(&self, denial: Denial, spec: &CommandSpec, args: Args<'_>, sender: Sender) -> String {
        audit::denial(&self.thread.node, self.session, spec, args, denial, sender);
        denial.message(self.session.user_name(), spec, self.engine.settings.acl.options.dialect)
    }
}
