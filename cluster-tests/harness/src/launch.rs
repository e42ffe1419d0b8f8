//! What a server's process gets from the harness that starts it: its end, and peace until then.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::mpsc::{Sender, channel};
use std::thread;

/// A command, and where its process is to go.
type Order = (Command, Sender<io::Result<Child>>);

/// Starts processes on a thread that lasts as long as this value: whoever wants one may be a thread that ends before it.
#[derive(Debug)]
pub struct Launcher {
    orders: Sender<Order>,
}

impl Launcher {
    /// One that waits for commands.
    pub fn start() -> Self {
        let (orders, given) = channel::<Order>();
        thread::spawn(move || {
            for (mut command, answer) in given {
                // Whoever asked waits for it.
                let _ = answer.send(command.spawn());
            }
        });
        Self { orders }
    }

    /// Starts a process.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn spawn(&self, command: Command) -> io::Result<Child> {
        let (answer, started) = channel();
        let gone = || io::Error::other("the thread that starts processes has ended");
        self.orders.send((command, answer)).map_err(|_| gone())?;
        started.recv().map_err(|_| gone())?
    }
}

/// The same command, run by another program with these arguments before it.
pub fn run_by(program: &str, arguments: &[&str], command: &Command) -> Command {
    let mut outer = Command::new(program);
    outer.args(arguments).arg(command.get_program()).args(command.get_args());
    outer.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    outer
}

/// The same command for a process that is killed when the thread ends that started it, however that ends: also by `kill -9`, after which
/// nobody could clean up.
///
/// It is in a process group of its own, so that a Ctrl-C in a terminal is the harness' alone, which then ends the run in order.
pub fn bound(mut command: Command) -> Command {
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{Signal, set_parent_process_death_signal};
        // SAFETY: the closure makes one system call, and neither allocates nor locks, so it may run between fork and exec.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
    }
    command.process_group(0);
    command
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Stdio;

    use super::*;

    #[test]
    fn a_server_does_not_outlive_who_started_it() {
        let mut server = Command::new("sh");
        server.args(["-c", "echo; exec sleep 60"]);
        let mut server = bound(server);
        server.stdout(Stdio::piped());
        let launcher = Launcher::start();
        let start = || launcher.spawn(server).expect("there is a shell");
        let mut child = thread::scope(|scope| scope.spawn(start).join()).expect("it started one");
        child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it says something");
        assert!(matches!(child.try_wait(), Ok(None)), "who asked for it has ended, and it goes on");
        drop(launcher);
        assert_eq!(child.wait().expect("it is ours").signal(), Some(9));
    }
}
