//! The owner's side: reads a channel's bytes, runs its requests, releases their replies, and searches the backlog.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use nuthatch_cluster::forwarding::annotation::Annotation;
use nuthatch_cluster::forwarding::control::{self, Control};
use nuthatch_cluster::forwarding::entry::End;
use nuthatch_cluster::forwarding::receipts::{Findings, Floor, Receipt, Recorder, Stamp};
use nuthatch_cluster::forwarding::replies::{Scanner, elements, string};
use nuthatch_cluster::replication::answer::{Stake, Verdict};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::{Entries, Kind, Logged, Mistake, Nodes, Primary};

const REFUSAL: &[u8] = b"-TRYAGAIN not here\r\n";

/// The bytes of a channel between its ends.
#[derive(Default)]
pub(super) struct Wire {
    pub(super) to_owner: Vec<u8>,
    /// The owner's bytes that the entry node can read.
    pub(super) arrived: Vec<u8>,
    pub(super) end: Option<End>,
}

pub(super) struct Channel {
    node: usize,
    process: Option<u64>,
    wire: Rc<RefCell<Wire>>,
    /// It refuses all requests until the next session.
    is_refusing: bool,
    /// The request ID, whose count of requests falls as they run.
    stamp: Option<Stamp>,
    recorder: Recorder,
    runs_at: u64,
    /// When a pop finds its element.
    served_at: u64,
    held: VecDeque<(Vec<u8>, Stake)>,
    /// The bytes that are on their way, and when they arrive.
    sent: Vec<u8>,
    arrives_at: u64,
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
    pub(super) fn accept(&mut self, nodes: &dyn Nodes, node: usize, wire: Rc<RefCell<Wire>>) {
        let process = nodes.process(node);
        if process.is_none() {
            *wire.borrow_mut() = Wire { end: Some(End::Unreachable), ..Wire::default() };
            return;
        }
        self.channels.push(Channel {
            node,
            process,
            wire,
            is_refusing: true,
            stamp: None,
            recorder: Recorder::default(),
            runs_at: 0,
            served_at: 0,
            held: VecDeque::new(),
            sent: Vec::new(),
            arrives_at: 0,
        });
    }

    /// Returns whether the channel goes on.
    pub(super) fn step_owner(
        &mut self,
        channel: &mut Channel,
        nodes: &mut dyn Nodes,
    ) -> Result<bool, String> {
        while nodes.process(channel.node) == channel.process
            && self.now >= channel.runs_at
            && self.read(channel, nodes)?
        {}
        let mut is_broken = nodes.process(channel.node) != channel.process;
        while let Some(primary) = nodes.primary(channel.node).filter(|_| !is_broken)
            && let Some((reply, condition)) = channel.held.front()
        {
            match condition.judge(&primary.seen, || primary.now) {
                Verdict::Wait => break,
                Verdict::Send => channel.sent.extend(reply),
                Verdict::Doubt => is_broken = true,
            }
            channel.held.pop_front();
        }
        let mut wire = channel.wire.borrow_mut();
        if self.now >= channel.arrives_at && wire.end.is_none() {
            wire.arrived.append(&mut channel.sent);
        }
        if is_broken {
            wire.end.get_or_insert(End::Broken);
        }
        Ok(nodes.process(channel.node) == channel.process
            && (wire.end.is_none() || !wire.to_owner.is_empty()))
    }

    /// Takes the next control message or request off the wire, if it can.
    fn read(&mut self, channel: &mut Channel, nodes: &mut dyn Nodes) -> Result<bool, String> {
        let wire = Rc::clone(&channel.wire);
        let input = &mut wire.borrow_mut().to_owner;
        let Some(len) = Scanner::default().scan(input).map_err(|error| error.to_string())? else {
            return Ok(false);
        };
        let words = OwnedArgs::from_iter(elements(&input[..len]).map(string));
        let args = words.as_args();
        if args.at(0) == control::NAME {
            self.apply(channel, nodes, &Control::decode(args).ok_or("a malformed control message")?)?;
        } else {
            let request = String::from_utf8_lossy(args.at(1)).parse().map_err(|_| "a malformed request")?;
            if !self.random.chance(700) || !self.execute(channel, nodes, request)? {
                return Ok(false);
            }
        }
        input.drain(..len);
        Ok(true)
    }

    fn apply(
        &mut self,
        channel: &mut Channel,
        nodes: &dyn Nodes,
        control: &Control<'_>,
    ) -> Result<(), String> {
        if let Control::Session(_) = control {
            channel.is_refusing = false;
        } else if let Control::Attempt(stamp) = control {
            channel.stamp = Some(*stamp);
            channel.recorder.begin(stamp.attempt);
            channel.runs_at = self.stall(10);
            channel.served_at = self.stall(200);
            channel.arrives_at = self.stall(30);
        } else if let Control::Outcome(stamp) = control {
            let Some(findings) = self.search(nodes, channel.node, stamp) else {
                channel.sent.extend(REFUSAL);
                return Ok(());
            };
            if let Some(&floor) = self.blocked.get(&stamp.attempt).filter(|_| findings != Findings::default())
            {
                let unrenewed = self.search(nodes, channel.node, &Stamp { floor, ..*stamp });
                self.report.renewed += u64::from(unrenewed == Some(Findings::default()));
            }
            ReplyWriter::new(&mut channel.sent, Protocol::Resp2).bulk(&findings.encode());
        } else if !matches!(control, Control::Resume { .. }) {
            return Err(format!("an unexpected control message: {}", control.encode().escape_ascii()));
        }
        Ok(())
    }

    /// Runs or refuses a request. Returns `false` while it stays buffered: it is blocked, or the node is not a primary.
    fn execute(
        &mut self,
        channel: &mut Channel,
        nodes: &mut dyn Nodes,
        request: usize,
    ) -> Result<bool, String> {
        let Some(primary) = nodes.primary(channel.node) else { return Ok(false) };
        let kind = self.requests[request].kind;
        let execution = self.executions.len();
        let reply = format!(":{execution}\r\n").into_bytes();
        let at = (primary.epoch.shard, primary.log.end);
        let mut condition = primary.condition(kind != Kind::Read, primary.log.end);
        let is_logged = primary.logs_for_replicas;
        let stamp = channel.stamp.filter(|stamp| stamp.requests > 0);
        let mut runs = !channel.is_refusing
            && stamp.is_none_or(|stamp| {
                (primary.epoch == stamp.floor.primary || self.makes(Mistake::NoEpochCheck))
                    && (is_logged || self.makes(Mistake::UnloggedFloor))
            });
        if let Some(stamp) = stamp.filter(|_| runs) {
            let is_blocked = kind == Kind::Pop && self.now < channel.served_at;
            if is_blocked || (kind == Kind::Crash && self.makes(Mistake::EndlessResends)) {
                Annotation::Floor(primary.floor()).encode(&mut channel.sent);
            }
            if is_blocked {
                self.blocked.entry(stamp.attempt).or_insert(stamp.floor);
                return Ok(false);
            }
        }
        self.executions.push(request);
        match kind {
            _ if !runs => {}
            Kind::Read => {}
            Kind::Crash => {
                nodes.kill(channel.node);
                self.requests[request].crashes += 1;
                return match self.requests[request].crashes {
                    ..=2 => Ok(true),
                    _ => Err(format!("crashed three primaries: request {request}")),
                };
            }
            // It reaches the replicas with their first copy, and takes no offset.
            Kind::Write | Kind::Pop if !is_logged => self.commit(execution)?,
            Kind::Write | Kind::Pop => match nodes.write(channel.node)? {
                Some(value) => {
                    let mut receipt = Vec::new();
                    if stamp.is_some() {
                        channel.recorder.record(Some(&[&reply]), &mut receipt);
                    }
                    self.logged.insert(value, Logged { execution, at, receipt });
                    condition.offset.0 += 1;
                }
                None => runs = false,
            },
        }
        if let Some(stamp) = stamp {
            channel.stamp = Some(Stamp { requests: stamp.requests - 1, ..stamp });
            channel.recorder.note_reply(if runs { &reply } else { REFUSAL });
        }
        channel.is_refusing = !runs;
        condition.wrote &= runs;
        channel.held.push_back((if runs { reply } else { REFUSAL.to_vec() }, condition));
        Ok(true)
    }

    /// What the node's log says of an attempt. `None` until it can answer.
    fn search(&self, nodes: &dyn Nodes, node: usize, stamp: &Stamp) -> Option<Findings> {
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
            if let Some(receipt) =
                Receipt::read(&mut &logged.receipt[..]).filter(|receipt| receipt.attempt == stamp.attempt)
            {
                findings.add(receipt).expect("the replies are short");
                end = offset + 1;
            }
        }
        let verdict = primary.condition(findings.has_receipt(), end).judge(&primary.seen, || primary.now);
        (verdict == Verdict::Send).then_some(findings)
    }
}
