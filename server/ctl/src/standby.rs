//! `nuthatch standby`: pairs two clusters, and changes which of them takes writes.
//!
//! `nuthatch_cluster::standby::pair` plans each step, and a cluster commits it only from the state that it was planned for.
//! So commands that race or are interrupted cannot make both sides writable; only `promote` and `detach` can.

mod follow;
mod promote;
pub(crate) mod side;
mod status;
mod switchover;

use crate::output::tell;
use crate::progress::EXIT_HELP;
use crate::retention::{self, Difference};
use crate::survey::Cluster;
use crate::{Error, Exit, interruptible};

/// The arguments of `standby`.
#[derive(Debug, clap::Args)]
pub struct Standby {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Make a cluster a read-only copy of another
    #[command(after_help = EXIT_HELP)]
    Follow(follow::Arguments),
    /// Show the roles and the lag, from either side
    #[command(after_help = "Exit status: 0 following or unpaired, 1 error, 2 degraded, 3 needs a decision.")]
    Status(status::Arguments),
    /// Swap the roles without losing writes; safe to repeat
    Switchover(switchover::Arguments),
    /// Make a standby writable without its active cluster, losing the latest writes
    Promote(promote::Promote),
    /// End the pairing at one cluster, which keeps its keys and becomes writable
    Detach(promote::Arguments),
}

impl Standby {
    /// Runs it and prints its report on standard output.
    pub fn run(&self) -> Result<Exit, Error> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            match &self.action {
                Action::Follow(arguments) => interruptible(follow::run(arguments)).await,
                Action::Status(arguments) => status::run(arguments).await,
                Action::Switchover(arguments) => switchover::run(arguments).await,
                Action::Promote(arguments) => promote::promote(arguments).await,
                Action::Detach(arguments) => promote::detach(arguments).await,
            }
        })
    }
}

/// The lag from which `status` and `doctor` warn, as the alert does.
pub(crate) const LAG_WARNING_SECONDS: f64 = 30.0;

/// Warns of the settings that differ at the standby, and returns them.
fn compare_settings(active: &Cluster, standby: &Cluster, name: &str) -> Result<Vec<Difference>, Error> {
    if let Some(shard) =
        active.owners().chain(standby.owners()).find(|shard| !retention::is_known(&shard.primary))
    {
        let address = &shard.primary.address;
        tell(&format!("Warning: not all settings were compared, because CONFIG GET failed at {address}.\n"))?;
    }
    let differences = retention::of_clusters(active, standby);
    for difference in &differences {
        tell(&format!("Warning: at {name}, {difference}.\n"))?;
    }
    Ok(differences)
}

fn refuse<T>(reason: impl Into<String>) -> Result<T, Error> {
    Err(Error::Refused(reason.into()))
}

fn seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1000.0
}
