//! INFO: the node in lines of `field:value`, by sections.
//!
//! Tools find fields by looking for a piece of text, so their order matters: `used_memory:` comes before any other
//! `used_memory...`, `loading:` before `async_loading:`. Fields of Redis whose matter does not exist here carry the
//! value that says so (no snapshot under way, no replicas), because tools expect the field.
//!
//! [`sections`](Section) write what they know; [`system`] reads what only the operating system knows.

mod activity;
mod commands;
mod fields;
mod insight;
pub(crate) mod memcached;
mod memory;
mod merge;
mod persistence;
mod replication;
pub(crate) mod share;
mod standby;
mod state;
pub(crate) mod system;

use std::cell::OnceCell;

use nuthatch_engine::{DatabaseStats, Report};
use nuthatch_proto::command_table::{MODULES, Module};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, ReplyWriter};

pub(crate) use self::commands::runnable_commands;
pub(crate) use self::fields::Fields;
use super::Call;
use crate::clients::Client;
use crate::state::Node;
use crate::telemetry::escape::Escaped;

/// A part of INFO.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Section {
    Server,
    Tls,
    Clients,
    Memory,
    Persistence,
    Threads,
    Stats,
    Replication,
    Cpu,
    Modules,
    CommandStats,
    ErrorStats,
    LatencyStats,
    UserStats,
    DatabaseStats,
    Cluster,
    Standby,
    Memcached,
    Keyspace,
    KeySizes,
    Insight,
    Compressibility,
}

/// All sections with their names, in the order they are printed, and whether INFO alone prints them.
const SECTIONS: [(Section, &str, bool); 22] = [
    (Section::Server, "server", true),
    (Section::Tls, "tls", true),
    (Section::Clients, "clients", true),
    (Section::Memory, "memory", true),
    (Section::Persistence, "persistence", true),
    (Section::Threads, "threads", false),
    (Section::Stats, "stats", true),
    (Section::Replication, "replication", true),
    (Section::Cpu, "cpu", true),
    (Section::Modules, "modules", true),
    (Section::CommandStats, "commandstats", false),
    (Section::ErrorStats, "errorstats", true),
    (Section::LatencyStats, "latencystats", false),
    (Section::UserStats, "userstats", false),
    (Section::DatabaseStats, "databasestats", false),
    (Section::Cluster, "cluster", true),
    (Section::Standby, "standby", true),
    (Section::Memcached, "memcached", true),
    (Section::Keyspace, "keyspace", true),
    (Section::KeySizes, "keysizes", false),
    (Section::Insight, "insight", false),
    (Section::Compressibility, "compressibility", false),
];

/// The sections that the arguments name, in the order of printing.
fn wanted(names: Args<'_>) -> Vec<Section> {
    let asked = |wanted: &str| names.iter().any(|name| name.eq_ignore_ascii_case(wanted.as_bytes()));
    let all = asked("all") || asked("everything");
    let usual = names.is_empty() || asked("default");
    // An estimate trains a dictionary, which is too much work for every scrape.
    let is_wanted = |&(section, name, by_default): &(Section, &str, bool)| {
        (all && section != Section::Compressibility) || (usual && by_default) || asked(name)
    };
    SECTIONS.iter().filter(|row| is_wanted(row)).map(|&(section, ..)| section).collect()
}

/// What the sections read. Figures that lock every slot are computed once, unless the caller has brought them.
struct Source<'a> {
    node: &'a Node,
    report: &'a Report<'a>,
    /// The client that asks; none for the HTTP port.
    client: Option<&'a Client>,
    now: Timestamp,
    databases: OnceCell<Vec<DatabaseStats>>,
    awaited_keys: OnceCell<(usize, usize)>,
    /// If not, other figures that lock slots are left out.
    may_lock: bool,
}

impl<'a> Source<'a> {
    fn of(call: &'a Call<'_>) -> Self {
        Self {
            node: call.node,
            report: call.report,
            client: Some(&call.session.client),
            now: call.now,
            databases: OnceCell::new(),
            awaited_keys: OnceCell::new(),
            may_lock: true,
        }
    }

    fn shows_cluster(&self) -> bool {
        self.client.map_or(self.node.in_cluster(), |client| !self.node.looks_standalone_to(client))
    }

    fn databases(&self) -> &[DatabaseStats] {
        self.databases.get_or_init(|| self.report.listed_stats(self.node.time()))
    }

    fn awaited_keys(&self) -> (usize, usize) {
        *self.awaited_keys.get_or_init(|| self.report.awaited_keys())
    }
}

pub(super) fn info(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    reply.verbatim("txt", page(&Source::of(&call), wanted(call.args.skip(1))).0.as_bytes());
}

fn page(source: &Source<'_>, sections: impl IntoIterator<Item = Section>) -> Page {
    let mut page = Page::default();
    for section in sections {
        match section {
            Section::Server => state::server(&mut page, source),
            Section::Tls => state::tls(&mut page, source),
            Section::Clients => state::clients(&mut page, source),
            Section::Memory => memory::memory(&mut page, source),
            Section::Persistence => persistence::persistence(&mut page, source),
            Section::Threads => activity::threads(&mut page, source),
            Section::Stats => activity::stats(&mut page, source),
            Section::Replication => replication::replication(&mut page, source),
            Section::Cpu => activity::cpu(&mut page, source),
            Section::Modules => modules(&mut page),
            Section::CommandStats => commands::command_stats(&mut page, source),
            Section::ErrorStats => commands::error_stats(&mut page, source),
            Section::LatencyStats => commands::latency_stats(&mut page, source),
            Section::UserStats => activity::user_stats(&mut page, source),
            Section::DatabaseStats => memory::database_stats(&mut page, source),
            Section::Cluster => state::cluster(&mut page, source),
            Section::Standby => standby::standby(&mut page, source),
            Section::Memcached => memcached::section(&mut page, source),
            Section::Keyspace => state::keyspace(&mut page, source),
            Section::Compressibility => memory::compressibility(&mut page, source),
            Section::Insight => insight::section(&mut page, source),
            Section::KeySizes => memory::key_sizes(&mut page, source),
        }
    }
    page
}

/// The text so far.
#[derive(Default)]
struct Page(String);

impl Page {
    /// Begins a section.
    fn section(&mut self, title: &str) {
        let gap = if self.0.is_empty() { "" } else { "\r\n" };
        self.0.push_str(&format!("{gap}# {title}\r\n"));
    }

    /// A line.
    fn field(&mut self, name: &str, value: impl std::fmt::Display) {
        let (name, value) = (Escaped::with_delimiters(name, &[':']), Escaped::new(value));
        self.0.push_str(&format!("{name}:{value}\r\n"));
    }

    /// Several lines.
    fn fields(&mut self, lines: &[(&str, &dyn std::fmt::Display)]) {
        for (name, value) in lines {
            self.field(name, value);
        }
    }

    /// A number of bytes, and once more for people.
    fn bytes(&mut self, name: &str, bytes: u64) {
        self.field(name, bytes);
        self.field(&format!("{name}_human"), human(bytes));
    }
}

/// A number of bytes as people read it: `1.25M`.
fn human(bytes: u64) -> String {
    const UNITS: [(u64, &str); 4] = [(1 << 40, "T"), (1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    match UNITS.iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, letter)) => format!("{:.2}{letter}", bytes as f64 / *unit as f64),
        None => format!("{bytes}B"),
    }
}

fn modules(page: &mut Page) {
    page.section("Modules");
    for Module { name, version, .. } in MODULES {
        page.field(
            "module",
            format_args!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"),
        );
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;

    #[track_caller]
    fn check(names: &[&str], expected: &[Section]) {
        let names: OwnedArgs = names.iter().collect();
        assert_eq!(wanted(names.as_args()), expected);
    }

    #[test]
    fn sections_are_chosen_by_name() {
        check(&["keyspace", "SERVER", "nonsense"], &[Section::Server, Section::Keyspace]);
        check(&["nonsense"], &[]);
        let names = |names: &[&str]| wanted(names.iter().collect::<OwnedArgs>().as_args());
        assert_eq!(names(&[]).len(), 14);
        assert_eq!(names(&["default", "commandstats"]).len(), 15);
        assert_eq!(names(&["everything"]).len(), SECTIONS.len() - 1);
    }

    #[test]
    fn client_text_makes_no_field() {
        let mut page = Page::default();
        page.field("errorstat_a:b\n", "first\r\nsecond:line");
        assert_eq!(page.0, "errorstat_a\\u003ab\\n:first\\r\\nsecond:line\r\n");
    }

    #[test]
    fn bytes_read_well() {
        for (bytes, text) in
            [(0, "0B"), (1023, "1023B"), (1024, "1.00K"), (1_313_872, "1.25M"), (3 << 40, "3.00T")]
        {
            assert_eq!(human(bytes), text);
        }
    }
}
