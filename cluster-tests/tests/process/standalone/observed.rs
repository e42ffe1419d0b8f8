//! What the server tells of its commands and its clients.

use std::net::TcpListener;

use super::{Client, request, start};

/// The line of INFO about a command.
fn stats_of(client: &mut Client, command: &str) -> String {
    client.send("INFO commandstats\r\n");
    let (info, start) = (client.bulk(), format!("cmdstat_{command}:"));
    let line = info.lines().find_map(|line| line.strip_prefix(&start));
    line.unwrap_or_else(|| panic!("{start} in {info}")).to_owned()
}

/// How many microseconds a command took by its line.
fn microseconds(stats: &str) -> u64 {
    let field = stats.split(',').find_map(|field| field.strip_prefix("usec="));
    field.and_then(|field| field.parse().ok()).expect("a time")
}

#[test]
fn a_command_that_is_answered_later_is_timed_to_its_end_and_once() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = silent.local_addr().expect("an address").port();
    client.talk(&[("SET k v", "+OK"), ("DEBUG SLEEP 0.03", "+OK")]);
    client.send(format!("MIGRATE 127.0.0.1 {port} k 0 50\r\n"));
    assert_eq!(client.line(), "-IOERR error or timeout reading to target instance");
    for (command, least) in [("migrate", 50_000), ("debug", 30_000)] {
        let stats = stats_of(&mut client, command);
        assert!(stats.starts_with("calls=1,") && microseconds(&stats) >= least, "{command} {stats}");
    }
    client.check("LATENCY HISTOGRAM debug\r\n", "*2\r\n$5\r\ndebug\r\n*4\r\n$5\r\ncalls\r\n:1\r\n");
}

#[test]
fn percentiles_are_shown_while_they_are_tracked() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    client.talk(&[("GET k", "$-1")]);
    client.send("INFO latencystats\r\n");
    assert!(client.bulk().contains("latency_percentiles_usec_get:"));
    client.talk(&[("CONFIG SET latency-tracking no", "+OK")]);
    client.send("INFO latencystats\r\n");
    assert_eq!(client.bulk(), "# Latencystats");
}

#[test]
fn the_last_command_of_a_client_is_shown_whatever_became_of_it() {
    simulate!();
    let server = start(&[]);
    let (mut one, mut other) = (server.connect(), server.connect());
    one.send("CLIENT ID\r\n");
    let id = one.line().trim_start_matches(':').to_owned();
    for (command, name) in
        [("GET", "get"), ("NOSUCH", "NULL"), ("MULTI", "multi"), ("STRLEN k", "strlen"), ("MGET", "mget")]
    {
        one.send(format!("{command}\r\n"));
        one.line();
        other.send(format!("CLIENT LIST ID {id}\r\n"));
        let line = other.bulk();
        assert!(line.contains(&format!(" cmd={name} ")), "{command}: {line}");
    }
    other.send(format!("CLIENT LIST ID {id} 999 {id}\r\n"));
    assert_eq!(other.bulk().lines().count(), 2);
}

#[test]
fn commands_of_scripts_name_the_caller_and_are_counted_like_others() {
    simulate!();
    let server = start(&["--slowlog-log-slower-than", "0"]);
    let mut client = server.connect();
    client.send(request(&["EVAL", "redis.call('get', 'k') return redis.pcall('get')", "0"]));
    assert!(client.line().starts_with("-ERR Wrong number of args calling Redis command from script"));
    client.send("SLOWLOG GET 100\r\nPING\r\n");
    let lines: Vec<_> = std::iter::repeat_with(|| client.line()).take_while(|line| line != "+PONG").collect();
    let address = lines.iter().find(|line| line.starts_with("127.0.0.1:")).expect("the caller of EVAL");
    let entry = format!(" get $1 k ${} {address} $0 ", address.len());
    assert!(lines.join(" ").contains(&entry), "{lines:?}");
    let stats = stats_of(&mut client, "get");
    assert!(stats.starts_with("calls=1,") && stats.ends_with("rejected_calls=1,failed_calls=0"), "{stats}");
}

#[test]
fn a_digest_that_is_none_names_no_script() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    let unknown = "-NOSCRIPT No matching script. Please use EVAL.";
    client.talk(&[
        ("EVALSHA x notanumber", unknown),
        ("EVALSHA ffffffffffffffffffffffffffffffffffffffff 0", unknown),
    ]);
}
