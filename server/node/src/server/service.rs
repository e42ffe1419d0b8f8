//! What the node owes its service manager or init script: the pidfile, and word of readiness and shutdown.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use nuthatch_config::{Settings, Supervised};

use crate::sys::supervisor::Supervisor;

/// Removes the pidfile when dropped.
pub(super) struct Service {
    pidfile: Option<(PathBuf, File)>,
    pub(super) supervisor: Supervisor,
}

impl Service {
    pub(super) fn start(settings: &Settings) -> Self {
        let supervised = settings.supervised;
        let supervisor = Supervisor::detect(supervised);
        if supervisor == Supervisor::None && matches!(supervised, Supervised::Systemd | Supervised::Upstart) {
            tracing::warn!("Option 'supervised' is set, but that service manager did not start the node");
        }
        // Redis goes on without it, too: Debian's configuration names a directory that only its service makes.
        let pidfile = settings.pidfile.clone().and_then(|path| {
            let lock = write_pidfile(&path)
                .inspect_err(
                    |error| tracing::warn!(path = %path.display(), %error, "Cannot write the pidfile"),
                )
                .ok()?;
            Some((path, lock))
        });
        Self { pidfile, supervisor }
    }
}

fn pid_line() -> String {
    format!("{}\n", std::process::id())
}

/// Returns the lock that keeps other nodes from overwriting the file.
fn write_pidfile(path: &Path) -> io::Result<File> {
    let file = File::options().create(true).append(true).open(path)?;
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        return Err(io::Error::other("another process is using it; give each server its own `pidfile`"));
    }
    fs::write(path, pid_line()).map(|()| file)
}

impl Drop for Service {
    fn drop(&mut self) {
        // An init script may have removed it and started a successor.
        if let Some((path, _)) = &self.pidfile
            && fs::read_to_string(path).is_ok_and(|text| text == pid_line())
        {
            let _ = fs::remove_file(nuthatch_storage::follow_links(path));
        }
    }
}
