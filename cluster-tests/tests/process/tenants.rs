//! A key costs the same in any database, and a full cache answers a request of any size.

use std::io::Write;

use nuthatch_harness::{Connection, Kind, Server, eventually, first_error};
use nuthatch_proto::resp::{Frame, encode_request};

use crate::compression::hex;
use crate::request_memory::{LIMIT, fill, full_cache, store};
use crate::{SERVER, form};

const MB: usize = 1 << 20;

fn limited(limit: &str, options: &[&str]) -> Server {
    Server::standalone(SERVER, &[&["--save", "", "--memory-limit", limit], options].concat())
}

#[track_caller]
fn eval(client: &mut Connection, script: &str) {
    assert_eq!(client.run_words(&["EVAL", script, "0"]).as_error(), None);
}

#[track_caller]
fn in_tenants(server: &Server, tenants: usize, script: &str) {
    let mut client = server.connect();
    for db in 0..tenants {
        client.run(&format!("SELECT {db}"));
        eval(&mut client, script);
    }
}

#[test]
fn renewed_sessions_of_many_tenants_take_little_and_leave_nothing() {
    simulate!();
    let server = limited("32mb", &["--databases", "200"]);
    let before = server.number("mem_data");
    let growth = || server.number("mem_data").saturating_sub(before);
    in_tenants(
        &server,
        200,
        "for i = 1, 100 do redis.call('SET', 's:' .. i, string.rep('v', 100), 'EX', 1800) end",
    );
    assert!(growth() < 20_000 * 270, "{} bytes", growth());
    in_tenants(
        &server,
        200,
        "for j = 1, 20 do for i = 1, 100 do redis.call('EXPIRE', 's:' .. i, 1800 + j) end end",
    );
    eventually("stale hints go", || growth() < 20_000 * 300);
    server.ok("FLUSHALL");
    eventually("the tables and hints go with the keys", || growth() < MB as u64);
}

#[test]
fn expiry_times_on_compressed_hashes_are_admitted_as_growth() {
    simulate!();
    let server = limited("32mb", &["--value-compression", "yes"]);
    let mut client = server.connect();
    client.run(&format!(
        "HSET 0 token a{}",
        String::from_iter((0..15).map(|n| format!(" {n} {}", hex(1, 48).repeat(16))))
    ));
    client.run_pipeline(&Vec::from_iter(
        (1..5000).map(|key| ["COPY", "0", &key.to_string()].map(str::to_owned).into()),
    ));
    let hgetex = |key: usize| {
        Vec::from_iter(format!("HGETEX {key} EX 900 FIELDS 1 token").split(' ').map(str::to_owned))
    };
    let replies = client.ask_all(&Vec::from_iter((0..4999).map(hgetex))).expect("it answers");
    assert!(first_error(&replies).is_some_and(|error| error.starts_with("OOM")));
    assert!(server.peak_resident() <= 32 * MB as u64, "{}", server.peak_resident());
    for options in ["", " PERSIST", " EX 0"] {
        assert_eq!(client.run(&format!("HGETEX 4999{options} FIELDS 1 1")).as_error(), None);
    }
    // A plain hash hardly grows.
    assert_eq!(client.run("HGETEX 0 EX 999 FIELDS 1 token").as_error(), None);
    let replies = client.ask_all(&[vec!["MULTI".to_owned()], hgetex(4999), vec!["EXEC".to_owned()]]);
    assert!(first_error(&replies.expect("it answers")).is_some_and(|error| error.starts_with("OOM")));
    let script = "return redis.call('HGETEX', '4999', 'EX', 900, 'FIELDS', 1, 'token')";
    let refusal = client.call(&["EVAL", script, "0"]).expect("it answers");
    assert!(refusal.as_error().is_some_and(|error| error.contains("OOM")), "{refusal:?}");
}

#[test]
fn a_quota_holds_from_the_start_beside_compression() {
    simulate!();
    let server = limited("64mb", &["--database-maxmemory", "0 64kb", "--value-compression", "yes"]);
    let mut client = server.connect();
    let push = format!("RPUSH queue {}", "v".repeat(8000));
    let is_stored = |_: &usize| client.ask(&push).expect("it answers").as_error().is_none();
    assert!((9..=16).contains(&(0..100).take_while(is_stored).count()));
}

/// Sends requests beyond the bound: alone, in a pipeline, in a transaction, and without their end.
fn refuses_oversized_requests(server: &Server, connect: impl Fn() -> Connection) {
    let is_refused = |client: &mut Connection| {
        client.frame().expect("a reply").as_error().is_some_and(|error| error.starts_with("OOM"))
    };
    let evicted = server.number("evicted_keys");
    // Its bytes must not run as commands.
    let value = "FLUSHALL\r\n".repeat(5 * MB);
    let mut request = Vec::new();
    encode_request(&mut request, &["SET", "{a}report", &value, "EX", "100"]);
    let mut client = connect();
    client.write_all(&request[..100]).expect("it reads");
    assert!(is_refused(&mut client), "the header gets the error");
    client
        .write_all(&[&request[100..], b"ECHO next\r\n", &request, b"ECHO last\r\n"].concat())
        .expect("it reads");
    assert_eq!(client.frame().expect("a reply").as_text(), Some("next"));
    assert!(is_refused(&mut client));
    assert_eq!(client.frame().expect("a reply").as_text(), Some("last"));

    client.write_all(&[b"BLPOP {a}none 0.2\r\n", &request[..], b"PING\r\n"].concat()).expect("it reads");
    assert!(!is_refused(&mut client) && is_refused(&mut client), "behind a request that waits");
    assert_eq!(client.frame().expect("a reply").as_text(), Some("PONG"));

    client.talk(&[("MULTI", "+OK"), ("SET {a}begun 1", "+QUEUED")]);
    client.write_all(&request).expect("it reads");
    assert!(is_refused(&mut client));
    assert!(client.say("EXEC").starts_with("-EXECABORT"));
    connect().write_all(&request[..MB]).expect("it reads");

    client.talk(&[("EXISTS {a}begun {a}report", ":0")]);
    assert!(server.number("evicted_keys") < evicted + 1000 && server.run("DBSIZE") != "0");
}

#[test]
fn an_oversized_request_gets_an_error_and_evicts_nothing() {
    simulate!();
    let server = full_cache(&[]);
    fill(&server, "key:");
    refuses_oversized_requests(&server, || server.connect());
    let fifth = "v".repeat(LIMIT as usize / 5);
    assert_eq!(server.connect().run_words(&["HSET", "report", "body", &fifth]).as_error(), None);
}

fn full_shard() -> Vec<Server> {
    let options = ["--memory-limit", "128mb", "--preset", "cache"];
    let nodes = Vec::from(form([(); 2].map(|()| Server::start_with_listeners(SERVER, &options)), 1, 1));
    fill(&nodes[0], "key:");
    nodes
}

#[test]
fn refreshing_a_large_value_displaces_three_of_its_size_at_most() {
    simulate!();
    let nodes = full_shard();
    let keys = || nodes[0].run("DBSIZE").parse::<usize>().expect("a number");
    let before = keys();
    let mut client = nodes[0].connect();
    for _ in 0..4 {
        assert_eq!(client.run_words(&["SET", "report", &"v".repeat(15 * MB)]).as_error(), None);
        eventually("the backlog gives the record up", || nodes[0].number("mem_backlog") < 5 * MB as u64);
    }
    // The old value, the new one, and its record.
    assert!((before - keys()) * 1100 < 50 * MB, "{} of {before} keys remain", keys());
    assert_eq!(nodes[0].number("sync_full"), 1);
    refuses_oversized_requests(&nodes[0], || nodes[0].connect_proxy());
}

#[test]
fn a_reply_evicts_about_its_length_and_one_beyond_the_bound_nothing() {
    simulate!();
    let server = full_cache(&["--maxmemory-policy", "volatile-lru"]);
    let mut client = server.connect();
    eval(&mut client, "for i = 1, 7000 do redis.call('HSET', 'catalogue', i, string.rep('v', 4000)) end");
    while server.number("evicted_keys") == 0 {
        eval(
            &mut client,
            "for i = 1, 50 do redis.call('SET', redis.call('INCR', 'last'), string.rep('v', 20000), 'EX', 9999) end",
        );
    }
    let evicted = server.number("evicted_keys");
    for request in [
        "HRANDFIELD catalogue -20000 WITHVALUES".to_owned(),
        format!("HMGET catalogue{}", " 1".repeat(20_000)),
    ] {
        assert!(
            client
                .ask(&request)
                .expect("it answers")
                .as_error()
                .is_some_and(|error| error.contains("too large"))
        );
    }
    assert!(server.number("evicted_keys") < evicted + 100);
    assert_eq!(client.run("HGETALL catalogue").as_elements().map(<[Frame]>::len), Some(14_000));
    assert!(server.number("evicted_keys") < evicted + 1800 && server.peak_resident() <= LIMIT);
}

#[test]
fn a_crowd_that_does_not_read_gets_one_long_reply_at_a_time() {
    simulate!();
    let server = full_cache(&[]);
    fill(&server, "key:");
    store(&server, "asked:", 0..15_000, 1000);
    let request = format!("MGET{}", String::from_iter((0..15_000).map(|key| format!(" asked:{key}"))));
    let mut encoded = Vec::new();
    encode_request(&mut encoded, &Vec::from_iter(request.split(' ')));
    let mut crowd = Vec::from_iter((0..10).map(|_| server.connect()));
    for client in &mut crowd {
        client.send(&encoded);
    }
    eventually("one has its reply", || server.number("mem_buffers") > 15 * MB as u64);
    store(&server, "later:", 0..10_000, 1000);
    assert!(server.number("mem_buffers") < 29 * MB as u64, "{}", server.number("mem_buffers"));
}

#[test]
fn a_cache_evicts_for_subscriptions_up_to_their_bound() {
    simulate!();
    let server = full_cache(&[]);
    fill(&server, "key:");
    let mut client = server.connect();
    let mut transaction = vec![vec!["MULTI".to_owned()]];
    for part in 0..1000 {
        let channels = (0..100).map(|n| format!("{part}:{n}"));
        transaction.push(["SUBSCRIBE".to_owned()].into_iter().chain(channels).collect());
    }
    client.run_pipeline(&transaction);
    assert!(client.say("EXEC").contains("subscriptions have used up"));
    let mut channels = 0;
    loop {
        client.send_line(&format!(
            "SUBSCRIBE{}",
            String::from_iter((channels..channels + 200).map(|n| format!(" user:{n:032}")))
        ));
        if client
            .frame()
            .expect("it stays connected")
            .as_error()
            .is_some_and(|error| error.starts_with("OOM"))
        {
            break;
        }
        for _ in 1..200 {
            client.frame().expect("a confirmation");
        }
        channels += 200;
    }
    assert!((60_000..70_000).contains(&channels), "{channels}");
    assert_eq!(server.run(&format!("PUBLISH user:{:032} hello", 7)), "1");
    assert!(format!("{:?}", client.frame().expect("a message")).contains("hello"));
    store(&server, "later:", 0..1000, 1000);
    assert!(server.peak_resident() <= LIMIT && server.run("EXISTS later:999") == "1");
}

#[test]
fn a_subscriber_gets_every_event_of_a_scripts_evictions() {
    simulate!();
    let server = limited("48mb", &["--io-threads", "1", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.connect();
    while server.number("evicted_keys") == 0 {
        eval(
            &mut client,
            "for i = 1, 2000 do redis.call('SET', redis.call('INCR', 'last'), string.rep('v', 100)) end",
        );
    }
    let mut subscriber = server.connect();
    subscriber.run("PSUBSCRIBE __keyevent@*__:evicted");
    server.ok("CONFIG SET notify-keyspace-events Ee");
    let before = server.number("evicted_keys");
    eval(&mut client, "for i = 1, 2500 do redis.call('RPUSH', 'list', string.rep('v', 4000)) end");
    let evicted = server.number("evicted_keys") - before;
    assert!((50_000..120_000).contains(&evicted), "{evicted}");
    for _ in 0..evicted {
        subscriber.frame().expect("an event");
    }
}

#[test]
fn options_that_cannot_fit_the_limit_stop_the_start() {
    simulate!();
    for (option, value, figure) in [
        ("--databases", "1000000", "1000000 databases take 120000000"),
        ("--repl-backlog-size", "32mb", "'repl-backlog-size' takes 33554432"),
        ("--database-reserved-memory", "0 33mb", "exceeds 'memory-limit' by 1048576 bytes"),
    ] {
        let server = Server::stopped(Kind::Standalone, SERVER, &["--memory-limit", "32mb", option, value]);
        let (status, output) = server.start_another_here();
        assert!(!status.success() && output.contains(figure), "{output}");
    }
}
