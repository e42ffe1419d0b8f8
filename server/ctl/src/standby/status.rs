//! `nuthatch standby status`: both roles, and how far each shard of the standby is behind.

use std::fmt;

use indicatif::HumanBytes;
use nuthatch_cluster::KnownError;
use nuthatch_cluster::standby::pair::Role;
use serde::Serialize;

use super::side::{Side, Status};
use super::{LAG_WARNING_SECONDS, seconds};
use crate::Error;
use crate::output::{Exit, Format, table};
use crate::session::{PeerLogin, Target};
use crate::slots::{self, Range};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    peer: PeerLogin,
    #[command(flatten)]
    format: Format,
}

#[derive(Serialize)]
struct Report<'a> {
    state: &'static str,
    advice: &'static str,
    #[serde(flatten)]
    own: Member<'a>,
    peer: Option<Member<'a>>,
    peer_error: Option<String>,
    /// `None` unless every shard of the standby has answered.
    lag_seconds: Option<f64>,
    shards: Vec<Shard<'a>>,
}

#[derive(Serialize)]
struct Member<'a> {
    address: &'a str,
    role: &'static str,
    generation: u64,
}

#[derive(Serialize)]
struct Shard<'a> {
    primary: &'a str,
    slots: Vec<Range>,
    lag_seconds: f64,
    behind_bytes: u64,
    links_up: u64,
    links_down: u64,
    incomplete_slots: Vec<Range>,
    lost_slots: Vec<Range>,
    error: Option<&'a str>,
}

pub(super) async fn run(arguments: &Arguments) -> Result<Exit, Error> {
    let mut own = Side::new(arguments.target.connect().await?).await?;
    let (mut peer, mut peer_error) = (None, None);
    if own.pair.role != Role::None {
        match own.peer(&arguments.target, &arguments.peer).await {
            Ok(side) => peer = Some(side),
            Err(error) => {
                peer_error = Some(error.to_string());
                // That may have taken seconds.
                own.poll().await;
            }
        }
    }
    let sides = Vec::from_iter([&own].into_iter().chain(&peer));
    let standbys =
        sides.iter().copied().filter(|side| (side.pair.role, side.pair.id) == (Role::Standby, own.pair.id));
    let standby = standbys.min_by_key(|side| side.pair.generation);
    let (state, exit, advice) = state(&sides, standby);
    arguments.format.print(&Report {
        state,
        advice,
        own: Member::new(&own),
        peer: peer.as_ref().map(Member::new),
        peer_error,
        lag_seconds: standby.and_then(Side::lag_ms).map(seconds),
        shards: standby.into_iter().flat_map(Side::primaries).map(Shard::new).collect(),
    })?;
    Ok(exit)
}

/// `sides` has the given cluster, then its peer if that answers.
fn state(sides: &[&Side], standby: Option<&Side>) -> (&'static str, Exit, &'static str) {
    use Exit::{Critical, Success, Warning};
    let (own, count) = (sides[0].pair, |role| sides.iter().filter(|side| side.pair.role == role).count());
    let is_full = |node: &Status| node.error().and_then(KnownError::parse) == Some(KnownError::StandbyFull);
    match standby {
        _ if own.role == Role::None => ("unpaired", Success, ""),
        _ if sides.iter().any(|side| side.pair.id != own.id) => {
            ("detached", Critical, "The peer has left the pair. Run `nuthatch standby follow` or `detach`.")
        }
        _ if count(Role::Fenced) > 0 => {
            ("fenced", Critical, "To fail back, run `nuthatch standby follow FENCED ACTIVE --replace`.")
        }
        _ if sides.iter().any(|side| side.pair.must_fence) => (
            "promoted",
            Warning,
            "The old cluster does not know of the promotion, and may still take writes.",
        ),
        _ if count(Role::Active) == 2 => (
            "split",
            Critical,
            "Both sides take writes. Give up one with `nuthatch standby follow --replace`.",
        ),
        _ if count(Role::Demoting) > 0 || count(Role::Standby) == 2 => (
            "switching",
            Critical,
            "Writes are stopped. If `nuthatch standby switchover` has ended, run it again.",
        ),
        Some(side) if side.count("lost") > 0 => (
            "lost",
            Critical,
            "The active cluster has lost slots. Keep the copies with `nuthatch standby promote`, or discard them with `follow --replace`.",
        ),
        Some(side) if side.primaries().any(|node| node.number("links_down") > 0) => {
            ("disconnected", Warning, "")
        }
        Some(side) if side.primaries().any(is_full) => (
            "lagging",
            Warning,
            "Some slots do not follow, because the standby is full. Raise its memory-limit or maxmemory.",
        ),
        Some(side) if side.count("incomplete") > 0 => ("copying", Warning, ""),
        Some(_) | None => match standby.and_then(Side::lag_ms).map(seconds) {
            Some(lag) if lag > LAG_WARNING_SECONDS => ("lagging", Warning, ""),
            Some(_) => ("following", Success, ""),
            None => ("unknown", Warning, "Not all shards of the standby answer, so the lag is unknown."),
        },
    }
}

impl<'a> Member<'a> {
    fn new(side: &'a Side) -> Self {
        Self { address: side.name(), role: side.pair.role.name(), generation: side.pair.generation }
    }
}

impl<'a> Shard<'a> {
    fn new(node: &'a Status) -> Self {
        Self {
            primary: &node.address,
            slots: node.ranges("slots"),
            lag_seconds: seconds(node.number("lag_ms")),
            behind_bytes: node.number("behind_bytes"),
            links_up: node.number("links_up"),
            links_down: node.number("links_down"),
            incomplete_slots: node.ranges("incomplete"),
            lost_slots: node.ranges("lost"),
            error: node.error(),
        }
    }

    fn row(&self) -> [String; 8] {
        [
            self.primary.to_owned(),
            slots::count(&self.slots).to_string(),
            format!("{:.3} s", self.lag_seconds),
            HumanBytes(self.behind_bytes).to_string(),
            format!("{}/{}", self.links_up, self.links_up.saturating_add(self.links_down)),
            slots::count(&self.incomplete_slots).to_string(),
            slots::summary(&self.lost_slots),
            self.error.unwrap_or_default().to_owned(),
        ]
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.own.role == Role::None.name() {
            return write!(f, "{} has no standby, and is none.", self.own.address);
        }
        let lag = self.lag_seconds.map(|lag| format!(", lag {lag:.3} s")).unwrap_or_default();
        writeln!(f, "State: {}{lag}", self.state)?;
        for Member { address, role, generation } in [&self.own].into_iter().chain(&self.peer) {
            writeln!(f, "{address}: {role}, generation {generation}")?;
        }
        self.peer_error.iter().try_for_each(|error| writeln!(f, "This tool {error}"))?;
        if !self.shards.is_empty() {
            let header =
                ["STANDBY PRIMARY", "SLOTS", "LAG", "BEHIND", "LINKS", "INCOMPLETE", "LOST", "ERROR"];
            let rows = [header.map(str::to_owned)].into_iter().chain(self.shards.iter().map(Shard::row));
            writeln!(f)?;
            table(f, &Vec::from_iter(rows))?;
        }
        write!(f, "\n{}", self.advice)
    }
}
