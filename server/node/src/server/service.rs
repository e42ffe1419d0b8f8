//! What the node owes its service manager or init script: the pidfile, and word of readiness and shutdown.

use std::fs;
use std::path::PathBuf;

use nuthatch_config::{Settings, Supervised};

use crate::sys::supervisor::Supervisor;

/// Removes the pidfile when dropped.
pub(super) struct Service {
    pidfile: Option<PathBuf>,
    pub(super) supervisor: Supervisor,
}

impl Service {
    pub(super) fn start(settings: &Settings) -> Self {
        let supervised = settings.service.supervised;
        let supervisor = Supervisor::detect(supervised);
        if supervisor == Supervisor::None && matches!(supervised, Supervised::Systemd | Supervised::Upstart) {
            tracing::warn!("Option 'supervised' is set, but that service manager did not start the node");
        }
        // Redis goes on without it, too: Debian's configuration names a directory that only its service makes.
        let pidfile = settings.pidfile.clone().filter(|path| {
            let written = fs::write(path, format!("{}\n", std::process::id()));
            written
                .inspect_err(
                    |error| tracing::warn!(path = %path.display(), %error, "Cannot write the pidfile"),
                )
                .is_ok()
        });
        Self { pidfile, supervisor }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Some(path) = &self.pidfile {
            // An init script may have removed it.
            let _ = fs::remove_file(path);
        }
    }
}
