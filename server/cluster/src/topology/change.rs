//! Every legal change of the topology, and the pure function that applies one.
//!
//! `kinds` lists them. `apply` decides by the topology and the change alone: no clock, no observation of links, so each node
//! decides alike. A change checks its own preconditions at apply, because what its proposer saw may be gone by then.
//! Its match is closed; one file per kind does the work:
//! `membership` (register, join, forget, leave), `slots` (assignment), `replication` (replicas, in-sync sets, promotion),
//! `recovery` (disk copies), `migration` (slots that move with their keys), `drain` (members that may go), `settings` (roles, health, configuration).
//!
//! What a change cannot see, its proposer vouches for: that a slot is empty, that a restart was real.

mod apply;
mod drain;
mod invariants;
mod kinds;
mod membership;
mod migration;
pub mod rebuild;
mod recovery;
mod replication;
mod settings;
mod slots;

pub use kinds::TopologyChange;
pub use replication::RESTART_EMPTY;
pub(super) use settings::MAX_VALUE;
