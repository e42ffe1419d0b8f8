//! Entry nodes that forward `insync` requests into the world of [`crate::shard_sim`] or [`crate::handover_sim`].
//!
//! The entry node's state machines, the control messages, receipts and commit conditions are the server's. `client` is their host,
//! and `owner` stands in for dispatch and the backlog. Channels keep their order, but stall for seconds and break.
//!
//! Each execution of a request has its own number, which is its reply. At most one execution of a write may ever be committed, and
//! the client must get that one's reply. A write that the client was told has not run may never be committed. The surrounding world checks that committed writes survive.

mod client;
mod owner;

use std::collections::BTreeMap;
use std::ops::{AddAssign, Range};
use std::sync::Arc;

use nuthatch_cluster::forwarding::receipts::{Floor, ShardEpoch};
use nuthatch_cluster::replication::answer::Seen;
use nuthatch_cluster::replication::position::EpochStart;
use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::topology::Topology;
use nuthatch_proto::ids::ShardId;

use self::client::Client;
use self::owner::Channel;
use crate::shard_sim::disk::Fsync;
use crate::sim::random::Random;
use crate::sim::seeds::Runs;
use crate::{handover_sim, shard_sim};

const CLIENTS: u64 = 4;
const STEP_MS: u64 = 5;

/// A rule that a run breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// The owner runs a request in any epoch.
    NoEpochCheck,
    /// A migration concludes while the source's replicas lack receipts.
    EarlyHandover,
    /// A primary takes stamped requests before it logs for replicas.
    UnloggedFloor,
    /// A blocked pop takes its floors from the link, where they can overtake its reply.
    FloorFromLink,
    /// A request counts as blocked before it runs, so it is resent however often it was lost.
    EndlessResends,
    /// The topology does not record returns from disk.
    NoBarrier,
    /// A backlog that begins beyond the floor counts as complete.
    IgnoresGap,
}

/// How a run is made.
#[derive(Debug, Default, Clone, Copy)]
pub struct Options {
    /// The rule to break.
    pub mistake: Option<Mistake>,
    /// The fsync policy in [`FAILOVERS`].
    pub disks: Option<Fsync>,
    pub(crate) trace: bool,
}

/// How many requests had each outcome.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Report {
    /// Answered from a receipt.
    pub recovered: u64,
    /// Sent again, because the log proved that they had not run.
    pub resent: u64,
    /// Answered with `UNCERTAIN`.
    pub uncertain: u64,
    /// Blocked pops that were settled although the backlog had passed their first floor.
    pub renewed: u64,
}

impl AddAssign for Report {
    fn add_assign(&mut self, other: Self) {
        self.recovered += other.recovered;
        self.resent += other.resent;
        self.uncertain += other.uncertain;
        self.renewed += other.renewed;
    }
}

/// Runs on one shard of real replication machines.
pub const FAILOVERS: Runs<Options, Report> = Runs {
    test: "protocols receipts::",
    run: shard_sim::world::entries::run,
    traced: |options| Options { trace: true, ..options },
};

/// Runs on a slot that moves between two shards.
pub const MIGRATIONS: Runs<Options, Report> = Runs { run: handover_sim::world::entries::run, ..FAILOVERS };

/// What a serving primary knows.
pub(crate) struct Primary<'a> {
    pub(crate) topology: &'a Topology,
    pub(crate) epoch: ShardEpoch,
    pub(crate) epochs: &'a [EpochStart],
    /// The offsets that it has logged since it last started or resynced.
    pub(crate) log: Range<u64>,
    pub(crate) seen: Seen,
    pub(crate) now: Time,
    pub(crate) logs_for_replicas: bool,
}

/// The surrounding world. A log entry is a unique value.
pub(crate) trait Nodes {
    fn has_faults(&self) -> bool;
    /// The newest one.
    fn topology(&self) -> &Arc<Topology>;
    /// Identifies the node's process, if it has one.
    fn process(&self, node: usize) -> Option<u64>;
    /// `None` also while the process is paused.
    fn primary(&self, node: usize) -> Option<Primary<'_>>;
    fn value_at(&self, node: usize, offset: u64) -> Option<u64>;
    /// Logs a new value, unless the node refuses writes.
    fn write(&mut self, node: usize) -> Result<Option<u64>, String>;
    /// The values that readers could see since the last call.
    fn take_committed(&mut self) -> Vec<u64>;
    /// Kills the process, unless the world needs it.
    fn kill(&mut self, node: usize);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    /// A write that blocks first.
    Pop,
    /// Crashes the primary that runs it.
    Crash,
}

struct Request {
    kind: Kind,
    crashes: u32,
    /// The execution that was committed.
    committed: Option<usize>,
    /// The client was told that it has not run.
    has_failed: bool,
}

/// A receipt, which a log has exactly if it has the value at that offset. A migration copies only the value.
struct Logged {
    execution: usize,
    at: (ShardId, u64),
    receipt: Vec<u8>,
}

/// All entry nodes, and the owners' ends of their channels.
pub(crate) struct Entries {
    mistake: Option<Mistake>,
    random: Random,
    now: u64,
    /// How many log entries a node keeps.
    backlog: u64,
    clients: Vec<Client>,
    /// An owner may still run the requests of one that has broken.
    channels: Vec<Channel>,
    /// The first floor of each attempt that was blocked.
    blocked: BTreeMap<u128, Floor>,
    /// How many clients have connected.
    connections: u64,
    requests: Vec<Request>,
    /// The request of each execution.
    executions: Vec<usize>,
    /// By value.
    logged: BTreeMap<u64, Logged>,
    pub(crate) report: Report,
}

impl Entries {
    pub(crate) fn new(seed: u64, options: Options, nodes: &dyn Nodes) -> Self {
        let mut random = Random::new(!seed);
        Self {
            mistake: options.mistake,
            backlog: [4, 30, 1_000][random.below(3)],
            random,
            now: 0,
            clients: (1..=CLIENTS).map(|id| Client::new(id, nodes)).collect(),
            channels: Vec::new(),
            blocked: BTreeMap::new(),
            connections: CLIENTS,
            requests: Vec::new(),
            executions: Vec::new(),
            logged: BTreeMap::new(),
            report: Report::default(),
        }
    }

    /// Follows each step of the world.
    pub(crate) fn step(&mut self, now: u64, nodes: &mut dyn Nodes) -> Result<(), String> {
        for value in nodes.take_committed() {
            if let Some(logged) = self.logged.get(&value) {
                self.commit(logged.execution)?;
            }
        }
        if now < self.now + STEP_MS {
            return Ok(());
        }
        self.now = now;
        for mut client in std::mem::take(&mut self.clients) {
            self.step_client(&mut client, nodes)?;
            self.clients.push(client);
        }
        for mut channel in std::mem::take(&mut self.channels) {
            if self.step_owner(&mut channel, nodes)? {
                self.channels.push(channel);
            }
        }
        Ok(())
    }

    fn commit(&mut self, execution: usize) -> Result<(), String> {
        let request = self.executions[execution];
        if self.requests[request].has_failed {
            return Err(format!("ran although it failed: request {request}"));
        }
        match *self.requests[request].committed.get_or_insert(execution) {
            first if first == execution => Ok(()),
            first => Err(format!("ran twice: request {request}, as executions {first} and {execution}")),
        }
    }

    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    /// Now, or with that chance in a thousand, after enough time for several failovers.
    fn stall(&mut self, permille: u64) -> u64 {
        self.now + if self.random.chance(permille) { self.random.within(0..2_500) } else { 0 }
    }
}
