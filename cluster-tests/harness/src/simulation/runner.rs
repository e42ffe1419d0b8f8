//! Starts the process of one simulation, and collects its outcome.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, Once, PoisonError};
use std::{env, thread};

use nuthatch_proto::splitmix;
use rustix::process::{Resource, getrlimit};
use tempfile::TempDir;

use super::{INNER_SEED, library, notice};
use crate::machine::LIBRARY;

/// Servers keep paths in memory and show them in replies, so the directory's path has this length wherever it is.
const DIRECTORY_LEN: usize = 40;

/// With fewer, a server lowers `maxclients`.
const DESCRIPTORS: u64 = 15_000;

/// The number of this process's simulations on each core.
static CORES: Mutex<BTreeMap<usize, usize>> = Mutex::new(BTreeMap::new());

/// How a simulation has ended.
#[derive(Debug)]
pub struct Outcome {
    /// Whether the test has run and passed.
    pub has_passed: bool,
    /// False if the system does not allow the same addresses in every run.
    pub can_be_replayed: bool,
    /// What the test has printed. The last line has its duration and a hash of its schedule.
    pub output: String,
}

/// The variables that a test may read. A simulation gets no other, because the environment's size moves the stack.
pub(super) fn test_settings() -> impl Iterator<Item = (String, String)> {
    let variables =
        env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    BTreeMap::from_iter(variables.filter(|(name, _)| name.starts_with("NUTHATCH_LIFECYCLE_"))).into_iter()
}

/// Runs a test of this binary in a simulation.
pub fn run(test: &str, seed: u64) -> Outcome {
    // The child inherits the core and the address layout from its thread, which the caller's later children must not.
    thread::scope(|scope| scope.spawn(|| run_on_this_thread(test, seed)).join())
        .expect("the simulation starts")
}

fn run_on_this_thread(test: &str, seed: u64) -> Outcome {
    let directory = create_directory();
    assert!(!directory.path().to_string_lossy().contains([':', ';']), "the loader cannot use this TMPDIR");
    let output_path = directory.path().join("output");
    let output = File::create(&output_path).expect("the temporary directory is writable");
    let mut command = command(test, seed, directory.path());
    command.stdin(Stdio::null()).stderr(output.try_clone().expect("a descriptor is free")).stdout(output);

    let obstacle = replay_obstacle(directory.path());
    if let Some(obstacle) = obstacle {
        static NOTICE: Once = Once::new();
        NOTICE.call_once(|| notice(&format!("seeds may not replay elsewhere: {obstacle}")));
    }
    let can_be_replayed = library::fix_addresses();
    if !can_be_replayed {
        static NOTICE: Once = Once::new();
        NOTICE
            .call_once(|| notice("seeds do not replay exactly: address randomisation cannot be turned off"));
    }
    let core = Core::take();
    let status = command.status().expect("the test binary runs");
    drop(core);

    let mut output = read_text(&output_path);
    let has_passed = status.success() && output.contains("test result: ok. 1 passed");
    if !has_passed {
        // A test that panics prints its servers' logs and removes them. One that the scheduler ends cannot.
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let log = entry.path().join("log");
            if log.exists() {
                output += &format!("--- log of {}\n{}", entry.file_name().display(), read_text(&log));
            }
        }
    }
    Outcome { has_passed, can_be_replayed, output }
}

/// What gives a seed another schedule here than on other machines.
fn replay_obstacle(directory: &Path) -> Option<&'static str> {
    if directory.as_os_str().len() > DIRECTORY_LEN {
        return Some("TMPDIR is longer than 24 bytes");
    }
    let has_few_descriptors = getrlimit(Resource::Nofile).maximum.is_some_and(|limit| limit < DESCRIPTORS);
    has_few_descriptors.then_some("the hard limit on open files is below 15,000")
}

fn read_text(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn create_directory() -> TempDir {
    const RANDOM_LEN: usize = 6;
    let parent_len = env::temp_dir().join("").as_os_str().len();
    let width = DIRECTORY_LEN.saturating_sub(parent_len + RANDOM_LEN);
    let prefix = format!("{:-<width$}", "nuthatch-");
    let directory = tempfile::Builder::new().prefix(&prefix).rand_bytes(RANDOM_LEN).tempdir();
    directory.expect("the temporary directory is writable")
}

fn command(test: &str, seed: u64, directory: &Path) -> Command {
    let program = directory.join("test");
    let test_binary = env::current_exe().expect("this program has a path");
    symlink(test_binary, &program).expect("the temporary directory is writable");
    symlink(&*LIBRARY, directory.join("machine.so")).expect("the temporary directory is writable");
    // With one seed, different tests meet different faults.
    let world_seed = test.bytes().fold(seed, |state, byte| splitmix::mix(state) ^ u64::from(byte));

    let mut command = Command::new(program);
    command.args(["--exact", test, "--include-ignored", "--nocapture", "--quiet", "--test-threads", "1"]);
    command.env_clear().envs(test_settings()).env("RUST_BACKTRACE", "1").env("TMPDIR", directory);
    command.env("LD_LIBRARY_PATH", directory).env("LD_PRELOAD", "machine.so");
    command.env(INNER_SEED, seed.to_string()).env("SIMULATION_SEED", format!("{world_seed:016x}"));
    command
}

/// A simulation runs one thread at a time, and switches far faster on one core than between cores.
struct Core(usize);

impl Core {
    /// Binds this thread to the core with the fewest simulations.
    fn take() -> Self {
        let mut cores = CORES.lock().unwrap_or_else(PoisonError::into_inner);
        let least_used =
            library::allowed_cores().into_iter().min_by_key(|core| cores.get(core).unwrap_or(&0));
        let core = least_used.unwrap_or(0);
        *cores.entry(core).or_default() += 1;
        library::bind_to_core(core);
        Self(core)
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        *CORES.lock().unwrap_or_else(PoisonError::into_inner).entry(self.0).or_insert(1) -= 1;
    }
}
