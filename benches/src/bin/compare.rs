//! `compare`, the benchmark program: Nuthatch beside Valkey and Redis, or beside another build of itself.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use nuthatch_benches::instructions::{self, Outcome};
use nuthatch_benches::{floor, hit_ratio, insight, suites};

/// The server's allocator, for the engine in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit status of a check that cannot run, as in Automake.
const SKIPPED: u8 = 77;

#[derive(Parser)]
#[command(name = "compare", args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    options: suites::Options,
}

#[derive(Subcommand)]
enum Command {
    HitRatio(hit_ratio::Options),
    Insight(insight::Options),
    Instructions(instructions::Options),
    /// The server of the suite `floor`
    #[command(hide = true)]
    FloorServer {
        port: u16,
    },
}

#[expect(clippy::print_stderr, reason = "the program has no log")]
fn main() -> ExitCode {
    let result = match Cli::parse() {
        Cli { command: Some(Command::HitRatio(options)), .. } => hit_ratio::run(options),
        Cli { command: Some(Command::Insight(options)), .. } => insight::run(&options),
        Cli { command: Some(Command::Instructions(options)), .. } => match instructions::run(&options) {
            Ok(Outcome::NotComparable) => return ExitCode::from(SKIPPED),
            outcome => outcome.map(drop),
        },
        Cli { command: Some(Command::FloorServer { port }), .. } => floor::run(port),
        Cli { command: None, options } => suites::run(options),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("compare: {error}");
    ExitCode::FAILURE
}
