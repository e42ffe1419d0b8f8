//! Sends a command without keys to several nodes.
//!
//! For a command on all keys, each primary confirms before and after it that it serves the slots that this node expects.
//! Otherwise a slot that moves meanwhile would be missed or counted twice.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::slot::SLOT_COUNT;

use super::channel::Outcome;
use super::exchange::{Next, Progress};
use super::writes::{FormerWrites, Writes};
use super::{Buffer, Channels, Cover, Halt, Host, Job, Routes, Step, is_uncertain, scan};
use crate::forwarding::control::Control;
use crate::forwarding::replies::integer;
use crate::topology::NodeState;

/// Which nodes get the command.
#[derive(Debug)]
pub enum Scope {
    /// The primary of this node's shard.
    Home,
    Primaries,
    /// The primaries, which together must serve every slot.
    Slots,
    /// The same for a SCAN with these arguments.
    Scan(OwnedArgs),
    /// The owners of a query's slots, until each slot is answered once.
    Cover(Cover),
    /// The primaries that have the client's writes.
    Written,
    /// The primaries, and if they all succeed, the other members.
    Members,
}

/// How the command has ended.
#[derive(Debug)]
pub enum Gathered {
    /// Where the primaries' replies are kept.
    Replies(Vec<Range<usize>>),
    /// The same for a `WAIT`, if a failover may have lost a write. Its counts do not hold.
    WritesLost(Vec<Range<usize>>),
    NotRun,
    Uncertain,
}

/// How far the command may have got.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    None,
    /// A primary has answered.
    Partial,
    /// A primary's reply was lost.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Attempt {
    Complete,
    Incomplete,
    /// A shard that it needs has lacked a primary for the whole timeout.
    Hopeless,
    /// The primaries have answered. The channels from this index on lead to the other members.
    Telling(usize),
}

pub struct FanOut {
    scope: Scope,
    command: Vec<u8>,
    writes: bool,
    is_insync: bool,
    /// By the fingerprint of each shard's slots. Those of a [`Cover`] are numbered.
    replies: BTreeMap<u64, Range<usize>>,
    /// The channel of each reply that is still to come, and the fingerprint unless it answers a check.
    expected: VecDeque<(usize, Option<u64>)>,
    effect: Effect,
    attempt: Attempt,
    /// Set when the job is done.
    pub result: Gathered,
}

impl FanOut {
    pub fn new(scope: Scope, command: &[u8], writes: bool, is_insync: bool) -> Self {
        Self {
            scope,
            command: command.to_vec(),
            writes,
            is_insync,
            replies: BTreeMap::new(),
            expected: VecDeque::new(),
            effect: Effect::None,
            attempt: Attempt::Complete,
            result: Gathered::NotRun,
        }
    }

    fn targets<H: Host>(&self, channels: &mut Channels<H>, routes: &Routes) -> BTreeMap<NodeId, u64> {
        let mut nodes = Vec::new();
        match self.scope {
            Scope::Slots | Scope::Scan(_) | Scope::Cover(_)
                if routes.topology.assigned() < usize::from(SLOT_COUNT) =>
            {
                return BTreeMap::new();
            }
            Scope::Primaries | Scope::Slots | Scope::Scan(_) | Scope::Cover(_) | Scope::Members => {
                return routes.primaries.clone();
            }
            Scope::Home => {}
            Scope::Written => {
                for node in Vec::from_iter(channels.former_writes.primaries(routes)) {
                    let index = channels.to(routes, node);
                    channels.open[index].writes = channels.open[index].writes.max(Writes::Confirmed);
                }
                let written = channels.open.iter().filter(|channel| channel.writes != Writes::None);
                nodes.extend(written.map(|channel| channel.node));
            }
        }
        if nodes.is_empty() {
            nodes.extend(routes.owner(routes.home));
        }
        routes
            .primaries
            .iter()
            .filter(|(node, _)| nodes.contains(node))
            .map(|(&node, &slots)| (node, slots))
            .collect()
    }

    fn note_outcome<H: Host>(&mut self, channels: &mut Channels<H>, routes: &Rc<Routes>, outcome: Outcome) {
        let Some((index, slots)) = self.expected.pop_front() else { return };
        if let (Scope::Cover(cover), Outcome::Answered(reply)) = (&mut self.scope, &outcome) {
            if cover.accept(&channels.kept[reply.clone()]) {
                self.replies.insert(self.replies.len() as u64, reply.clone());
            }
            if cover.missing.is_empty() {
                // After an error, the caller drops the channels with their outstanding replies.
                self.expected.clear();
                self.attempt = Attempt::Complete;
            }
            return;
        }
        match (outcome, slots) {
            _ if matches!(self.attempt, Attempt::Telling(_)) => {}
            (Outcome::Answered(reply), Some(slots)) => {
                if self.writes {
                    let is_replicated = self.is_insync && !is_uncertain(&channels.kept[reply.clone()]);
                    channels.open[index].note_write(is_replicated);
                }
                self.replies.insert(slots, reply);
                self.effect = self.effect.max(Effect::Partial);
            }
            (Outcome::Answered(_), None) => {}
            (outcome @ (Outcome::NotRun | Outcome::Lost), _) => {
                if outcome == Outcome::Lost && slots.is_some() {
                    self.effect = Effect::Unknown;
                }
                let is_lost = Rc::ptr_eq(routes, &channels.host.routes())
                    && channels.note_failure(channels.open[index].role.epoch(), Some(index), self.writes);
                self.attempt =
                    self.attempt.max(if is_lost { Attempt::Hopeless } else { Attempt::Incomplete });
            }
        }
    }

    /// Follows the last reply of the primaries. Returns whether the other members' replies are still to come.
    fn complete<H: Host>(&mut self, channels: &mut Channels<H>, routes: &Routes) -> bool {
        let replies: Vec<_> = self.replies.values().cloned().collect();
        let has_succeeded = replies.iter().all(|reply| channels.kept[reply.start] != b'-');
        let mut is_lost = false;
        if let Scope::Written = self.scope {
            is_lost = has_succeeded && channels.former_writes.has_loss(routes);
            let is_confirmed = replies.iter().all(|reply| integer(&channels.kept[reply.clone()]) > Some(0));
            if is_confirmed {
                for channel in &mut channels.open {
                    channel.writes = channel.writes.min(Writes::Confirmed);
                }
            }
            if is_confirmed || is_lost {
                channels.former_writes = FormerWrites::default();
            }
        }
        self.result = if is_lost { Gathered::WritesLost(replies) } else { Gathered::Replies(replies) };
        if !(has_succeeded && matches!(self.scope, Scope::Members)) {
            return false;
        }
        // The others may become primaries. Their replies do not matter.
        channels.close_replicas();
        self.attempt = Attempt::Telling(channels.open.len());
        for node in routes.topology.all_nodes() {
            if node.state == NodeState::Active && !routes.primaries.contains_key(&node.id) {
                let index = channels.to(routes, node.id);
                channels.open[index].send(&self.command, 1);
                self.expected.push_back((index, None));
            }
        }
        true
    }
}

impl<H: Host> Job<H> for FanOut {
    /// Sends the command to the shards that have not answered it.
    fn send(&mut self, channels: &mut Channels<H>, progress: &mut Progress) {
        let routes = Rc::clone(&progress.routes);
        if let Scope::Scan(args) = &self.scope {
            self.command = scan::request(&routes, args.as_args());
            self.replies.clear();
        }
        let mut targets = self.targets(channels, &routes);
        self.attempt = Attempt::Complete;
        if targets.is_empty() {
            let is_lost = routes.topology.assigned() < usize::from(SLOT_COUNT)
                && channels.note_failure(None, None, self.writes);
            self.attempt = if is_lost { Attempt::Hopeless } else { Attempt::Incomplete };
            return;
        }
        let mut shares = BTreeMap::new();
        if let Scope::Cover(cover) = &self.scope {
            shares = cover.requests(&routes.ranges, channels.host.now());
            targets.retain(|node, _| shares.contains_key(node));
            self.attempt = Attempt::Incomplete;
        } else {
            self.replies.retain(|slots, _| targets.values().any(|current| current == slots));
        }
        if self.replies.is_empty() {
            channels.kept.clear();
        }
        for (node, slots) in targets {
            if channels.host.has_outages() && channels.is_lost(routes.epoch_of(node), self.writes) {
                self.attempt = Attempt::Hopeless;
                continue;
            }
            let index = channels.to(&routes, node);
            if let Some(share) = shares.get(&node) {
                channels.open[index].send(share, 0);
                channels.open[index].send(&self.command, 1);
                self.expected.push_back((index, None));
                continue;
            }
            let check = Control::Check(Some(slots)).encode();
            let check = matches!(self.scope, Scope::Slots | Scope::Scan(_)).then_some((&check[..], None));
            let command = (!self.replies.contains_key(&slots)).then_some((&self.command[..], Some(slots)));
            for (request, slots) in [check, command, check].into_iter().flatten() {
                progress.resume_on(channels, index);
                channels.open[index].send(request, 1);
                self.expected.push_back((index, slots));
            }
        }
    }

    fn receive(&mut self, channels: &mut Channels<H>, progress: &mut Progress) -> Result<Next, Halt> {
        loop {
            while let Some(&(index, _)) = self.expected.front() {
                let outcome = progress.receive(channels, index)?;
                let replies = self.replies.len();
                self.note_outcome(channels, &progress.routes, outcome);
                if matches!(self.scope, Scope::Cover(_)) && self.replies.len() > replies {
                    progress.refused_since = None;
                }
            }
            match self.attempt {
                Attempt::Complete => {
                    if self.complete(channels, &progress.routes) {
                        continue;
                    }
                }
                Attempt::Telling(first) => channels.open.truncate(first),
                Attempt::Incomplete | Attempt::Hopeless => {
                    let has_timed_out =
                        progress.has_timed_out(&channels.host) || self.attempt == Attempt::Hopeless;
                    let may_have_written = self.writes && self.effect == Effect::Unknown;
                    if !has_timed_out && !may_have_written {
                        return Ok(Next::BackOff);
                    }
                    if (self.writes || matches!(self.scope, Scope::Members)) && self.effect != Effect::None {
                        self.result = Gathered::Uncertain;
                    }
                }
            }
            return Ok(Next::Step(Step::Done));
        }
    }
}
