//! What the subcommands print, and their exit statuses.

use std::fmt::{self, Display};
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use serde::Serialize;

use crate::Error;

/// The exit status of a subcommand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Done, or healthy.
    Success = 0,
    /// The command could not do its work.
    Failure = 1,
    /// The cluster serves, but needs attention.
    Warning = 2,
    /// Data is unavailable or in danger.
    Critical = 3,
    /// The wait timed out, and the cluster is still working.
    Stalled = 4,
    /// Ctrl-C ended the wait.
    Interrupted = 130,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Format {
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl Format {
    pub(crate) fn print(&self, report: &(impl Serialize + Display)) -> Result<(), Error> {
        let text = if self.json {
            serde_json::to_string_pretty(report).map_err(io::Error::from)?
        } else {
            printable(&report.to_string())
        };
        match writeln!(io::stdout(), "{}", text.trim_end()) {
            // A reader such as `head` may stop early.
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Writes to standard error, which leaves standard output to the report.
pub(crate) fn tell(text: &str) -> io::Result<()> {
    io::stderr().write_all(printable(text).as_bytes())
}

/// Fails unless the operator types `yes`.
pub(crate) fn confirm(out: &mut impl Write, action: &str) -> Result<(), Error> {
    write!(out, "Type 'yes' to {action}: ")?;
    out.flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    if answer.trim() == "yes" {
        return Ok(());
    }
    Err(Error::Refused("not confirmed, so nothing was changed. In a script, pass --yes".into()))
}

/// Keeps text from a server from controlling the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.replace(|c: char| c.is_control() && c != '\n', "\u{fffd}")
}

/// Writes rows in aligned columns. The first row is the header; a column that has nothing below it is left out.
pub(crate) fn table<const N: usize>(f: &mut fmt::Formatter<'_>, rows: &[[String; N]]) -> fmt::Result {
    let is_used = |column: &usize| rows.iter().skip(1).any(|row| !row[*column].is_empty());
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let columns: Vec<_> = (0..N).filter(is_used).map(|column| (column, width(column))).collect();
    rows.iter().try_for_each(|row| {
        let cells: Vec<_> =
            columns.iter().map(|&(column, width)| format!("{:width$}", row[column])).collect();
        writeln!(f, "{}", cells.join("  ").trim_end())
    })
}

/// `1 shard`, `2 shards`.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
