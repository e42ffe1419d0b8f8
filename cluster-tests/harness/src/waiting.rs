//! The methods of [`Server`] that wait for a state. A change is repeated only after a named error.

use std::fmt::Debug;
use std::ops::RangeInclusive;

use crate::cluster::{JUST_MIGRATED, migration_request};
use crate::{Server, eventually, wait_for};

/// The errors of a node that does not serve a key at the moment.
const UNAVAILABLE: [&str; 6] =
    ["MOVED ", "TRYAGAIN ", "CLUSTERDOWN ", "LOADING ", "MASTERDOWN ", "READONLY "];

impl Server {
    /// Like [`run`](Self::run), but returns the error of a node that does not serve the command at the moment.
    #[track_caller]
    pub fn poll(&self, line: &str) -> Result<String, String> {
        let outcome = self.try_run(line);
        if let Err(error) = &outcome {
            assert!(
                UNAVAILABLE.iter().any(|code| error.starts_with(code)),
                "{line} at port {}: {error}",
                self.port
            );
        }
        outcome
    }

    /// Whether a [`poll`](Self::poll) gives that reply.
    #[track_caller]
    #[must_use]
    pub fn answers(&self, line: &str, expected: &str) -> bool {
        self.poll(line).is_ok_and(|reply| reply == expected)
    }

    /// [Polls](Self::poll) until that reply comes.
    #[track_caller]
    pub fn await_reply(&self, line: &str, expected: &str) {
        self.await_outcome(line, || self.poll(line), |reply| reply.as_deref() == Ok(expected));
    }

    /// [Polls](Self::poll) until the reply contains that text.
    #[track_caller]
    pub fn await_text(&self, line: &str, part: &str) {
        self.await_outcome(
            line,
            || self.poll(line),
            |reply| reply.as_ref().is_ok_and(|text| text.contains(part)),
        );
    }

    /// Repeats a command, whatever it answers, until its error contains that text.
    #[track_caller]
    pub fn await_error(&self, line: &str, part: &str) {
        self.await_outcome(
            line,
            || self.try_run(line),
            |reply| reply.as_ref().is_err_and(|text| text.contains(part)),
        );
    }

    #[track_caller]
    fn await_outcome<T: Debug>(&self, line: &str, ask: impl Fn() -> T, is_wanted: impl Fn(&T) -> bool) {
        let outcome = wait_for(|| {
            let reply = ask();
            is_wanted(&reply).then_some(()).ok_or(reply)
        });
        if let Err(last) = outcome {
            panic!("{line:.200} at port {} still gives {last:?}", self.port);
        }
    }

    /// Replicates a standalone server, and waits until the link is up.
    #[track_caller]
    pub fn follow(&self, primary: &Self) {
        self.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
        eventually("the replication link is up", || self.is_linked());
    }

    /// Waits until a replica has its link, and this node lists it as in sync.
    #[track_caller]
    pub fn await_in_sync(&self, replica: &Self) {
        let id = replica.id();
        eventually("the replica is in sync", || {
            replica.is_linked() && self.run("CLUSTER SLOTS").contains(&id)
        });
    }

    /// Makes this replica the primary by a planned failover, once it is in sync.
    #[track_caller]
    pub fn take_over(&self) {
        self.await_in_sync(self);
        self.run_after(&["Retry when it has caught up"], "CLUSTER FAILOVER");
    }

    /// Starts to move slots to another shard, once their previous migration is cleaned up.
    #[track_caller]
    pub fn start_migration(&self, slots: RangeInclusive<u16>, to: &Self) {
        self.run_after(&[JUST_MIGRATED], &migration_request(&slots, &to.id()));
    }

    /// Saves a snapshot, once no other save runs.
    #[track_caller]
    pub fn save(&self) {
        self.run_after(&["already in progress"], "SAVE");
    }

    /// Sends SIGTERM, and waits for a successful exit.
    #[track_caller]
    pub fn stop(&mut self) {
        self.signal("TERM");
        assert!(self.process().wait().success(), "the server on port {} failed to stop", self.port);
        self.kill();
    }
}
