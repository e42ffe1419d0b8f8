//! The options for running under a service manager: supervision, the log's format, and secrets in files.

use super::{Kind, OptionSpec, kept, works};

/// The rows.
#[rustfmt::skip]
pub(super) static OPTIONS: &[OptionSpec] = &[
    works("daemonize", Kind::Bool, "no", "Run in the background, unless `supervised` applies. The command returns when the node has started. Set `logfile`, or the log is discarded.").fixed(),
    works("supervised", Kind::Word(&["upstart", "systemd", "auto", "no"]), "no", "Tell this service manager when the node has started. `auto`: the one that the environment shows.").fixed(),
    works("log-format", Kind::Word(&["legacy", "logfmt", "json"]), "legacy", "The format of log lines. `legacy`: plain text."),
    works("clock-forward-jump", Kind::Word(&["correction", "elapsed"]), "correction", "What it means when the wall clock jumps ahead. `correction`: keys keep their TTL. `elapsed`: TTLs shrink by the jump, as in Redis; for virtual machines that are paused or restored."),
    works("requirepass-file", Kind::Text, "", "A file that holds `requirepass`, relative to `dir`.").only_restart(),
    works("masterauth-file", Kind::Text, "", "A file that holds `masterauth`, relative to `dir`.").only_restart(),
    works("cluster-secret-file", Kind::Text, "", "A file that holds `cluster-secret`, relative to `dir`.").only_restart(),
    works("cluster-secret-alternate-file", Kind::Text, "", "A file that holds `cluster-secret-alternate`, relative to `dir`.").only_restart(),
    kept("always-show-logo", Kind::Bool, "no").fixed(),
    kept("cluster-config-file", Kind::Text, "nodes.conf").fixed(),
    kept("proc-title-template", Kind::Title, "{title} {listen-addr} {server-mode}"),
    kept("set-proc-title", Kind::Bool, "yes").fixed(),
];
