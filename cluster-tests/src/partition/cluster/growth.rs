//! Nodes that come when the cluster is at work, and leave it again: the last to come is the first to go.

use std::fs;
use std::sync::atomic::Ordering;

use nuthatch_harness::Node;

use super::{Cluster, FORMING_LIMIT};
use crate::conformance::Trouble;
use crate::partition::health::{Patience, text};

impl Cluster {
    /// Has the next node join, blank, as a shard of its own or as a replica of that node; its number.
    ///
    /// # Errors
    /// If it does not become a member in time.
    pub fn add(&self, primary: Option<usize>) -> Result<usize, Trouble> {
        let (number, patience) = (self.len(), Patience::new(FORMING_LIMIT));
        let home = primary.map_or(self.shards(), |primary| self.home(primary));
        self.nodes[number].home.store(home, Ordering::Relaxed);
        self.clear(number)?;
        self.run(number)?;
        self.count.fetch_add(1, Ordering::Relaxed);
        self.know_all(patience)?;
        if let Some(primary) = primary {
            self.follow(number, primary, patience)?;
        }
        Ok(number)
    }

    /// Has the cluster forget the last node, which must have nothing left that others need, and ends it.
    ///
    /// # Errors
    /// If the others do not let it go in time.
    pub fn remove(&self) -> Result<(), Trouble> {
        let (number, patience) = (self.len() - 1, Patience::new(FORMING_LIMIT));
        let name = text(self.ask(number, "CLUSTER MYID"));
        patience.wait(&format!("node {number} may go"), || {
            self.command(0, &format!("CLUSTER FORGET {name}")).is_ok()
        })?;
        self.kill(number);
        self.count.fetch_sub(1, Ordering::Relaxed);
        self.know_all(patience)
    }

    /// Has a node that the others have forgotten come back as a replica of another one. Until it is blank it cannot.
    ///
    /// # Errors
    /// If it is no member in time.
    pub fn take_back(&self, number: usize, primary: usize) -> Result<(), Trouble> {
        let (patience, first) = (Patience::new(FORMING_LIMIT), &self.nodes[primary].place);
        let meet = format!("CLUSTER MEET {}", first.meet_arguments());
        patience.wait(&format!("node {number} comes back"), || {
            self.command(number, "CLUSTER RESET").is_ok() && self.command(number, &meet).is_ok()
        })?;
        self.know_all(patience)?;
        self.follow(number, primary, patience)
    }

    /// Has a node copy another one.
    fn follow(&self, node: usize, primary: usize, patience: Patience) -> Result<(), Trouble> {
        let name = text(self.ask(primary, "CLUSTER MYID"));
        patience.wait("a replica is taken on", || {
            self.command(node, &format!("CLUSTER REPLICATE {name}")).is_ok()
        })
    }

    /// Leaves nothing of a node that was here before but its log.
    fn clear(&self, number: usize) -> Result<(), Trouble> {
        let directory = self.directory(number);
        let clear = || -> std::io::Result<()> {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                if entry.file_name() != "log" {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        };
        clear().map_err(Trouble::when(format!("clearing {}", directory.display())))
    }
}
