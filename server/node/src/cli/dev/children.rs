//! The nodes as child processes: started, watched, stopped, and never left behind.
//!
//! A child is this binary again, as `nuthatch dev-node PARENT ...`: before it becomes a server it asks the kernel to be
//! ended when its parent ends, and makes sure that the parent still is who started it. So the children go even if the
//! parent is killed in a way that lets it do nothing.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, getppid, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::access::Access;
use crate::sys::os;

/// How long a child may take to end in good order.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// How many lines of a dead child's log are shown.
const LAST_LINES: usize = 10;

/// A child did not start, or did not stay.
#[derive(Debug, thiserror::Error)]
pub(super) enum ChildError {
    /// It cannot be started.
    #[error("cannot start the node at port {port}: {source}")]
    Start {
        /// Which.
        port: u16,
        /// Why not.
        source: io::Error,
    },
    /// It ended.
    #[error("the node at port {port} exited ({status}). Last lines of {}:\n{last_lines}", log.display())]
    Died {
        /// Which.
        port: u16,
        /// How.
        status: ExitStatus,
        /// Its log.
        log: PathBuf,
        /// The end of that.
        last_lines: String,
    },
    /// It cannot be watched.
    #[error("cannot monitor the node at port {port}: {source}")]
    Watch {
        /// Which.
        port: u16,
        /// Why not.
        source: io::Error,
    },
}

/// One node's process.
pub(super) struct Child {
    port: u16,
    log: PathBuf,
    process: std::process::Child,
}

impl Drop for Child {
    fn drop(&mut self) {
        let _ = self.process.kill();
    }
}

impl Child {
    /// Starts the node of that port as a member of the cluster of all these ports.
    pub(super) fn start(
        port: u16,
        all: &[u16],
        dir: &Path,
        access: &Access,
        options: &[String],
    ) -> Result<Self, ChildError> {
        let failed = |source| ChildError::Start { port, source };
        let dir = dir.join(port.to_string());
        fs::create_dir_all(&dir).map_err(failed)?;
        let log = dir.join("log");
        // One that is started again writes behind what it wrote before it ended.
        let output = File::options().create(true).append(true).open(&log).map_err(failed)?;
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command.args(["dev-node", &std::process::id().to_string()]).args(access.listen_options(port));
        command.args(["--cluster-enabled", "yes", "--dir"]).arg(&dir);
        let others = all.iter().filter(|&&other| other != port).map(|other| format!("127.0.0.1:{other}"));
        let others: Vec<_> = others.collect();
        if !others.is_empty() {
            command.args(["--join", &others.join(",")]);
        }
        if let Some(container) = access.container {
            command.args(["--memory-limit", &container.share(all.len()).to_string()]);
        }
        // A group of its own: Ctrl-C is for the parent, which then ends its children in good order.
        command.args(options).stdin(Stdio::null()).process_group(0);
        command.stdout(output.try_clone().map_err(failed)?).stderr(output);
        Ok(Self { port, log, process: command.spawn().map_err(failed)? })
    }

    async fn wait(&mut self) -> io::Result<ExitStatus> {
        let mut exits = signal(SignalKind::child())?;
        loop {
            if let Some(status) = self.process.try_wait()? {
                return Ok(status);
            }
            exits.recv().await;
        }
    }

    /// Waits until the process ends: that it does is an error.
    async fn death(&mut self) -> ChildError {
        match self.wait().await {
            Ok(status) => {
                let text = fs::read_to_string(&self.log).unwrap_or_default();
                let lines: Vec<_> = text.lines().collect();
                let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
                let last_lines = last.iter().map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n");
                ChildError::Died { port: self.port, status, log: self.log.clone(), last_lines }
            }
            Err(source) => ChildError::Watch { port: self.port, source },
        }
    }

    fn terminate(&mut self) {
        if let Ok(None) = self.process.try_wait() {
            let pid = Pid::from_child(&self.process);
            // Told twice, it does not wait for others to take over from it: they end as well. One that has ended already needs
            // no telling.
            let _ = kill_process(pid, Signal::TERM);
            let _ = kill_process(pid, Signal::INT);
        }
    }

    async fn stopped(&mut self) -> Result<(), ChildError> {
        let port = self.port;
        let failed = |source| ChildError::Watch { port, source };
        if timeout(STOP_WITHIN, self.wait()).await.is_err() {
            self.process.kill().map_err(failed)?;
            self.wait().await.map_err(failed)?;
        }
        Ok(())
    }
}

/// All nodes' processes.
#[derive(Default)]
pub(super) struct Children(Vec<Child>);

impl Children {
    /// Takes one more.
    pub(super) fn add(&mut self, child: Child) {
        self.0.push(child);
    }

    /// Forgets one that has ended.
    pub(super) fn remove(&mut self, port: u16) {
        self.0.retain(|known| known.port != port);
    }

    /// Waits until one ends.
    pub(super) async fn first_death(&mut self) -> ChildError {
        let mut deaths: Vec<_> = self.0.iter_mut().map(|child| Box::pin(child.death())).collect();
        std::future::poll_fn(|cx| {
            for death in &mut deaths {
                if let std::task::Poll::Ready(error) = death.as_mut().poll(cx) {
                    return std::task::Poll::Ready(error);
                }
            }
            std::task::Poll::Pending
        })
        .await
    }

    /// Ends all, in good order if they do so in time.
    pub(super) async fn stop(&mut self) -> Result<(), ChildError> {
        self.0.iter_mut().for_each(Child::terminate);
        for child in &mut self.0 {
            child.stopped().await?;
        }
        Ok(())
    }
}

/// What a child does before it becomes a server: ties itself to the parent whose id is the first argument. Returns the
/// server's arguments; `None` if the parent is gone.
pub(crate) fn run_as_child(arguments: &[String]) -> Option<&[String]> {
    let (parent, rest) = arguments.split_first()?;
    let parent = Pid::from_raw(parent.parse().ok()?)?;
    os::exit_with_parent(parent).ok()?;
    // The parent may have ended before the kernel was asked.
    (getppid() == Some(parent)).then_some(rest)
}
