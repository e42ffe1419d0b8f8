//! The node as a service: daemon, pidfile, systemd, log files and formats, secrets and `config check`.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use nuthatch_harness::{Connection, Kind, Server, Signal, TIMEOUT, eventually, free_port};
use rustix::process::{Pid, kill_process};
use serde_json::Value;

use crate::SERVER;
use crate::subcommands::nuthatch;

/// Kills the daemon if the test fails before it has removed its pidfile.
struct Daemon<'a>(&'a Path);

impl Daemon<'_> {
    fn pid(&self) -> Option<Pid> {
        Pid::from_raw(fs::read_to_string(self.0).ok()?.trim().parse().ok()?)
    }
}

impl Drop for Daemon<'_> {
    fn drop(&mut self) {
        self.pid().map(|pid| kill_process(pid, Signal::KILL));
    }
}

#[test]
fn a_daemon_is_ready_when_its_command_returns_and_errors_reach_the_terminal() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let (path, pidfile) = (dir.path().display(), dir.path().join("pid"));
    let line = format!(
        "server --daemonize yes --bind 127.0.0.1 --port {port} --dir {path} --logfile {path}/log --pidfile {path}/pid"
    );
    let daemon = Daemon(&pidfile);
    assert_eq!(nuthatch(&line), (0, String::new()));
    let pid = daemon.pid().expect("a pidfile");
    let info = Connection::connect(([127, 0, 0, 1], port).into(), TIMEOUT).unwrap().ask("INFO").unwrap();
    assert!(info.as_text().unwrap().contains(&format!("process_id:{}\r\n", pid.as_raw_nonzero())));
    assert_eq!(rustix::process::getsid(Some(pid)), Ok(pid));

    let (status, text) = nuthatch(&line);
    assert!(status == 1 && text.contains("cannot listen"), "{text}");
    assert!(fs::read_to_string(dir.path().join("log")).unwrap().contains("cannot listen"));
    assert_eq!(daemon.pid(), Some(pid));
    kill_process(pid, Signal::TERM).unwrap();
    eventually("the pidfile is removed", || !pidfile.exists());
}

#[test]
fn systemd_hears_of_readiness_and_shutdown_from_the_process_it_started() {
    let mut server =
        Server::stopped(Kind::Standalone, SERVER, &["--supervised", "auto", "--daemonize", "yes"]);
    let path = server.dir().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let receive = || {
        let mut message = [0; 256];
        let length = manager.recv(&mut message).expect("a notification");
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    server.restart_with("NOTIFY_SOCKET", path.to_str().unwrap());
    assert!(receive().contains("READY=1"));
    assert_eq!(server.info("process_supervised"), "systemd");
    assert_eq!(server.info("process_id"), server.process().id().to_string());
    server.signal("TERM");
    assert!(receive().contains("STOPPING=1"));
}

#[test]
fn ignored_options_are_explained_in_a_json_log_that_survives_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let options = ["--logfile", path.to_str().unwrap(), "--log-format", "json", "--syslog-enabled", "yes"];
    let server = Server::standalone(SERVER, &options);
    let warning = |option: &str| {
        let text = fs::read_to_string(&path).unwrap();
        let mut events = text.lines().map(|line| serde_json::from_str::<Value>(line).expect(line));
        events.find(|event| event["option"] == option).map(|event| event["message"].to_string())
    };
    assert!(warning("syslog-enabled").unwrap().contains("Nothing is sent to syslog"));
    fs::rename(&path, dir.path().join("log.1")).unwrap();
    server.ok("CONFIG SET slave-ignore-maxmemory no");
    assert!(warning("replica-ignore-maxmemory").unwrap().contains("never evicts"));
    assert_eq!(warning("syslog-enabled"), None);
    server.ok("CONFIG SET log-format logfmt hz 50");
    assert!(
        fs::read_to_string(&path)
            .unwrap()
            .contains("level=warning message=\"This Redis option has no effect\" option=hz")
    );
}

#[test]
fn the_password_can_come_from_the_environment() {
    let mut server = Server::stopped(Kind::Standalone, SERVER, &[]);
    server.restart_with("NUTHATCH_REQUIREPASS", "secret");
    assert!(server.error("GET key").starts_with("NOAUTH"));
    assert_eq!(server.converse(&["AUTH secret", "PING"]), ["+OK", "+PONG"]);
}

#[test]
fn config_check_lists_every_problem() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.conf");
    let check = |text: &str| {
        fs::write(&path, text).unwrap();
        let (status, report) = nuthatch(&format!("config check {} --json", path.display()));
        (status, serde_json::from_str::<Value>(&report).expect(&report))
    };
    let problems = [
        ("dir \"open", "line 1: unbalanced"),
        ("include /nowhere.conf", "line 2: cannot include"),
        ("prot 1", "line 3: unknown option"),
        ("maxmemory much", "line 4: option 'maxmemory'"),
        ("requirepass-file /nowhere", "'requirepass-file'"),
        ("tls-port 1", "'tls-cert-file'"),
        ("join a:1", "'join'"),
        ("user app +nonsense", "line 8"),
        ("rename-command get", "line 9"),
    ];
    let (status, report) = check(&problems.map(|(line, _)| line).join("\n"));
    let errors = report["errors"].as_array().unwrap();
    assert_eq!((status, errors.len()), (1, problems.len()), "{report}");
    for (error, (_, expected)) in errors.iter().zip(problems) {
        assert!(error.as_str().unwrap().contains(expected), "{error}");
    }
    let (status, report) =
        check("tls-port 1\ntls-auth-clients no\ntls-cert-file a\ntls-key-file b\nlogfile /nowhere/log");
    assert_eq!((status, report["errors"].as_array().unwrap().len()), (1, 2), "{report}");
    for (text, conflicts) in [
        ("port 7000\nhttp-port 7000", 1),
        ("port 7000\ncluster-enabled yes\nhttp-port 17000", 1),
        ("port 7000\nbind 127.0.0.2\nhttp-port 7000", 0),
    ] {
        let (status, report) = check(text);
        assert_eq!(
            (status, report.to_string().matches("is already used by").count()),
            (conflicts, conflicts as usize),
            "{report}"
        );
    }
    let (status, report) = check(&format!(
        "cluster-enabled yes\njoin 127.0.0.1:60000\nlogfile {0}\nunixsocket {0}",
        dir.path().display()
    ));
    assert_eq!((status, report["errors"].as_array().unwrap().len()), (1, 3), "{report}");
    let (status, report) = check("daemonize yes\nsyslog-enabled yes");
    assert!(
        status == 0 && report["warnings"][0].as_str().unwrap().contains("Nothing is sent to syslog"),
        "{report}"
    );
}
