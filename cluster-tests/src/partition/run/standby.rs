//! A run with an active cluster and its standby. Every node of both is asked to write all the time.
//!
//! In the history, the second side's nodes follow the first side's, and an epoch names the first node of the active side.

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use super::{CALM, EQUAL_LIMIT, HEALTH_LIMIT, INTERRUPTED, Plan, digest, line, look_back, whole};
use crate::conformance::Trouble;
use crate::partition::cluster::Cluster;
use crate::partition::health::{self, Holders, Patience};
use crate::partition::history::Fault;
use crate::partition::interruption;
use crate::partition::journal::Journal;
use crate::partition::links::Link;
use crate::partition::nemesis::Nemesis;
use crate::partition::scenario::{Act, Deployment};
use crate::partition::sweep::sweep;
use crate::partition::workload::Workload;

/// The delay keeps acknowledged writes in flight, which a faulty switchover would lose.
const DISTANT: Link = Link { delay: Duration::from_millis(20), ..Link::OPEN };

/// Ends connections, where [`Link::CUT`] silences them.
const CLOSED: Link = Link { lifetime: Duration::ZERO, ..Link::OPEN };

/// Runs the writers and the faults, and compares the sides. Returns the troubles.
pub(super) fn exercise(
    plan: &Plan,
    cluster: &Cluster,
    journal: &Arc<Journal>,
    runtime: &Handle,
    faults: &mut Vec<Fault>,
    say: &dyn Fn(&str),
) -> Vec<String> {
    let directory = cluster.directory(0).with_file_name("peer");
    let peer = match Cluster::start_side(Deployment::Standby, plan.layout.clone(), &directory, runtime) {
        Ok(peer) => peer,
        Err(Trouble(trouble)) => return vec![trouble],
    };
    let mut pair = Pair {
        plan,
        journal,
        active: Side { nemesis: Nemesis::new(cluster, journal, plan.seed), first_node: 0 },
        standby: Side { nemesis: Nemesis::new(&peer, journal, !plan.seed), first_node: cluster.len() },
        switchovers: 0,
    };
    let outcome = pair.follow().and_then(|()| {
        let addresses = [cluster.addresses(), peer.addresses()].concat();
        let workload = Workload::start_writers(journal, &addresses, &plan.pace, runtime);
        interruption::sleep(CALM);
        let outcome = pair.inject_faults(faults, say);
        workload.stop(runtime);
        outcome.and(pair.compare())
    });
    let trouble = if interruption::has_come() {
        Some(INTERRUPTED.to_owned())
    } else {
        outcome.err().map(|trouble| trouble.0)
    };
    peer.complaints().iter().map(|complaint| format!("the peer's {complaint}")).chain(trouble).collect()
}

struct Side<'run> {
    nemesis: Nemesis<'run>,
    first_node: usize,
}

impl Side<'_> {
    fn address(&self) -> String {
        self.nemesis.cluster.addresses()[0].to_string()
    }

    fn holders(&self) -> Result<Vec<Holders>, Trouble> {
        Patience::new(HEALTH_LIMIT)
            .wait_for("all copies are in sync", || health::is_staffed(self.nemesis.cluster))
    }

    /// The lag in seconds that a primary of the standby reports.
    fn lag(&self, shard: &Holders) -> Option<f64> {
        let info = health::text(self.nemesis.cluster.ask(shard.primary, "INFO standby"));
        info.lines().find_map(|line| line.strip_prefix("standby_lag_seconds:"))?.parse().ok()
    }

    /// Kills a primary, and restarts it once a replica has taken over.
    fn kill_primary(&mut self) -> Result<String, Trouble> {
        let cluster = self.nemesis.cluster;
        let holders = self.holders()?;
        let shard = self.nemesis.aim(Act::Kill, &holders, None);
        let Holders { primary, replicas } = &holders[shard];
        let is_primary =
            |&node: &usize| health::text(cluster.ask(node, "INFO replication")).contains("role:master");
        cluster.kill(*primary);
        Patience::new(HEALTH_LIMIT).wait("a replica takes over", || replicas.iter().any(is_primary))?;
        cluster.run(*primary)?;
        Ok(format!("kill -9 of node {}", self.first_node + primary))
    }
}

struct Pair<'run> {
    plan: &'run Plan,
    journal: &'run Journal,
    active: Side<'run>,
    standby: Side<'run>,
    switchovers: u64,
}

impl Pair<'_> {
    fn follow(&self) -> Result<(), Trouble> {
        self.set_link(DISTANT);
        self.record_epoch();
        self.command(&["follow", &self.standby.address(), &self.active.address(), "--replace", "--no-wait"])?;
        self.catch_up()
    }

    /// Runs whole rounds, so that even the shortest run has every kind of fault.
    fn inject_faults(&mut self, faults: &mut Vec<Fault>, say: &dyn Fn(&str)) -> Result<(), Trouble> {
        let begun = Instant::now();
        let mut seen = 0;
        while !self.plan.length.is_over(begun, faults.len()) {
            for step in 0..4 {
                let from = self.journal.now();
                let what = match step {
                    1 => self.active.kill_primary()? + ", an active primary",
                    3 => self.standby.kill_primary()? + ", a primary of the standby",
                    _ if self.plan.scenario.act == Act::Switch => self.switch_over()?,
                    _ => self.cut(step == 2)?,
                };
                let to = self.journal.now();
                let written = self.journal.since(seen);
                seen += written.len();
                let healed = whole(self.active.nemesis.cluster).and_then(|_| self.catch_up());
                let healthy = healed.is_ok().then(|| self.journal.now());
                let shards = (0..self.journal.shards).collect();
                let fault = Fault { what, shards, from, to, healthy, ..Fault::default() };
                say(&line(faults.len(), &fault));
                faults.push(fault);
                healed?;
                sweep(self.standby.nemesis.cluster, self.journal, &written);
                self.active.nemesis.wait(300..1000);
            }
        }
        Ok(())
    }

    fn set_link(&self, link: Link) {
        for Side { nemesis, .. } in [&self.active, &self.standby] {
            let peer = nemesis.cluster.len();
            nemesis.links.change((0..peer).flat_map(|node| [(peer, node, link), (node, peer, link)]));
        }
    }

    fn cut(&mut self, with_kills: bool) -> Result<String, Trouble> {
        let hold = self.plan.hold(self.plan.scenario);
        self.set_link(if with_kills { CLOSED } else { Link::CUT });
        interruption::sleep(hold);
        let is_behind = |shard| self.standby.lag(shard).is_some_and(|lag| lag > hold.as_secs_f64() / 2.0);
        if !self.standby.holders()?.iter().all(is_behind) {
            return Err(Trouble("the standby's lag did not grow while its link was cut".to_owned()));
        }
        let what = if with_kills {
            format!("a closed link, {} and {}", self.active.kill_primary()?, self.standby.kill_primary()?)
        } else {
            "a silent link".to_owned()
        };
        self.set_link(DISTANT);
        Ok(what)
    }

    fn switch_over(&mut self) -> Result<String, Trouble> {
        self.command(&["switchover", &self.standby.address()])?;
        std::mem::swap(&mut self.active, &mut self.standby);
        self.switchovers += 1;
        self.record_epoch();
        Ok(format!("a switchover to the side of node {}", self.active.first_node))
    }

    fn record_epoch(&self) {
        (0..self.journal.shards)
            .for_each(|shard| self.journal.see(shard, self.active.first_node, self.switchovers));
    }

    /// Runs `nuthatch standby`.
    fn command(&self, words: &[&str]) -> Result<(), Trouble> {
        let output = Command::new(&self.plan.layout.binary).arg("standby").args(words).output();
        let output = output.map_err(Trouble::when("starting nuthatch standby"))?;
        let trouble = || Trouble(format!("{}: {}", words[0], String::from_utf8_lossy(&output.stderr)));
        output.status.success().then_some(()).ok_or_else(trouble)
    }

    /// Waits until the standby claims to have every write that was acknowledged before the call.
    fn catch_up(&self) -> Result<(), Trouble> {
        let called = Instant::now();
        let holders = self.standby.holders()?;
        Patience::new(HEALTH_LIMIT).wait("the standby catches up", || {
            let waited = called.elapsed().as_secs_f64();
            holders.iter().all(|shard| self.standby.lag(shard).is_some_and(|lag| lag < waited))
        })
    }

    fn compare(&self) -> Result<(), Trouble> {
        let active = self.active.nemesis.cluster;
        look_back(active, self.journal)?;
        Patience::new(EQUAL_LIMIT).wait("every node of the standby equals its active shard", || {
            (0..active.len()).all(|node| {
                let wanted = digest(active, node);
                !wanted.is_empty() && digest(self.standby.nemesis.cluster, node) == wanted
            })
        })
    }
}
