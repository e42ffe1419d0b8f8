//! `redis-cli --cluster`: what operators of Redis and Valkey move slots with, and mend them. What it says is kept beside the nodes' directories.
//!
//! It waits for nodes that stand still, for as long as they do. So whoever starts it says for how long it may, and it is killed then, as an
//! operator would end it.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::cluster::{Cluster, Layout, launch};
use super::health::{self, Patience};
use super::interruption;
use super::target::{Target, check_binary};
use crate::conformance::Trouble;

/// How often it is looked how far it has come: a slot takes it a millisecond or two.
const LOOK: Duration = Duration::from_millis(1);

/// How long it may take until it moves the first slots.
const START_LIMIT: Duration = Duration::from_secs(30);

/// It asks some questions although it is told not to.
const ANSWERS: &[u8] = b"yes\nyes\nyes\nyes\n";

/// Its names, the best one first.
fn names(target: Target) -> &'static [&'static str] {
    match target {
        Target::Nuthatch | Target::Redis => &["redis-cli"],
        Target::Valkey => &["valkey-cli", "redis-cli"],
    }
}

/// The first of these programs that can be started, beside the server or where the system looks for programs.
fn find(names: &[&str], server: &Path) -> Result<PathBuf, Trouble> {
    let beside = names.iter().map(|name| server.with_file_name(name));
    let mut all = beside.chain(names.iter().map(PathBuf::from));
    all.find(|program| check_binary(program).is_ok()).ok_or_else(|| {
        let (names, server) = (names.join(" or "), server.display());
        Trouble(format!("slots are moved with {names}, which is neither beside {server} nor in PATH"))
    })
}

/// See the module.
#[derive(Debug)]
pub struct Tool<'run> {
    cluster: &'run Cluster,
    program: PathBuf,
    log: PathBuf,
}

/// Whether there is one for such a cluster.
///
/// # Errors
/// If there is none.
pub fn check(layout: &Layout) -> Result<(), Trouble> {
    find(names(layout.target), &layout.binary).map(|_| ())
}

impl<'run> Tool<'run> {
    /// The one for that cluster.
    ///
    /// # Errors
    /// If there is none.
    pub fn of(cluster: &'run Cluster) -> Result<Self, Trouble> {
        let program = find(names(cluster.layout.target), &cluster.layout.binary)?;
        Ok(Self { cluster, program, log: cluster.directory(0).with_file_name("redis-cli.log") })
    }

    /// Begins to move so many slots from one primary to another: the lowest ones, for it takes no others.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn reshard(&self, from: usize, to: usize, slots: usize) -> Result<Task, Trouble> {
        let name = |node| health::text(self.cluster.ask(node, "CLUSTER MYID"));
        let (from, to, slots) = (name(from), name(to), slots.to_string());
        let ends = ["--cluster-from", &from, "--cluster-to", &to, "--cluster-slots", &slots];
        Task::start(self.order("reshard", &ends), &self.log)
    }

    /// Mends slots that were left on their way.
    ///
    /// # Errors
    /// If it does not manage that in time.
    pub fn fix(&self, limit: Duration) -> Result<(), Trouble> {
        Task::start(self.order("fix", &[]), &self.log)?.end(limit)
    }

    fn order(&self, order: &str, options: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["--cluster", order, &self.cluster.addresses()[0].to_string()]);
        command.args(options).arg("--cluster-yes");
        command
    }
}

/// One run of it, which ends with the value.
#[derive(Debug)]
pub struct Task {
    child: Child,
    log: PathBuf,
    /// Where in the log it begins.
    begin: u64,
}

impl Task {
    fn start(mut command: Command, log: &Path) -> Result<Self, Trouble> {
        let doing = format!("starting {}", command.get_program().display());
        // Elsewhere it colours what it says.
        command.env("TERM", "dumb");
        let start = || {
            let mut said = File::options().create(true).append(true).open(log)?;
            writeln!(said, "\n{command:?}")?;
            let begin = said.metadata()?.len();
            let mut command = launch::bound(command);
            command.stdin(Stdio::piped()).stderr(said.try_clone()?).stdout(said);
            Ok((command.spawn()?, begin))
        };
        let (mut child, begin) = start().map_err(Trouble::when::<io::Error>(doing))?;
        if let Some(mut questions) = child.stdin.take() {
            // It may have ended without one.
            let _ = questions.write_all(ANSWERS);
        }
        Ok(Self { child, log: log.to_owned(), begin })
    }

    fn said(&self) -> String {
        let mut said = Vec::new();
        let mut read = || {
            let mut log = File::open(&self.log)?;
            log.seek(SeekFrom::Start(self.begin))?;
            log.read_to_end(&mut said)
        };
        // Whoever cannot read it sees that nothing moves.
        let _: io::Result<usize> = read();
        String::from_utf8_lossy(&said).into_owned()
    }

    /// How many slots it has begun to move.
    pub fn begun(&self) -> usize {
        begun(&self.said())
    }

    fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits until it moves so many slots; whether it did not end before somebody saw that.
    ///
    /// # Errors
    /// If neither comes about in time.
    pub fn reaches(&mut self, slots: usize) -> Result<bool, Trouble> {
        let patience = Patience::new(START_LIMIT);
        while !self.has_ended() {
            if self.begun() >= slots {
                return Ok(true);
            }
            if patience.is_over() {
                let said = self.last_words();
                return Err(Trouble(format!(
                    "redis-cli did not move {slots} slots in {START_LIMIT:?}: {said}"
                )));
            }
            interruption::sleep(LOOK);
        }
        Ok(false)
    }

    /// Waits until it ends. If that takes longer, it is killed.
    ///
    /// # Errors
    /// If it did not do what it was to, with what it said last.
    pub fn end(&mut self, limit: Duration) -> Result<(), Trouble> {
        let ended = Patience::new(limit).wait("redis-cli ends", || self.has_ended());
        if ended.is_err() {
            self.kill();
        }
        ended?;
        match self.child.wait() {
            Ok(status) if status.success() => Ok(()),
            Ok(_) | Err(_) => Err(Trouble(format!("redis-cli says: {}", self.last_words()))),
        }
    }

    fn kill(&mut self) {
        // It has mostly ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    fn last_words(&self) -> String {
        let said = self.said();
        said.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("nothing").trim().to_owned()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.kill();
    }
}

/// How many slots it has begun to move, by what it says. First it lists them all, without saying where they go.
fn begun(said: &str) -> usize {
    said.lines().filter(|line| line.starts_with("Moving slot ") && line.contains(" to ")).count()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    fn directory() -> TempDir {
        TempDir::with_prefix("nuthatch-tool-").expect("the temporary directory is writable")
    }

    #[test]
    fn the_plan_is_no_move() {
        let plan = "Ready to move 2 slots.\n  Resharding plan:\n    Moving slot 5398 from 07c3\n    Moving slot 5399 from 07c3\n";
        let moves = "Moving slot 5398 from 127.0.5.2:11000 to 127.0.5.1:11003: ...\nMoving slot 5399 from 127.0.5.2:11000 to 127.0.5.1:11003: ";
        assert_eq!([plan, &format!("{plan}{moves}")].map(begun), [0, 2]);
    }

    #[test]
    fn the_one_beside_the_server_is_taken() {
        let (directory, name) = (directory(), "nuthatch-no-such-tool");
        let server = directory.path().join("server");
        let missing = find(&[name], &server).expect_err("nobody has it");
        assert!(missing.0.contains(name) && missing.0.contains("PATH"), "{missing}");
        let tool = directory.path().join(name);
        // A script would not run in a temporary directory that is mounted `noexec`.
        symlink("/bin/sh", &tool).expect("writable");
        assert_eq!(find(&["nuthatch-nor-this", name], &server).expect("it is there"), tool);
    }

    /// A tool that does what the script says.
    fn task(directory: &TempDir, script: &str) -> Task {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Task::start(command, &directory.path().join("log")).expect("there is a shell")
    }

    #[test]
    fn one_that_hangs_is_ended() {
        let directory = directory();
        let mut hanging = task(&directory, "echo 'Moving slot 1 from a to b: '; exec sleep 600");
        assert!(hanging.reaches(1).expect("it says so"));
        let process = hanging.child.id();
        let late = hanging.end(Duration::ZERO).expect_err("it does not end");
        assert!(late.0.contains("redis-cli ends"), "{late}");
        assert!(!Path::new(&format!("/proc/{process}")).exists());
    }

    #[test]
    fn what_it_says_last_is_why_it_failed() {
        let directory = directory();
        let limit = Duration::from_secs(60);
        assert!(task(&directory, "read answer && [ $answer = yes ]").end(limit).is_ok());
        let mut failing = task(&directory, "echo 'the slot is open'; echo; exit 1");
        assert!(!failing.reaches(1).expect("it ends"));
        let why = failing.end(limit).expect_err("it fails");
        assert_eq!(why.0, "redis-cli says: the slot is open");
    }
}
