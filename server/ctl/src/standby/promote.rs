//! `nuthatch standby promote` and `detach`: make a cluster writable without its peer, after saying what that loses.

use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, io};

use nuthatch_cluster::standby::pair::{Pair, Role};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::side::{RETRY, Side, union};
use super::{refuse, seconds};
use crate::Error;
use crate::output::{Exit, Format, confirm, count, table, tell};
use crate::session::{self, Target};
use crate::slots::{self, Range};

/// How long a shard that is down delays the others.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);
/// The end of the year 9999, and of RFC 3339.
const TIME_MAX_MS: u64 = 253_402_300_799_999;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    target: Target,
    /// Do not ask
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, clap::Args)]
#[command(mut_args(session::names_standby))]
pub(super) struct Promote {
    #[command(flatten)]
    arguments: Arguments,
    /// Accept the loss of the writes that have not arrived
    #[arg(long)]
    force: bool,
}

/// Times are Unix milliseconds by this cluster's clock, and 0 if any write may be lost.
#[derive(Serialize)]
struct Loss {
    lost_after_ms: u64,
    now_ms: u64,
    shards: Vec<ShardLoss>,
    incomplete_slots: Vec<Range>,
}

#[derive(Serialize)]
struct ShardLoss {
    primary: String,
    slots: Vec<Range>,
    lost_after_ms: u64,
}

#[derive(Serialize)]
struct Report<'a> {
    address: &'a str,
    role: &'static str,
    changed: bool,
    /// Whether every shard takes writes.
    writable: bool,
    #[serde(flatten)]
    loss: Option<Loss>,
}

pub(super) async fn promote(Promote { arguments, force }: &Promote) -> Result<Exit, Error> {
    let side = Side::new(arguments.target.connect().await?).await?;
    let (name, role) = (side.name(), side.pair.role);
    if role != Role::Active && side.pair.promote(side.now()).is_none() {
        return refuse(format!("{name} is not a standby: its role is {}", role.name()));
    }
    if !force {
        return refuse(
            "a promotion loses writes, so it needs --force. `nuthatch standby switchover` loses none",
        );
    }
    make_writable(side, arguments, "promote this cluster", Pair::promote).await
}

pub(super) async fn detach(arguments: &Arguments) -> Result<Exit, Error> {
    let side = Side::new(arguments.target.connect().await?).await?;
    let plan = |pair: &Pair, _| (pair.role != Role::None).then(|| pair.detach());
    make_writable(side, arguments, "make this cluster writable and independent of its peer", plan).await
}

async fn make_writable(
    mut side: Side,
    arguments: &Arguments,
    action: &str,
    plan: fn(&Pair, u64) -> Option<Pair>,
) -> Result<Exit, Error> {
    let (pair, mut loss) = (side.pair, Loss::read(&mut side).await);
    while let Some(shown) = loss.take_if(|_| !arguments.yes) {
        tell(&format!("{shown}\n"))?;
        confirm(&mut io::stderr(), action)?;
        // The operator may have taken long, and a slot's copy may have started over.
        side = Side::new(arguments.target.connect().await?).await?;
        loss = Loss::read(&mut side).await;
        if loss.as_ref().is_none_or(|loss| loss.is_within(&shown)) {
            break;
        }
        tell("The loss has grown meanwhile.\n")?;
    }
    let next = plan(&pair, side.now());
    if let Some(next) = next {
        side.commit(next, None).await?;
    }
    let writable = await_shards(&mut side, "writable").await;
    if let Some(loss) = loss.as_mut().filter(|_| (pair.role, side.pair.role) == (Role::Standby, Role::Active))
    {
        // A copy can start over until the very commit.
        loss.incomplete_slots = merge(&loss.incomplete_slots, &union(side.primaries(), "incomplete"));
    }
    let (address, role) = (side.name(), side.pair.role.name());
    arguments.format.print(&Report { address, role, changed: next.is_some(), writable, loss })?;
    Ok(Exit::Success)
}

async fn await_shards(side: &mut Side, field: &str) -> bool {
    let began = Instant::now();
    while !side.all_have(field) && began.elapsed() < SHARD_TIMEOUT {
        sleep(RETRY).await;
        side.poll().await;
    }
    side.all_have(field)
}

fn merge(one: &[Range], other: &[Range]) -> Vec<Range> {
    slots::collapse(one.iter().chain(other).flat_map(|range| range.slots()))
}

impl Loss {
    /// `None` for a cluster that is writable already.
    async fn read(side: &mut Side) -> Option<Self> {
        let mut incomplete_slots = Vec::new();
        if side.pair.role.is_writable() {
            return None;
        } else if side.pair.role == Role::Standby {
            await_shards(side, "confirmed").await;
            incomplete_slots = union(side.primaries(), "incomplete");
        }
        let mut shards = Vec::from_iter(side.primaries().map(|node| ShardLoss {
            primary: node.address.clone(),
            slots: node.ranges("slots"),
            lost_after_ms: node.number("oldest").min(TIME_MAX_MS),
        }));
        let answered = union(side.primaries(), "slots");
        let silent = side.cluster.owners().filter(|shard| merge(&answered, &shard.slots) != answered);
        shards.extend(silent.map(|shard| ShardLoss {
            primary: shard.primary.address.clone(),
            slots: shard.slots.clone(),
            lost_after_ms: 0,
        }));
        let oldest = shards.iter().map(|shard| shard.lost_after_ms).min().filter(|_| side.all_have("oldest"));
        Some(Self { lost_after_ms: oldest.unwrap_or(0), now_ms: side.now(), shards, incomplete_slots })
    }

    fn is_within(&self, shown: &Self) -> bool {
        self.lost_after_ms >= shown.lost_after_ms
            && merge(&self.incomplete_slots, &shown.incomplete_slots) == shown.incomplete_slots
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows = vec![["PRIMARY", "SLOTS", "THE PEER'S WRITES ARE LOST AFTER"].map(str::to_owned)];
        for &ShardLoss { ref primary, ref slots, lost_after_ms } in &self.shards {
            let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(lost_after_ms));
            let time = match lost_after_ms {
                0 => "unknown: any of them may be lost".to_owned(),
                _ => format!("{time} ({:.3} s ago)", seconds(self.now_ms.saturating_sub(lost_after_ms))),
            };
            rows.push([primary.clone(), slots::summary(slots), time]);
        }
        table(f, &rows)?;
        if let slots @ 1.. = slots::count(&self.incomplete_slots) {
            let ranges = Vec::from_iter(self.incomplete_slots.iter().map(Range::to_string)).join(" ");
            writeln!(f, "All of the peer's keys are lost in {}: {ranges}", count(slots, "incomplete slot"))?;
        }
        Ok(())
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.loss.iter().try_for_each(|loss| writeln!(f, "{loss}"))?;
        let outcome = match (self.role == Role::None.name(), self.changed) {
            (true, true) => "is detached. Its peer keeps its role until you detach it too.",
            (true, false) => "has no peer.",
            (false, true) => {
                "is now the active cluster. Redirect the clients: the old one takes writes until either reaches the other."
            }
            (false, false) => "is already the active cluster.",
        };
        writeln!(f, "{} {outcome}", self.address)?;
        if !self.writable {
            writeln!(f, "Some shards take no writes yet; see `nuthatch doctor {}`.", self.address)?;
        }
        Ok(())
    }
}
