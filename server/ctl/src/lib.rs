//! The subcommands that inspect and change a running cluster: `status`, `doctor`, `insight`, `rebalance`, `drain`, `remove`,
//! `failover`, `recover` and `standby`.
//!
//! They are ordinary clients. The cluster checks and carries out every change, so interrupting one of them is safe,
//! and running it again continues. Each returns a report that prints as text or as JSON.

#![forbid(unsafe_code)]

mod doctor;
mod drain;
mod error;
mod failover;
mod insight;
mod output;
mod progress;
mod rebalance;
mod recover;
mod reply;
mod retention;
mod session;
mod slots;
mod standby;
mod status;
mod survey;

pub use error::Error;
pub use insight::Insight;
pub use output::Exit;
pub use standby::Standby;

/// A subcommand with its arguments.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the shards, nodes and migrations of a cluster
    #[command(after_help = "Exit status: 0 healthy, 1 error, 2 degraded, 3 some slots are not served.")]
    Status(status::Arguments),
    /// Name the risks of a server or cluster, and their remedies
    #[command(after_help = "Exit status: 0 nothing or only notes, 1 error, 2 warnings, 3 critical risks.")]
    Doctor(doctor::Arguments),
    /// Move slots until every shard has its share
    #[command(after_help = progress::EXIT_HELP)]
    Rebalance(rebalance::Arguments),
    /// Make a node safe to stop, by failover or by moving its slots away
    #[command(after_help = progress::EXIT_HELP)]
    Drain(drain::Drain),
    /// Drain nodes and remove them from the cluster
    #[command(after_help = progress::EXIT_HELP)]
    Remove(drain::Arguments),
    /// Promote a replica without losing writes
    Failover(failover::Arguments),
    /// Rebuild a cluster that has lost most of its voters for good
    Recover(recover::Arguments),
}

/// Tells a user who presses Ctrl-C that this does not cancel the change.
async fn interruptible(work: impl Future<Output = Result<Exit, Error>>) -> Result<Exit, Error> {
    tokio::select! {
        result = work => result,
        Ok(()) = tokio::signal::ctrl_c() => Err(Error::Interrupted),
    }
}

impl Command {
    /// The name on the command line.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Status(_) => "status",
            Self::Doctor(_) => "doctor",
            Self::Rebalance(_) => "rebalance",
            Self::Drain(_) => "drain",
            Self::Remove(_) => "remove",
            Self::Failover(_) => "failover",
            Self::Recover(_) => "recover",
        }
    }

    /// Runs it and prints its report on standard output.
    pub fn run(&self) -> Result<Exit, Error> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            match self {
                Self::Status(arguments) => status::run(arguments).await,
                Self::Doctor(arguments) => doctor::run(arguments).await,
                Self::Rebalance(arguments) => interruptible(rebalance::run(arguments)).await,
                Self::Drain(arguments) => interruptible(drain::drain(arguments)).await,
                Self::Remove(arguments) => interruptible(drain::remove(arguments)).await,
                Self::Failover(arguments) => failover::run(arguments).await,
                Self::Recover(arguments) => recover::run(arguments).await,
            }
        })
    }
}
