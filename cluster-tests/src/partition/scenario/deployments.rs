//! The scenarios for proxy ports, the single layout and a standby.

use super::{Act, Mishap, Scenario, Shape, row};

pub(in crate::partition) const SINGLE_LAYOUT: (&str, &str) = ("cluster-layout", "single");

/// What a scenario starts, and how clients reach it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::partition) enum Deployment {
    /// A sharded cluster whose clients follow redirections.
    Sharded,
    /// A sharded cluster behind proxy ports.
    Proxied,
    /// The single layout behind proxy ports.
    Single,
    /// A cluster whose clients use as many proxy-only nodes as it has members, in either layout.
    Sidecars { is_single: bool },
    /// An active cluster and its standby.
    Standby,
}

const fn single(row: Scenario) -> (Deployment, Scenario) {
    (Deployment::Single, Scenario { replicas: 2, options: &[SINGLE_LAYOUT], ..row })
}

const fn proxied(row: Scenario) -> (Deployment, Scenario) {
    (Deployment::Proxied, row)
}

const fn sidecars((deployment, row): (Deployment, Scenario)) -> (Deployment, Scenario) {
    (Deployment::Sidecars { is_single: matches!(deployment, Deployment::Single) }, row)
}

const fn standby(row: Scenario) -> (Deployment, Scenario) {
    (Deployment::Standby, row)
}

pub(super) const ROWS: &[(Deployment, Scenario)] = &[
    // Longer than the 5 s for which an entry node waits for a silent primary.
    proxied(row(80, "proxy-cut", Act::Cut(Shape::Others), 7000, "entry nodes lose a primary").goes_on()),
    proxied(row(81, "proxy-isolate", Act::Cut(Shape::Isolate), 3000, "isolate, through proxy ports")),
    proxied(row(82, "proxy-deaf", Act::Cut(Shape::Deaf), 3000, "deaf, through proxy ports")),
    proxied(row(83, "proxy-move", Act::Move(Mishap::KillSource), 0, "move-source, through proxy ports")),
    single(row(84, "single-kill", Act::Kill, 0, "kill, in the single layout")),
    single(row(85, "single-isolate", Act::Cut(Shape::Isolate), 3000, "isolate, in the single layout")),
    standby(row(86, "standby-cut", Act::Kill, 3000, "a standby's link is cut, and both sides fail over")),
    standby(row(87, "standby-switch", Act::Switch, 0, "switchovers between failovers of both sides")),
    sidecars(proxied(row(
        88,
        "sidecar-cut",
        Act::Cut(Shape::Isolate),
        7000,
        "proxy-only nodes under packet loss and partitions",
    ))),
    sidecars(single(row(
        89,
        "sidecar-single",
        Act::Cut(Shape::Isolate),
        7000,
        "sidecar-cut, in the single layout",
    ))),
];

impl Scenario {
    pub(in crate::partition) fn deployment(&self) -> Deployment {
        let row = ROWS.iter().find(|(_, scenario)| scenario.name == self.name);
        row.map_or(Deployment::Sharded, |(deployment, _)| *deployment)
    }
}

impl Deployment {
    /// The default number of shards in a cluster.
    pub(in crate::partition) fn shards(self) -> usize {
        match self {
            Self::Sharded | Self::Proxied | Self::Sidecars { is_single: false } => 3,
            Self::Single | Self::Sidecars { is_single: true } => 1,
            Self::Standby => 2,
        }
    }

    pub(in crate::partition) fn is_proxied(self) -> bool {
        matches!(self, Self::Proxied | Self::Single | Self::Sidecars { .. })
    }

    pub(in crate::partition) fn has_sidecars(self) -> bool {
        matches!(self, Self::Sidecars { .. })
    }
}
