//! `nuthatch standby switchover`: takes the steps of [`Pair::switchover`] until the roles are swapped.
//!
//! Everything slow happens before the first step, which stops writes.

use std::fmt;
use std::time::Duration;

use nuthatch_cluster::standby::pair::{DEMOTION_TIMEOUT_MS, Pair, Role, Step};
use serde::Serialize;
use tokio::signal::ctrl_c;
use tokio::time::{Instant, sleep};

use super::side::{ALL_SLOTS, RETRY, Side, union};
use super::{compare_settings, refuse, seconds};
use crate::output::{Exit, Format, count, tell};
use crate::session::{self, PeerLogin, Target};
use crate::survey::{Cluster, Migration};
use crate::{Error, retention, slots};

/// The lag at which writes may stop: the pause lasts at least as long.
const LAG_MAX_MS: u64 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, clap::Args)]
#[command(mut_args(session::names_standby))]
pub(super) struct Arguments {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    peer: PeerLogin,
    /// Abort after this long
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    timeout: u32,
    /// Switch although the standby would evict other keys, or has another number of databases
    #[arg(long)]
    force: bool,
    /// Only check that a switchover could begin
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Serialize)]
struct Report<'a> {
    dry_run: bool,
    changed: bool,
    active: &'a str,
    standby: &'a str,
    /// An upper bound; unknown if an earlier run stopped the writes.
    pause_ms: Option<u64>,
}

struct Switchover {
    old: Side,
    new: Side,
    /// When this run asked `old` to stop its writes.
    paused: Option<Instant>,
    waits_for: String,
}

pub(super) async fn run(arguments: &Arguments) -> Result<Exit, Error> {
    let new = Side::new(arguments.target.connect().await?).await?;
    if new.pair.role == Role::None {
        return refuse(format!("{} is not a standby; see `nuthatch standby follow`", new.name()));
    }
    let old = new.peer(&arguments.target, &arguments.peer).await.or_else(|error| {
        refuse(format!("{error}. A switchover needs both clusters; see `nuthatch standby promote`"))
    })?;
    let mut switchover = Switchover { old, new, paused: None, waits_for: "the link check".to_owned() };
    let (changed, dry_run) = (switchover.step()? != Step::Done, arguments.dry_run);
    let (cause, exit) = tokio::select! {
        outcome = switchover.complete(dry_run, arguments.force) => match outcome {
            Ok(()) => {
                let pause_ms = switchover.paused.map(|paused| paused.elapsed().as_millis() as u64);
                let (active, standby) = (switchover.new.name(), switchover.old.name());
                arguments.format.print(&Report { dry_run, changed, active, standby, pause_ms })?;
                return Ok(Exit::Success);
            }
            Err(error) => (error.to_string(), Exit::Failure),
        },
        () = sleep(Duration::from_secs(arguments.timeout.into())) => {
            let error = switchover.new.link_error().map(|error| format!(" ({error})")).unwrap_or_default();
            (format!("timed out waiting for {}{error}", switchover.waits_for), Exit::Failure)
        }
        Ok(()) = ctrl_c() => ("interrupted".to_owned(), Exit::Interrupted),
    };
    let state = tokio::select! {
        state = switchover.abort(dry_run) => state,
        Ok(()) = ctrl_c() => Err(Error::Interrupted),
    };
    let state = state.unwrap_or_else(|error| {
        let timeout = seconds(DEMOTION_TIMEOUT_MS);
        format!(
            "The abort failed: {error}. A cluster that is still demoting resumes writes after {timeout} s"
        )
    });
    tell(&format!("nuthatch standby: {cause}. {state}\n"))?;
    Ok(exit)
}

impl Switchover {
    fn step(&self) -> Result<Step, Error> {
        let Self { old, new, .. } = self;
        let current = new.primaries().filter(|node| node.number("demotion") == old.pair.demotion);
        let is_caught_up = slots::count(&union(current, "caught_up")) == ALL_SLOTS;
        let now = if old.pair.role == Role::Standby { new.now() } else { old.now() };
        Pair::switchover(&old.pair, &new.pair, is_caught_up, now).ok_or_else(|| {
            let [new, old] = [new, old].map(|side| format!("{} ({})", side.name(), side.pair.role.name()));
            Error::Refused(format!("{new} does not follow {old}; see `nuthatch standby status`"))
        })
    }

    /// Waits until the pause would be short.
    async fn prepare(&mut self) -> Result<(), Error> {
        let Self { old, new, waits_for, .. } = self;
        loop {
            let (first, second) = tokio::join!(old.refresh(), new.refresh());
            tokio::join!(old.poll(), new.poll());
            if old.pair.role != Role::Active || new.pair.role != Role::Standby {
                return Ok(());
            }
            for (field, problem) in
                [("lost", "the active cluster has lost"), ("incomplete", "the standby has yet to copy")]
            {
                if let slots @ 1.. = new.count(field) {
                    return refuse(format!(
                        "{problem} {}; see `nuthatch standby status`",
                        count(slots, "slot")
                    ));
                }
            }
            let is_moving =
                old.cluster.migrations.iter().chain(&new.cluster.migrations).any(Migration::is_running);
            *waits_for = match new.lag_ms() {
                _ if first.and(second).is_err() || !old.all_have("writable") => {
                    "all primaries to answer".to_owned()
                }
                _ if is_moving => "slot migrations to end".to_owned(),
                Some(lag) if lag > LAG_MAX_MS => format!("the lag of {:.3} s to fall", seconds(lag)),
                Some(_) if new.all_have("oldest") => return Ok(()),
                Some(_) | None => "all shards of the standby to follow".to_owned(),
            };
            sleep(RETRY).await;
        }
    }

    async fn check_settings(&mut self, force: bool) -> Result<(), Error> {
        self.waits_for = "the settings of both clusters".to_owned();
        let (old, new) = match tokio::try_join!(
            Cluster::inspect(&self.old.session),
            Cluster::inspect(&self.new.session)
        ) {
            // The switchover itself needs no INFO.
            Err(error) if error.says("NOPERM") => {
                return Ok(tell(&format!("Warning: the settings were not compared: {error}.\n"))?);
            }
            inspected => inspected?,
        };
        let name = self.new.name();
        let differences = compare_settings(&old, &new, name)?;
        match retention::list(differences.iter().filter(|difference| difference.is_lossy && !force)) {
            Some(list) => refuse(format!(
                "a switchover could lose keys or stop the replication: at {name}, {list}. Configure both clusters alike, or pass --force"
            )),
            None => Ok(()),
        }
    }

    async fn complete(&mut self, dry_run: bool, force: bool) -> Result<(), Error> {
        if self.old.pair.role == Role::Active {
            self.old.check_links(self.old.stored_seeds()).await?;
            self.check_settings(force).await?;
            self.prepare().await?;
        }
        if dry_run {
            return Ok(());
        }
        let mut may_demote = true;
        loop {
            let step = self.step()?;
            may_demote &= self.old.pair.role == Role::Active;
            if let Step::Old(next) = step {
                if next.role == Role::Demoting {
                    if !may_demote {
                        return refuse("the active cluster has aborted the switchover");
                    }
                    self.paused = Some(Instant::now());
                }
                self.waits_for = format!("{} to commit its role", self.old.name());
                self.old.try_commit(next, None).await?;
            } else if let Step::New(next) = step {
                self.waits_for = format!("{} to commit its role", self.new.name());
                self.new.try_take_over(next, &self.old).await?;
            } else if step == Step::Wait {
                self.waits_for = "the standby to catch up".to_owned();
                sleep(POLL_INTERVAL).await;
                tokio::join!(self.old.poll(), self.new.poll());
                if self.new.pair.role == Role::Active {
                    // Another run has finished, perhaps after `old` answered.
                    self.old.poll().await;
                }
            } else if self.new.all_have("writable") {
                return Ok(());
            } else {
                self.waits_for = "all new primaries to take writes".to_owned();
                sleep(POLL_INTERVAL).await;
                self.new.poll().await;
            }
        }
    }

    /// Resumes the old cluster's writes if that is still safe, and says how things stand.
    async fn abort(&mut self, dry_run: bool) -> Result<String, Error> {
        let Self { old, new, paused, .. } = self;
        if paused.is_some() && old.pair.role == Role::Active {
            // Uses up the revision of a demotion that may still be on its way.
            old.try_commit(old.pair.peer_fenced(), None).await?;
        }
        if let Some(active) = old.pair.abort(old.now()).filter(|_| !dry_run) {
            old.try_commit(active, None).await?;
        }
        Ok(match [&old, &new].into_iter().find(|side| side.pair.role.is_writable()) {
            Some(side) => format!("{} is the active cluster", side.name()),
            None => "Writes may be stopped on both sides: run the command again to finish".to_owned(),
        })
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match (self.changed, self.dry_run) {
            (false, _) => "is already",
            (true, true) => "would become",
            (true, false) => "is now",
        };
        write!(f, "{} {verb} the active cluster, and {} its standby.", self.active, self.standby)?;
        self.pause_ms
            .iter()
            .try_for_each(|pause| write!(f, " Writes paused for at most {:.3} s.", seconds(*pause)))
    }
}
