//! `nuthatch server`: runs one node, in the foreground or as a daemon.

use std::process::ExitCode;

use nuthatch_config::{Config, Program, Request, Settings, option, reference};

use super::{fail, say};
use crate::server::{Prepared, StartError};
use crate::sys::daemon::{self, Daemon, Forked};
use crate::sys::supervisor::Supervisor;
use crate::telemetry::log;

const USAGE: &str = "Usage: nuthatch server [file] [-] [--option value ...]\n\nOptions can also be given as `option value` \
                     lines in the file, or on standard input (-):\n";

/// `version` is what `--version` prints.
pub(super) fn run(arguments: &[String], program: Program, version: &str) -> ExitCode {
    let config = match Config::from_arguments(program, arguments) {
        Ok(Request::Run(config)) => *config,
        Ok(Request::Version) => return say(version),
        Ok(Request::Help) => return say(&format!("{USAGE}{}", reference::help())),
        Err(error) => return fail(&format!("nuthatch: {error}\n")),
    };
    if program == Program::RedisServer {
        // As in Redis, the relative paths of the log, the PID file and the certificates start there.
        if let Err(error) = std::env::set_current_dir(&config.settings().dir) {
            return fail(&format!("nuthatch: option 'dir': {error}\n"));
        }
        apply_image_default(&config);
    }
    // The parent of a dev node watches it.
    let may_daemonize = program != Program::DevNode;
    let Settings { daemonize, supervised, .. } = **config.settings();
    if !(may_daemonize && daemonize && Supervisor::detect(supervised) == Supervisor::None) {
        return serve(config, None);
    }
    match daemon::fork() {
        Ok(Forked::Daemon(daemon)) => serve(config, Some(daemon)),
        Ok(Forked::Parent { is_ready: true }) => ExitCode::SUCCESS,
        Ok(Forked::Parent { is_ready: false }) => fail("nuthatch: the daemon exited before it was ready\n"),
        Err(error) => fail(&format!("nuthatch: cannot run in the background: {error}\n")),
    }
}

/// The drop-in image turns protected mode off, as Redis's does. A flag would override the user's own file.
fn apply_image_default(config: &Config) {
    let option = option!("protected-mode");
    let is_off_in_image =
        std::env::var_os("NUTHATCH_DEFAULT_PROTECTED_MODE").is_some_and(|mode| mode == "no");
    if is_off_in_image && config.configured_value(option).is_none() {
        config.note(option, "no");
    }
}

fn serve(config: Config, mut daemon: Option<Daemon>) -> ExitCode {
    let has_logfile = config.settings().logfile.is_some();
    let on_ready = || {
        if let Some(Err(error)) = daemon.take().map(Daemon::detach) {
            tracing::warn!(%error, "Cannot detach from the terminal");
        }
    };
    let result = Prepared::new(config).and_then(|prepared| prepared.run(on_ready));
    daemon.into_iter().for_each(Daemon::hold_parent);
    let Err(error) = result else { return ExitCode::SUCCESS };
    if has_logfile {
        let may_name_key = matches!(error, StartError::Data(_));
        let error = if may_name_key { log::user_data(&error) } else { error.to_string() };
        tracing::error!(%error, "Exiting");
    }
    fail(&format!("nuthatch: {error}\n"))
}
