//! A child process that writes to a log file and is killed when dropped.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::Signal;

use crate::launch::{Launcher, bound};
use crate::{Connection, TIMEOUT, simulation, wait_until};

/// A running or exited child process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Runs the command and appends its output to `log`.
    pub fn spawn(command: Command, log: &Path) -> io::Result<Self> {
        Ok(Self { child: redirect(command, log)?.spawn()?, log: log.to_owned() })
    }

    /// Like [`spawn`](Self::spawn), but the kernel also kills the child if this process is killed. Needs Linux.
    pub fn spawn_bound(launcher: &Launcher, command: Command, log: &Path) -> io::Result<Self> {
        Ok(Self { child: launcher.spawn(redirect(bound(command), log)?)?, log: log.to_owned() })
    }

    /// Waits until the server at `address` has loaded its data and answers PING.
    ///
    /// # Errors
    /// If the process exits first, or on a timeout. The message includes the log.
    pub fn wait_until_ready(&mut self, address: SocketAddr) -> io::Result<()> {
        let answers = || {
            let reply = Connection::connect(address, TIMEOUT).and_then(|mut server| server.ask("PING"));
            reply.is_ok_and(|reply| !reply.as_error().is_some_and(|error| error.starts_with("LOADING")))
        };
        let in_time = wait_until(|| self.status().is_some() || answers());
        let problem = match self.status() {
            None if in_time => return Ok(()),
            None => "does not answer".to_owned(),
            Some(status) => format!("ended ({status})"),
        };
        Err(io::Error::other(format!("the server at {address} {problem}:\n{}", self.log())))
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The most resident memory that it has had, in bytes. As in `memory-limit`, the program's pages do not count.
    ///
    /// The kernel has no peak without them, so in real time those that are resident now are subtracted.
    /// `None` if it has ended, or if the kernel lacks the figures, as gVisor does.
    pub fn peak_resident(&self) -> Option<u64> {
        if simulation::is_active() {
            return Some(simulation::peak_resident(self.id())).filter(|&peak| peak > 0);
        }
        let status = fs::read_to_string(format!("/proc/{}/status", self.id())).ok()?;
        let bytes = |field| {
            let line = status.lines().find_map(|line| line.strip_prefix(field))?;
            Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
        };
        Some(bytes("VmHWM:")?.saturating_sub(bytes("RssFile:")? + bytes("RssShmem:")?))
    }

    /// Lowers the peak to the present resident memory.
    pub fn reset_peak_resident(&self) {
        if simulation::is_active() {
            simulation::reset_peak_resident(self.id());
        } else {
            fs::write(format!("/proc/{}/clear_refs", self.id()), "5").expect("the kernel has clear_refs");
        }
    }

    /// The contents of the log file.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The exit status, if the process has exited.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits until the process exits.
    ///
    /// # Panics
    /// On a timeout.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        wait_until(|| self.status().is_some());
        self.status().unwrap_or_else(|| panic!("the process did not exit:\n{}", self.log()))
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        simulation::send_signal(self.id(), signal)
    }

    /// Whether every thread is stopped or has exited. Always true on systems without `/proc`.
    pub fn is_paused(&self) -> bool {
        let mut threads = fs::read_dir(format!("/proc/{}/task", self.id())).into_iter().flatten().flatten();
        threads.all(|thread| {
            let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
            // The state follows the thread's name, which may contain anything.
            stat.rsplit_once(") ").is_none_or(|(_, state)| state.starts_with(['T', 'Z']))
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn redirect(mut command: Command, log: &Path) -> io::Result<Command> {
    let log = File::options().create(true).append(true).open(log)?;
    command.stdin(Stdio::null()).stderr(log.try_clone()?).stdout(log);
    Ok(command)
}
