//! Counts and answers a [`Refusal`].

use nuthatch_config::Settings;
use nuthatch_proto::command_table::{CommandSpec, Handler, Routing, TransactionCommand};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::ReplyWriter;

use super::account;
use super::refusal::Refusal;
use super::thread::Thread;
use crate::clients::NO_COMMAND;
use crate::state::deferral::Flow;
use crate::state::role::{LOADING, NO_CURRENT_DATA, READ_ONLY};
use crate::state::session::Session;
use crate::telemetry::counters;
use crate::telemetry::totals::Total;

const MSET_HINT: &str =
    "; set proxy-split-transactions yes or preset cache if the command need not be atomic";
const SPLIT_HINT: &str = ", or set proxy-split-transactions if the transaction need not be atomic";

/// Counts the refusal, writes its error, and fails the client's open transaction.
#[cold]
pub(super) fn answer(
    thread: &Thread,
    session: &mut Session,
    settings: &Settings,
    mut refusal: Refusal,
    spec: Option<&CommandSpec>,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let is_cross_slot = matches!(refusal, Refusal::Redirect(Redirect::CrossSlot));
    let is_resent = session.client.forwarded.is_some()
        && !is_cross_slot
        && matches!(refusal, Refusal::Redirect(_) | Refusal::Role(LOADING | READ_ONLY));
    if is_resent {
        session.fence();
        refusal = Redirect::TryAgain.into();
    } else if is_cross_slot && session.proxy.is_some() {
        let may_split = spec.is_some_and(|spec| {
            spec.handler == Handler::Transaction(TransactionCommand::Exec)
                || matches!(spec.routing, Routing::Split(_))
        }) && !settings.proxy.split_transactions;
        let is_lone_mset =
            spec.is_some_and(CommandSpec::sets_several_values) && session.multi.queue.is_none();
        refusal = Refusal::NeedsOneSlot(if is_lone_mset {
            MSET_HINT
        } else if may_split {
            SPLIT_HINT
        } else {
            ""
        });
    } else if matches!(refusal, Refusal::Redirect(_)) && thread.node.is_plain(&session.client) {
        refusal = Refusal::Role(NO_CURRENT_DATA);
    }
    count_cross_slot(session, &refusal, spec);
    let flow = if matches!(refusal, Refusal::NoLease { .. }) { Flow::Close } else { Flow::Done };
    session.last_command = spec.map_or(NO_COMMAND, counters::place);
    let is_exec = spec.is_some_and(|spec| spec.handler == Handler::Transaction(TransactionCommand::Exec));
    // Clients would not follow an EXECABORT.
    let aborts = is_exec
        && !is_resent
        && !matches!(
            refusal,
            Refusal::ToPrimary(..) | Refusal::NeedsOneSlot(_) | Refusal::Stale(_) | Refusal::PositionLost
        );
    let mut text = Vec::from(refusal);
    if aborts {
        let cause = text.strip_prefix(b"ERR ").unwrap_or(&text);
        text = [b"EXECABORT Transaction discarded because of: ", cause].concat();
    }
    if is_exec && is_resent {
        // Its watched keys may move to the next primary.
        session.multi.queue = None;
        session.multi.show(&session.client);
    } else if is_exec {
        session.end_transaction(&thread.node.engine);
    } else if let Some(queue) = &mut session.multi.queue {
        queue.spoil();
        session.multi.show(&session.client);
    }
    reply.error_bytes(&text);
    account::refused(thread, spec, &text);
    flow
}

/// Counts and logs a refusal that a standalone server would not give a proxy port's client. Applications often hide the error.
#[cold]
pub(super) fn count_cross_slot(session: &Session, refusal: &Refusal, spec: Option<&CommandSpec>) {
    let is_of_proxy_port = session.proxy.is_some() || session.client.forwarded.is_some();
    let needs_several_slots = matches!(
        refusal,
        Refusal::NeedsOneSlot(_)
            | Refusal::NeedsAllShards
            | Refusal::ScriptCrossesSlots
            | Refusal::ScriptKeyNotLocal
    );
    if !(is_of_proxy_port && needs_several_slots) {
        return;
    }
    let total = Total::CrossSlotRefusals.increment();
    // Often at first, and without flooding the log.
    if total.is_power_of_two() {
        tracing::warn!(
            command = spec.map(|spec| spec.name),
            user = session.auth.user_name(),
            total,
            "Refused a request of a proxy port that spans hash slots. Its application may need cluster-layout single"
        );
    }
}
