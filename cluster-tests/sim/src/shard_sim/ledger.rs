//! What must hold after each step, in one place, whoever broke it.
//!
//! - **I-a** at most one life commits at an epoch;
//! - **I-b** every committed write is on every member of the in-sync set that lives, and what is committed stays so:
//!   whoever commits, commits what others did before, and more;
//! - **I-c** a primary is promoted by its life, and that life was in the in-sync set (it holds what is committed);
//! - **I-d** epochs rise, for the metadata and for each life;
//! - **I-e** a read that is served reflects all that was committed before it began, and nothing that is not: what it shows
//!   could be lost with its node;
//! - an acknowledged `insync` write is committed, at the place that it was given, and as many nodes have held it as
//!   `min-insync` asks for;
//! - an acknowledged `async` write that is lost was acknowledged at most a lease before its primary last took such writes:
//!   a primary whose replicas do not follow takes none. In a planned switch none is lost;
//! - a copy is what its log says.

use std::collections::BTreeMap;

use nuthatch_cluster::replication::durability::Durability;
use nuthatch_cluster::topology::{Grant, Shard, ShardState};

use super::NODES;
use super::clients::KEYS;
use super::history::{History, Value};
use super::metadata::{Metadata, place_of};
use super::node::{Data, Node, Process};

/// `L` on the slowest of usual clocks, and the millisecond that reading one takes off.
fn loss_ms_max(lease_ms: u64) -> u64 {
    lease_ms + lease_ms / 100 + 1
}

/// An acknowledged write that is not known to be committed.
#[derive(Debug, Clone, Copy)]
struct Loose {
    value: Value,
    offset: u64,
    epoch: u64,
    at_ms: u64,
}

/// What the world knows to be so.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Who commits in an epoch.
    committers: BTreeMap<u64, Grant>,
    /// The number of the committed log up to each place.
    committed: Vec<u64>,
    /// The values that entry nodes have not checked yet.
    pub(super) newly_committed: Vec<Value>,
    /// When each place was committed.
    committed_ms: Vec<u64>,
    /// Up to where a primary has said that the log survives any power failure.
    pub durable: u64,
    /// Committed writes were lost within the fsync window, so clients' histories are no register's from then on.
    rolled_back: bool,
    /// The last epoch that began from a disk which may lack unsynced writes.
    pub(super) recovered_in: u64,
    /// Where each key's last committed write is.
    pub last: [u64; KEYS],
    /// The last epoch of each node's life.
    epochs: [(u64, u64); NODES],
    epoch: u64,
    loose: Vec<Loose>,
    /// When the primary of an epoch last took, or would have taken, an `async` write.
    writable_ms: BTreeMap<u64, u64>,
    /// The longest lease that the primary of an epoch has used.
    lease_ms: BTreeMap<u64, u64>,
    /// What clients saw of each key.
    pub histories: [History; KEYS],
    /// Acknowledged `async` writes that were lost.
    pub async_lost: u64,
    /// Reads that showed what had been overwritten before they began.
    pub stale_reads: u64,
    wild_clocks: bool,
}

/// A node's process, if it is a life that the metadata group knows.
fn life_of(nodes: &[Node], grant: Grant) -> Option<&Process> {
    let process = nodes[place_of(grant.node)].process.as_ref()?;
    process.member.as_ref().is_some_and(|member| member.me() == grant).then_some(process)
}

impl Ledger {
    /// Knows nothing yet. Where clocks differ by more than they may, reads may be stale and `async` losses older.
    pub fn new(wild_clocks: bool) -> Self {
        Self { wild_clocks, ..Self::default() }
    }

    /// How much is committed.
    pub fn end(&self) -> u64 {
        self.committed.len() as u64
    }

    /// How much of the committed log that data has.
    pub fn committed_in(&self, data: &Data) -> u64 {
        self.committed.iter().zip(1..).take_while(|(hash, end)| data.hash_at(*end) == Some(**hash)).count()
            as u64
    }

    /// When the effect that starts at that offset was committed, if it was.
    pub fn committed_at_ms(&self, offset: u64) -> Option<u64> {
        self.committed_ms.get(offset as usize).copied()
    }

    /// The shard continues from data that has only the first `kept` committed effects.
    pub fn roll_back(&mut self, data: &Data, kept: u64) -> Result<(), String> {
        self.check_histories()?;
        self.rolled_back = true;
        self.committed.truncate(kept as usize);
        self.committed_ms.truncate(kept as usize);
        self.last = Default::default();
        data.log.iter().zip(1..=kept).for_each(|(effect, at)| self.last[effect.key] = at);
        self.loose.clear();
        Ok(())
    }

    fn holds_committed(&self, process: &Process) -> bool {
        if self.end() == 0 {
            return true;
        }
        process.data.hash_at(self.end()) == Some(self.committed.last().copied().unwrap_or(0))
            && process.member.as_ref().is_some_and(|member| !member.log().is_blank())
    }

    /// I-b for all members of a shard's in-sync set.
    pub fn check_in_sync(&self, nodes: &[Node], shard: &Shard) -> Result<(), String> {
        for member in &shard.isr {
            if let Some(process) = life_of(nodes, *member)
                && !self.holds_committed(process)
            {
                let (end, place) = (process.data.end(), place_of(member.node));
                return Err(format!(
                    "I-b: {} effects are committed, and node {place}, in sync, holds {end} of them or others",
                    self.end()
                ));
            }
        }
        Ok(())
    }

    /// A primary says that its log is committed up to there.
    pub fn commit(
        &mut self,
        nodes: &[Node],
        place: usize,
        end: u64,
        shard: &Shard,
        at_ms: u64,
    ) -> Result<(), String> {
        let process = nodes[place].process.as_ref().ok_or("a dead process commits")?;
        let member = process.member.as_ref().ok_or("an unregistered process commits")?;
        // A handover commits the log of the epoch that it ends.
        let ended = process.handed_over.filter(|_| member.standing().is_none());
        let epoch = ended.unwrap_or(member.shard().epoch.0);
        let committer = *self.committers.entry(epoch).or_insert(member.me());
        if committer != member.me() {
            return Err(format!("I-a: {committer:?} and {:?} commit at epoch {epoch}", member.me()));
        }
        // A paused primary can still find acknowledgements of what its successors have since lost with their power.
        if epoch < self.recovered_in {
            return Ok(());
        }
        let known = self.end().min(end);
        let number =
            |end: u64| end.checked_sub(1).map_or(Some(0), |last| self.committed.get(last as usize).copied());
        if process.data.hash_at(known) != number(known) {
            return Err(format!(
                "I-b: node {place} commits {end} effects that are not those committed before"
            ));
        }
        for offset in self.end()..end {
            let effect = process.data.log.get(offset as usize).ok_or("it commits what it does not hold")?;
            self.last[effect.key] = offset + 1;
            self.committed_ms.push(at_ms);
            self.newly_committed.push(effect.value);
            self.committed.push(process.data.hash_at(offset + 1).ok_or("it commits what it does not hold")?);
        }
        self.loose.retain(|loose| loose.offset > end || loose.epoch > epoch);
        self.check_in_sync(nodes, shard)
    }

    /// A write is acknowledged by the primary of an epoch.
    pub fn acknowledged(
        &mut self,
        nodes: &[Node],
        (epoch, durability, min_insync): (u64, Durability, usize),
        value: Value,
        offset: u64,
        at_ms: u64,
    ) -> Result<(), String> {
        if durability == Durability::Async {
            self.loose.push(Loose { value, offset, epoch, at_ms });
            self.writable_ms.insert(epoch, at_ms);
            return Ok(());
        }
        let number = offset.checked_sub(1).and_then(|last| self.committed.get(last as usize).copied());
        if number.is_none() {
            return Err(format!("durability: {value} at {offset} is acknowledged and not committed"));
        }
        let held = |data: &Data| data.hash_at(offset) == number;
        let holds = |node: &&Node| {
            node.process.as_ref().is_some_and(|process| held(&process.data)) || node.late.iter().any(held)
        };
        match nodes.iter().filter(holds).count() {
            copies if copies < min_insync => {
                Err(format!("durability: {value} is acknowledged and was on {copies} nodes"))
            }
            _ => Ok(()),
        }
    }

    /// A primary begins an epoch with the log that it has: what of the loose writes is not in it is lost.
    pub fn leads(&mut self, process: &Process, epoch: u64, planned: bool) -> Result<(), String> {
        let holds = |loose: &Loose| {
            let effect = loose.offset.checked_sub(1).and_then(|place| process.data.log.get(place as usize));
            effect.is_some_and(|effect| effect.value == loose.value)
        };
        let lost: Vec<Loose> =
            self.loose.iter().filter(|loose| loose.epoch < epoch && !holds(loose)).copied().collect();
        for loose in lost {
            if planned && loose.epoch + 1 == epoch {
                return Err(format!("planned switch: {loose:?} is lost"));
            }
            let last_ms = self.writable_ms.get(&loose.epoch).copied().unwrap_or(0);
            let lease_ms = self.lease_ms.get(&loose.epoch).copied().unwrap_or(0);
            if loose.at_ms + loss_ms_max(lease_ms) < last_ms && !self.wild_clocks {
                let age_ms = last_ms - loose.at_ms;
                return Err(format!("async bound: {loose:?} is lost, {age_ms} ms old at the last one"));
            }
            self.async_lost += 1;
            self.loose.retain(|other| other.value != loose.value);
        }
        Ok(())
    }

    /// What clients saw must be what one register for each key could have shown.
    pub fn check_histories(&self) -> Result<(), String> {
        self.histories.iter().filter(|_| !self.rolled_back).try_for_each(History::check)
    }

    /// The operator has the shard begin from nothing: what was known is over, and was right until then.
    pub fn begin_anew(&mut self) -> Result<(), String> {
        self.check_histories()?;
        (self.histories, self.last) = Default::default();
        self.committed.clear();
        self.committed_ms.clear();
        self.durable = 0;
        self.loose.clear();
        Ok(())
    }

    /// After each step of a node.
    pub fn check_node(&mut self, node: &Node, at_ms: u64) -> Result<(), String> {
        let Some(process) = &node.process else { return Ok(()) };
        let Some(member) = &process.member else { return Ok(()) };
        let (life, epoch) = self.epochs[node.place];
        let now = member.shard().epoch.0;
        if life == node.life && now < epoch {
            return Err(format!("I-d: node {} goes from epoch {epoch} to {now}", node.place));
        }
        self.epochs[node.place] = (node.life, now);
        if member.standing().is_some_and(|it| it.serving && node.clock.at(at_ms) < it.async_until) {
            self.writable_ms.insert(now, at_ms);
            let longest = self.lease_ms.entry(now).or_default();
            *longest = member.timings().lease_ms.max(*longest);
        }
        let (log, held) = (member.log(), process.data.end());
        if !log.is_blank() && log.end().0 != held {
            return Err(format!("node {} says {} and holds {held}", node.place, log.end()));
        }
        Ok(())
    }

    /// A copy has arrived.
    pub fn check_copy(&self, node: &Node) -> Result<(), String> {
        let Some(process) = &node.process else { return Ok(()) };
        match process.data.state == process.data.replayed() {
            true => Ok(()),
            false => Err(format!(
                "node {} copied {:?}, which its log does not make",
                node.place, process.data.state
            )),
        }
    }

    /// After each entry of the metadata log.
    pub fn check_metadata(&mut self, nodes: &[Node], metadata: &Metadata) -> Result<(), String> {
        if let Some(rule) = metadata.broken_invariant() {
            return Err(format!("topology: it does not hold that {rule}"));
        }
        let shard = &metadata.now.shard;
        if shard.epoch.0 < self.epoch {
            return Err(format!("I-d: the shard goes from epoch {} to {}", self.epoch, shard.epoch));
        }
        if shard.epoch.0 > self.epoch
            && shard.epoch.0 > 1
            && life_of(nodes, shard.primary).is_some_and(|process| !self.holds_committed(process))
        {
            return Err(format!("I-c: {:?} is promoted and does not hold what is committed", shard.primary));
        }
        self.epoch = shard.epoch.0;
        match shard.state {
            ShardState::Active => self.check_in_sync(nodes, shard),
            ShardState::Offline => Ok(()),
        }
    }

    /// A read of a key is answered; whether it showed what it should.
    pub fn read(&mut self, key: usize, at: u64, floor: u64) -> Result<bool, String> {
        let end = self.end();
        if at > end {
            return Err(format!("reads: key {key} is shown as written at {at}, and {end} are committed"));
        }
        match at >= floor {
            true => Ok(true),
            false if self.wild_clocks => {
                self.stale_reads += 1;
                Ok(false)
            }
            false => {
                Err(format!("I-e: a read of key {key} shows {at}, {floor} was committed before it began"))
            }
        }
    }
}
