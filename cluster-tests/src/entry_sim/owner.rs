//! The owner's side: runs stamped requests, releases their replies, and searches the backlog.

use std::collections::VecDeque;

use nuthatch_cluster::internal::receipts::{Findings, Floor, Receipt, Recorder, Stamp};
use nuthatch_cluster::replication::answer::{Stake, Verdict};
use nuthatch_proto::ids::ReplicationOffset;

use super::{Entries, Kind, Logged, Mistake, Nodes, Primary};

pub(super) enum Message {
    Reply(Vec<u8>),
    /// The remaining requests have not run.
    Refused,
    Floor(Floor),
    Reset,
}

/// One attempt.
pub(super) struct Channel {
    node: usize,
    process: Option<u64>,
    stamp: Stamp,
    recorder: Recorder,
    requests: VecDeque<usize>,
    runs_at: u64,
    /// When a pop finds its element.
    served_at: u64,
    held: VecDeque<(Message, Stake)>,
    pub(super) sent: VecDeque<Message>,
    pub(super) is_abandoned: bool,
}

impl Primary<'_> {
    pub(super) fn floor(&self) -> Floor {
        Floor { primary: self.epoch, offset: self.seen.commit }
    }

    fn condition(&self, wrote: bool, offset: u64) -> Stake {
        Stake { reign: self.seen.reign, insync: true, wrote, offset: ReplicationOffset(offset) }
    }
}

impl Entries {
    pub(super) fn open(&mut self, nodes: &dyn Nodes, node: usize, stamp: Stamp, requests: VecDeque<usize>) {
        let mut channel = Channel {
            node,
            process: nodes.process(node),
            stamp,
            recorder: Recorder::default(),
            requests,
            runs_at: self.stall(10),
            served_at: self.stall(200),
            held: VecDeque::new(),
            sent: VecDeque::new(),
            is_abandoned: false,
        };
        channel.recorder.begin(stamp.attempt);
        self.channels.insert(stamp.attempt, channel);
    }

    /// Returns whether the channel goes on.
    pub(super) fn step_owner(
        &mut self,
        channel: &mut Channel,
        nodes: &mut dyn Nodes,
    ) -> Result<bool, String> {
        if nodes.process(channel.node) != channel.process {
            return Ok(false);
        }
        while self.now >= channel.runs_at && self.random.chance(700) && self.execute(channel, nodes)? {}
        while let Some(primary) = nodes.primary(channel.node)
            && let Some((_, condition)) = channel.held.front()
        {
            match condition.judge(&primary.seen, || primary.now) {
                Verdict::Wait => break,
                Verdict::Send => channel.sent.extend(channel.held.pop_front().map(|(message, _)| message)),
                Verdict::Doubt => {
                    channel.held.clear();
                    channel.sent.push_back(Message::Reset);
                }
            }
        }
        Ok(!(channel.is_abandoned && channel.requests.is_empty()))
    }

    /// Runs the next request, if it can. It stays buffered while the node is not a primary.
    fn execute(&mut self, channel: &mut Channel, nodes: &mut dyn Nodes) -> Result<bool, String> {
        let Some((&request, primary)) = channel.requests.front().zip(nodes.primary(channel.node)) else {
            return Ok(false);
        };
        let kind = self.requests[request].kind;
        let execution = self.executions.len();
        let reply = format!(":{execution}\r\n").into_bytes();
        let at = (primary.epoch.shard, primary.log.end);
        let mut condition = primary.condition(kind != Kind::Read, primary.log.end);
        let is_logged = primary.logs_for_replicas;
        let mut runs = (primary.epoch == channel.stamp.floor.primary || self.makes(Mistake::NoEpochCheck))
            && (is_logged || self.makes(Mistake::UnloggedFloor));
        if runs && kind == Kind::Pop && self.now < channel.served_at {
            channel.sent.push_back(Message::Floor(primary.floor()));
            return Ok(false);
        }
        self.executions.push(request);
        match kind {
            _ if !runs => {}
            Kind::Read => {}
            Kind::Crash => {
                nodes.kill(channel.node);
                channel.requests.clear();
                self.requests[request].crashes += 1;
                return match self.requests[request].crashes {
                    ..=2 => Ok(false),
                    _ => Err(format!("crashed three primaries: request {request}")),
                };
            }
            // It reaches the replicas with their first copy, and takes no offset.
            Kind::Write | Kind::Pop if !is_logged => self.commit(execution)?,
            Kind::Write | Kind::Pop => match nodes.write(channel.node)? {
                Some(value) => {
                    let mut receipt = Vec::new();
                    channel.recorder.record(Some(&[&reply]), &mut receipt);
                    self.logged.insert(value, Logged { execution, at, receipt });
                    condition.offset.0 += 1;
                }
                None => runs = false,
            },
        }
        if runs {
            channel.requests.pop_front();
            channel.recorder.note_reply(&reply);
        } else {
            channel.requests.clear();
        }
        condition.wrote &= runs;
        channel.held.push_back((if runs { Message::Reply(reply) } else { Message::Refused }, condition));
        Ok(runs)
    }

    /// What the node's log says of an attempt. `None` until it can answer.
    pub(super) fn search(&self, nodes: &dyn Nodes, node: usize, stamp: &Stamp) -> Option<Findings> {
        let primary =
            nodes.primary(node).filter(|primary| primary.epoch.epoch >= stamp.floor.primary.epoch)?;
        let start = primary.log.start.max(primary.log.end.saturating_sub(self.backlog));
        let search = stamp.search(primary.topology, primary.epochs);
        let search = search.filter(|(from, _)| from.0 >= start || self.makes(Mistake::IgnoresGap));
        let Some((from, mut findings)) = search else { return Some(Findings::default()) };
        let mut end = 0;
        for offset in from.0.max(start)..primary.log.end {
            let logged = nodes.value_at(node, offset).and_then(|value| self.logged.get(&value));
            let Some(logged) = logged.filter(|logged| logged.at == (primary.epoch.shard, offset)) else {
                continue;
            };
            let receipt = Receipt::read(&mut &logged.receipt[..]).expect("the recorder wrote it");
            if receipt.attempt == stamp.attempt {
                findings.add(receipt).expect("the replies are short");
                end = offset + 1;
            }
        }
        let verdict = primary.condition(findings.has_receipt(), end).judge(&primary.seen, || primary.now);
        (verdict == Verdict::Send).then_some(findings)
    }
}
