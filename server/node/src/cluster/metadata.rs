//! This node's part in the Raft metadata group, and the topology that results.
//!
//! The [`driver`] thread owns the Raft machine and the [`raft_log`], and publishes each topology through [`view`]. The other
//! modules are tasks that join a cluster, forward proposals, probe members and plan migrations.

pub(crate) mod announce;
pub(crate) mod broadcast;
pub(crate) mod cache_recovery;
mod discovery;
pub(crate) mod driver;
pub(crate) mod duplicates;
pub(crate) mod floor;
pub(crate) mod follow;
mod forwarding;
mod founding;
pub(crate) mod gates;
pub(crate) mod health;
pub(crate) mod heartbeats;
pub(crate) mod identity;
pub(crate) mod import_marks;
pub(crate) mod join;
pub(crate) mod key_rotation;
pub(crate) mod layout;
pub(crate) mod majority;
pub(crate) mod members;
pub(crate) mod membership;
pub(crate) mod migration;
mod numbers;
pub(crate) mod placement;
pub(crate) mod presence;
pub(crate) mod propose;
pub(crate) mod proxy_only;
pub(crate) mod raft;
pub(crate) mod raft_log;
pub(crate) mod reattach;
mod reclaim;
pub(crate) mod register;
mod retry;
pub(crate) mod rollback;
pub(crate) mod seeds;
pub(crate) mod shared;
pub(crate) mod stop_notices;
mod succession;
mod transitions;
pub(crate) mod upgrade;
pub(crate) mod view;

pub(crate) use self::members::Members;
pub(crate) use self::raft::{Event, NotTaken, Raft};
pub(crate) use self::retry::Retry;
pub(crate) use self::shared::Shared;
pub(crate) use self::view::{MemberOptions, Rules, View, Views};
