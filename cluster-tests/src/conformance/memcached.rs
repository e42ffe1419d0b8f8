//! Memcached's own tests and those of its clients, against the Memcached port.
//!
//! Each unit runs against a new standalone server, and against a node of a new cluster of three shards.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nuthatch_harness::{Cluster, Kind, Server, Shape, free_port};

use super::debian::Archive;
use super::programs::{pip, run, run_within};
use super::{Case, Outcome, Setup, Side, Trouble};

const ARCHIVE: Archive = Archive {
    package: "memcached",
    version: "1.6.45",
    compression: "xz",
    sha1: "9e75fc6c4b3ff3cef2fa1927aed75971d555ca04",
    sha256: "c383a2ad8f973b627c3de472702f46ee33b402750de4fd2d25cef65a00140110",
};

const PYMEMCACHE: &str = "pymemcache-4.0.0";
const DJANGO: &str = "django-5.2.20";

/// What the Python suites import.
const NEEDED: [&str; 3] = ["pytest==9.2.0", "asgiref==3.14.0", "sqlparse==0.6.1"];

const UNIT_LIMIT: Duration = Duration::from_secs(300);

/// The files in `t/` are those that pass on a memcached that the suite has not started itself.
const UNITS: [&str; 16] = [
    "memccapable",
    "pymemcache",
    "django",
    "t/binary-get.t",
    "t/binary.t",
    "t/bogus-commands.t",
    "t/cas.t",
    "t/flags.t",
    "t/getandtouch.t",
    "t/getset.t",
    "t/incrdecr.t",
    "t/metaget.t",
    "t/multiversioning.t",
    "t/noreply.t",
    "t/quit.t",
    "t/touch.t",
];

/// One program of tests, on one kind of deployment.
#[derive(Debug, Clone, Copy)]
pub struct Unit {
    /// `memcached` or `memcached-cluster`.
    pub suite: &'static str,
    /// The program or the file.
    pub name: &'static str,
}

/// All units.
pub fn units() -> impl Iterator<Item = Unit> {
    ["memcached", "memcached-cluster"].into_iter().flat_map(|suite| UNITS.map(|name| Unit { suite, name }))
}

impl Unit {
    /// Runs it. A program that does not reach its end gives a failed case.
    pub fn run(self, setup: &Setup) -> Result<Vec<Case>, Trouble> {
        let port = free_port();
        let (directory, line) = self.command_line(setup, port)?;
        let _servers = self.start(setup, port);
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{line} 2>&1")]).current_dir(directory);
        command.env("WORK", &setup.work);
        let text = run_within(&mut command, UNIT_LIMIT)?.text;
        let logs = setup.work.join("logs");
        let log = logs.join(format!("{}-{}", self.suite, self.name.replace('/', "_")));
        fs::create_dir_all(logs)
            .and_then(|()| fs::write(&log, &text))
            .map_err(Trouble::when("writing the log"))?;

        let (mut cases, is_complete) = match self.name {
            "memccapable" => (self.passed(&text, "[pass]"), text.contains("\nAll tests passed")),
            "pymemcache" => (self.passed(&text, " PASSED"), text.ends_with("\nsuccess\n")),
            "django" => (self.passed(&text, " ... ok"), text.ends_with("\nsuccess\n")),
            _ => {
                let cases = self.tap_cases(&text);
                let has_plan = text.lines().any(|line| line == format!("1..{}", cases.len()));
                (cases, has_plan)
            }
        };
        if !is_complete || cases.is_empty() {
            let last = Vec::from_iter(text.lines().rev().take(30));
            let detail = Vec::from_iter(last.into_iter().rev()).join("\n");
            cases.push(Case { detail, ..self.case("(the unit runs to its end)", Outcome::Failed) });
        }
        Ok(cases)
    }

    /// Where to run which shell command. Fetches the suite if it is not there yet.
    fn command_line(self, setup: &Setup, port: u16) -> Result<(PathBuf, String), Trouble> {
        let python = "\"$WORK/memcached-python/bin/python\"";
        Ok(match self.name {
            "memccapable" => (setup.work.clone(), format!("memccapable -h 127.0.0.1 -p {port} -t 60")),
            "pymemcache" => {
                let options =
                    format!("-o addopts= -v -m integration -k 'not tls' --server 127.0.0.1 --port {port}");
                let line = format!(
                    "{python} -m pytest pymemcache/test/test_integration.py {options} && echo success"
                );
                (python_source(setup, PYMEMCACHE)?, line)
            }
            "django" => {
                python_source(setup, PYMEMCACHE)?;
                let source = python_source(setup, DJANGO)?;
                let backend = "django.core.cache.backends.memcached.PyMemcacheCache";
                let cache = format!("{{'BACKEND': '{backend}', 'LOCATION': '127.0.0.1:{port}'}}");
                let settings = format!("from test_sqlite import *\nCACHES = {{'default': {cache}}}\n");
                fs::write(source.join("tests/memcached_port.py"), settings)
                    .map_err(Trouble::when("writing Django's settings"))?;
                let tests = "cache.tests.PyMemcacheCacheTests --settings memcached_port --parallel 1 -v 2";
                let path = format!("PYTHONPATH=.:../{PYMEMCACHE}");
                (source, format!("{path} {python} -B tests/runtests.py {tests} 2>&1 && echo success"))
            }
            file => {
                let source = ARCHIVE.unpack(&setup.work)?;
                // The suite asks this program for its features. With none, it skips the parts that start a server.
                run(Command::new("install").args(["/dev/null", "memcached-debug"]).current_dir(&source))?;
                (source, format!("T_MEMD_USE_DAEMON=127.0.0.1:{port} perl {file}"))
            }
        })
    }

    /// Starts the servers. The first has the Memcached port.
    fn start(self, setup: &Setup, port: u16) -> Vec<Server> {
        let binary = &setup.nuthatch.to_string_lossy();
        // The last two are memcached's defaults, which its tests expect.
        let line = format!(
            "--memcached-port {port} --memcached-read-timeout 60000 --maxclients 1024 --maxmemory-policy allkeys-adaptive"
        );
        let options = Vec::from_iter(line.split(' '));
        if self.suite == "memcached" {
            return vec![Server::standalone(binary, &options)];
        }
        let node = |index| {
            let mut node = Server::stopped(Kind::Node, binary, if index == 0 { &options } else { &[] });
            // A busy machine must not end a lease.
            node.add_options(&["--cluster-failover-timeout", "30000"]);
            node
        };
        Cluster::start_with(Shape::Sharded { shards: 3, replicas: 0 }, node).nodes
    }

    fn case(self, name: &str, outcome: Outcome) -> Case {
        Case {
            suite: self.suite.to_owned(),
            unit: self.name.to_owned(),
            name: name.to_owned(),
            side: Side::Nuthatch,
            outcome,
            detail: String::new(),
        }
    }

    /// A case for each line that has the mark of a success.
    fn passed(self, text: &str, mark: &str) -> Vec<Case> {
        text.lines().filter_map(|line| Some(self.case(line.split_once(mark)?.0, Outcome::Passed))).collect()
    }

    /// The cases of Perl's Test Anything Protocol. A name begins with the case's number.
    fn tap_cases(self, text: &str) -> Vec<Case> {
        let mut cases = Vec::new();
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("ok ") {
                cases.push(self.case(name, Outcome::Passed));
            } else if let Some(name) = line.strip_prefix("not ok ") {
                cases.push(self.case(name, Outcome::Failed));
            }
        }
        cases
    }
}

/// The sources of a Python package, with an environment for its tests.
fn python_source(setup: &Setup, package: &str) -> Result<PathBuf, Trouble> {
    let environment = setup.work.join("memcached-python");
    let mark = |directory: &Path| {
        fs::write(directory.join("complete"), "").map_err(Trouble::when("marking a fetch"))
    };
    if !environment.join("complete").exists() {
        run(Command::new("python3").args(["-m", "venv"]).arg(&environment))?;
        run(pip(&environment).args(["install", "-q"]).args(NEEDED))?;
        mark(&environment)?;
    }
    let source = setup.work.join(package);
    if !source.join("complete").exists() {
        let requirement = package.replacen('-', "==", 1);
        let options = ["download", "-q", "--no-binary", "django,pymemcache", "--no-deps", &requirement];
        run(pip(&environment).args(options).current_dir(&setup.work))?;
        run(Command::new("tar").args(["-xf", &format!("{package}.tar.gz")]).current_dir(&setup.work))?;
        mark(&source)?;
    }
    Ok(source)
}
