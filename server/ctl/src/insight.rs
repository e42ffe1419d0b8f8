//! `nuthatch insight`: the hit ratio at other sizes, and what fills the cache.
//!
//! One node gathers the report from all members. This module waits for their scans, and prints it.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IsTerminal};
use std::time::Duration;

use indicatif::{HumanBytes, HumanCount};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::output::{Format, count, table, tell};
use crate::session::{Session, Target};
use crate::survey::Cluster;
use crate::{Error, Exit};

/// Each request advances the nodes' scans, at most twice a second.
const POLL_EVERY: Duration = Duration::from_millis(250);
const SCAN_TIMEOUT: Duration = Duration::from_secs(300);
/// The table leaves out a pattern with less than this share of both the memory and the reads.
const SHARE_MIN: f64 = 0.005;

/// The arguments of `insight`.
#[derive(Debug, clap::Args)]
pub struct Insight {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Report {
    seconds: f64,
    pub(crate) reads: u64,
    pub(crate) sizes: [Size; 5],
    unknown: Option<Unknown>,
    /// `None` for a user who may not read all keys.
    pub(crate) groups: Option<Vec<Group>>,
    scanning: bool,
    scan_age_seconds: Option<u64>,
    pub(crate) unreachable: Vec<Missing>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Size {
    factor: f64,
    pub(crate) memory_bytes: Option<u64>,
    status: String,
    pub(crate) safe: bool,
    hit_ratio: Option<f64>,
    misses_per_second: Option<f64>,
    pub(crate) relative_misses: Option<f64>,
}

#[derive(Debug, Deserialize)]
struct Unknown {
    text: String,
    nodes: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Group {
    pub(crate) pattern: String,
    pub(crate) bytes: u64,
    pub(crate) memory_share: Option<f64>,
    no_ttl_share: Option<f64>,
    pub(crate) unread_share: Option<f64>,
    read_share: Option<f64>,
    hit_ratio: Option<f64>,
    miss_causes: Option<BTreeMap<String, Option<f64>>>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Missing {
    address: String,
    error: String,
}

/// The JSON is printed as the server sent it, with any fields that a later release adds.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct Reply {
    json: Value,
    #[serde(skip)]
    pub(crate) report: Report,
}

impl Insight {
    /// Runs it and prints its report on standard output.
    pub fn run(&self) -> Result<Exit, Error> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let session = self.target.connect().await?;
            let (address, reply) = ask_any(&session).await?;
            if reply.report.scanning && io::stderr().is_terminal() {
                tell("Scanning the keys...\n")?;
            }
            let reply = wait_for_scan(&session, &address, reply, SCAN_TIMEOUT).await?;
            self.format.print(&reply)?;
            Ok(if reply.report.unreachable.is_empty() { Exit::Success } else { Exit::Warning })
        })
    }
}

pub(crate) async fn ask(session: &Session, address: &str) -> Result<Reply, Error> {
    let frame = session.reads.command_at(address, &["MEMORY", "INSIGHT"]).await?;
    let parse = |bytes| {
        let json: Value = serde_json::from_slice(bytes).ok()?;
        Some(Reply { report: Report::deserialize(&json).ok()?, json })
    };
    frame.as_bytes().and_then(parse).ok_or(Error::Reply("MEMORY INSIGHT"))
}

/// Asks the node on the command line, or another if its release lacks the command.
async fn ask_any(session: &Session) -> Result<(String, Reply), Error> {
    match ask(session, &session.seed).await {
        Err(error) if error.to_string().contains("unknown subcommand") => {}
        reply => return Ok((session.seed.clone(), reply?)),
    }
    for node in Cluster::inspect(session).await?.nodes().filter(|node| node.error.is_none()) {
        if let Ok(reply) = ask(session, &node.address).await {
            return Ok((node.address.clone(), reply));
        }
    }
    Err(Error::Refused("no node runs a release that has this report".into()))
}

pub(crate) async fn wait_for_scan(
    session: &Session,
    address: &str,
    mut reply: Reply,
    timeout: Duration,
) -> Result<Reply, Error> {
    let began = Instant::now();
    while reply.report.scanning && began.elapsed() < timeout {
        sleep(POLL_EVERY).await;
        reply = ask(session, address).await?;
    }
    Ok(reply)
}

fn percent(share: Option<f64>) -> String {
    share.map_or("-".to_owned(), |share| format!("{:.0} %", share * 100.0))
}

impl Size {
    fn cells(&self) -> [String; 3] {
        let is_real = self.factor == 1.0;
        let memory = self.memory_bytes.map_or("no limit".to_owned(), |bytes| HumanBytes(bytes).to_string());
        let mark = if self.status == "provisional" { "*" } else { "" };
        let hits = match self.hit_ratio {
            Some(ratio) => format!("{:.1} %{mark}", ratio * 100.0),
            None if self.status == "does-not-fit" => "too small".to_owned(),
            None => "-".to_owned(),
        };
        let misses = match (self.misses_per_second, self.relative_misses) {
            (Some(rate), _) if is_real && rate < 10.0 => format!("{rate:.2} / s"),
            (Some(rate), _) if is_real => format!("{} / s", HumanCount(rate.round() as u64)),
            (_, Some(relative)) => format!("{relative:.2} x{mark}"),
            (_, None) => "-".to_owned(),
        };
        [if is_real { format!("{memory} (now)") } else { memory }, hits, misses]
    }
}

impl Group {
    fn row(&self) -> [String; 10] {
        let cause = |name| percent(self.miss_causes.as_ref().and_then(|causes| *causes.get(name)?));
        [
            self.pattern.clone(),
            HumanBytes(self.bytes).to_string(),
            percent(self.memory_share),
            percent(self.no_ttl_share),
            percent(self.unread_share),
            percent(self.hit_ratio),
            cause("new"),
            cause("deleted"),
            cause("expired"),
            cause("evicted"),
        ]
    }
}

impl Report {
    fn write_curve(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows =
            ["MEMORY", "HITS", "MISSES"].map(|title| [title, "", "", "", "", ""].map(str::to_owned));
        for (column, size) in self.sizes.iter().enumerate() {
            if self.unknown.is_none() || size.factor == 1.0 {
                for (row, cell) in rows.iter_mut().zip(size.cells()) {
                    row[column + 1] = cell;
                }
            }
        }
        table(f, &rows)?;
        let period = humantime::format_duration(Duration::from_secs(self.seconds.ceil() as u64));
        if self.reads > 0 {
            writeln!(f, "\nFrom {} reads in the last {period}.", HumanCount(self.reads))?;
        } else {
            writeln!(f)?;
        }
        if self.sizes.iter().any(|size| size.status == "provisional") {
            writeln!(
                f,
                "* Provisional: a cache of this size would not have been full for all of that time."
            )?;
        }
        if self.sizes.iter().any(|size| size.status == "does-not-fit") {
            writeln!(f, "Too small: what the policy may not evict exceeds this size.")?;
        }
        match &self.unknown {
            Some(Unknown { text, nodes }) if nodes.is_empty() => writeln!(f, "{text}"),
            Some(Unknown { text, nodes }) => writeln!(f, "{text} At: {}", nodes.join(", ")),
            None => Ok(()),
        }
    }

    fn write_groups(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(groups) = &self.groups else {
            return writeln!(f, "\nKey patterns need read access to all keys.");
        };
        let is_notable = |group: &&Group| {
            [group.memory_share, group.read_share].iter().any(|&share| share >= Some(SHARE_MIN))
        };
        let titles = [
            "KEYS",
            "MEMORY",
            "SHARE",
            "NO TTL",
            "UNREAD",
            "HITS",
            "MISSES: NEW",
            "DELETED",
            "EXPIRED",
            "EVICTED",
        ];
        let mut rows = vec![titles.map(str::to_owned)];
        rows.extend(groups.iter().filter(is_notable).map(Group::row));
        if rows.len() > 1 {
            writeln!(f)?;
            table(f, &rows)?;
            writeln!(f)?;
        }
        if rows.iter().any(|row| row[1..].iter().any(|cell| cell == "-")) {
            writeln!(f, "A dash means that there are too few samples.")?;
        }
        let hidden = groups.len() + 1 - rows.len();
        if hidden > 0 {
            writeln!(
                f,
                "--json also lists {} with under 0.5 % of the memory and the reads.",
                count(hidden, "pattern")
            )?;
        }
        match self.scan_age_seconds {
            Some(age @ 10..) => {
                writeln!(
                    f,
                    "The keys were scanned {} ago.",
                    humantime::format_duration(Duration::from_secs(age))
                )
            }
            _ if self.scanning => {
                writeln!(f, "The scan of the keys has not ended. Run this again to continue it.")
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.write_curve(f)?;
        self.report.write_groups(f)?;
        for Missing { address, error } in &self.report.unreachable {
            writeln!(f, "The report lacks {address}: {error}.")?;
        }
        Ok(())
    }
}
