//! `nuthatch config check`: all problems of a configuration at once, without starting a node.
//!
//! It reads the files that the node would read, but listens on no port and writes nothing.

use std::fmt::Display;
use std::fs;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::process::ExitCode;

use nuthatch_config::{Config, Program, Settings};
use serde_json::json;

use crate::cluster::control::seed_address;
use crate::cluster::control::settings::cluster_announce;
use crate::telemetry::escape::Escaped;
use crate::transport::credentials::AuthOptions;
use crate::transport::{bind, tls};

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// List all errors and warnings of a configuration file
    #[command(after_help = "Exit status: 0 valid, possibly with warnings; 1 invalid.")]
    Check {
        /// The file, or - for standard input
        file: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
        /// Check it for `redis-server`, whose relative paths start at `dir`
        #[arg(long)]
        redis_server: bool,
        /// Options that override the file, as for `nuthatch server`
        #[arg(last = true)]
        options: Vec<String>,
    },
}

pub(super) fn run(Command::Check { file, json, redis_server, options }: &Command) -> ExitCode {
    let arguments: Vec<_> = [file].into_iter().chain(options).cloned().collect();
    let program = if *redis_server { Program::RedisServer } else { Program::Server };
    let (config, errors) = Config::check(program, &arguments);
    let (mut errors, mut warnings): (Vec<_>, Vec<_>) =
        (errors.iter().map(ToString::to_string).collect(), Vec::new());
    if let Some(config) = &config {
        if *redis_server && let Err(error) = std::env::set_current_dir(&config.settings().dir) {
            errors.push(format!("option 'dir': {error}"));
        }
        warnings = config.without_effect().into_iter().map(no_effect).collect();
        warnings.extend(config.warnings());
        errors.extend(startup_errors(&config.settings(), &mut warnings));
    }
    let text = if *json {
        format!("{:#}\n", json!({"valid": errors.is_empty(), "errors": errors, "warnings": warnings}))
    } else {
        let lines = |kind, all: &[String]| -> String {
            all.iter().map(|text| format!("{kind}: {}\n", Escaped::new(text))).collect()
        };
        let verdict = if errors.is_empty() { "valid" } else { "invalid" };
        format!("{}{}The configuration is {verdict}.\n", lines("error", &errors), lines("warning", &warnings))
    };
    super::say(&text);
    if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn no_effect(option: &str) -> String {
    let consequence = Config::consequence(option).map(|text| format!(". {text}")).unwrap_or_default();
    format!("option '{option}' has no effect{consequence}")
}

/// What the node would find after the options are parsed.
fn startup_errors(settings: &Settings, warnings: &mut Vec<String>) -> Vec<String> {
    let of = |option: &str, error: &dyn Display| format!("option '{option}': {error}");
    let mut errors = port_conflicts(settings);
    errors.extend(settings.memory_shortfall().map(|(_, reason)| reason));
    match tls::Context::load(&settings.tls) {
        Ok(context) => {
            let found = context.into_iter().flat_map(|context| context.warnings);
            warnings.extend(found.map(|(effect, problem)| format!("{effect}: {problem}")));
        }
        Err(error) => errors.push(format!("cannot set up TLS: {error}")),
    }
    if settings.cluster.enabled {
        errors.extend(AuthOptions::new(settings).err().map(|error| of("cluster-secret", &error)));
        errors.extend(cluster_announce(settings).check().err().map(|error| error.to_string()));
        errors.extend(
            settings.cluster.join.iter().filter_map(|seed| Some(seed_address(seed).err()?.to_string())),
        );
    }
    let stores_data = settings.persistence.appendonly || !settings.save_points.is_empty();
    if !settings.proxy.only && (settings.cluster.enabled || stores_data) {
        errors.extend(check_writable(&settings.dir).err().map(|error| of("dir", &error)));
    }
    if settings.port != 0 || settings.tls.port != 0 || settings.unixsocket.is_none() {
        errors.extend(bind::check(&settings.bind).err().map(|error| of("bind", &error)));
    }
    if settings.http_port != 0 {
        errors.extend(bind::check(&settings.http_bind).err().map(|error| of("http-bind", &error)));
    }
    for (option, path) in [
        ("logfile", &settings.logfile),
        ("audit-logfile", &settings.acl.audit_logfile),
        ("unixsocket", &settings.unixsocket),
    ] {
        let error = path.as_deref().and_then(|path| check_file(path, option == "unixsocket").err());
        errors.extend(error.map(|error| of(option, &error)));
    }
    errors
}

/// Whether the node could create this socket, or append to this log.
fn check_file(path: &Path, is_socket: bool) -> io::Result<()> {
    let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    if !directory.is_dir() {
        return Err(io::Error::other(format!("there is no directory {}", directory.display())));
    }
    if is_socket {
        socket2::SockAddr::unix(path)?;
    }
    match fs::metadata(path).map(|file| file.file_type()) {
        Ok(kind) if is_socket && !kind.is_socket() => {
            Err(io::Error::other("the file exists and is not a socket"))
        }
        Ok(kind) if kind.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) if !is_socket => check_writable(path),
        Ok(_) | Err(_) => check_writable(directory),
    }
}

fn check_writable(path: &Path) -> io::Result<()> {
    rustix::fs::access(path, rustix::fs::Access::WRITE_OK)
        .map_err(|error| io::Error::other(format!("cannot write to {}: {error}", path.display())))
}

/// Options that name the same port at the same address.
fn port_conflicts(settings: &Settings) -> Vec<String> {
    let cluster_port = if settings.cluster.enabled { settings.cluster.port } else { 0 };
    let mut ports = vec![
        ("port", settings.port, &settings.bind),
        ("tls-port", settings.tls.port, &settings.bind),
        ("cluster-port", cluster_port, &settings.bind),
        ("http-port", settings.http_port, &settings.http_bind),
    ];
    ports.extend(settings.ports().map(|(option, port, _)| (option, port, &settings.bind)));
    let conflict = |index: usize| {
        let (option, port, addresses) = ports[index];
        let mut earlier = ports[..index].iter();
        let (other, ..) =
            earlier.find(|other| port != 0 && other.1 == port && bind::overlap(addresses, other.2))?;
        Some(format!("option '{option}': port {port} is already used by '{other}'"))
    };
    (0..ports.len()).filter_map(conflict).collect()
}
