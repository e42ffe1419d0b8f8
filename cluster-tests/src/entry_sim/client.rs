//! The entry node's side: one pipeline at a time, routed by a topology that arrives late.

use std::collections::VecDeque;
use std::sync::Arc;

use nuthatch_cluster::forwarding::retry::{self, Attempt, Status};
use nuthatch_cluster::internal::receipts::{Findings, Floor, ShardEpoch, Stamp};
use nuthatch_cluster::topology::Topology;
use nuthatch_proto::ids::ReplicationOffset;

use super::owner::Message;
use super::{Entries, Kind, Mistake, Nodes, Request};
use crate::handover_sim::group::SLOT;
use crate::shard_sim::metadata::place_of;

/// `proxy-timeout`.
const TIMEOUT_MS: u64 = 4_000;

pub(super) struct Client {
    topology: Arc<Topology>,
    /// The last one that a link has reported.
    floor: Option<Floor>,
    /// The number of the round's first request.
    first: usize,
    round: Vec<Attempt>,
    was_lost: bool,
    deadline: u64,
    sent: Option<Sent>,
    last_reply: Option<usize>,
}

struct Sent {
    stamp: Stamp,
    first_floor: Floor,
    /// The indexes in the round that have no reply yet.
    waiting: VecDeque<usize>,
    replies_at: u64,
    was_blocked: bool,
    is_broken: bool,
}

impl Sent {
    fn received(&self) -> u32 {
        self.stamp.requests - self.waiting.len() as u32
    }
}

impl Client {
    pub(super) fn new(nodes: &dyn Nodes) -> Self {
        Self {
            topology: Arc::clone(nodes.topology()),
            floor: None,
            first: 0,
            round: Vec::new(),
            was_lost: false,
            deadline: 0,
            sent: None,
            last_reply: None,
        }
    }
}

impl Entries {
    pub(super) fn step_client(&mut self, client: &mut Client, nodes: &dyn Nodes) -> Result<(), String> {
        if self.random.chance(300) {
            client.topology = Arc::clone(nodes.topology());
            let owner =
                client.topology.owner(SLOT).and_then(|shard| nodes.primary(place_of(shard.primary.node)));
            client.floor = owner.map(|primary| primary.floor()).or(client.floor);
        }
        let Some(mut sent) = client.sent.take() else {
            if client.round.iter().any(|attempt| attempt.status == Status::Pending) {
                client.sent = self.send(client, nodes);
            } else if nodes.has_faults() {
                self.begin_round(client);
            }
            return Ok(());
        };
        match sent.is_broken {
            true => self.recover(client, &mut sent, nodes)?,
            false => self.receive(client, &mut sent)?,
        }
        if let Some(channel) = self.channels.get_mut(&sent.stamp.attempt) {
            channel.is_abandoned = sent.is_broken || sent.waiting.is_empty();
        }
        match sent.waiting.is_empty() {
            true => retry::plan(&mut client.round, self.now >= client.deadline),
            false => client.sent = Some(sent),
        }
        Ok(())
    }

    fn begin_round(&mut self, client: &mut Client) {
        let kinds = match self.random.below(500) {
            0 => vec![Kind::Crash],
            1..50 => vec![Kind::Pop],
            draw => (0..=draw % 5).map(|_| [Kind::Read, Kind::Write][self.random.below(2)]).collect(),
        };
        client.first = self.requests.len();
        client.round = kinds.iter().map(|&kind| Attempt::new(SLOT, kind != Kind::Read)).collect();
        client.was_lost = false;
        client.deadline = self.now + TIMEOUT_MS;
        self.requests.extend(kinds.into_iter().map(|kind| Request { kind, crashes: 0, committed: None }));
    }

    fn send(&mut self, client: &Client, nodes: &dyn Nodes) -> Option<Sent> {
        let shard = client.topology.owner(SLOT)?;
        let node = place_of(shard.primary.node);
        nodes.process(node)?;
        let waiting = (0..client.round.len()).filter(|&index| client.round[index].status == Status::Pending);
        let waiting = VecDeque::from_iter(waiting);
        let mut floor = Floor { primary: ShardEpoch::of(shard), offset: ReplicationOffset(0) };
        floor.raise(client.floor);
        self.attempts += 1;
        let stamp = Stamp { attempt: self.attempts, requests: waiting.len() as u32, floor };
        self.open(nodes, node, stamp, waiting.iter().map(|index| client.first + index).collect());
        let replies_at = self.stall(30);
        Some(Sent { stamp, first_floor: floor, waiting, replies_at, was_blocked: false, is_broken: false })
    }

    fn receive(&mut self, client: &mut Client, sent: &mut Sent) -> Result<(), String> {
        if self.makes(Mistake::FloorFromLink) && self.requests[client.first].kind == Kind::Pop {
            sent.stamp.floor.raise(client.floor);
        }
        let primary = sent.stamp.floor.primary;
        sent.is_broken = !self.channels.contains_key(&sent.stamp.attempt)
            || client.topology.shard(primary.shard).map(ShardEpoch::of) != Some(primary)
            || self.now >= client.deadline
            || self.random.chance(1);
        while !sent.is_broken && self.now >= sent.replies_at {
            match self.channels.get_mut(&sent.stamp.attempt).and_then(|channel| channel.sent.pop_front()) {
                Some(Message::Reply(reply)) => self.answer(client, sent, &reply)?,
                Some(Message::Refused) => sent.waiting.clear(),
                Some(Message::Floor(floor)) => {
                    sent.stamp.floor.raise(Some(floor));
                    sent.was_blocked = true;
                }
                Some(Message::Reset) => sent.is_broken = true,
                None => break,
            }
        }
        Ok(())
    }

    fn recover(&mut self, client: &mut Client, sent: &mut Sent, nodes: &dyn Nodes) -> Result<(), String> {
        let shard = client.topology.shard(sent.stamp.floor.primary.shard).expect("no shard ends");
        let node = place_of(shard.primary.node);
        let findings = self.search(nodes, node, &sent.stamp);
        let Some(mut findings) = findings.or((self.now >= client.deadline).then(Findings::default)) else {
            return Ok(());
        };
        if sent.was_blocked && findings != Findings::default() {
            let unrenewed = self.search(nodes, node, &Stamp { floor: sent.first_floor, ..sent.stamp });
            self.report.renewed += u64::from(unrenewed == Some(Findings::default()));
        }
        for reply in findings.take_replies(sent.received(), 0).split_inclusive(|&byte| byte == b'\n') {
            self.answer(client, sent, reply)?;
            self.report.recovered += 1;
        }
        let was_lost = client.was_lost && !sent.was_blocked && !self.makes(Mistake::EndlessResends);
        client.was_lost = true;
        while let Some(index) = sent.waiting.pop_front() {
            let attempt = &mut client.round[index];
            if findings.allows_resend(sent.received(), was_lost) {
                self.report.resent += u64::from(attempt.writes);
            } else {
                self.report.uncertain += u64::from(attempt.writes);
                attempt.status = Status::Lost;
            }
        }
        Ok(())
    }

    /// Checks the reply to the next request.
    fn answer(&self, client: &mut Client, sent: &mut Sent, reply: &[u8]) -> Result<(), String> {
        let index = sent.waiting.pop_front().ok_or("a reply without a request")?;
        let request = client.first + index;
        let execution = String::from_utf8_lossy(&reply[1..]).trim().parse::<usize>().ok();
        if execution.and_then(|execution| self.executions.get(execution)) != Some(&request) {
            return Err(format!("wrong reply: request {request} gets that of execution {execution:?}"));
        }
        if client.round[index].writes && self.requests[request].committed != execution {
            return Err(format!(
                "not committed: request {request} gets the reply of execution {execution:?}"
            ));
        }
        if std::mem::replace(&mut client.last_reply, execution) >= execution {
            return Err(format!("out of order: request {request} ran before an earlier one"));
        }
        client.round[index].status = Status::Answered;
        Ok(())
    }
}
