//! Replication between the nodes of a cluster: the drivers of the machines in `nuthatch_cluster::replication`.
//!
//! One thread ([`driver`]) owns this node's member of its shard. It tells the machine of time, of the topology, of messages and
//! of the log's growth, and performs what the machine says; it decides nothing. A primary's log (`effects/log`) is filled under the
//! locks of the slots by the threads that run commands; [`serve`] sends it, and copies of slots, to the replicas, and [`link`]
//! takes both on the other side, and [`applier`] changes the data. [`failover`] is what the leader of the metadata group does when a primary is gone, [`switch`] what
//! is done when it goes in good order. [`migration`] moves slots between shards. [`wire`] is what crosses between them.
//! [`recovery`] connects the member to the data files. While the thread sleeps, IO threads serve the links ([`exchange`]).
//!
//! What it is not: the feed, which speaks Redis' protocol with servers that are not ours.

mod applier;
mod backlog;
pub(crate) mod driver;
pub(crate) mod exchange;
pub(crate) mod failover;
pub(crate) mod lease;
mod link;
mod migration;
mod pace;
mod recovery;
mod report;
mod serve;
pub(crate) mod standby;
pub(crate) mod switch;
mod throttle;
mod ticks;
mod timed_frame;
mod walker;
mod watermark;
pub(crate) mod wire;
