//! EXEC of commands that are all about the cluster: what they change is one proposal.
//!
//! `redis-cli --cluster fix` takes a slot away and gives it to a node within a transaction, so that no moment is between the
//! two. As in Redis, a command that fails stops none of the others: which do is worked out before anything is proposed.
//!
//! Source: what redis-cli 7.0.15 sends, and which replies it looks at.

use nuthatch_cluster::topology::{NodeState, SlotRange, TopologyChange};
use nuthatch_engine::OnBusy;
use nuthatch_proto::command_table::{CommandSpec, Handler, NodeCommand};
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::Refusal;
use super::words::{self, SlotAction};
use crate::admin;
use crate::cluster::metadata::View;
use crate::state::Node;
use crate::state::deferral::Flow;
use crate::state::session::Session;
use crate::sys::clock;

const NOT_ALLOWED: &str = "ERR Command not allowed inside a transaction";

/// What becomes of a command.
enum Part {
    /// It is answered already.
    Said(Vec<u8>),
    /// It changes the topology.
    Change(TopologyChange),
    /// It has nothing to change.
    Nothing,
    Refused(Refusal),
}

/// Runs the commands that wait, and answers as EXEC does.
pub(in crate::admin) async fn exec(node: &Node, session: &mut Session, reply: &mut ReplyWriter<'_>) {
    let (Some(queue), Some(handle)) = (session.multi.queue.take(), &node.cluster) else { return };
    let view = handle.view();
    let mut parts: Vec<Part> =
        queue.requests().map(|(spec, args)| part(node, session, &view, spec, args)).collect();
    let verdicts = view.topology.rehearse(parts.iter().filter_map(Part::change));
    let changing = parts.iter_mut().filter(|part| part.change().is_some());
    for (part, verdict) in changing.zip(verdicts) {
        if let Err(rejected) = verdict {
            *part = Part::Refused(rejected.to_string());
        }
    }
    let changes: Vec<_> = parts.iter().filter_map(Part::change).cloned().collect();
    let made = if changes.is_empty() { Ok(()) } else { handle.commit(changes).await.map(|_| ()) };
    reply.array(parts.len());
    for (part, (spec, args)) in parts.into_iter().zip(queue.requests()) {
        let begin = reply.mark();
        match (part, &made) {
            (Part::Said(said), _) => reply.raw(&said),
            (Part::Change(_), Err(error)) => reply.error(&error.to_string()),
            (Part::Refused(refusal), _) => reply.error(&refusal),
            (Part::Change(_) | Part::Nothing, _) => reply.ok(),
        }
        admin::audit::command(node, session, spec, args, Flow::Done, reply.outcome(begin));
    }
    session.end_transaction(&node.engine);
}

impl Part {
    fn change(&self) -> Option<&TopologyChange> {
        match self {
            Self::Change(change) => Some(change),
            Self::Said(_) | Self::Nothing | Self::Refused(_) => None,
        }
    }
}

fn part(node: &Node, session: &mut Session, view: &View, spec: &CommandSpec, args: Args<'_>) -> Part {
    let Handler::Node(command) = spec.handler else { return Part::Refused(NOT_ALLOWED.to_owned()) };
    let mut said = Vec::new();
    let mut reply = ReplyWriter::new(&mut said, session.protocol());
    let call =
        admin::Call { node, session, now: clock::now(), args, report: &node.engine.report(OnBusy::Wait) };
    let begin = reply.mark();
    if admin::run(command, call, &mut reply) == Flow::Done {
        if reply.outcome(begin) != Outcome::Done {
            return Part::Refused(admin::text(reply.last_error()));
        }
        return Part::Said(said);
    }
    // One proposal replaces the commands' own tasks.
    session.wait.take_deferral();
    match planned(command, view, args) {
        Ok(Some(change)) => Part::Change(change),
        Ok(None) => Part::Nothing,
        Err(refusal) => Part::Refused(refusal),
    }
}

/// What a command changes, if it can be one of several.
fn planned(command: NodeCommand, view: &View, args: Args<'_>) -> Result<Option<TopologyChange>, Refusal> {
    let (words, node) = (args.skip(2), view.me);
    #[expect(clippy::wildcard_enum_match_arm, reason = "a new command is refused")]
    Ok(Some(match command {
        NodeCommand::ClusterAddSlots => TopologyChange::AddSlots { node, ranges: words::slots(words)? },
        NodeCommand::ClusterAddSlotsRange => {
            TopologyChange::AddSlots { node, ranges: words::slot_ranges(words, "addslotsrange")? }
        }
        NodeCommand::ClusterDelSlots => taken(view, words::slots(words)?),
        NodeCommand::ClusterDelSlotsRange => taken(view, words::slot_ranges(words, "delslotsrange")?),
        // Nothing is open that could be closed: a slot has one owner.
        NodeCommand::ClusterSetSlot if words::set_slot(args)?.1 == SlotAction::Stable => return Ok(None),
        _ => return Err(NOT_ALLOWED.to_owned()),
    }))
}

/// Slots lose their owner: this node, or one that is declared dead, whose keys are given up by that. Redis-cli does it when
/// it is told to (`--cluster-fix-with-unreachable-masters`).
fn taken(view: &View, ranges: Vec<SlotRange>) -> TopologyChange {
    let owner = ranges.first().and_then(|range| view.topology.owner(range.first()));
    let owner = owner.and_then(|shard| view.topology.node(shard.primary.node));
    let dead = owner.filter(|node| node.state == NodeState::Failed);
    TopologyChange::DelSlots { node: dead.map_or(view.me, |node| node.id), ranges }
}
