//! Takes a step under load, and checks what must hold after every step.
//!
//! The model keeps every version of the data. A shard that restarts from its files must return to one version as a whole:
//! the last one with an append log, and otherwise one no older than its last promised snapshot.

#![expect(clippy::print_stdout, reason = "a failed test shows its steps")]

use std::net::SocketAddr;
use std::time::Instant;

use nuthatch_engine::Rng;
use nuthatch_harness::{Server, eventually, wait_for};
use serde_json::Value;

use super::application::Application;
use super::deployment::{Deployment, Node};
use super::load::{Allowance, Disruption, Load, MemcachedLoad, SearchLoad};
use super::model::{Data, Observation, compare_copies};
use super::one_server::Shared;
use super::plan::{Feature, Features};
use super::standby::Standby;
use super::steps::{Backup, Step, back_up};
use super::{memory, workload};
use crate::sentinel::{column, primary_port};

pub(super) struct Run {
    pub(super) load: Option<Load>,
    pub(super) application: Application,
    pub(super) deployment: Deployment,
    pub(super) standby: Option<Standby>,
    pub(super) sidecar: Option<Node>,
    pub(super) rng: Rng,
    /// Set by the current step.
    pub(super) allowance: Allowance,
    /// Set if the step has killed or paused one primary and nothing else.
    pub(super) failed_primary: Option<usize>,
    pub(super) versions: Vec<Data>,
    /// The version of the function library, unless the step may have taken it back.
    pub(super) library: Option<usize>,
    pub(super) backup: Option<Backup>,
    steps_taken: usize,
}

impl Run {
    pub(super) fn start(features: Features, mut rng: Rng) -> Self {
        println!("{features:?}");
        let mut deployment = Deployment::start(features, &mut rng);
        deployment.configure(&memory::draw_policy(&deployment, &mut rng));
        deployment.configure(&memory::limits(&deployment, 1));
        let nodes =
            deployment.nodes.iter().map(|node| (node.server.port, node.machine.clock_error(), node.is_old));
        println!("  port, clock error, is old: {:?}", Vec::from_iter(nodes));
        let mut run = Self {
            load: None,
            application: Application::start(&deployment, rng.below(2) == 0),
            standby: deployment.has(Feature::Standby).then(|| Standby::start(&deployment)),
            sidecar: None,
            deployment,
            rng,
            allowance: Allowance::default(),
            failed_primary: None,
            versions: vec![Data::new()],
            library: None,
            backup: None,
            steps_taken: 0,
        };
        run.check_library();
        run.write_keys(30);
        back_up(&mut run);
        run.write_keys(10);
        run.check();
        run
    }

    pub(super) fn take(&mut self, step: &Step) {
        let begun = Instant::now();
        self.steps_taken += 1;
        println!("{}", step.name);
        self.allowance = Allowance::default();
        let is_cluster = self.deployment.is_cluster();
        if is_cluster && self.deployment.has(Feature::Sidecar) {
            self.sidecar.get_or_insert_with(|| self.deployment.start_sidecar());
        }
        let shared = is_cluster.then(|| Shared::change(&self.deployment, self.steps_taken()));
        memory::fill(&self.deployment, self.rng.next_u64());
        let evictions = memory::evictions(&self.deployment);
        let search = SearchLoad::start(&self.deployment, self.steps_taken());
        self.load = Some(Load::start(&self.deployment, self.steps_taken(), &mut self.rng));
        let memcached = MemcachedLoad::start(&self.deployment, self.steps_taken());
        // A standby that has missed the replacement of all nodes needs `follow` with a new address.
        let needs_standby = step.needs == [Feature::Standby] || step.name == "replace_nodes";
        if self.standby.is_some() && !needs_standby && self.rng.below(6) == 0 {
            self.without_standby(step);
        } else {
            (step.run)(self);
        }
        self.deployment.settle();
        let replaced =
            self.failed_primary.take().filter(|index| !self.deployment.primaries().contains(index));
        if let Some(index) = replaced.filter(|_| is_cluster && self.deployment.has(Feature::Insync)) {
            self.note("hidden from the other proxy ports");
            self.allowance.only_entry = Some(self.server(index).port);
        }
        self.allowance.closes_if_uncertain = is_cluster && self.deployment.has(Feature::Closes);
        let mut load = self.load.take().expect("it was started");
        load.finish(&self.deployment, &self.allowance);
        // `proxy-uncertain` applies only to the proxy port.
        self.allowance.closes_if_uncertain = false;
        memcached.finish(&self.deployment, &self.allowance);
        search.finish(&self.deployment, &self.allowance);
        if !self.allowance.loses_writes {
            memory::check_evictions(&self.deployment, &evictions);
        }
        self.check();
        if let Some(mut shared) = shared {
            shared.check(&self.deployment, self.sidecar.as_ref());
        }
        if is_cluster && !self.deployment.has(Feature::Mixed) {
            super::replicas::check_order(&self.deployment, self.steps_taken());
            super::requests::check_long_replies(&self.deployment);
        }
        load.clean_up(&self.deployment);
        self.note(format!("{:.1?}", begun.elapsed()));
    }

    fn without_standby(&mut self, step: &Step) {
        self.note("the standby is down");
        self.standby().node.server.kill();
        (step.run)(self);
        self.standby().node.server.restart();
    }

    pub(super) fn standby(&mut self) -> &mut Standby {
        self.standby.as_mut().expect("the run has a standby")
    }

    pub(super) fn server(&self, index: usize) -> &Server {
        &self.deployment.nodes[index].server
    }

    pub(super) fn steps_taken(&self) -> usize {
        self.steps_taken
    }

    /// Prints a detail of the current step, which a failure shows.
    pub(super) fn note(&self, detail: impl AsRef<str>) {
        println!("  {}", detail.as_ref());
    }

    /// Call it just before the disruption.
    pub(super) fn allow(&mut self, disruption: Disruption) {
        self.load.iter().for_each(Load::burst);
        self.allowance.disruption = self.allowance.disruption.max(disruption);
    }

    pub(super) fn latest(&self) -> usize {
        self.versions.len() - 1
    }

    pub(super) fn data(&self) -> Data {
        self.versions[self.latest()].clone()
    }

    pub(super) fn write_keys(&mut self, count: usize) {
        for _ in 0..count {
            let mut data = self.data();
            workload::write(&self.deployment, &mut data, &mut self.rng, self.versions.len() as u64);
            self.versions.push(data);
        }
    }

    pub(super) fn note_saved(&mut self, nodes: impl IntoIterator<Item = usize>) {
        let latest = self.latest();
        nodes.into_iter().for_each(|index| self.deployment.nodes[index].saved = latest);
    }

    /// The oldest version that a shard's files may hold.
    pub(super) fn oldest_on_disk(&self, shard: usize) -> usize {
        let members = &self.deployment.shards[shard].members;
        // In a cluster, the furthest copy wins.
        let candidates = if self.deployment.is_cluster() { members } else { &members[..1] };
        let saved = candidates.iter().map(|&index| self.deployment.nodes[index].saved).max();
        saved.filter(|_| !self.deployment.has(Feature::Log)).unwrap_or(self.latest())
    }

    /// Continues with the version that a shard has, which must not be older than `oldest`.
    pub(super) fn allow_rollback(&mut self, shard: usize, oldest: usize) {
        self.deployment.settle();
        let tags = &self.deployment.shards[shard].tags;
        let found =
            Observation::read(&self.deployment.primary(shard).server, tags).expect("the primary serves");
        let Some(version) = self.versions[oldest..].iter().rfind(|data| found.compare(data).is_ok()) else {
            let difference = found.compare(&self.versions[oldest]);
            panic!("shard {shard} has none of the versions {oldest} to {}: {difference:?}", self.latest());
        };
        let mut data = self.data();
        if let Some(standby) = &mut self.standby {
            standby.may_lose += 1;
            if found.compare(&data).is_err() {
                standby.must_keep.get_or_insert_with(|| data.clone());
            }
        }
        data.retain(|key, _| !tags.contains(&key.tag));
        data.extend(version.clone().into_iter().filter(|(key, _)| tags.contains(&key.tag)));
        self.versions.push(data);
        if !self.deployment.has(Feature::Log) {
            self.allowance.loses_writes = true;
            if !self.deployment.is_cluster() {
                self.allowance.errors.push("ERR Function not found");
                self.library = None;
            }
        }
    }

    fn check(&mut self) {
        self.check_model();
        for shard in &self.deployment.shards {
            for &replica in &shard.members[1..] {
                let outcome =
                    wait_for(|| compare_copies(&[self.server(shard.members[0])], self.server(replica)));
                assert_eq!(outcome, Ok(()), "node {replica} of {:?}", shard.members);
            }
        }
        let data = self.data();
        self.standby.iter_mut().for_each(|standby| standby.check(&self.deployment, &data));
        self.all_servers().for_each(|server| memory::check(&self.deployment, server));
        self.check_library();
        self.check_sentinels();
        self.check_confinement();
        self.check_insight();
        self.application.check(&self.deployment);
    }

    pub(super) fn all_servers(&self) -> impl Iterator<Item = &Server> {
        self.deployment.servers().chain(self.standby.iter().map(|standby| &standby.node.server))
    }

    /// Primaries must have the latest version now, and replicas soon.
    pub(super) fn check_model(&self) {
        let data = self.data();
        for shard in &self.deployment.shards {
            for &index in &shard.members {
                let compare = || Observation::read(self.server(index), &shard.tags)?.compare(&data);
                let outcome = if index == shard.members[0] { compare() } else { wait_for(compare) };
                assert_eq!(outcome, Ok(()), "node {index} of {:?}", shard.members);
            }
        }
    }

    pub(super) fn load_library(&mut self) {
        workload::load_library(&self.deployment.primary(0).server, self.steps_taken());
        self.library = Some(self.steps_taken());
    }

    fn check_library(&mut self) {
        if !self.deployment.has(Feature::Functions) {
            return;
        }
        if self.library.is_none() {
            self.load_library();
        }
        for server in self.all_servers() {
            let outcome = wait_for(|| match server.try_run("FCALL_RO version 0")? {
                version if version.parse().ok() == self.library => Ok(()),
                version => Err(version),
            });
            assert_eq!(outcome, Ok(()), "version {:?} of the library at port {}", self.library, server.port);
        }
    }

    /// Every member's Sentinel port must come to name the primary and its replicas, or a primary's proxy port.
    fn check_sentinels(&self) {
        let deployment = &self.deployment;
        for mut sentinel in
            deployment.servers().filter(|_| deployment.is_cluster()).map(Server::connect_sentinel)
        {
            eventually("the Sentinel port agrees with the nodes", || {
                let port = primary_port(&mut sentinel);
                let is_named = |address: SocketAddr| Some(address.port()) == port;
                if deployment.has(Feature::Sharded) {
                    return deployment.nodes.primaries().any(|node| is_named(node.server.proxy_address()));
                }
                is_named(deployment.primary(0).server.address())
                    && column(&mut sentinel, "REPLICAS", "flags") == vec!["slave"; deployment.nodes.len() - 1]
            });
        }
    }

    /// The report has all nodes of this release, and its groups have keys.
    fn check_insight(&self) {
        let nodes = &self.deployment.nodes;
        let Some(current) = nodes.iter().find(|node| !node.is_old) else { return };
        let is_complete = || {
            let report: Value = serde_json::from_str(&current.server.run("MEMORY INSIGHT")).expect("JSON");
            let lacking = report["unreachable"].as_array().expect("a list");
            let is_named =
                |node: &Node| lacking.iter().any(|one| one["address"] == node.server.address().to_string());
            let has_keys = report["groups"][0]["keys"].as_u64() > Some(0);
            let needs_keys = self.deployment.primaries().iter().any(|&index| !nodes[index].is_old);
            let names_no_current_node = nodes.iter().all(|node| node.is_old || !is_named(node));
            if names_no_current_node && (has_keys || !needs_keys) { Ok(()) } else { Err(report) }
        };
        assert_eq!(wait_for(is_complete), Ok(()));
    }

    /// A user with `db=` and `user-database` stays in its database on every node.
    fn check_confinement(&self) {
        for (index, mut client) in self.deployment.servers().map(Server::connect).enumerate() {
            // A cluster is told once. A standalone server forgets at each restart.
            if !self.deployment.is_cluster() || (index == 0 && self.steps_taken() == 0) {
                client.talk(&[("CONFIG SET user-database 'tenant 1'", "+OK")]);
                client.talk(&[("ACL SETUSER tenant on nopass +@all ~* db=1", "+OK")]);
            }
            eventually("the user can log in", || client.say("AUTH tenant x") == "+OK");
            client.talk(&[("SELECT 0", "-NOPERM No permissions to access database")]);
            assert!(client.query("CLIENT INFO").contains(" db=1 "), "node {index}");
        }
    }
}
