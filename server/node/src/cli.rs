//! The subcommands: from the command line to an exit code.
//!
//! `server` takes redis-server's arguments, which are not what an ordinary parser of flags expects (an option may have
//! several words, and a file may come first); the configuration reads them itself. `server` may be left out before an
//! option or a file. Under the name `redis-server` or `valkey-server`, the binary runs the subcommand of that name.

mod address_flags;
mod check;
mod dev;
mod serve;

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};
use nuthatch_config::Program;
use nuthatch_proto::REDIS_VERSION;

use crate::sys::{BUILD, clock, mutation, panics};
use crate::telemetry::escape::Escaped;

/// Nuthatch, a distributed cache server that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(name = "nuthatch")]
struct Cli {
    /// Print the version
    #[arg(short, long, short_alias = 'V')]
    version: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node; `nuthatch server --help` lists the options
    Server(RawArguments),
    /// Run one node in Redis's place: relative paths start at `dir`, and Redis's append-only file is kept up to date
    RedisServer(RawArguments),
    /// Like `redis-server`, with Valkey's version line
    #[command(hide = true)]
    ValkeyServer(RawArguments),
    /// Run a local cluster until Ctrl-C
    Dev(dev::Arguments),
    #[command(flatten)]
    Control(nuthatch_ctl::Command),
    /// Show the hit ratio at other sizes, and the memory and misses of each key pattern
    #[command(after_help = "Exit status: 0 done, 1 error, 2 the report lacks a node.")]
    Insight(nuthatch_ctl::Insight),
    /// Keep a read-only copy of a cluster in another region, and switch to it
    Standby(nuthatch_ctl::Standby),
    /// Back up a server or a whole cluster to a directory or to S3
    Backup(nuthatch_backup::Backup),
    /// Restore a backup or RDB files into a server or a cluster of any size
    Restore(nuthatch_backup::Restore),
    /// Work with configuration files
    #[command(subcommand)]
    Config(check::Command),
    /// Print the completion script for a shell
    Completions { shell: clap_complete::Shell },
    /// A child process of `dev`: its parent's process ID, then the arguments of `server`
    #[command(hide = true)]
    DevNode(RawArguments),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
struct RawArguments {
    /// A configuration file, then options as `--name value`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Runs the binary with these arguments (without the program's name).
pub fn run(mut arguments: Vec<OsString>) -> ExitCode {
    panics::end_the_process();
    clock::begin_at_rate();
    #[cfg(debug_assertions)]
    crate::sys::failpoints::enable_switch_points();
    #[cfg(debug_assertions)]
    crate::sys::failpoints::force_compression_if_set();
    if let Err(error) = mutation::begin() {
        return fail(&format!("nuthatch: {error}\n"));
    }
    if let Some(subcommand) = std::env::args_os().next().and_then(|path| subcommand_of_name(path.as_ref())) {
        arguments.splice(..0, subcommand.iter().map(OsString::from));
    }
    let command = match parse(arguments) {
        Ok(Cli { version: true, .. }) => return say(&version()),
        Ok(Cli { command: Some(command), .. }) => command,
        Ok(Cli { command: None, .. }) => return fail(&Cli::command().render_help().to_string()),
        // Not `error.exit()`, which uses status 2: that means a degraded cluster here.
        Err(error) if error.use_stderr() => return fail(&error.to_string()),
        Err(help) => return say(&help.to_string()),
    };
    match command {
        Command::Server(raw) => serve::run(&raw.arguments, Program::Server, &version()),
        Command::RedisServer(raw) => serve::run(&raw.arguments, Program::RedisServer, &peer_version("Redis")),
        Command::ValkeyServer(raw) => {
            serve::run(&raw.arguments, Program::RedisServer, &peer_version("Valkey"))
        }
        Command::Dev(arguments) => finish("dev", dev::run(&arguments)),
        Command::Control(command) => control(command.name(), command.run()),
        Command::Insight(insight) => control("insight", insight.run()),
        Command::Standby(standby) => control("standby", standby.run()),
        Command::Config(command) => check::run(&command),
        Command::Completions { shell } => say(&completions(shell)),
        Command::Backup(backup) => report("backup", backup.run()),
        Command::Restore(restore) => report("restore", restore.run()),
        Command::DevNode(raw) => dev::run_as_child(&raw.arguments)
            .map_or(ExitCode::FAILURE, |rest| serve::run(rest, Program::DevNode, &version())),
    }
}

/// The first arguments that a link of this name stands for.
fn subcommand_of_name(program: &Path) -> Option<&'static [&'static str]> {
    match program.file_name()?.to_str()? {
        "redis-server" => Some(&["redis-server"]),
        "valkey-server" => Some(&["valkey-server"]),
        // This option gets the error that names the replacement.
        "redis-sentinel" | "valkey-sentinel" => Some(&["redis-server", "--sentinel"]),
        _ => None,
    }
}

/// Parses the command line, implying `server` before an option or a configuration file.
fn parse(mut arguments: Vec<OsString>) -> Result<Cli, clap::Error> {
    match arguments.first().and_then(|first| first.to_str()) {
        Some("-v" | "-V" | "--version" | "--help") => arguments.truncate(1),
        Some(first) if first.starts_with("--") || first.ends_with(".conf") => {
            arguments.insert(0, "server".into())
        }
        Some(first)
            if nuthatch_ctl::Command::has_subcommand(first)
                || ["backup", "insight", "restore", "standby"].contains(&first) =>
        {
            address_flags::rewrite(&mut arguments)
                .map_err(|text| clap::Error::raw(clap::error::ErrorKind::InvalidValue, text))?;
            let with_default = address_flags::with_default(&arguments);
            return parse_exactly(arguments).or_else(|error| match with_default {
                Some(arguments) if error.use_stderr() => parse_exactly(arguments).map_err(|_| error),
                Some(_) | None => Err(error),
            });
        }
        Some(_) | None => {}
    }
    parse_exactly(arguments)
}

fn parse_exactly(arguments: Vec<OsString>) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(std::iter::once("nuthatch".into()).chain(arguments))
}

/// Reports a subcommand's result.
fn finish(subcommand: &str, result: Result<(), impl Display>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&format!("nuthatch {subcommand}: {error}\n")),
    }
}

/// Like [`finish`], for a subcommand with several exit statuses.
fn control(subcommand: &str, result: Result<nuthatch_ctl::Exit, nuthatch_ctl::Error>) -> ExitCode {
    let exit = result.unwrap_or_else(|error| {
        fail(&format!("nuthatch {subcommand}: {}\n", Escaped::new(&error)));
        error.exit()
    });
    exit.into()
}

/// Like [`finish`], for a subcommand that returns a summary.
fn report(subcommand: &str, result: Result<impl Display, impl Display>) -> ExitCode {
    result.map_or_else(|error| finish(subcommand, Err(error)), |summary| say(&format!("{summary}\n")))
}

fn completions(shell: clap_complete::Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "nuthatch", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// The line that `-v` prints, in the form of redis-server's, which tools read.
fn version() -> String {
    format!(
        "Nuthatch server v={REDIS_VERSION} nuthatch={} malloc=mimalloc bits={} build={BUILD}\n",
        env!("CARGO_PKG_VERSION"),
        usize::BITS
    )
}

/// The line of `redis-server --version` or `valkey-server --version`, which provisioning tools parse.
fn peer_version(peer: &str) -> String {
    format!(
        "{peer} server v={REDIS_VERSION} sha=00000000:0 malloc=mimalloc bits={} build={BUILD} nuthatch={}\n",
        usize::BITS,
        env!("CARGO_PKG_VERSION"),
    )
}

fn say(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        // A reader such as `head` may stop early.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => fail(&format!("nuthatch: {error}\n")),
        Ok(()) | Err(_) => ExitCode::SUCCESS,
    }
}

#[expect(clippy::print_stderr, reason = "there is no log yet when the start fails")]
fn fail(text: &str) -> ExitCode {
    eprint!("{text}");
    ExitCode::FAILURE
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Cli, String> {
        parse(line.split(' ').map(OsString::from).collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn server_arguments_pass_through_unchanged() {
        for line in [
            "server --help",
            "server -v",
            "server - --bind * -::*",
            "server help",
            "--save  --requirepass -- --port=1",
            "redis.conf --slowlog-log-slower-than -1",
        ] {
            let Some(Command::Server(raw)) = parsed(line).expect(line).command else { panic!("{line}") };
            assert_eq!(raw.arguments.join(" "), line.trim_start_matches("server "));
        }
    }

    #[test]
    fn released_command_lines_parse() {
        for line in ["-v", "-V", "--version", "--version --port 1"] {
            assert!(parsed(line).expect(line).version);
        }
        for line in ["dev", "dev --replicas 0 -- --maxmemory 1gb", "dev add-node --port 1 -- --hz 1"] {
            assert!(matches!(parsed(line).expect(line).command, Some(Command::Dev(_))));
        }
    }

    #[test]
    fn the_address_is_a_url_or_defaults_to_the_local_node() {
        for (line, address) in [
            ("status --json", "127.0.0.1:6379"),
            ("standby status", "127.0.0.1:6379"),
            ("backup out", "127.0.0.1:6379"),
            ("restore /a.rdb /b.rdb", "127.0.0.1:6379"),
            ("doctor redis://ada:secret@cache/2", "cache:6379"),
            ("backup valkey://cache:7000 out", "cache:7000"),
        ] {
            let text = format!("{:?}", parsed(line).expect(line));
            assert!(text.contains(address) && !text.contains("secret"), "{text}");
        }
        for line in [
            "backup cache:7000",
            "backup localhost",
            "status cache",
            "remove",
            "restore a.rdb --flush",
            "status redis://:secret@",
        ] {
            assert!(!parsed(line).expect_err(line).contains("secret"));
        }
    }

    #[test]
    fn errors_and_help_name_their_subject() {
        for (line, expected) in [
            ("serve", "'serve'"),
            ("dev --bogus", "'--bogus'"),
            ("dev --primaries 0", "--primaries"),
            ("dev --port 1 add-node", "add-node"),
            ("dev --help", "Run a local cluster"),
            ("help", "Run one node"),
        ] {
            let text = parsed(line).expect_err(line);
            assert!(text.contains(expected), "{line}: {text}");
        }
    }
}
