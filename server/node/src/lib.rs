//! The shell of Nuthatch: sockets, disk, time and tasks around the engine and the cluster crates.
//!
//! The private modules are layers, and each imports only those below it. From the top: `cli`, `server`, `http`, `redis_link`, `net`,
//! `dispatch`, `admin`, `ops`, `state`, `cluster`, `storage`, `effects`, `clients`, `transport`, `telemetry`, `sys`.
//! docs/ARCHITECTURE.md describes them and the tidy test enforces the order.
//!
//! The public modules only re-export, so that the API does not change when code moves between layers.

mod admin;
mod cli;
mod clients;
mod cluster;
mod compat;
mod dispatch;
mod effects;
mod http;
mod net;
mod ops;
mod redis_link;
mod server;
mod state;
mod storage;
mod sys;
mod telemetry;
mod transport;

pub use crate::cli::run;
pub use crate::sys::allocator::Allocator;

/// The `nuthatch` command line.
pub mod command_line {
    pub use crate::cli::run;
}

/// The configuration of a node.
pub mod config {
    pub use nuthatch_config::{
        AclSettings, AppendFsync, AuthClients, ClusterSettings, Config, ConfigError, Declared,
        LatencySettings, LogLevel, OutputLimit, PerUser, Permission, PersistenceSettings,
        ReplicationSettings, Request, Settings, ShutdownOptions, SlowlogSettings, TlsSettings, UserField,
        reference,
    };
}

/// The control plane of a cluster node.
pub mod driver {
    pub use crate::cluster::control::{
        CLUSTER_PORT_OFFSET, Control, ControlError, ControlOptions, MetadataHandle, start,
    };
    pub use crate::cluster::metadata::announce::{Announce, InvalidAnnounce};
    pub use crate::cluster::metadata::driver::Fatal;
    pub use crate::cluster::metadata::join::MeetError;
    pub use crate::cluster::metadata::majority::NoMajority;
    pub use crate::cluster::metadata::propose::{GiveError, ProposeError};
    pub use crate::cluster::metadata::view::{Rules, View};
}

/// Places at which a test can stop or kill the process.
pub mod failpoints {
    pub use crate::sys::failpoints::{ALWAYS_MOVE, ALWAYS_PARALLEL, CLOCK_RATE, LATE_TURNS, Place, VARIABLE};
}

/// Slot migrations.
pub mod migration {
    /// The progress of this node's side of a migration.
    pub mod progress {
        pub use crate::cluster::metadata::migration::progress::{Migrations, Progress, Stage};
    }
}

/// Starting and stopping a node.
pub mod node {
    pub use crate::server::{Prepared, StartError};
    pub use crate::state::Node;
}

/// The metadata file.
pub mod raft_log {
    pub use crate::cluster::metadata::raft_log::{FILE_NAME, NodeIdentity, RaftLog, RaftLogError, Stored};
}

/// Connections between nodes.
pub mod rpc {
    /// The cluster secret.
    pub mod secret {
        pub use crate::transport::secret::{InvalidSecret, Secret};
    }
}
