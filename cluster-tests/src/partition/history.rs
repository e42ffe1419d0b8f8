//! What clients asked and what they heard, and the faults meanwhile: the record that everything is judged by.
//!
//! All clients, the nemesis and the proxies are in one process, so all times are of one monotonic clock and the order of
//! what did not overlap is exact. They are microseconds since the run began.
//!
//! A client never tries again by itself: each attempt is an operation of its own. One that was certainly not carried out has
//! *failed*; one of which nobody knows is *unknown*, and may take effect at any time after it was asked for, or never.
//!
//! A history is a file of JSON lines: first the run, then the faults, troubles and epochs, then the operations and transactions, each
//! in the order in which they ended, and last how many lines that were: of a part nobody can say what is missing.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::ops::RangeInclusive;
use std::path::Path;

use nuthatch_proto::slot::SLOT_COUNT;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::agreed::Agreement;
use super::cached::Access;
use super::keys::Key;
use super::messages::{Hearing, Publication};
use super::replica_reads::Probe;
use super::tally::Tally;
use super::target::{Mode, Target};
use super::transaction::Transaction;
use crate::conformance::Trouble;

/// How many shards can share the slots.
const SHARDS: RangeInclusive<usize> = 1..=SLOT_COUNT as usize;

/// Microseconds since the run began.
pub type Micros = u64;

/// What an operation does to its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Sets it to the operation's value, which nobody else ever writes.
    Write,
    /// Reads it; the value is what was read, if there was one.
    Read,
}

/// What a client heard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    /// It was done.
    Ok,
    /// Somebody else is to be asked.
    Moved,
    /// CLUSTERDOWN: nobody serves the slot here.
    Down,
    /// NOREPLICAS: refused before it was carried out.
    NoReplicas,
    /// No connection came about.
    Refused,
    /// UNCERTAIN: the server cannot say whether it lasts.
    Uncertain,
    /// Nothing came in time.
    Timeout,
    /// The connection ended first.
    Closed,
    /// Another error.
    Error,
}

/// What is known of an operation's effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It took effect between its two times.
    Happened,
    /// It had none.
    None,
    /// It took effect at some time after it was asked for, or never.
    Unknown,
}

impl Answer {
    /// All there are.
    pub const ALL: [Self; 9] = [
        Self::Ok,
        Self::Moved,
        Self::Down,
        Self::NoReplicas,
        Self::Refused,
        Self::Uncertain,
        Self::Timeout,
        Self::Closed,
        Self::Error,
    ];

    /// What it says of the operation.
    pub fn effect(self) -> Effect {
        match self {
            Self::Ok => Effect::Happened,
            Self::Moved | Self::Down | Self::NoReplicas | Self::Refused => Effect::None,
            Self::Uncertain | Self::Timeout | Self::Closed | Self::Error => Effect::Unknown,
        }
    }

    /// The same of something that was certainly not carried out, whatever was said about why.
    pub fn of_refused(self) -> Self {
        if self.effect() == Effect::None { self } else { Self::Down }
    }

    /// What an error reply means.
    pub fn of_error(text: &str) -> Self {
        match text.split(' ').next().unwrap_or_default() {
            "MOVED" | "ASK" => Self::Moved,
            "CLUSTERDOWN" | "TRYAGAIN" | "LOADING" | "MASTERDOWN" | "READONLY" => Self::Down,
            "NOREPLICAS" => Self::NoReplicas,
            "UNCERTAIN" => Self::Uncertain,
            _ => Self::Error,
        }
    }
}

/// One attempt of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Who asked. Number 0 is the sweep, which reads back what others wrote.
    pub client: u32,
    /// Which node was asked.
    pub node: usize,
    /// What was asked for.
    pub action: Action,
    /// Of which key.
    pub key: Key,
    /// What was to be written, or what was read.
    pub value: Option<u64>,
    /// When it was asked for.
    pub from: Micros,
    /// When the answer was there, or the client gave up.
    pub to: Micros,
    /// What the client heard.
    pub answer: Answer,
}

/// Something that was broken, and mended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// What was done, for people.
    pub what: String,
    /// The shards whose primary was hit, or that were hit otherwise.
    pub shards: Vec<usize>,
    /// When it began.
    pub from: Micros,
    /// When it was mended.
    pub to: Micros,
    /// When the cluster was whole again; none if that took too long.
    pub healthy: Option<Micros>,
    /// When an operator gave up what the shards had held, of which no copy was left; none if nobody did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_up: Option<Micros>,
    /// A FLUSHALL of one of the shards, between the first of which and the next slots moved; none if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flush: Option<Flush>,
    /// Whether the node ended by itself whose disk refused something of its metadata; none if no disk did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<bool>,
    /// From when to when one copy of the shards was left alone; none if that was never so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone: Option<(Micros, Micros)>,
    /// Who left in order, and was started again when this was mended, or made way for another node; none if nobody did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retired: Option<usize>,
    /// What it was made of, each with its own time. Older histories do not say.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blows: Vec<Blow>,
}

impl Fault {
    /// Which shards were hit from when to when, a row for each blow; no shard is all of them.
    pub fn hits(&self) -> impl Iterator<Item = (&[usize], Micros, Micros)> {
        let whole = self.blows.is_empty().then_some((&self.shards[..], self.from, self.to));
        let blows = self.blows.iter().map(|blow| (&blow.shards[..], blow.from, blow.to));
        whole.into_iter().chain(blows)
    }

    /// Whether another one began before the cluster was whole again after this one, and was not over before this one began.
    pub fn overlaps(&self, other: &Self) -> bool {
        let end = |fault: &Self| fault.healthy.unwrap_or(fault.to).max(fault.to);
        self.from < end(other) && other.from < end(self)
    }
}

/// One thing that was done to nodes, as part of a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blow {
    /// What it was.
    pub means: Means,
    /// Whom it hit; nobody in particular if there is none.
    pub nodes: Vec<usize>,
    /// The shards that they held then; all if there is none.
    pub shards: Vec<usize>,
    /// When it fell.
    pub from: Micros,
    /// When it was mended.
    pub to: Micros,
}

/// What can be done to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Means {
    /// Its process is ended at once.
    Kill,
    /// Its process ends by itself, as it should when its disk fails.
    End,
    /// Its process is asked to end.
    Term,
    /// Its process stands still.
    Stop,
    /// Links of it let nothing through.
    Cut,
    /// Links of it are slow, narrow, or break.
    Impair,
    /// Its disk fails, or has something else than what was written.
    Disk,
    /// Its wall clock is wrong.
    Clock,
    /// It has no memory left.
    Memory,
    /// It has huge values, and very many writes to them.
    Load,
    /// An operator gave it an order at the wrong moment.
    Order,
}

impl Means {
    /// For people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill -9",
            Self::End => "ends by itself",
            Self::Term => "SIGTERM",
            Self::Stop => "SIGSTOP",
            Self::Cut => "cut off",
            Self::Impair => "badly connected",
            Self::Disk => "disk fails",
            Self::Clock => "wrong clock",
            Self::Memory => "no memory",
            Self::Load => "under load",
            Self::Order => "an operator's order",
        }
    }
}

/// A FLUSHALL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flush {
    /// The shard whose primary was asked.
    pub shard: usize,
    /// When it was asked.
    pub from: Micros,
    /// When it had answered.
    pub to: Micros,
}

/// Who owned a shard's slots in which epoch, as somebody first saw it at any node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sight {
    /// When that was.
    pub at: Micros,
    /// The shard, or above all of them its slots that move.
    pub group: usize,
    /// The node.
    pub owner: usize,
    /// The epoch: whoever got the slots last has the highest.
    pub epoch: u64,
}

/// Slots that a node owned in an epoch, as somebody first saw it at any node. Noted where all slots move: then an epoch says nothing
/// about a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// The node.
    pub owner: usize,
    /// The epoch: whoever got a slot last has the highest.
    pub epoch: u64,
    /// The slots, as ranges.
    pub ranges: Vec<(usize, usize)>,
}

/// Something that was measured while things were broken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measure {
    /// What, for people.
    pub figure: String,
    /// How much.
    pub amount: u64,
}

impl Measure {
    /// The figure of a metadata group that has lost its leader.
    pub const LEAD_MOVED: &str = "ms until the metadata group had a new term";
    /// That of a full primary while a replica copies it.
    pub const MEMORY_OVER: &str = "peak of memory over maxmemory, %";
    /// For how long a side of a migration stood still at a step, until links were cut.
    pub const STOPPED_BEFORE_CUT: &str = "stood still before the cut, ms";
    /// The rise of `proxy_recovered` at one entry node during a kill.
    pub(super) const RECOVERED: &str = "requests that an entry node recovered";
    /// The same of `proxy_resent`.
    pub(super) const RESENT: &str = "requests that an entry node resent";
}

/// What a run was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The scenario's name.
    pub scenario: String,
    /// Those whose faults took turns with its own.
    #[serde(default)]
    pub also: Vec<String>,
    /// What clients did beside reading and writing, as `--workload` names it.
    #[serde(default)]
    pub workload: Vec<String>,
    /// What was tested.
    pub target: Target,
    /// Its version, if it is known.
    #[serde(default)]
    pub version: String,
    /// The options that its nodes were given beside the usual ones.
    #[serde(default)]
    pub options: Vec<(String, String)>,
    /// What is promised.
    pub mode: Mode,
    /// What chose the faults.
    pub seed: u64,
    /// How many shards share the slots evenly.
    pub shards: usize,
    /// The longest time for which the clients themselves stood still, because the machine was busy or they were stopped: what
    /// looks like an outage may be that.
    pub stall: Micros,
    /// The command that does the same again.
    pub again: String,
    /// Whether the last slots of each shard changed hands.
    #[serde(default)]
    pub moves: bool,
    /// The most memory that a node took, in KiB.
    #[serde(default)]
    pub memory: u64,
    /// What the nodes counted themselves.
    #[serde(default)]
    pub tally: Tally,
}

impl Setting {
    /// What names the rule that a server does without which was built for that.
    pub const WITHOUT: &str = "NUTHATCH_WITHOUT=";

    /// What was tested, with its version and the options that it was given, and the rule that it did without.
    pub fn server(&self) -> String {
        let options = self.options.iter().map(|(name, value)| format!("{name}={value}"));
        let rule = self.again.strip_prefix(Self::WITHOUT).and_then(|rest| rest.split(' ').next());
        let rule = rule.map(|rule| format!("without {rule}"));
        let words =
            [self.target.name().to_owned(), self.version.clone()].into_iter().chain(options).chain(rule);
        words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
    }
}

/// All of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// What was run.
    pub setting: Setting,
    /// What was broken, in order.
    pub faults: Vec<Fault>,
    /// What went wrong beside what clients saw: a process that ended, copies that differ.
    pub troubles: Vec<String>,
    /// The epochs that shards had.
    pub epochs: Vec<Sight>,
    /// Which slots nodes owned, where all of them move.
    pub holdings: Vec<Holding>,
    /// What was measured.
    pub measures: Vec<Measure>,
    /// What clients asked and heard of registers and records.
    pub operations: Vec<Operation>,
    /// What they asked and heard of all else.
    pub transactions: Vec<Transaction>,
    /// What was published.
    pub publications: Vec<Publication>,
    /// What was heard of it.
    pub hearings: Vec<Hearing>,
    /// What was asked of the metadata group's register, and heard.
    pub agreements: Vec<Agreement>,
    /// The increments and cache hits of the `cache` workload.
    pub accesses: Vec<Access>,
    /// The events of the `freshness` workload.
    pub probes: Vec<Probe>,
}

impl History {
    /// One in which nothing has happened yet.
    pub fn new(setting: Setting) -> Self {
        let (faults, troubles, epochs, operations, transactions) = Default::default();
        let (publications, hearings, agreements, holdings, measures) = Default::default();
        Self {
            setting,
            faults,
            troubles,
            epochs,
            holdings,
            measures,
            operations,
            transactions,
            publications,
            hearings,
            agreements,
            accesses: Vec::new(),
            probes: Vec::new(),
        }
    }

    /// Whether something was broken while something else was.
    pub fn has_overlaps(&self) -> bool {
        self.faults.iter().zip(self.faults.iter().skip(1)).any(|(one, next)| one.overlaps(next))
    }

    /// Writes it to a file.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn store(&self, path: &Path) -> Result<(), Trouble> {
        let write = || -> io::Result<()> {
            let (mut file, mut lines) = (BufWriter::new(File::create(path)?), 0);
            let mut line = |text: serde_json::Result<String>| {
                lines += 1;
                writeln!(file, "{}", text?)
            };
            line(serde_json::to_string(&self.setting))?;
            self.faults.iter().try_for_each(|fault| line(serde_json::to_string(fault)))?;
            self.troubles.iter().try_for_each(|trouble| line(serde_json::to_string(trouble)))?;
            self.epochs.iter().try_for_each(|epoch| line(serde_json::to_string(epoch)))?;
            self.holdings.iter().try_for_each(|holding| line(serde_json::to_string(holding)))?;
            self.measures.iter().try_for_each(|measure| line(serde_json::to_string(measure)))?;
            self.operations.iter().try_for_each(|operation| line(serde_json::to_string(operation)))?;
            self.transactions.iter().try_for_each(|asked| line(serde_json::to_string(asked)))?;
            self.publications.iter().try_for_each(|message| line(serde_json::to_string(message)))?;
            self.hearings.iter().try_for_each(|hearing| line(serde_json::to_string(hearing)))?;
            self.agreements.iter().try_for_each(|agreement| line(serde_json::to_string(agreement)))?;
            self.probes.iter().try_for_each(|probe| line(serde_json::to_string(probe)))?;
            self.accesses.iter().try_for_each(|access| line(serde_json::to_string(access)))?;
            writeln!(file, "{}", serde_json::to_string(&End { lines })?)?;
            file.flush()
        };
        write().map_err(Trouble::when(format!("writing {}", path.display())))
    }

    /// Reads one from a file.
    ///
    /// # Errors
    /// If it cannot be read, is no history, or is not whole.
    pub fn load(path: &Path) -> Result<Self, Trouble> {
        let doing = format!("reading {}", path.display());
        let file = File::open(path).map_err(Trouble::when(doing.as_str()))?;
        let places = (1..).map(|number| format!("{doing}, line {number}"));
        let mut lines = places.zip(BufReader::new(file).lines());
        let (place, first) = lines.next().ok_or_else(|| Trouble(format!("{doing}: it is empty")))?;
        let setting: Setting = parse(&place, first)?;
        if !SHARDS.contains(&setting.shards) {
            let (least, most) = (SHARDS.start(), SHARDS.end());
            let shards = setting.shards;
            return Err(Trouble(format!("{place}: `shards` is {shards}, not between {least} and {most}")));
        }
        let mut history = Self::new(setting);
        let (mut read, mut end) = (1, None);
        for (place, line) in lines {
            read += 1;
            match parse(&place, line)? {
                Line::Operation(operation) => history.operations.push(operation),
                Line::Transaction(transaction) => history.transactions.push(transaction),
                Line::Publication(publication) => history.publications.push(publication),
                Line::Hearing(hearing) => history.hearings.push(hearing),
                Line::Agreement(agreement) => history.agreements.push(agreement),
                Line::Probe(probe) => history.probes.push(probe),
                Line::Access(access) => history.accesses.push(access),
                Line::Epoch(sight) => history.epochs.push(sight),
                Line::Holding(holding) => history.holdings.push(holding),
                Line::Measure(measure) => history.measures.push(measure),
                Line::Fault(fault) => history.faults.push(fault),
                Line::Trouble(trouble) => history.troubles.push(trouble),
                Line::End(End { lines }) => end = Some(lines + 1),
            }
        }
        if end != Some(read) {
            return Err(Trouble(format!("{doing}: it is not whole: its end is missing, or lines are")));
        }
        Ok(history)
    }
}

/// The last line.
#[derive(Serialize, Deserialize)]
struct End {
    /// How many there are before it.
    lines: usize,
}

/// What the line at that place says.
fn parse<T: DeserializeOwned>(place: &str, line: io::Result<String>) -> Result<T, Trouble> {
    serde_json::from_str(&line.map_err(Trouble::when(place))?).map_err(|error| {
        // It knows only this line, and calls it the first one.
        let (error, own) = (error.to_string(), format!(" at line 1 column {}", error.column()));
        Trouble(format!("{place}: {}", error.strip_suffix(&own).unwrap_or(&error)))
    })
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Operation(Operation),
    Transaction(Transaction),
    Publication(Publication),
    Hearing(Hearing),
    Agreement(Agreement),
    Access(Access),
    Probe(Probe),
    Epoch(Sight),
    Holding(Holding),
    Measure(Measure),
    Fault(Fault),
    Trouble(String),
    End(End),
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::partition::transaction::Step;

    #[test]
    fn a_stored_history_is_the_same() {
        let setting = Setting {
            scenario: "kill".to_owned(),
            also: vec!["stop".to_owned()],
            workload: vec!["set".to_owned()],
            target: Target::Nuthatch,
            version: "1.2.3".to_owned(),
            options: vec![("appendonly".to_owned(), "yes".to_owned())],
            mode: Mode::Async,
            seed: 7,
            shards: 3,
            stall: 8,
            again: "run --scenario kill".to_owned(),
            moves: true,
            memory: 9,
            tally: Tally { terms: 1, full_syncs: 2, partial_syncs: 3, sync_bytes: 4 },
        };
        let (what, shards) = ("kill -9".to_owned(), vec![1]);
        let (given_up, alone, retired) = (Some(6), Some((5, 6)), Some(2));
        let blows = vec![Blow { means: Means::Kill, nodes: vec![4], shards: vec![1], from: 5, to: 6 }];
        let fault = Fault {
            what,
            shards,
            from: 5,
            to: 6,
            given_up,
            stopped: Some(true),
            alone,
            retired,
            blows,
            ..Fault::default()
        };
        let operation = |action, value, answer| Operation {
            client: 1,
            node: 2,
            action,
            key: Key(3),
            value,
            from: 4,
            to: 5,
            answer,
        };
        let operations = vec![
            operation(Action::Write, Some(9), Answer::Ok),
            operation(Action::Read, None, Answer::Timeout),
        ];
        let troubles = vec!["a node ended".to_owned()];
        let epochs = vec![Sight { at: 1, group: 2, owner: 1, epoch: 3 }];
        let holdings = vec![Holding { owner: 1, epoch: 2, ranges: vec![(3, 4)] }];
        let measures = vec![Measure { figure: "slots moved".to_owned(), amount: 9 }];
        let steps = vec![Step::Append(Key(1), 2), Step::List(Key(1), vec![2]), Step::Get(Key(1), None)];
        let transaction = Transaction { client: 1, node: 2, steps, from: 3, to: 4, answer: Answer::Ok };
        let (publisher, message, answer) = (1, 4, Answer::Ok);
        let history = History {
            faults: vec![fault],
            troubles,
            epochs,
            agreements: vec![Agreement { asked: operations[0], index: Some(7), own: false }],
            holdings,
            measures,
            operations,
            transactions: vec![transaction],
            publications: vec![Publication { publisher, node: 2, message, from: 1, to: 2, answer }],
            hearings: vec![Hearing { listens_at: 1, from: 1, to: 9, heard: vec![(2, message)] }],
            ..History::new(setting)
        };
        let directory = directory();
        let path = directory.path().join("history.jsonl");
        history.store(&path).expect("writable");
        let loaded = History::load(&path).expect("a history");
        assert_eq!(loaded, history);
        assert_eq!(loaded.setting.server(), "nuthatch 1.2.3 appendonly=yes");
        let text = std::fs::read_to_string(&path).expect("it is there");
        let lines: Vec<_> = text.lines().collect();
        for left_out in 1..lines.len() {
            let part = [&lines[..left_out], &lines[left_out + 1..]].concat();
            check_broken(&part, "it is not whole: its end is missing, or lines are");
        }
    }

    fn directory() -> TempDir {
        TempDir::with_prefix("nuthatch-history-").expect("the temporary directory is writable")
    }

    /// Why a file with these lines is no history.
    #[track_caller]
    fn check_broken(lines: &[&str], expected: &str) {
        let directory = directory();
        let path = directory.path().join("history.jsonl");
        std::fs::write(&path, lines.join("\n")).expect("writable");
        let Trouble(why) = History::load(&path).expect_err("it is none");
        assert!(why.ends_with(expected), "{why}");
    }

    #[test]
    fn a_broken_file_is_told_by_its_line() {
        let setting = |shards| {
            format!(
                r#"{{"scenario":"","target":"nuthatch","mode":"async","seed":1,"shards":{shards},"stall":0,"again":""}}"#
            )
        };
        check_broken(
            &[&setting(3), r#""a trouble""#, r#"{"client":1,"#],
            "line 3: EOF while parsing a value",
        );
        check_broken(&["7"], "line 1: invalid type: integer `7`, expected struct Setting");
        check_broken(&[&setting(0)], "line 1: `shards` is 0, not between 1 and 16384");
        check_broken(&[&setting(50_000_000)], "`shards` is 50000000, not between 1 and 16384");
    }

    #[test]
    fn what_was_refused_has_not_happened_and_what_was_cut_off_may_have() {
        for (text, effect) in [
            ("MOVED 5 127.0.0.1:7001", Effect::None),
            ("CLUSTERDOWN The cluster is down", Effect::None),
            ("NOREPLICAS Not enough good replicas to write.", Effect::None),
            ("UNCERTAIN", Effect::Unknown),
            ("ERR whatever", Effect::Unknown),
        ] {
            assert_eq!(Answer::of_error(text).effect(), effect, "{text}");
        }
    }
}
