//! Migrations as seen from this node: what is to move ([`planner`], [`moving`]), and how far it is ([`progress`]).
//!
//! The rules are in `nuthatch_cluster::migration` and `rebalance`; the data is moved by `replication/migration`.

pub(crate) mod moving;
pub(crate) mod planner;
pub(crate) mod progress;
pub(crate) mod units;
