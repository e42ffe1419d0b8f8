//! What only Nuthatch's own crates use. It may change in any release.

mod known_error;
pub mod standby;
mod topology;

pub use self::known_error::KnownError;
pub use crate::intent::reconcile::{Step, next_steps};
pub use crate::intent::request::Plan;
pub use crate::placement::replicas::assign_replicas;
pub use crate::placement::single::form_single_shard;
pub use crate::replication::flow::{DELAY_MAX_MS, Flow, Lag};
pub use crate::topology::change::kinds::TopologyChange;
pub use crate::topology::ports::PortKind;
pub use crate::topology::property::{Property, Seeds};
pub use crate::topology::proposal::apply::Proposal;
pub use crate::topology::scripts::ScriptRecords;
pub use crate::window::{WINDOW_MAX, Window};

/// Recovers the outcome of forwarded requests after a failover.
pub mod receipts {
    pub use crate::forwarding::receipts::*;
}

/// Whether a whole cluster is stopping.
pub mod stopping {
    pub use crate::placement::stopping::{
        ClusterStatus, MemberStatus, cluster_status, reason_to_stay_without,
    };
}

/// Which of two nodes votes.
pub mod vote {
    pub use crate::metadata::vote::{holds_back, is_moving, preferred_voter};
}

/// The present values of properties.
pub mod property {
    pub use crate::topology::property::codec::read::*;
}
