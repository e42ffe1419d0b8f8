//! Moves the process into the background (`daemonize`).
//!
//! The original process waits until the daemon is ready, so its exit status tells whether the start worked, and startup
//! errors still reach the terminal. It forks instead of starting itself again, because the configuration may have come
//! from a pipe. `fork` and `dup2` have no safe wrappers.

use std::fs::OpenOptions;
use std::io::{self, PipeWriter, Read, Write};
use std::os::fd::AsRawFd;

/// Which process [`fork`] returned in.
pub(crate) enum Forked {
    /// The original one, after the daemon has become ready or has exited.
    Parent {
        is_ready: bool,
    },
    Daemon(Daemon),
}

/// A daemon whose parent is still waiting.
pub(crate) struct Daemon(PipeWriter);

/// Must be called before the process starts any thread.
pub(crate) fn fork() -> io::Result<Forked> {
    let (mut reader, writer) = io::pipe()?;
    // SAFETY: the process has one thread, so the child inherits no lock that another thread holds.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            rustix::process::setsid()?;
            Ok(Forked::Daemon(Daemon(writer)))
        }
        _ => {
            drop(writer);
            Ok(Forked::Parent { is_ready: reader.read_exact(&mut [0]).is_ok() })
        }
    }
}

impl Daemon {
    /// Lets go of the standard streams, and lets the parent exit.
    pub(crate) fn detach(mut self) -> io::Result<()> {
        let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
        for stream in [libc::STDIN_FILENO, libc::STDOUT_FILENO, libc::STDERR_FILENO] {
            // SAFETY: `null` is open, and the standard streams stay valid descriptors that no Rust value owns.
            if unsafe { libc::dup2(null.as_raw_fd(), stream) } == -1 {
                return Err(io::Error::last_os_error());
            }
        }
        // The parent may have been interrupted.
        let _ = self.0.write_all(&[1]);
        Ok(())
    }

    /// Keeps the parent waiting until this process exits, so that an error is printed before the prompt returns.
    pub(crate) fn hold_parent(self) {
        std::mem::forget(self);
    }
}
