//! `nuthatch server`: runs one node, in the foreground or as a daemon.

use std::process::ExitCode;

use nuthatch_config::{Config, Program, Request, Settings, option, reference};

use super::{fail, say};
use crate::server::{DEFAULT_SAVE_POINTS, Prepared};
use crate::storage::permissions;
use crate::sys::daemon::{self, Daemon, Forked};
use crate::sys::supervisor::Supervisor;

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
        apply_image_defaults(&config);
        // The node would accept writes until its first save point and then lose them, and few read a container's log.
        if config.settings().persistence.stop_writes_on_save_error
            && let Err(problem) = permissions::check_directories(&config.settings())
        {
            return fail(&format!(
                "nuthatch: {problem}. To store nothing, set `save \"\"` and `appendonly no`.\n"
            ));
        }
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

/// The defaults that Compose files expect of Redis's and Valkey's images.
fn apply_image_defaults(config: &Config) {
    if config.configured_value(option!("protected-mode")).is_none() {
        config.note(option!("protected-mode"), "no");
    }
    if config.configured_value(option!("save")).is_none() && !config.settings().proxy.only {
        config.note(option!("save"), DEFAULT_SAVE_POINTS);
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
        tracing::error!(%error, "Exiting");
    }
    fail(&format!("nuthatch: {error}\n"))
}
