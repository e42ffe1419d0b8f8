//! When a cluster is whole: every node tells the same, every shard takes a write, every replica is in sync.
//!
//! Only what both servers answer is asked: CLUSTER INFO, CLUSTER SLOTS, INFO replication.

use std::io;
use std::time::{Duration, Instant};

use nuthatch_cluster::topology::AbortReason;
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::SLOT_COUNT;

use super::cluster::Cluster;
use super::interruption;
use super::keys::Key;
use crate::conformance::Trouble;

/// How often a condition is looked at.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a node may take to hear what the metadata group has decided: longer than an election.
const DECISION_LIMIT: Duration = Duration::from_secs(10);

/// How long a node may take to answer a write to each of its slots.
const ALL_WRITES_LIMIT: Duration = Duration::from_secs(10);

/// So long and no longer.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    end: Instant,
    limit: Duration,
}

impl Patience {
    /// From now on.
    pub fn new(limit: Duration) -> Self {
        Self { end: Instant::now() + limit, limit }
    }

    /// Whether it is over: in time, or because the run is to end.
    pub fn is_over(&self) -> bool {
        Instant::now() >= self.end || interruption::has_come()
    }

    /// Waits until the condition holds.
    ///
    /// # Errors
    /// If it does not in time.
    pub fn wait(&self, what: &str, mut holds: impl FnMut() -> bool) -> Result<(), Trouble> {
        while !holds() {
            if self.is_over() {
                let vain = format!("waited {:?} in vain", self.limit);
                let why = if interruption::has_come() { "a signal came first".to_owned() } else { vain };
                return Err(Trouble(format!("{why}: {what}")));
            }
            interruption::sleep(PAUSE);
        }
        Ok(())
    }

    /// Waits until there is something, and not what is missing.
    ///
    /// # Errors
    /// With what was missing last, if it is not there in time.
    pub fn wait_for<T>(&self, what: &str, mut look: impl FnMut() -> Result<T, String>) -> Result<T, Trouble> {
        let mut last = Err(String::new());
        let waited = self.wait(what, || {
            last = look();
            last.is_ok()
        });
        last.map_err(|missing| match waited {
            Err(vain) => Trouble(format!("{vain}: {missing}")),
            Ok(()) => Trouble(missing),
        })
    }
}

/// A reply's text; none is empty.
pub fn text(reply: io::Result<Frame>) -> String {
    reply.ok().and_then(|frame| frame.as_text().map(str::to_owned)).unwrap_or_default()
}

/// Who holds a shard, as a node tells it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holders {
    /// Who takes the writes.
    pub primary: usize,
    /// Who else holds the slots.
    pub replicas: Vec<usize>,
}

/// Slots that the same nodes hold, as one node tells it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Row {
    first: usize,
    last: usize,
    holders: Holders,
}

/// The rows of CLUSTER SLOTS, in the order of the slots.
fn rows(cluster: &Cluster, node: usize) -> Result<Vec<Row>, String> {
    let slots = cluster.ask(node, "CLUSTER SLOTS").map_err(|error| format!("node {node}: {error}"))?;
    let rows = slots.as_elements().ok_or_else(|| format!("node {node}: {slots:?}"))?;
    let mut rows = rows
        .iter()
        .map(|row| row_of(cluster, row).ok_or_else(|| format!("node {node} names a stranger")))
        .collect::<Result<Vec<_>, _>>()?;
    rows.sort_unstable_by_key(|row| row.first);
    Ok(rows)
}

fn row_of(cluster: &Cluster, row: &Frame) -> Option<Row> {
    let [first, last, members @ ..] = row.as_elements()? else { return None };
    let slot = |frame: &Frame| usize::try_from(frame.as_integer()?).ok();
    let mut members = members.iter().map(|member| number(cluster, member));
    let primary = members.next()??;
    let mut replicas: Vec<_> = members.flatten().collect();
    replicas.sort_unstable();
    Some(Row { first: slot(first)?, last: slot(last)?, holders: Holders { primary, replicas } })
}

/// Who holds the shards, as one node tells it.
///
/// # Errors
/// A text that says what is wrong.
pub fn told_by(cluster: &Cluster, node: usize) -> Result<Vec<Holders>, String> {
    holders(cluster, &rows(cluster, node)?)
}

/// Who holds the shards, those that came later and have slots last.
fn holders(cluster: &Cluster, rows: &[Row]) -> Result<Vec<Holders>, String> {
    let mut holders: Vec<Option<Holders>> = vec![None; cluster.shards()];
    for row in rows {
        // Whichever slots a shard has, the same nodes hold them.
        holders[cluster.home(row.holders.primary)] = Some(row.holders.clone());
    }
    match holders[..cluster.layout.shards].iter().position(Option::is_none) {
        Some(shard) => Err(format!("shard {shard} has no slots")),
        None => Ok(holders.into_iter().flatten().collect()),
    }
}

/// Who owns each slot, as one node tells it.
///
/// # Errors
/// A text that says what is wrong: that a slot has no owner, or two.
pub fn owners(cluster: &Cluster, node: usize) -> Result<Vec<usize>, String> {
    let mut owners = Vec::with_capacity(usize::from(SLOT_COUNT));
    for Row { first, last, holders } in rows(cluster, node)? {
        if first != owners.len() {
            return Err(format!("node {node} does not name one owner of slot {first}"));
        }
        owners.resize(last + 1, holders.primary);
    }
    let is_all = owners.len() == usize::from(SLOT_COUNT);
    if is_all { Ok(owners) } else { Err(format!("node {node} knows no owner of slot {}", owners.len())) }
}

/// The same if every node tells it.
///
/// # Errors
/// A text that says what is wrong.
pub fn agreed_owners(cluster: &Cluster) -> Result<Vec<usize>, String> {
    let map = owners(cluster, 0)?;
    for node in 1..cluster.len() {
        if owners(cluster, node)? != map {
            return Err(format!("node {node} tells of other owners than node 0"));
        }
    }
    Ok(map)
}

/// Who owns a slot, as one node tells it.
pub fn owner(cluster: &Cluster, node: usize, slot: usize) -> Option<usize> {
    let rows = rows(cluster, node).ok()?;
    let row = rows.iter().find(|row| (row.first..=row.last).contains(&slot))?;
    Some(row.holders.primary)
}

/// What a node tells of a migration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// `success`, `failed`, `cancelled`, or how far it is.
    pub state: String,
    /// Why it failed.
    pub reason: String,
}

impl Move {
    /// Whether it is decided.
    pub fn is_over(&self) -> bool {
        ["success", "failed", "cancelled"].contains(&self.state.as_str())
    }

    /// Whether a fault has ended it, so that the cluster must begin it again.
    pub fn is_interrupted(&self) -> bool {
        use AbortReason as R;
        let faults = [R::SourceChanged, R::TargetChanged, R::LinkLost, R::PauseOverrun, R::FellBehind];
        faults.iter().any(|fault| fault.to_string() == self.reason)
    }
}

/// The migrations that a node knows of, the latest first.
///
/// # Errors
/// If it does not answer.
pub fn moves(cluster: &Cluster, node: usize) -> io::Result<Vec<Move>> {
    let told = cluster.ask(node, "CLUSTER GETSLOTMIGRATIONS")?;
    Ok(told.as_elements().unwrap_or_default().iter().filter_map(move_of).collect())
}

fn move_of(told: &Frame) -> Option<Move> {
    let fields = told.as_elements()?;
    Some(Move { state: field(fields, "state")?, reason: field(fields, "message")? })
}

/// Whether a node knows of a migration that is not over, or does not answer.
pub fn is_moving(cluster: &Cluster, node: usize) -> bool {
    !moves(cluster, node).is_ok_and(|moves| moves.iter().all(Move::is_over))
}

/// The same, or of one that is to begin again.
pub fn will_move(cluster: &Cluster, node: usize) -> bool {
    let is_at_rest = |moves: Vec<Move>| {
        moves.iter().all(Move::is_over) && !moves.first().is_some_and(Move::is_interrupted)
    };
    !moves(cluster, node).is_ok_and(is_at_rest)
}

fn number(cluster: &Cluster, member: &Frame) -> Option<usize> {
    let ip = member.as_elements()?.first()?.as_text()?;
    cluster.addresses().iter().position(|address| address.ip().to_string() == ip)
}

/// Who holds the shards, if every node tells the same and every copy is in sync. Slots may be on their way meanwhile.
///
/// # Errors
/// A text that says what is missing.
pub fn is_staffed(cluster: &Cluster) -> Result<Vec<Holders>, String> {
    let all = holders(cluster, &rows(cluster, 0)?)?;
    for node in 0..cluster.len() {
        if !text(cluster.ask(node, "CLUSTER INFO")).contains("cluster_state:ok") {
            return Err(format!("node {node} says that the cluster is down"));
        }
        if holders(cluster, &rows(cluster, node)?)? != all {
            return Err(format!("node {node} tells something else than node 0"));
        }
    }
    for (shard, holders) in all.iter().enumerate() {
        if holders.replicas.len() != cluster.layout.replicas {
            return Err(format!("shard {shard} has {} replicas in sync", holders.replicas.len()));
        }
        for &replica in &holders.replicas {
            if !text(cluster.ask(replica, "INFO replication")).contains("master_link_status:up") {
                return Err(format!("node {replica} is not connected to its primary"));
            }
        }
    }
    Ok(all)
}

/// The same if also every slot has one owner, whoever is asked, and every shard takes a write.
///
/// # Errors
/// A text that says what is missing.
pub fn is_whole(cluster: &Cluster) -> Result<Vec<Holders>, String> {
    let all = is_staffed(cluster)?;
    let map = agreed_owners(cluster)?;
    all.iter().try_for_each(|holders| takes_a_write(cluster, &map, holders.primary))?;
    Ok(all)
}

/// Whether a node is in sync with its shard, by all that the metadata group has decided until now. Also where a shard has no slots, of which
/// CLUSTER SLOTS says nothing.
pub fn is_in_sync(cluster: &Cluster, node: usize) -> bool {
    let ask = |line| cluster.ask_within(DECISION_LIMIT, node, line);
    // It answers when it knows of that.
    let knows = ask("DEBUG METADATA GET").is_ok_and(|answer| answer.as_error().is_none());
    let name = text(ask("CLUSTER MYID"));
    knows && ask("CLUSTER SHARDS").is_ok_and(|told| health_of(&told, &name).as_deref() == Some("online"))
}

/// What CLUSTER SHARDS has of the health of the node of that name.
fn health_of(told: &Frame, name: &str) -> Option<String> {
    let parts = told.as_elements()?;
    if parts.iter().any(|part| part.as_text() == Some(name)) {
        return field(parts, "health");
    }
    parts.iter().find_map(|part| health_of(part, name))
}

/// A field of a reply that has names and values in turns.
fn field(fields: &[Frame], name: &str) -> Option<String> {
    let place = fields.iter().position(|field| field.as_text() == Some(name))?;
    fields.get(place + 1)?.as_text().map(str::to_owned)
}

/// Writes a key that no client uses.
fn takes_a_write(cluster: &Cluster, owners: &[usize], primary: usize) -> Result<(), String> {
    let key = key_of(owners, primary).ok_or(format!("node {primary} owns nothing any more"))?;
    match cluster.ask(primary, &format!("SET {} x", key.text())) {
        Ok(frame) if frame.as_error().is_none() => Ok(()),
        other => Err(format!("node {primary} takes no write: {other:?}")),
    }
}

/// Writes a key that no client uses into each slot: a node may serve some of its slots and not all.
///
/// # Errors
/// A text that says how many are refused, and why.
pub fn takes_all_writes(cluster: &Cluster) -> Result<(), String> {
    let (owners, keys) = (owners(cluster, 0)?, key_of_each_slot());
    let mut refused = Vec::new();
    for node in 0..cluster.len() {
        let slots: Vec<usize> = (0..owners.len()).filter(|&slot| owners[slot] == node).collect();
        let write = |&slot: &usize| vec!["SET".to_owned(), keys[slot].text(), "x".to_owned()];
        let requests: Vec<_> = slots.iter().map(write).collect();
        let answers = cluster.ask_all(ALL_WRITES_LIMIT, node, &requests);
        let answers = answers.map_err(|error| format!("node {node} with {} slots: {error}", slots.len()))?;
        let errors =
            slots.iter().zip(&answers).filter_map(|(slot, answer)| Some((*slot, answer.as_error()?)));
        refused.extend(errors.map(|(slot, error)| format!("slot {slot} at node {node}: {error}")));
    }
    match refused.first() {
        Some(first) => Err(format!("{} slots take no write, {first}", refused.len())),
        None => Ok(()),
    }
}

/// A key that no client uses for each slot.
fn key_of_each_slot() -> Vec<Key> {
    let mut keys = vec![None; usize::from(SLOT_COUNT)];
    let mut missing = keys.len();
    // Four in a row are in one slot.
    for key in (0..).map(|number| Key(u64::MAX - 4 * number)) {
        missing -= usize::from(keys[key.slot().index()].replace(key).is_none());
        if missing == 0 {
            break;
        }
    }
    keys.into_iter().flatten().collect()
}

/// A key that no client uses, of a slot of that node; nothing if it has none.
fn key_of(owners: &[usize], node: usize) -> Option<Key> {
    let is_its = |key: &Key| owners[key.slot().index()] == node;
    owners.contains(&node).then(|| (0..).map(|number| Key(u64::MAX - number)).find(is_its))?
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::slot::SLOT_COUNT;

    use super::*;

    #[test]
    fn each_slot_has_a_key() {
        let keys = key_of_each_slot();
        assert!(keys.iter().enumerate().all(|(slot, key)| key.slot().index() == slot));
        assert_eq!(keys.len(), usize::from(SLOT_COUNT));
    }

    #[test]
    fn a_migration_tells_its_state_and_why_it_failed() {
        let text = |text: &str| Frame::Bulk(text.to_owned().into());
        let told = |state| {
            let fields = ["name", "1", "state", state, "message", "the data was flushed"];
            move_of(&Frame::Array(fields.map(text).to_vec())).expect("it has both")
        };
        assert_eq!(told("failed").reason, "the data was flushed");
        assert_eq!(["failed", "copying"].map(|state| told(state).is_over()), [true, false]);
    }

    #[test]
    fn each_node_of_a_shard_has_its_own_health() {
        let list = |parts: &[&str]| {
            Frame::Array(parts.iter().map(|part| Frame::Bulk((*part).to_owned().into())).collect())
        };
        let nodes = [["id", "a", "health", "online"], ["id", "b", "health", "loading"]];
        let nodes = Frame::Array(nodes.iter().map(|node| list(node)).collect());
        let told = Frame::Array(vec![Frame::Array(vec![list(&["slots"]), nodes])]);
        let health = ["a", "b", "c"].map(|name| health_of(&told, name));
        assert_eq!(health, [Some("online".to_owned()), Some("loading".to_owned()), None]);
    }

    #[test]
    fn a_node_without_slots_has_no_key() {
        let owners = vec![1; usize::from(SLOT_COUNT)];
        assert!(key_of(&owners, 1).is_some());
        assert_eq!(key_of(&owners, 0), None);
    }
}
