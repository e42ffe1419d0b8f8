//! Hosts the entry node's machines for one client: one pipeline at a time, routed by a topology that arrives late.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use nuthatch_cluster::forwarding::control::{Control, SessionState, SubscriptionKind};
use nuthatch_cluster::forwarding::entry::{
    self, Caller, Channels, Counter, End, Event, Exchange, Floors, Halt, Host, Keyed, KeyedKind, Outages,
    Part, Parts, Policy, Profile, ReadRules, Repeat, Routes, Step, Waits,
};
use nuthatch_cluster::forwarding::replies::integer;
use nuthatch_cluster::forwarding::retry::{Attempt, Status};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::topology::Topology;
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::encode_request;

use super::owner::Wire;
use super::{Entries, Kind, Mistake, Nodes, Report, Request};
use crate::handover_sim::group::SLOT;
use crate::shard_sim::metadata::place_of;

/// `proxy-timeout`.
const TIMEOUT_MS: u64 = 4_000;

/// No member has it.
const ENTRY_NODE: NodeId = NodeId([u8::MAX; 20]);

pub(super) struct Client {
    channels: Channels<Entry>,
    /// The one that the routes were made of.
    topology: Arc<Topology>,
    /// With the number of its first request, and how many parts have ended.
    round: Option<(Exchange<Keyed<Entry>>, usize, usize)>,
    last_reply: Option<usize>,
}

struct Entry {
    id: u64,
    now: Time,
    routes: Rc<Routes>,
    floors: Rc<Cell<Floors>>,
    outages: Outages,
    /// The wires that have not reached their owners yet, and those that have.
    dialled: Vec<(NodeId, Rc<RefCell<Wire>>)>,
    connected: Vec<(NodeId, Rc<RefCell<Wire>>)>,
    report: Report,
}

struct Pipe {
    wire: Rc<RefCell<Wire>>,
    floors: Rc<Cell<Floors>>,
}

#[derive(Default)]
struct Buffer(Vec<u8>);

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl entry::Buffer for Buffer {
    fn append(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn consume(&mut self, count: usize) {
        self.0.drain(..count);
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

impl entry::Pipe for Pipe {
    type Buffer = Buffer;

    fn write(&self, bytes: &[u8]) {
        let mut wire = self.wire.borrow_mut();
        if wire.end.is_none() {
            wire.to_owner.extend_from_slice(bytes);
        }
    }

    fn read(&self, into: &mut Buffer) -> Poll<Result<(), End>> {
        let mut wire = self.wire.borrow_mut();
        if wire.arrived.is_empty() {
            return wire.end.map_or(Poll::Pending, |end| Poll::Ready(Err(end)));
        }
        into.0.append(&mut wire.arrived);
        Poll::Ready(Ok(()))
    }

    fn floors(&self) -> Floors {
        self.floors.get()
    }

    fn was_paused(&self) -> bool {
        false
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.wire.borrow_mut().end.get_or_insert(End::Closed);
    }
}

impl Host for Entry {
    type Buffer = Buffer;
    type Pipe = Pipe;

    fn now(&self) -> Time {
        self.now
    }

    fn routes(&self) -> Rc<Routes> {
        Rc::clone(&self.routes)
    }

    fn policy(&self) -> Policy {
        Policy { timeout_ms: TIMEOUT_MS, read_timeout_ms: TIMEOUT_MS, abandons_reads: false, resends: true }
    }

    fn random_id(&mut self) -> u64 {
        self.id
    }

    fn open(&mut self, node: NodeId) -> Pipe {
        let wire = Rc::default();
        self.dialled.push((node, Rc::clone(&wire)));
        Pipe { wire, floors: Rc::clone(&self.floors) }
    }

    fn subscriptions(&self) -> Vec<(SubscriptionKind, Arc<[u8]>)> {
        Vec::new()
    }

    fn is_invalidation_target(&self) -> bool {
        false
    }

    fn send_scripts(&self, _: &Pipe, _: usize) -> usize {
        0
    }

    fn may_hold(&self, _: usize) -> bool {
        true
    }

    fn has_outages(&self) -> bool {
        !self.outages.is_empty()
    }

    fn outages<R>(&mut self, access: impl FnOnce(&mut Outages) -> R) -> R {
        access(&mut self.outages)
    }

    fn notify(&mut self, event: Event<'_>) {
        self.report.recovered += u64::from(matches!(event, Event::Count(Counter::Recovered)));
        self.report.resent += u64::from(matches!(event, Event::Count(Counter::Resent)));
    }
}

fn routes(topology: &Topology) -> Rc<Routes> {
    Rc::new(Routes::new(Arc::new(topology.clone()), ENTRY_NODE, None))
}

impl Client {
    pub(super) fn new(id: u64, nodes: &dyn Nodes) -> Self {
        let mut channels = Channels::new(Entry {
            id,
            now: Time(0),
            routes: routes(nodes.topology()),
            floors: Rc::default(),
            outages: Outages::default(),
            dialled: Vec::new(),
            connected: Vec::new(),
            report: Report::default(),
        });
        let session = Control::Session(SessionState::of_user(b"default")).encode();
        channels.update(Profile { session, ..Profile::default() }, ReadRules::default(), &[]);
        Self { channels, topology: Arc::clone(nodes.topology()), round: None, last_reply: None }
    }
}

impl Entries {
    pub(super) fn step_client(&mut self, client: &mut Client, nodes: &dyn Nodes) -> Result<(), String> {
        client.channels.host.now = Time(self.now);
        if self.random.chance(300) {
            self.learn_news(client, nodes);
        }
        if client.round.is_none() && nodes.has_faults() {
            self.begin_round(client);
        }
        let is_connected = self.step_round(client)?;
        self.step_links(&mut client.channels.host, nodes);
        self.report += std::mem::take(&mut client.channels.host.report);
        if !is_connected {
            self.report.uncertain += 1;
            self.connections += 1;
            *client = Client::new(self.connections, nodes);
        }
        Ok(())
    }

    fn learn_news(&self, client: &mut Client, nodes: &dyn Nodes) {
        let host = &mut client.channels.host;
        if !Arc::ptr_eq(&client.topology, nodes.topology()) {
            client.topology = Arc::clone(nodes.topology());
            host.routes = routes(&client.topology);
            host.outages.follow(&host.routes, host.now);
        }
        for node in host.outages.unreachable(&host.routes) {
            if nodes.process(place_of(node)).is_some() {
                host.outages.note_reachable(&host.routes, node, host.now);
            }
        }
        if let Some(primary) = host.routes.owner(SLOT).and_then(|node| nodes.primary(place_of(node))) {
            let last = Some(primary.floor());
            host.floors.set(Floors { first: last.filter(|_| self.makes(Mistake::FloorFromLink)), last });
        }
    }

    /// Connects the new wires, and breaks some of the others: sooner if they lead to a former primary.
    fn step_links(&mut self, host: &mut Entry, nodes: &dyn Nodes) {
        for (node, wire) in std::mem::take(&mut host.dialled) {
            self.accept(nodes, place_of(node), Rc::clone(&wire));
            host.connected.push((node, wire));
        }
        host.connected.retain(|(node, wire)| {
            let mut wire = wire.borrow_mut();
            if self.random.chance(if host.routes.primaries.contains_key(node) { 1 } else { 100 }) {
                wire.end.get_or_insert(End::Broken);
            }
            wire.end.is_none()
        });
    }

    fn begin_round(&mut self, client: &mut Client) {
        let kinds = match self.random.below(500) {
            0 => vec![Kind::Crash],
            1..50 => vec![Kind::Pop],
            draw => (0..=draw % 5).map(|_| [Kind::Read, Kind::Write][self.random.below(2)]).collect(),
        };
        let first = self.requests.len();
        // The client moves to another thread.
        if first.is_multiple_of(16) && client.channels.are_replaceable() {
            let history = client.channels.take_history();
            client.channels.restore(history);
        }
        let mut parts = Parts::<Buffer>::default();
        for &kind in &kinds {
            let start = parts.bytes.len();
            encode_request(&mut parts.bytes.0, &["run", &self.requests.len().to_string()]);
            let mut part = Part::new(start..parts.bytes.len(), 0);
            if kind != Kind::Read {
                part.repeat = Repeat::ByReceipt;
                parts.has_receipts = true;
            }
            parts.all.push(part);
            parts.attempts.push(Attempt::new(SLOT, kind != Kind::Read));
            self.requests.push(Request { kind, crashes: 0, committed: None, has_failed: false });
        }
        client.channels.kept.0.clear();
        client.channels.begin_round(false);
        let job = Keyed::new(parts, KeyedKind::Plain, true, &mut client.channels);
        let waits = (kinds[0] == Kind::Pop).then_some(Waits::ForKeys);
        client.round = Some((Exchange::new(job, &client.channels.host, waits), first, 0));
    }

    /// Returns whether the client stays connected.
    fn step_round(&mut self, client: &mut Client) -> Result<bool, String> {
        while let Some((exchange, first, ended)) = &mut client.round {
            match exchange.step(&mut client.channels, Caller::PRESENT) {
                Ok(Step::Ended(count)) => {
                    let parts = &exchange.job.parts;
                    for index in std::mem::replace(ended, count)..count {
                        let reply =
                            client.channels.kept.get(parts.all[index].reply.clone()).unwrap_or_default();
                        self.check(*first + index, parts.attempts[index], reply, &mut client.last_reply)?;
                    }
                }
                Ok(Step::Done) => client.round = None,
                Ok(Step::WatchLost) => return Err("a watch is lost that nobody has set".to_owned()),
                Err(Halt::ForInput | Halt::Until(_)) => break,
                Err(Halt::Disconnect) => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Checks what the client is told of a request.
    fn check(
        &mut self,
        request: usize,
        attempt: Attempt,
        reply: &[u8],
        last_reply: &mut Option<usize>,
    ) -> Result<(), String> {
        if attempt.status == Status::Uncertain {
            self.report.uncertain += 1;
            return Ok(());
        }
        if attempt.status == Status::Failed {
            self.requests[request].has_failed = true;
            return self.requests[request].committed.map_or(Ok(()), |execution| self.commit(execution));
        }
        let execution = integer(reply).and_then(|number| usize::try_from(number).ok());
        if execution.and_then(|execution| self.executions.get(execution)) != Some(&request) {
            return Err(format!("wrong reply: request {request} gets that of execution {execution:?}"));
        }
        if attempt.writes && self.requests[request].committed != execution {
            return Err(format!(
                "not committed: request {request} gets the reply of execution {execution:?}"
            ));
        }
        if std::mem::replace(last_reply, execution) >= execution {
            return Err(format!("out of order: request {request} ran before an earlier one"));
        }
        Ok(())
    }
}
