//! `nuthatch server`: runs one node, in the foreground or as a daemon.

use std::process::ExitCode;

use nuthatch_config::{Config, Request, reference};

use super::{fail, say, version};
use crate::server::Prepared;
use crate::sys::daemon::{self, Daemon, Forked};
use crate::sys::supervisor::Supervisor;

const USAGE: &str = "Usage: nuthatch server [file] [-] [--option value ...]\n\nOptions can also be given as `option value` \
                     lines in the file, or on standard input (-):\n";

/// `may_daemonize` is false for a process that its parent watches.
pub(super) fn run(arguments: &[String], may_daemonize: bool) -> ExitCode {
    let config = match Config::from_arguments(arguments) {
        Ok(Request::Run(config)) => *config,
        Ok(Request::Version) => return say(&version()),
        Ok(Request::Help) => return say(&format!("{USAGE}{}", reference::help())),
        Err(error) => return fail(&format!("nuthatch: {error}\n")),
    };
    let service = config.settings().service;
    if !(may_daemonize && service.daemonize && Supervisor::detect(service.supervised) == Supervisor::None) {
        return serve(config, None);
    }
    match daemon::fork() {
        Ok(Forked::Daemon(daemon)) => serve(config, Some(daemon)),
        Ok(Forked::Parent { is_ready: true }) => ExitCode::SUCCESS,
        Ok(Forked::Parent { is_ready: false }) => fail("nuthatch: the daemon exited before it was ready\n"),
        Err(error) => fail(&format!("nuthatch: cannot run in the background: {error}\n")),
    }
}

fn serve(config: Config, mut daemon: Option<Daemon>) -> ExitCode {
    let has_logfile = config.settings().logfile.is_some();
    let on_ready = || {
        if let Some(Err(error)) = daemon.take().map(Daemon::detach) {
            tracing::warn!(%error, "Cannot detach from the terminal");
        }
    };
    let result = Prepared::new(config).and_then(|prepared| prepared.run_with(on_ready));
    daemon.into_iter().for_each(Daemon::hold_parent);
    let Err(error) = result else { return ExitCode::SUCCESS };
    if has_logfile {
        tracing::error!(%error, "Exiting");
    }
    fail(&format!("nuthatch: {error}\n"))
}
