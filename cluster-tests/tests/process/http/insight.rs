//! `nuthatch insight` and what shows the same report: the API, INFO, the metrics and `doctor`.
//!
//! Predictions are checked against real servers with other limits. `compare insight` does that with real traces.

use std::ops::Range;

use nuthatch_engine::Rng;
use nuthatch_harness::{Cluster, Connection, Kind, Server, Shape, eventually, free_port, wait_for};
use serde_json::{Value, json};

use super::start;
use crate::subcommands::{expect, report, succeed};
use crate::{SERVER, memcached};

const DEPTH: usize = 100;

fn insight(server: &Server) -> Value {
    let (status, report) = report("insight", server, "");
    assert_eq!(status, 0, "{report}");
    report
}

/// Waits for a scan that has seen the latest changes.
fn scanned(server: &Server, is_current: impl Fn(&Value) -> bool) -> Value {
    let current = || {
        let report: Value = serde_json::from_str(&server.run("MEMORY INSIGHT")).expect("JSON");
        if is_current(&report) { Ok(report) } else { Err(report) }
    };
    wait_for(current).unwrap_or_else(|report| panic!("{report:#}"))
}

fn group<'a>(report: &'a Value, pattern: &str) -> &'a Value {
    let mut groups = report["groups"].as_array().into_iter().flatten();
    groups.find(|group| group["pattern"] == pattern).unwrap_or(&Value::Null)
}

#[track_caller]
fn assert_near(figure: &Value, expected: f64, error: f64) {
    assert!(
        figure.as_f64().is_some_and(|figure| (figure - expected).abs() <= error),
        "{figure} is not {expected}"
    );
}

/// Runs a command for each number, which replaces `#`. Returns the sum of the replies that are numbers.
fn run_for(client: &mut Connection, numbers: Range<usize>, line: &str) -> i64 {
    let mut sum = 0;
    for numbers in Vec::from_iter(numbers).chunks(DEPTH) {
        let request = |number: &usize| {
            Vec::from_iter(line.split(' ').map(|word| word.replace('#', &number.to_string())))
        };
        for reply in client.run_pipeline(&Vec::from_iter(numbers.iter().map(request))) {
            sum += reply.as_integer().unwrap_or(0);
        }
    }
    sum
}

/// An application that stores what it misses.
struct Application {
    client: Connection,
    rng: Rng,
    /// Whether each read hit.
    hits: Vec<bool>,
}

impl Application {
    fn new(client: Connection) -> Self {
        Self { client, rng: Rng::new(1), hits: Vec::new() }
    }

    /// Reads among a million values of 1 kB, by Zipf's law with the exponent 0.9.
    fn run(&mut self, reads: usize) {
        for _ in 0..reads / DEPTH {
            let mut keys = Vec::from_iter(
                (0..DEPTH).map(|_| (1.0 + self.rng.below(3_000_000) as f64 / 1e6).powi(10) as usize),
            );
            keys.sort_unstable();
            keys.dedup();
            let reads =
                Vec::from_iter(keys.iter().map(|key| vec!["STRLEN".to_owned(), format!("item:{key}")]));
            let mut writes = Vec::new();
            for (key, reply) in keys.iter().zip(self.client.run_pipeline(&reads)) {
                let is_hit = reply.as_integer().expect("a length") > 0;
                self.hits.push(is_hit);
                if !is_hit {
                    let value = Vec::from_iter((0..120).map(|word| format!("{:x}", key * word % 0xf_ffff)))
                        .join("....");
                    writes.push(vec!["SET".to_owned(), format!("item:{key}"), value]);
                }
            }
            self.client.run_pipeline(&writes);
        }
    }

    /// Of the reads that a report covers.
    fn hit_ratio(&self, report: &Value) -> f64 {
        let reads = report["reads"].as_u64().expect("a number") as usize;
        self.hits.iter().rev().take(reads).filter(|&&is_hit| is_hit).count() as f64 / reads as f64
    }
}

#[test]
fn the_curve_predicts_servers_with_half_and_double_the_memory() {
    simulate!();
    let options = |limit| ["--maxmemory", limit, "--maxmemory-policy", "allkeys-adaptive"];
    let (server, http) = start(Kind::Standalone, &options("32mb"));
    let others = ["16mb", "64mb"].map(|limit| Server::standalone(SERVER, &options(limit)));
    let line = format!("insight {}", server.address());
    expect(&line, 0, "too little traffic");
    assert_eq!(http.metric(r#"nuthatch_simulated_memory_bytes{memory="1"}"#), None);

    // A script must not overflow the queue. One huge command does, and must not distort what follows.
    server.connect().run_words(&[
        "EVAL",
        "for n = 1, 60000 do redis.call('SETRANGE', 'old:' .. n, 250, 1) end",
        "0",
    ]);
    assert_eq!(insight(&server)["unknown"]["code"], "few-misses");
    server.run(&format!("DEL {}", Vec::from_iter((1..=60_000).map(|n| format!("old:{n}"))).join(" ")));
    assert_eq!(insight(&server)["unknown"]["code"], "overflow");

    let mut applications = [&others[0], &server, &others[1]].map(|server| Application::new(server.connect()));
    for application in &mut applications {
        application.run(300_000);
    }
    let report = insight(&server);
    for (size, application) in (1..).zip(&applications) {
        assert_near(&report["sizes"][size]["hit_ratio"], application.hit_ratio(&report), 0.025);
    }
    assert_eq!(
        (&report["sizes"][2]["status"], &report["sizes"][4]["status"]),
        (&json!("measured"), &json!("provisional"))
    );
    assert_near(&group(&report, "item:*")["hit_ratio"], applications[1].hit_ratio(&report), 0.08);
    assert_eq!(http.api("insight")["sizes"][0]["memory_bytes"], 8 << 20);
    assert!(succeed(&line).contains("32.00 MiB (now)"));

    let misses = |size| http.metric(&format!(r#"nuthatch_simulated_misses_total{{memory="{size}"}}"#));
    assert!(misses("0.25") > misses("1") && misses("1") > misses("2") && misses("4").is_some());
    assert!(http.metric(r#"nuthatch_sampled_misses_total{cause="evicted"}"#) > Some(0.0));
    let info = server.run("INFO insight");
    assert!(
        info.contains("insight_status:ok") && info.contains("insight_half:memory=16777216,status="),
        "{info}"
    );
    assert!(
        !info.contains("item")
            && !http.get("/metrics").1.contains("item:")
            && !server.log().contains("item:")
    );
}

#[test]
fn doctor_notes_a_cache_that_is_too_small() {
    simulate!();
    let server = Server::standalone(SERVER, &["--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lru"]);
    let client = &mut server.connect();
    let doctor = format!("doctor {}", server.address());
    eventually("doctor advises more memory", || {
        run_for(client, 0..22_000, "STRLEN item:#");
        run_for(client, 0..22_000, "SETRANGE item:# 1000 x");
        crate::subcommands::nuthatch(&doctor)
            .1
            .contains("NOTE cache-too-small: Twice the memory would remove")
    });
}

#[test]
fn the_report_says_why_it_has_no_curve() {
    simulate!();
    let (server, http) = start(Kind::Standalone, &["--memory-limit", "0"]);
    server.ok("SET a 1");
    for (options, code) in [
        ("maxmemory 0", "no-limit"),
        ("maxmemory 64mb maxmemory-policy noeviction", "no-eviction"),
        ("maxmemory-policy volatile-lru", "few-misses"),
        ("maxmemory 15mb", "small-limit"),
        ("maxmemory 64mb database-reserved-memory '0 1mb'", "database-rules"),
        ("key-sampling no", "off"),
    ] {
        server.connect().talk(&[(&format!("CONFIG SET {options}"), "+OK")]);
        let report = insight(&server);
        assert_eq!(
            (&report["unknown"]["code"], &report["sizes"][1]["hit_ratio"]),
            (&json!(code), &Value::Null)
        );
        assert!(server.run("INFO insight").contains(&format!("insight_status:{code}")));
    }
    assert_eq!(insight(&server)["groups"], json!([]));
    assert_eq!(http.metric(r#"nuthatch_sampled_misses_total{cause="new"}"#), None);
}

#[test]
fn groups_have_their_memory_and_the_causes_of_their_misses() {
    simulate!();
    let (server, _) = start(Kind::Standalone, &["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"]);
    let client = &mut server.connect();
    let value = "v".repeat(200);
    run_for(client, 0..120_000, &format!("SET user:#:profile {value}"));
    run_for(client, 0..60_000, "HSET user:#:cart item 1");
    run_for(client, 0..60_000, "SET page/#.html 1 PX 1");
    run_for(client, 60_000..120_000, "SET page/#.html 1 EX 1000");
    client.run("SETRANGE user:big:cart 36000000 x");
    run_for(client, 0..30_000, "DEL user:#:cart");
    eventually("the pages expire", || server.run("DBSIZE") == "210001");
    // The report may cover only the later reads, so those must have the same mix.
    for offset in (0..30_000).step_by(1000) {
        for first in (offset..120_000).step_by(30_000) {
            run_for(client, first..first + 1000, "HLEN user:#:cart");
            run_for(client, first..first + 1000, "STRLEN page/#.html");
        }
    }

    let report = scanned(&server, |report| group(report, "page/*")["keys"] == 60_000);
    let [profiles, carts, pages] =
        ["user:*:profile", "user:*:cart", "page/*"].map(|pattern| group(&report, pattern));
    assert_near(&carts["miss_causes"]["deleted"], 1.0 / 3.0, 0.05);
    assert_near(&carts["miss_causes"]["new"], 2.0 / 3.0, 0.05);
    assert_near(&carts["hit_ratio"], 0.25, 0.05);
    assert_eq!((&pages["miss_causes"]["expired"], &pages["no_ttl_share"]), (&json!(1.0), &json!(0.0)));
    assert_eq!((&pages["unread_share"], &profiles["unread_share"]), (&json!(0.0), &json!(1.0)));
    assert_eq!((&profiles["hit_ratio"], &profiles["no_ttl_share"]), (&Value::Null, &json!(1.0)));
    assert_eq!(profiles["bytes"], run_for(client, 0..120_000, "MEMORY USAGE user:#:profile"));
    let big = run_for(client, 0..1, "MEMORY USAGE user:big:cart");
    assert_eq!(carts["bytes"], big + run_for(client, 0..60_000, "MEMORY USAGE user:#:cart"));

    server.ok("CONFIG SET maxmemory 0");
    insight(&server);
    run_for(client, 0..120_000, &format!("SET user:#:profile {value}"));
    run_for(client, 0..10_000, "GET other");
    let doctor = format!("doctor {}", server.address());
    eventually("doctor names the pattern", || {
        crate::subcommands::nuthatch(&doctor).1.contains("NOTE unread-keys: Keys like `user:*:profile`")
    });
}

#[test]
fn patterns_need_access_to_all_keys_and_stay_text() {
    simulate!();
    let (server, http) = start(Kind::Standalone, &[]);
    let client = &mut server.connect();
    run_for(client, 0..100, "SET secret\u{1b}[J\n\":# 1");
    let text = succeed(&format!("insight {}", server.address()));
    assert!(text.contains(r#"secret\u001b[J\n":*"#), "{text}");

    server.ok("ACL SETUSER some on >x +@all ~public:*");
    server.ok("ACL SETUSER tenant on >x +@all ~* db=0");
    server.ok("ACL SETUSER prober on >x +info ~*");
    for user in ["some", "tenant"] {
        let text = succeed(&format!("insight {} --user {user} -a x", server.address()));
        assert!(text.contains("need read access to all keys") && !text.contains("secret"), "{text}");
        let (status, body) = http.get_as(&format!("{user}:x"), "/api/v1/insight");
        assert!(status == 200 && body.contains(r#""groups":null"#), "{body}");
    }
    assert_eq!(http.get_as("prober:x", "/api/v1/insight").0, 403);

    assert!(!http.get("/metrics").1.contains("nuthatch_key_group_keys{"));
    client.run_words(&["CONFIG", "SET", "key-groups", "secret*\":1? none:* none:*"]);
    let keys = |label: &str| http.metric(&format!("nuthatch_key_group_keys{{group=\"{label}\"}}"));
    eventually("the scrapes advance the scan", || keys(r#"secret*\":1?"#) == Some(10.0));
    assert_eq!((keys("none:*"), keys("*")), (Some(0.0), Some(90.0)));
    let reply = client.call(&["CONFIG", "SET", "key-groups", &"a ".repeat(65)]).expect("a reply");
    assert!(
        reply.as_error().is_some_and(|error| error.contains("65 patterns are more than the 64")),
        "{reply:?}"
    );
}

#[test]
fn a_cluster_has_a_curve_again_after_a_failover_and_a_resharding() {
    simulate!();
    let cluster = Cluster::start_with(Shape::Sharded { shards: 2, replicas: 1 }, |_| {
        let line = format!(
            "--maxmemory 16mb --maxmemory-policy allkeys-lfu --value-compression yes \
             --cluster-migration-evicts yes --proxy-order slot --memcached-port {}",
            free_port()
        );
        let mut node = Server::stopped(Kind::Node, SERVER, &Vec::from_iter(line.split(' ')));
        node.add_listeners();
        node
    });
    let mut application = Application::new(cluster[1].connect_proxy());
    let mut check = || {
        insight(&cluster[2]);
        eventually("the sample has enough misses", || {
            application.run(60_000);
            let code = insight(&cluster[0])["unknown"]["code"].take();
            code != "few-misses" && code != "starting"
        });
        let report = insight(&cluster[0]);
        assert_eq!(
            (&report["unknown"], &report["sizes"][2]["memory_bytes"]),
            (&Value::Null, &json!(32 << 20))
        );
        let ratios = [0, 1, 2].map(|size| report["sizes"][size]["hit_ratio"].as_f64());
        assert!(ratios[0] < ratios[1] && ratios[1] < ratios[2], "{report}");
        assert!(group(&report, "item:*")["memory_share"].as_f64() > Some(0.9), "{report}");
    };
    check();
    assert!(cluster[0].number("compressed_values") > 0);
    cluster.fail_over(2);
    check();
    cluster.migrate(0..=499, 1);
    check();

    let mut client = memcached::connect(&cluster[1]);
    for first in (0..200_000).step_by(DEPTH) {
        let keys = Vec::from_iter((first..first + DEPTH).map(|n| format!("session:{n}")));
        client.send_line(&format!("get {}", keys.join(" ")));
        assert_eq!(client.line(), "END");
    }
    let report = scanned(&cluster[1], |report| group(report, "session:*")["miss_causes"].is_object());
    assert_near(&group(&report, "session:*")["miss_causes"]["new"], 1.0, 0.02);
    assert!(
        cluster[1]
            .connect_proxy()
            .run("MEMORY INSIGHT")
            .as_text()
            .is_some_and(|json| json.contains("item:*"))
    );

    let [first, _, last] = cluster.into_array();
    let address = first.address();
    drop(first);
    expect(&format!("insight {}", last.address()), 2, &format!("The report lacks {address}"));
}

#[test]
fn sampling_takes_at_most_a_hundredth_of_the_limit() {
    simulate!();
    let server =
        Server::standalone(SERVER, &["--maxmemory", "32mb", "--maxmemory-policy", "allkeys-adaptive"]);
    let client = &mut server.connect();
    let name = format!("{}:#", "long:".repeat(60));
    for first in (0..400_000).step_by(10_000) {
        run_for(client, first..first + 10_000, &format!("SET {name} 1"));
        run_for(client, first / 2..first / 2 + 10_000, &format!("STRLEN {name}"));
    }
    let report = insight(&server);
    assert_eq!(report["groups"].as_array().map(Vec::len), Some(1), "{report}");
    // The difference must come from sampling alone.
    client.run("FLUSHALL SYNC");
    let settled = || {
        server.ok("MEMORY PURGE");
        server.number("mem_data")
    };
    let with = settled();
    server.ok("CONFIG SET key-sampling no");
    insight(&server);
    let freed = with.saturating_sub(settled());
    assert!((100_000..(32 << 20) / 100).contains(&freed), "{freed}");
}
