//! The HTTP port: probes, metrics, the API and who may use them. The console is tested in a browser, by `.ci/observability`.

mod hot_spots;
mod insight;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use nuthatch_harness::{Kind, Server, TIMEOUT, eventually, free_port};
use nuthatch_tls::authority::{self, Authority};
use nuthatch_tls::{Connector, Identity, Pem, Roots, Stream};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use crate::request_memory::store;
use crate::{SERVER, join};

/// A server's HTTP port.
#[derive(Clone, Copy)]
pub(crate) struct Http(pub(crate) u16);

pub(crate) fn start(kind: Kind, options: &[&str]) -> (Server, Http) {
    let port = free_port();
    let mut server = Server::stopped(kind, SERVER, &[&["--http-port", &port.to_string()], options].concat());
    server.restart();
    (server, Http(port))
}

fn status_and_body(response: &str) -> (u16, String) {
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    (head[9..12].parse().expect("a status"), body.to_owned())
}

impl Http {
    fn connect(self) -> TcpStream {
        let socket = TcpStream::connect(("127.0.0.1", self.0)).expect("it listens");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        socket
    }

    fn send(self, request: &str) -> (u16, String) {
        let (mut socket, mut response) = (self.connect(), String::new());
        socket.write_all(format!("{request}\r\nConnection: close\r\n\r\n").as_bytes()).expect("sent");
        socket.read_to_string(&mut response).expect("answered");
        status_and_body(&response)
    }

    fn get(self, path: &str) -> (u16, String) {
        self.send(&format!("GET {path} HTTP/1.1\r\nHost: localhost"))
    }

    fn get_as(self, login: &str, path: &str) -> (u16, String) {
        self.send(&format!("GET {path} HTTP/1.1\r\nAuthorization: Basic {}", BASE64_STANDARD.encode(login)))
    }

    pub(crate) fn api(self, name: &str) -> Value {
        serde_json::from_str(&self.get(&format!("/api/v1/{name}")).1).expect("JSON")
    }

    pub(crate) fn metric(self, name: &str) -> Option<f64> {
        self.get("/metrics")
            .1
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    #[track_caller]
    fn becomes(self, readiness: &str) {
        let expected = (if readiness == "ready" { 200 } else { 503 }, format!("{readiness}\n"));
        eventually(readiness, || self.get("/healthz/ready") == expected);
        assert_eq!(self.get("/healthz/live").0, 200);
    }
}

#[test]
fn metrics_and_the_api_follow_a_standalone_node() {
    simulate!();
    let (server, http) = start(Kind::Standalone, &[]);
    server.run_all(&["SET a 1 EX 1000", "GET a", "GET b", "SETRANGE big 100000 x"]);
    server.refuses("LPUSH a x", "WRONGTYPE");
    eventually("the keys are counted", || http.metric("redis_db_keys{db=\"db0\"}") == Some(2.0));
    for (name, value) in [
        ("redis_db_keys_expiring{db=\"db0\"}", 1.0),
        ("redis_keyspace_misses_total", 1.0),
        ("redis_commands_total{cmd=\"get\"}", 2.0),
        ("redis_commands_latencies_usec_bucket{cmd=\"get\",le=\"+Inf\"}", 2.0),
        ("redis_errors_total{err=\"WRONGTYPE\"}", 1.0),
        ("redis_rdb_last_bgsave_status", 1.0),
        ("nuthatch_ready", 1.0),
    ] {
        assert_eq!(http.metric(name), Some(value), "{name}");
    }
    assert_eq!(http.api("info")["redis_mode"], "standalone");
    assert_eq!(http.api("cluster")["shards"][0]["nodes"][0]["status"]["keys"], 2);
    eventually("the big key is found", || http.api("bigkeys")["keys"][0]["key"] == "big");
    eventually("load is recorded", || http.api("history")["nodes"][0]["samples"][0]["memory_bytes"].is_u64());

    server.ok("DEBUG SET-ACTIVE-EXPIRE 0");
    eventually("expiry lags", || http.metric("nuthatch_expiry_lag_seconds") > Some(0.5));
    server.ok("DEBUG SET-ACTIVE-EXPIRE 1");
    eventually("expiry catches up", || http.metric("nuthatch_expiry_lag_seconds") < Some(0.5));
}

#[test]
fn an_open_console_evicts_nothing_from_a_small_cache() {
    simulate!();
    let (server, http) = start(Kind::Standalone, &["--preset", "cache", "--memory-limit", "32mb"]);
    store(&server, "key:", 0..40_000, 1000);
    thread::sleep(Duration::from_secs(20));
    let evicted = server.number("evicted_keys");
    assert!(evicted > 0, "the cache is not full");
    thread::scope(|scope| {
        for name in ["cluster", "history", "slots", "insight", "databases", "hotkeys", "bigkeys", "slowlog"] {
            scope.spawn(move || {
                for _ in 0..30 {
                    assert_eq!(http.get(&format!("/api/v1/{name}")).0, 200);
                    thread::sleep(Duration::from_secs(1));
                }
            });
        }
    });
    assert_eq!(server.number("evicted_keys"), evicted, "{}", server.run("INFO memory"));
    assert!(server.peak_resident() <= 32 << 20, "{} bytes", server.peak_resident());
}

#[test]
fn bad_requests_are_refused_and_idle_connections_lock_nobody_out() {
    simulate!();
    let (_server, http) = start(Kind::Standalone, &[]);
    assert_eq!(http.get("/nothing").0, 404);
    assert_eq!(http.get("/api/v1/history?seconds=301").0, 400);
    assert_eq!(http.send("POST /api/v1/cluster HTTP/1.1").0, 405);
    assert_eq!(http.send("GET /metrics HTTP/1.1\r\nHost: rebound.example").0, 403);
    assert_eq!(http.send("GET /healthz/live HTTP/1.1\r\nHost: rebound.example").0, 200);
    let mut idle: Vec<_> = (0..100).map(|_| http.connect()).collect();
    assert_eq!(http.get("/healthz/live").0, 200);
    assert_eq!(idle[0].read(&mut [0]).ok(), Some(0), "the oldest connection was closed");
}

#[test]
fn a_taken_http_port_is_named() {
    simulate!();
    let (_server, http) = start(Kind::Standalone, &[]);
    let mut second = Server::stopped(Kind::Standalone, SERVER, &["--http-port", &http.0.to_string()]);
    assert!(second.try_restart().unwrap_err().to_string().contains("option 'http-port'"));
}

#[test]
fn probes_and_scrapes_are_answered_while_a_script_runs() {
    simulate!();
    let (server, http) = start(Kind::Standalone, &["--busy-reply-threshold", "10"]);
    server.ok("SET a 1");
    let mut script = TcpStream::connect(server.address()).unwrap();
    script.write_all(b"EVAL \"redis.call('get', KEYS[1]) while true do end\" 1 a\r\n").unwrap();
    server.await_error("GET a", "BUSY");
    for path in ["/healthz/live", "/healthz/ready", "/metrics", "/api/v1/cluster", "/api/v1/bigkeys"] {
        assert_eq!(http.get(path).0, 200, "{path}");
    }
    server.ok("SCRIPT KILL");
    eventually("the key is counted", || http.metric("redis_db_keys{db=\"db0\"}") == Some(1.0));
}

#[test]
fn a_user_sees_only_what_its_permissions_allow() {
    simulate!();
    let (server, http) = start(Kind::Standalone, &["--slowlog-log-slower-than", "0"]);
    server.run_all(&[
        "CLIENT SETNAME billing",
        "SET app:1 visible",
        "SET private:1 hidden",
        "ACL SETUSER scraper on >pw +info",
        "ACL SETUSER nobody on >pw",
        "ACL SETUSER app on >pw +info +scan +hotkeys|get +slowlog|get %R~app:*",
        "CONFIG SET requirepass sesame",
    ]);
    for path in ["/", "/metrics", "/api/v1/cluster"] {
        let statuses =
            [":wrong", "nobody:pw", "scraper:pw", ":sesame"].map(|login| http.get_as(login, path).0);
        assert_eq!((http.get(path).0, statuses), (401, [401, 403, 200, 200]), "{path}");
    }
    http.becomes("ready");
    assert!(http.get_as(":sesame", "/metrics").1.contains("\nredis_acl_access_denied_auth_total 3\n"));
    for path in ["/api/v1/bigkeys", "/api/v1/slowlog"] {
        assert_eq!(http.get_as("scraper:pw", path).0, 403);
        eventually("the administrator sees all keys", || {
            ["app:1", "private:1"].iter().all(|key| http.get_as(":sesame", path).1.contains(key))
        });
        let (_, body) = http.get_as("app:pw", path);
        assert!(
            body.contains("app:1")
                && !["private", "hidden", "billing"].iter().any(|text| body.contains(text)),
            "{body}"
        );
    }
    assert_eq!(http.get_as("scraper:pw", "/api/v1/hotkeys").0, 403);
    eventually("only its own key is hot for the restricted user", || {
        server.run_all(&[&["AUTH sesame"][..], &["MGET app:1 private:1"; 20]].concat());
        let [all, own] = [":sesame", "app:pw"].map(|login| http.get_as(login, "/api/v1/hotkeys").1);
        assert!(!own.contains("private"), "{own}");
        all.contains("private:1") && own.contains("app:1")
    });
    server.run_all(&["AUTH sesame", "CLIENT SETNAME billing", "ACL SETUSER app >pw"]);
    let (_, body) = http.get_as(":sesame", "/api/v1/slowlog");
    assert!(body.contains("billing") && !body.contains("sesame") && !body.contains(">pw"), "{body}");
}

#[tokio::test]
async fn with_tls_only_the_probes_need_no_certificate() {
    simulate!();
    let dir = tempfile::tempdir().unwrap();
    Authority::generate().unwrap().issue("node").unwrap().write(dir.path()).unwrap();
    let mut options = authority::server_options(dir.path()).to_vec();
    options.extend(["--http-tls", "yes"].map(str::to_owned));
    let (_server, http) = start(Kind::Standalone, &options.iter().map(String::as_str).collect::<Vec<_>>());
    let pem = |name| Pem::read(dir.path().join(name)).unwrap();
    let (roots, identity) =
        (Roots::new(&[pem("ca.crt")]).unwrap(), Identity::new(&pem("tls.crt"), &pem("tls.key")).unwrap());
    let get = async |identity, path: &str| {
        let connector = Connector::new(&roots, identity).unwrap();
        let mut stream = Stream::connect("127.0.0.1", http.0, Some(&connector)).await.unwrap();
        stream.send(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        status_and_body(&response)
    };
    assert_eq!((get(None, "/healthz/ready").await.0, get(None, "/metrics").await.0), (200, 403));
    let (_, metrics) = get(Some(&identity), "/metrics").await;
    assert!(metrics.contains("\nnuthatch_tls_certificate_expires_in_seconds{role=\"server\"} "), "{metrics}");
}

#[test]
fn a_node_is_not_ready_until_it_has_joined_or_reached_its_primary() {
    simulate!();
    let absent = free_port().to_string();
    let (_node, http) = start(Kind::Node, &["--join", &format!("127.0.0.1:{absent}")]);
    http.becomes("joining");
    let (_replica, http) = start(Kind::Standalone, &["--replicaof", "127.0.0.1", &absent]);
    http.becomes("catching up");
}

#[test]
fn any_node_shows_failovers_and_a_replica_is_ready_only_in_sync() {
    simulate!();
    let [(a, first), (b, second), (c, third)] = [(); 3].map(|()| start(Kind::Node, &[]));
    let [mut a, b, _c] = join([a, b, c]);
    (0..8).for_each(|n| _ = a.run(&format!("SETRANGE big:{n} 1000000 x")));
    a.ok("CONFIG SET replica-copy-max-rate 100000");
    b.ok(&format!("CLUSTER REPLICATE {}", a.id()));
    second.becomes("catching up");
    a.ok("CONFIG SET replica-copy-max-rate 0");
    second.becomes("ready");
    let members = || third.api("cluster")["shards"][0]["nodes"].clone();
    eventually("the replica is shown", || {
        members()[1]["lag_bytes"] == 0 && members()[1]["status"]["keys"] == 8
    });
    assert_eq!(
        (first.metric("nuthatch_raft_voters"), first.metric("redis_cluster_state")),
        (Some(3.0), Some(1.0))
    );

    let (address_a, address_b) = (a.address().to_string(), b.address().to_string());
    let shows_failover = |from: &str, to: &str, planned: bool| {
        eventually("the failover is shown", || third.api("cluster")["failovers"][0]["to"] == to);
        let last = &third.api("cluster")["failovers"][0];
        assert_eq!([&last["from"], &last["planned"]], [&json!(from), &json!(planned)]);
    };
    b.ok("CLUSTER FAILOVER");
    shows_failover(&address_a, &address_b, true);
    a.take_over();
    shows_failover(&address_b, &address_a, true);
    eventually("the replica is in sync", || members()[1]["in_sync"] == true && b.is_linked());
    a.kill();
    shows_failover(&address_a, &address_b, false);
    assert_eq!(third.api("cluster")["unreachable"][0]["address"], address_a);

    a.restart();
    first.becomes("ready");
    b.await_reply(&format!("CLUSTER NODE DRAIN {}", a.id()), "OK");
    first.becomes("draining");
    b.ok(&format!("CLUSTER FORGET {}", a.id()));
    eventually("it has left", || a.signature().len() == 1);
    first.becomes("joining");
}
