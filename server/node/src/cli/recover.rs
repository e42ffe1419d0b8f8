//! `nuthatch recover`: shows the plan of a forced recovery, asks, and has a surviving node carry it out.

use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use nuthatch_client::{Client, Frame};

/// Longer than the node takes to survey the cluster twice and to wait for the new group.
const TIMEOUT: Duration = Duration::from_secs(60);

const RISK: &str = "\
Risk of split brain: a removed node that is only cut off keeps serving the clients that reach it,
and their writes will be lost. Make sure that every removed node is off. It cannot return with its data.
Writes and cluster changes that only removed nodes had are lost too.";

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// Any surviving node
    #[arg(value_name = "HOST:PORT")]
    address: String,
    /// The user to log in as
    #[arg(long)]
    user: Option<String>,
    /// The user's password [default: $REDISCLI_AUTH]
    #[arg(long, short = 'a')]
    password: Option<String>,
    #[command(flatten)]
    tls: nuthatch_tls::Flags,
    /// Apply the plan without asking
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let plan = runtime.block_on(call(arguments, &["CLUSTER", "RECOVER", "PLAN"]))?;
    let mut lines = plan.as_elements().unwrap_or_default().iter().filter_map(Frame::as_text);
    let id = lines.next().ok_or("the node's reply is not a recovery plan")?;

    let mut out = io::stdout();
    writeln!(out, "The metadata group has lost its majority. Recovery plan:\n")?;
    lines.try_for_each(|line| writeln!(out, "  {line}"))?;
    writeln!(out, "\n{RISK}\n")?;
    if !arguments.yes && !confirm(&mut out)? {
        return Err("not confirmed, so nothing was changed. In a script, pass --yes".into());
    }
    runtime.block_on(call(arguments, &["CLUSTER", "RECOVER", "APPLY", id]))?;
    writeln!(out, "The metadata group is recovered. Add new nodes to restore its redundancy.")?;
    let info = runtime.block_on(call(arguments, &["CLUSTER", "INFO"]))?;
    let shows = |line| info.as_text().unwrap_or_default().lines().any(|shown| shown == line);
    if !shows("cluster_slots_assigned:16384") {
        writeln!(out, "Some slots have no owner yet. Assign them with `redis-cli --cluster fix`.")?;
    }
    if !shows("cluster_shards_offline:0") {
        writeln!(
            out,
            "Some shards are offline. If they stay so, use CLUSTER ACCEPT-COPY or CLUSTER FORCE-EMPTY."
        )?;
    }
    Ok(())
}

fn confirm(out: &mut impl Write) -> io::Result<bool> {
    write!(out, "Type 'yes' to apply this plan: ")?;
    out.flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}

/// Connects for each call, because the operator may take a long time in between.
async fn call(arguments: &Arguments, command: &[&str]) -> Result<Frame, Box<dyn Error>> {
    let mut builder = Client::builder([&arguments.address]).direct().deadline(TIMEOUT).stall_timeout(TIMEOUT);
    if let Some(user) = &arguments.user {
        builder = builder.username(user);
    }
    if let Some(password) = arguments.password.clone().or_else(|| std::env::var("REDISCLI_AUTH").ok()) {
        builder = builder.password(password);
    }
    Ok(builder.tls(arguments.tls.connector()?).connect().await?.command(command).await?)
}
