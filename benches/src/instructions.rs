//! The check that CI runs: common requests must not take more instructions than `instructions.txt` says.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

use nuthatch_harness::Connection;

use crate::counters::{self, Profiles};
use crate::server::{Server, ServerSpec, connect, output};
use crate::suites::look_aside::{Client, Item, store};
use crate::{cluster, suites};

/// By how many percent a count may exceed its baseline.
const RISE_MAX: f64 = 3.0;

const KEYS: usize = 4096;
const DEPTH: usize = 16;

/// Stands for each key in turn.
const KEY: &str = "KEY";

/// The functions that count. Timers call none of them, so their instructions do not depend on the machine's speed.
const CONNECTION: &str = "nuthatch_node::net::connection::Connection::serve::{{closure}}";
const REPLICA: &str = "nuthatch_node::cluster::replication::applier::Applier::apply";
const LINK: &str = "nuthatch_node::net::proxy::links::Links::run_outbound::{{closure}}";

/// Left out, because it runs once per millisecond.
const SAMPLING: &str = "nuthatch_node::dispatch::account::sampling::sample_request";

const SCRIPT: &str =
    "local n = redis.call('STRLEN', KEYS[1]) return redis.call('GETRANGE', KEYS[1], n - 64, n)";

/// Compares the instructions of common requests with benches/instructions.txt
#[derive(Debug, clap::Args)]
pub struct Options {
    /// A server built with `--profile optimised`
    binary: String,
    /// Write the counts to the file instead
    #[arg(long)]
    update: bool,
}

/// What became of a check that found no rise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The counts were compared or written.
    Checked,
    /// The baseline is of another compiler or architecture.
    NotComparable,
}

/// Fails if a count has risen by more than 3 %.
pub fn run(options: &Options) -> io::Result<Outcome> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("instructions.txt");
    let build =
        format!("{} on {}", output(Command::new("rustc").arg("--version"))?.trim(), env::consts::ARCH);
    if options.update {
        let mut text = format!("{build}\n");
        for (name, count) in measure(&options.binary)? {
            let _ = writeln!(text, "{name} {count:.0}");
        }
        print!("{text}");
        fs::write(path, text)?;
        return Ok(Outcome::Checked);
    }
    let baseline = fs::read_to_string(&path)
        .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
    if baseline.lines().next() != Some(&build) {
        println!("benches/instructions.txt is not for {build}");
        return Ok(Outcome::NotComparable);
    }
    let risen = compare(&baseline, &measure(&options.binary)?)?;
    if risen.is_empty() {
        return Ok(Outcome::Checked);
    }
    Err(io::Error::other(format!(
        "the instructions of {} rose by more than {RISE_MAX} %. If that is intended, run `just instructions --update`",
        risen.join(", ")
    )))
}

/// Prints each count beside its baseline. Returns the names of those that have risen too far.
fn compare<'a>(baseline: &str, counts: &[(&'a str, f64)]) -> io::Result<Vec<&'a str>> {
    let mut risen = Vec::new();
    for &(name, count) in counts {
        let before =
            baseline.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        let before: u32 =
            before.ok_or_else(|| io::Error::other(format!("the baseline has no count for {name}")))?;
        let rise = 100.0 * (count / f64::from(before) - 1.0);
        println!("{name:16} {count:6.0} instructions, {rise:+.1} %");
        if rise > RISE_MAX {
            risen.push(name);
        }
    }
    Ok(risen)
}

/// One client waits for the replies to each pipeline, and `insync` makes each pipeline one message to the replica.
fn measure(binary: &str) -> io::Result<Vec<(&'static str, f64)>> {
    let spec = ServerSpec::new("Nuthatch", binary)
        .with("server --proxy-port {port1} --memcached-port {port2}")
        .with(suites::SERVER_OPTIONS);
    let nodes = cluster::start(&counters::under_callgrind(&spec), &all_cpus()?, 1, 1)?;
    let (primary, replica) = (&nodes[0], &nodes[1]);
    let value = "v".repeat(64);
    let mut counts = Vec::new();
    // The first run warms up.
    let profile = |run: &mut dyn FnMut() -> io::Result<()>| {
        run()?;
        counters::profile(&[primary, replica], run).map(|(profiles, ())| profiles)
    };
    for (name, words, port, functions) in [
        ("replicated-set", &["SET", KEY, &value][..], primary.port, &[CONNECTION, REPLICA][..]),
        ("set-ttl", &["SET", KEY, &value, "EX", "3600"], primary.port, &[CONNECTION]),
        ("get", &["GET", KEY], primary.port, &[CONNECTION]),
        ("forwarded-get", &["GET", KEY], replica.port + 1, &[CONNECTION, LINK]),
        ("forwarded-set", &["SET", KEY, &value], replica.port + 1, &[CONNECTION, LINK]),
    ] {
        let mut connection = connect(port)?;
        let profiles = profile(&mut || send(primary, &mut connection, words))?;
        counts.push((name, instructions_in(&profiles, functions)?));
    }
    let mut clients = [Client::connect_at(primary, primary.port + 2, true)?];
    let profiles = profile(&mut || store_items(&mut clients, value.as_bytes()))?;
    counts.push(("memcached-set", instructions_in(&profiles, &[CONNECTION])?));

    // Callgrind loses track of calls where a script switches stacks, so this is all that the IO thread runs.
    let mut connection = connect(primary.port)?;
    connection.ask("CONFIG SET key-sampling no")?;
    let profiles = profile(&mut || send(primary, &mut connection, &["EVAL", SCRIPT, "1", KEY]))?;
    counts.push(("script", profiles.busiest_thread()));
    Ok(counts.into_iter().map(|(name, count)| (name, count as f64 / KEYS as f64)).collect())
}

fn instructions_in(profiles: &Profiles, functions: &[&str]) -> io::Result<u64> {
    let mut sum = 0;
    for function in functions {
        match profiles.inclusive(function) {
            0 => {
                return Err(io::Error::other(format!(
                    "{function} did not run. Has it been renamed or inlined?"
                )));
            }
            count => sum += count,
        }
    }
    Ok(sum - profiles.inclusive(SAMPLING))
}

/// The CPUs that this process may use, as taskset takes them.
pub(crate) fn all_cpus() -> io::Result<String> {
    let status = fs::read_to_string("/proc/self/status")?;
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    Ok(list.unwrap_or("0").trim().to_owned())
}

fn keys() -> Vec<String> {
    (0..KEYS).map(|number| format!("key:{number:012}")).collect()
}

fn store_items(clients: &mut [Client], value: &[u8]) -> io::Result<()> {
    for keys in keys().chunks(DEPTH) {
        store(clients, &[keys.iter().map(|key| Item { key: key.clone(), value, ttl: 0 }).collect()])?;
    }
    Ok(())
}

/// Sends a command for each key.
fn send(server: &Server, connection: &mut Connection, words: &[&str]) -> io::Result<()> {
    for keys in keys().chunks(DEPTH) {
        let request = |key| Vec::from_iter(words.iter().map(|&word| if word == KEY { key } else { word }));
        let requests = Vec::from_iter(keys.iter().map(String::as_str).map(request));
        for reply in connection.ask_all(&requests)? {
            if reply.as_error().is_some() || reply.as_text().is_none() {
                return Err(server.error(&format!("{} got {reply:?}", words[0])));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rise_of_over_three_percent_fails() {
        let baseline = "rustc\nget-all 1\nget 1000\nset 2000\nttl 3000\n";
        let counts = [("get", 1029.0), ("set", 2061.0), ("ttl", 1500.0)];
        assert_eq!(compare(baseline, &counts).unwrap(), ["set"]);
        assert!(compare(baseline, &[("del", 1.0)]).is_err());
    }
}
