//! Real servers under faults: what clients were told, and whether it was true.
//!
//! A run starts a cluster of processes ([`cluster`]), each with a loopback address of its own, whose links to one another go
//! through proxies that can be cut in one direction ([`links`]), or in a network namespace of its own ([`namespaces`]). Clients write and read all the time ([`workload`]); a nemesis
//! breaks something, mends it, and waits until the cluster is whole again ([`nemesis`]). What every client asked and heard is
//! the [`history`], and the [`checkers`] know nothing but that: they judge a stored history as they judge a run, and Redis
//! Cluster as they judge this server.
//!
//! What it is not: the simulator, which tries the protocol's machines with millions of schedules. Here the processes, the
//! sockets and the clocks are real, and a seed repeats the faults but not the schedule.
//!
//! Clocks and disks are broken by what processes run with ([`preload`]).
//!
//! Rooms: [`scenario`] says what can be run, [`least`] on how many nodes, [`wish`] what somebody wants to see, [`run`] puts the parts together, [`health`]
//! when a cluster is whole, [`tool`] moves slots of Redis, [`journal`] is where a run is noted, [`interruption`] what ends it early, [`sweep`] reads back what
//! was written, [`judgement`] asks the checkers, [`report`] and [`page`] are for people, [`edn`] for Jepsen's checkers. Clients are made of
//! a [`connection`], a [`caller`] who knows whom to ask, and what they do: [`client`] writes and reads, [`composer`] does all
//! else, which are [`transaction`]s, [`messages`] are published and heard, the metadata group has a register on which nodes
//! are [`agreed`], [`cached`] counters go through the Rust client, [`observer`] and [`tally`] only look.

pub mod agreed;
pub mod attached;
pub mod cached;
pub mod caller;
pub mod checkers;
pub mod client;
pub mod cluster;
pub mod composer;
pub mod edn;
pub mod health;
pub mod history;
pub mod interruption;
pub mod journal;
pub mod judgement;
pub mod keys;
pub mod least;
pub mod links;
pub mod messages;
pub mod namespaces;
pub mod nemesis;
pub mod observer;
pub mod page;
mod pipeliner;
pub mod preload;
pub mod replica_reads;
pub mod report;
pub mod run;
pub mod scenario;
pub mod sweep;
pub mod tally;
pub mod target;
pub mod tool;
pub mod transaction;
pub mod wish;
pub mod workload;

/// The connections of [`nuthatch_harness`]: asynchronous for workloads, blocking for the nemesis.
pub mod connection {
    pub use nuthatch_harness::{AsyncConnection as Connection, Connection as Blocking};
}
