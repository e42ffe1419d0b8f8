//! Sends a command without keys to several nodes.
//!
//! For a command on all keys, each primary confirms before and after it that it serves the slots that this node expects.
//! Otherwise a slot that moves meanwhile would be missed or counted twice.

use std::collections::BTreeMap;
use std::ops::Range;

use nuthatch_cluster::forwarding::replies::integer;
use nuthatch_cluster::topology::NodeState;
use nuthatch_proto::internal::command_table::{Merge, Targets};
use nuthatch_proto::slot::SLOT_COUNT;

use super::merge::merge;
use super::{Exchange, Outcome, scan};
use crate::dispatch::forward::owner;
use crate::net::socket::Closed;
use crate::state::proxy::{Kind, Round};
use crate::state::routes::Routes;
use crate::sys::clock;

/// A command, and where the replies so far are kept, by the fingerprint of each shard's slots.
struct FanOut {
    targets: Targets,
    writes: bool,
    replies: BTreeMap<u64, Range<usize>>,
    has_run: bool,
    is_lost: bool,
}

impl Exchange<'_, '_> {
    pub(super) async fn fan_out(&mut self, round: &Round) -> Result<(), Closed> {
        let (request, writes) = (&round.requests[0], round.attempts[0].writes);
        let (targets, how) = if let Kind::FanOut(targets, how) = request.kind {
            (targets, how)
        } else {
            (Targets::Slots, Merge::Concat)
        };
        let scan = if let Kind::Scan(args) = &request.kind { Some(args.as_args()) } else { None };
        let mut state = FanOut { targets, writes, replies: BTreeMap::new(), has_run: false, is_lost: false };
        let routes = loop {
            let routes = self.routes().await;
            let page = scan.map(|args| scan::request(&routes, args));
            if self.ask_primaries(&mut state, &routes, page.as_deref().unwrap_or(&round.bytes)).await? {
                break routes;
            }
            if (writes && state.is_lost) || self.has_timed_out() {
                let error =
                    self.error((writes || targets == Targets::Members) && (state.is_lost || state.has_run));
                self.answer(request, 0, |_, out| out.raw(error));
                return Ok(());
            }
            if scan.is_some() {
                state.replies.clear();
                self.replies.kept.clear();
            }
            self.back_off(&routes).await?;
        };
        let replies: Vec<_> = state.replies.into_values().collect();
        let kept = replies.iter().map(|reply| &self.replies.kept[reply.clone()]);
        let has_succeeded = kept.clone().all(|reply| !reply.starts_with(b"-"));
        let is_unknown =
            targets == Targets::Written && has_succeeded && self.channels.former_writes.has_loss(&routes);
        let is_confirmed =
            targets == Targets::Written && kept.map(integer).all(|replicas| replicas > Some(0));
        if is_confirmed {
            self.channels.open.iter_mut().for_each(|channel| channel.state.is_unconfirmed = false);
        }
        if is_confirmed || is_unknown {
            self.channels.former_writes = Default::default();
        }
        if targets == Targets::Members && has_succeeded {
            self.tell_other_members(&routes, &round.bytes).await?;
        }
        self.answer(request, self.replies.kept.len(), |kept, out| {
            let replies: Vec<_> = replies.into_iter().map(|reply| &kept[reply]).collect();
            match scan {
                Some(_) => scan::merge(&routes, &replies, out),
                None if is_unknown && replies[0].starts_with(b":") => out.integer(0),
                None if is_unknown => out.raw(b"*2\r\n:0\r\n:0\r\n"),
                None => merge(how, &[], &replies, writes, clock::since_epoch().subsec_micros() as usize, out),
            }
        });
        Ok(())
    }

    /// Sends the command to the shards that have not answered it. Returns whether the replies are complete.
    async fn ask_primaries(
        &mut self,
        state: &mut FanOut,
        routes: &Routes,
        command: &[u8],
    ) -> Result<bool, Closed> {
        let mut primaries = routes.primaries.clone();
        if state.targets == Targets::Written {
            for node in Vec::from_iter(self.channels.former_writes.primaries(routes)) {
                let index = self.channels.to(node);
                self.channels.open[index].state.has_written = true;
            }
            let written = self.channels.open.iter().filter(|channel| channel.state.has_written);
            let mut nodes: Vec<_> = written.map(|channel| channel.node).collect();
            nodes.extend(routes.owner(routes.home).filter(|_| nodes.is_empty()));
            primaries.retain(|node, _| nodes.contains(node));
        }
        let is_checked = state.targets == Targets::Slots;
        if primaries.is_empty() || (is_checked && routes.topology.assigned() < usize::from(SLOT_COUNT)) {
            return Ok(false);
        }
        state.replies.retain(|slots, _| primaries.values().any(|current| current == slots));
        let mut expected = Vec::new();
        for (node, slots) in primaries {
            let (index, check) =
                (self.channels.to(node), owner::message(&[owner::CHECK, &slots.to_be_bytes()]));
            let check = is_checked.then_some((&check[..], None));
            let command = (!state.replies.contains_key(&slots)).then_some((command, Some(slots)));
            for (request, slots) in [check, command, check].into_iter().flatten() {
                self.resume_on(index, routes);
                self.channels.open[index].send(request, 1);
                expected.push((index, slots));
            }
        }
        let mut is_complete = true;
        for (index, slots) in expected {
            let outcome = self.receive(index).await?;
            is_complete &= matches!(outcome, Outcome::Answered(_));
            state.is_lost |= matches!(outcome, Outcome::Lost) && slots.is_some();
            if let (Outcome::Answered(reply), Some(slots)) = (outcome, slots) {
                let is_replicated = self.is_replicated(&reply);
                state.replies.insert(slots, reply);
                state.has_run = true;
                self.channels.open[index].state.note_reply(state.writes, is_replicated);
            }
        }
        Ok(is_complete)
    }

    /// Repeats the command at the nodes that may become primaries. Their replies do not matter.
    async fn tell_other_members(&mut self, routes: &Routes, command: &[u8]) -> Result<(), Closed> {
        let others = routes
            .topology
            .all_nodes()
            .filter(|node| node.state == NodeState::Active && !routes.primaries.contains_key(&node.id));
        self.channels.close_replicas();
        let first = self.channels.open.len();
        for node in others {
            let index = self.channels.to(node.id);
            self.channels.open[index].send(command, 1);
        }
        for index in first..self.channels.open.len() {
            self.receive(index).await?;
        }
        self.channels.open.truncate(first);
        Ok(())
    }
}
