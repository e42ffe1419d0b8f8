//! A standby cluster of one node, with a correct clock, that follows a cluster through all steps of its run.

use nuthatch_harness::{Server, eventually, wait_until};

use super::Run;
use crate::lifecycle::model::{Data, Observation, TAGS};
use crate::subcommands::nuthatch;

pub(crate) struct Standby {
    server: Server,
    /// What it had at the last check.
    data: Data,
    /// The run's counts at the last `standby follow`.
    unlogged_restarts: usize,
    rollbacks: usize,
}

impl Standby {
    pub(in crate::lifecycle) fn start(run: &Run<'_>) -> Self {
        let is_sharded = run.deployment.shards.len() > 1;
        let layout = if is_sharded { ["--cluster-databases", "2"] } else { ["--cluster-layout", "single"] };
        let server = Server::start(&run.deployment.binary, &[["--appendonly", "yes"], layout].concat());
        if is_sharded {
            server.ok("CLUSTER ADDSLOTSRANGE 0 16383");
        }
        assert!(wait_until(|| server.command("EXISTS key") == "0"), "the standby serves");
        let mut standby = Self { server, data: run.data(), unlogged_restarts: 0, rollbacks: 0 };
        standby.follow(run, "");
        standby
    }

    fn has_lost_slots(&self) -> bool {
        self.server.find_info("standby_lost_slots").is_some_and(|lost| lost != "0")
    }

    fn compare(&self) -> Result<(), String> {
        Observation::read(&self.server, &TAGS)?.compare(&self.data)
    }

    fn follow(&mut self, run: &Run<'_>, flags: &str) {
        self.unlogged_restarts = run.unlogged_restarts;
        self.rollbacks = run.rollbacks;
        let active = run.deployment.primary(0).server.address();
        let (status, text) = nuthatch(&format!("standby follow {} {active} {flags}", self.server.address()));
        assert_eq!(status, 0, "{text}");
    }

    pub(in crate::lifecycle) fn check(&mut self, run: &Run<'_>) {
        if run.rollbacks > self.rollbacks {
            eventually("the standby reports the loss", || self.has_lost_slots());
            self.compare()
                .unwrap_or_else(|problem| panic!("the standby has lost its better copy: {problem}"));
            self.follow(run, "--replace");
        }
        if run.steps_taken().is_multiple_of(7) {
            self.server.restart();
        }
        self.data = run.data();
        let mut outcome = Ok(());
        wait_until(|| {
            if self.has_lost_slots() {
                // The model does not have the application's keys, whose writes a snapshot may lack too.
                assert!(run.unlogged_restarts > self.unlogged_restarts, "slots are lost without a cause");
                self.follow(run, "--replace");
            }
            outcome = self.compare();
            outcome.is_ok()
        });
        outcome.unwrap_or_else(|problem| panic!("the standby: {problem}"));
    }
}
