//! Notifies the service manager (`supervised`): systemd through its socket, upstart by stopping the process.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use nuthatch_config::Supervised;
use rustix::process::{Signal, getpid, kill_process};

/// A manager that does not read its socket must not stall the node.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Supervisor {
    None,
    Systemd,
    Upstart,
}

impl Supervisor {
    /// The configured manager, if the environment shows that it started this process.
    pub(crate) fn detect(supervised: Supervised) -> Self {
        let has = |variable| env::var_os(variable).is_some_and(|value| !value.is_empty());
        match supervised {
            Supervised::Systemd | Supervised::Auto if has("NOTIFY_SOCKET") => Self::Systemd,
            Supervised::Upstart | Supervised::Auto if has("UPSTART_JOB") => Self::Upstart,
            Supervised::No | Supervised::Auto | Supervised::Systemd | Supervised::Upstart => Self::None,
        }
    }

    /// The value of `process_supervised` in INFO.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "no",
            Self::Systemd => "systemd",
            Self::Upstart => "upstart",
        }
    }

    pub(crate) fn ready(self) {
        if self == Self::Upstart {
            // A process may always signal itself.
            let _ = kill_process(getpid(), Signal::STOP);
        }
        self.notify("STATUS=Ready to accept connections\nREADY=1\n");
    }

    pub(crate) fn stopping(self) {
        self.notify("STATUS=Shutting down\nSTOPPING=1\n");
    }

    fn notify(self, state: &str) {
        if self == Self::Systemd
            && let Some(socket) = env::var_os("NOTIFY_SOCKET")
            && let Err(error) = send(&socket, state)
        {
            tracing::warn!(socket = %socket.display(), %error, "Cannot notify systemd");
        }
    }
}

fn send(name: &OsStr, state: &str) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(state.as_bytes(), &super::os::unix_address(name)?).map(drop)
}
