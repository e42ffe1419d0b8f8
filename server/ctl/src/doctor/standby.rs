//! The checks of a cluster that has a standby or is one, and the comparison with its peer.

use std::collections::BTreeSet;

use nuthatch_client::Frame;
use nuthatch_cluster::standby::pair::Role;

use super::Severity::{Critical, Note, Warning};
use super::{Arguments, Check, Finding, Risk, check, of_nodes, replicas};
use crate::Error;
use crate::retention::{self, Topic};
use crate::session::Session;
use crate::standby::LAG_WARNING_SECONDS;
use crate::standby::side::Side;
use crate::survey::{Cluster, Node};

/// Well above the error of comparing two clocks across regions.
const SKEW_MAX_MS: u64 = 2_000;

fn has(node: &Node, field: &str) -> bool {
    node.info.number::<u64>(field) > Some(0)
}

pub(super) const NODE: &[Check<Node>] = &[
    check(
        "standby-lost-slots",
        Critical,
        "The active cluster has lost the keys of some slots. The standby keeps its copies, which no longer follow.",
        "Keep them with `nuthatch standby promote`, or discard them with `nuthatch standby follow --replace`.",
        |node| has(node, "standby_lost_slots"),
    ),
    check(
        "standby-fenced",
        Critical,
        "The cluster neither takes writes nor follows, because its peer was promoted by force.",
        "Save what only this side has, then run `nuthatch standby follow FENCED ACTIVE --replace`.",
        |node| node.info.is("standby_role", "fenced"),
    ),
    check(
        "standby-demoting",
        Warning,
        "A switchover has stopped the writes.",
        "If `nuthatch standby switchover` was interrupted, run it again. Otherwise writes resume within 30 s.",
        |node| node.info.is("standby_role", "demoting"),
    ),
    check(
        "standby-fence-pending",
        Warning,
        "The old active cluster does not know of the forced promotion, and may still take writes.",
        "Keep clients away from it. If it is gone for good, run `nuthatch standby detach`.",
        |node| has(node, "standby_fence_pending"),
    ),
    check(
        "standby-link-down",
        Warning,
        "The standby receives nothing from a shard of the active cluster.",
        "`nuthatch standby status` shows the link's error.",
        |node| has(node, "standby_links_down"),
    ),
    check(
        "standby-incomplete",
        Warning,
        "Some slots are still being copied, and a promotion would lose them.",
        "Wait for the copy. If this recurs, raise repl-backlog-size at the active cluster.",
        |node| has(node, "standby_incomplete_slots"),
    ),
];

/// What should agree between the two clusters.
struct Profile {
    is_standby: bool,
    is_single: bool,
    databases: Option<usize>,
    /// Of all primaries; `None` if one has no limit or does not answer.
    maxmemory: Option<u64>,
    data_limit: Option<u64>,
    data_bytes: u64,
    compresses: bool,
    lacks_compression: bool,
    /// The rules without passwords, which may differ; `None` if the user may not list them.
    users: Option<BTreeSet<String>>,
    time: u64,
}

/// The active cluster comes first.
const PAIR: &[Check<[Profile; 2]>] = &[
    check(
        "standby-no-active",
        Critical,
        "Neither cluster takes writes, because a switchover is unfinished.",
        "Run `nuthatch standby switchover` again.",
        |[active, standby]| active.is_standby && standby.is_standby,
    ),
    check(
        "standby-users",
        Warning,
        "The two clusters have different users or permissions, so clients may be refused after a switchover.",
        "Compare ACL LIST. Users are not replicated.",
        |[active, standby]| active.users.as_ref().zip(standby.users.as_ref()).is_some_and(|(a, b)| a != b),
    ),
    check(
        "standby-memory",
        Warning,
        "The standby has less memory than the active cluster. It never evicts, and stops following when it is full.",
        "Raise its maxmemory or memory-limit, or add shards.",
        |[active, standby]| match active.maxmemory {
            Some(needed) => standby.maxmemory.is_some_and(|limit| limit < needed),
            None => standby.data_limit.is_some_and(|limit| limit < active.data_bytes),
        },
    ),
    check(
        "standby-compression",
        Warning,
        "The active cluster compresses its values, but a node of the standby lacks `value-compression`, so the data may not fit.",
        "Set `value-compression yes` on every node of the standby.",
        |[active, standby]| active.compresses && standby.lacks_compression,
    ),
    check(
        "standby-databases",
        Warning,
        "The two clusters have different numbers of databases. A write to one that the standby lacks stops its link.",
        "Give both the same number.",
        |[active, standby]| active.databases != standby.databases,
    ),
    check(
        "standby-layout",
        Note,
        "One cluster is sharded and the other is not, so clients may need other settings after a switchover.",
        "Use the same cluster-layout, or connect through proxy ports.",
        |[active, standby]| active.is_single != standby.is_single,
    ),
    check(
        "standby-clocks",
        Warning,
        "The clocks of the two clusters differ by more than 2 s, so absolute expiry times differ too.",
        "Run NTP in both regions.",
        |[active, standby]| active.time.abs_diff(standby.time) > SKEW_MAX_MS,
    ),
];

impl Profile {
    fn new(side: &Side, cluster: &Cluster, users: Option<Frame>) -> Self {
        let total = |bytes: fn(&Node) -> Option<u64>| {
            cluster.owners().try_fold(0, |sum: u64, shard| sum.checked_add(bytes(&shard.primary)?))
        };
        let rules =
            |line: &str| Vec::from_iter(line.split(' ').filter(|word| !word.starts_with('#'))).join(" ");
        let lines = users.as_ref().and_then(Frame::as_elements);
        Self {
            is_standby: cluster.standby_role() == Some("standby"),
            is_single: cluster.is_single(),
            databases: cluster.databases(),
            compresses: super::compression::is_used(cluster),
            lacks_compression: super::compression::lacking(cluster).next().is_some(),
            maxmemory: total(Node::memory_limit),
            data_limit: total(Node::data_limit),
            data_bytes: total(Node::data_bytes).unwrap_or(0),
            users: lines.map(|lines| lines.iter().filter_map(Frame::as_text).map(rules).collect()),
            time: side.now(),
        }
    }
}

fn finding(check: &'static str, severity: super::Severity, problem: String, remedy: &'static str) -> Finding {
    Finding {
        risk: Risk { check, severity, problem: problem.into(), remedy: remedy.into() },
        nodes: Vec::new(),
    }
}

/// A standby's lag: what a promotion would lose.
pub(super) fn lag(cluster: &Cluster) -> Option<Finding> {
    let lag = cluster.standby_lag()?;
    let (severity, remedy) = match lag > LAG_WARNING_SECONDS {
        true => (Warning, "See `nuthatch standby status`; check the bandwidth and the standby's memory."),
        false => (Note, "None is needed. A switchover loses nothing."),
    };
    let problem =
        format!("The standby's lag is {lag:.3} s. A forced promotion would lose the writes of that time.");
    Some(finding("standby-lag", severity, problem, remedy))
}

/// The findings that need the other cluster.
pub(super) async fn of_peer(arguments: &Arguments, session: Session, cluster: &Cluster) -> Vec<Finding> {
    compare(arguments, session, cluster).await.unwrap_or_else(|error| {
        let problem = format!("The peer cluster was not checked: {error}.");
        let remedy = "Restore the peer, or end the pairing with `nuthatch standby detach`.";
        vec![finding("standby-peer", Warning, problem, remedy)]
    })
}

async fn compare(arguments: &Arguments, session: Session, cluster: &Cluster) -> Result<Vec<Finding>, Error> {
    let own = Side::new(session).await?;
    let peer = own.peer(&arguments.target, &arguments.peer).await?;
    if peer.pair.id != own.pair.id {
        return Err(Error::Refused("it has left the pair".to_owned()));
    }
    let other = Cluster::inspect(&peer.session).await?;
    let users = tokio::join!(own.session.read(&["ACL", "LIST"]), peer.session.read(&["ACL", "LIST"]));
    let mut profiles = [Profile::new(&own, cluster, users.0.ok()), Profile::new(&peer, &other, users.1.ok())];
    profiles.sort_by_key(|profile| profile.is_standby);
    let found = PAIR.iter().filter(|check| (check.applies)(&profiles));
    let found = found.map(|check| Finding { risk: check.risk.clone(), nodes: Vec::new() });
    let mut findings = Vec::from_iter(found.chain(of_nodes(NODE, &other)).chain(lag(&other)));
    findings.extend(replicas::findings(&other));
    let mut sides = [(&own, cluster), (&peer, &other)];
    sides.sort_by_key(|(side, _)| matches!(side.pair.role, Role::Standby | Role::Fenced));
    let [(active, present), (_, successor)] = sides;
    findings.extend(settings(present, successor));
    if active.check_links(active.stored_seeds()).await.is_err() {
        let problem = "The active cluster cannot log in to its peer, so after a restart it cannot ask about a promotion.";
        let remedy =
            "Set masteruser and masterauth on both sides. `nuthatch standby follow` stores new addresses.";
        findings.push(finding("standby-reverse-link", Warning, problem.to_owned(), remedy));
    }
    Ok(findings)
}

/// [`PAIR`] covers `maxmemory` and the number of databases.
fn settings(active: &Cluster, standby: &Cluster) -> impl Iterator<Item = Finding> {
    let differences = retention::of_clusters(active, standby);
    let checks = [(Topic::Eviction, "standby-eviction"), (Topic::Durability, "standby-durability")];
    checks.into_iter().filter_map(move |(topic, check)| {
        let list = retention::list(differences.iter().filter(|found| found.topic == topic))?;
        let problem =
            format!("A switchover or promotion would change which keys survive. At the standby, {list}.");
        Some(finding(check, Warning, problem, "Configure both clusters alike. Options are not replicated."))
    })
}
