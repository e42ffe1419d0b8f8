//! What every request that waits has in common: its reply keeps its place, and it is counted once.
//! The tables also give each wait's rules for pushes, and for a client that stops sending.

use std::net::Shutdown;

use nuthatch_harness::{Cluster, Connection, Server, Shape, eventually};

use crate::SERVER;

const ENDLESS_SCRIPT: &str = r#"EVAL "while true do redis.call('GET', KEYS[1]) end" 1 key"#;

const OPTIONS: [&str; 9] = [
    "--enable-debug-command",
    "yes",
    "--busy-reply-threshold",
    "100000",
    "--io-threads",
    "1",
    "--rename-command STRLEN LENGTH",
    "--save",
    "",
];

/// What a wait does when its client closes the sending side.
#[derive(Clone, Copy, PartialEq)]
enum AtEof {
    Continues,
    Ends,
}

/// A wait that lasts until another client ends it.
struct Held {
    /// Each is sent on a connection of its own, and stays unanswered unless it is a pause.
    causes: &'static [&'static str],
    request: &'static str,
    /// `ID` stands for the waiting client's.
    releases: &'static [&'static str],
    reply: &'static str,
    at_eof: AtEof,
}

const HELD: [Held; 8] = [
    Held {
        causes: &["CLIENT PAUSE 100000 WRITE"],
        request: "INCR number",
        releases: &["CLIENT UNPAUSE"],
        reply: ":",
        at_eof: AtEof::Ends,
    },
    Held {
        causes: &[],
        request: "BLPOP list 0",
        releases: &["RPUSH list a"],
        reply: "*2",
        at_eof: AtEof::Ends,
    },
    Held {
        causes: &[],
        request: "WAIT 1 0",
        releases: &["CLIENT UNBLOCK ID"],
        reply: ":0",
        at_eof: AtEof::Ends,
    },
    Held {
        causes: &[],
        request: "WAITAOF 0 1 0",
        releases: &["CLIENT UNBLOCK ID"],
        reply: "*2",
        at_eof: AtEof::Ends,
    },
    // For a slot.
    Held {
        causes: &[ENDLESS_SCRIPT],
        request: "TTL key",
        releases: &["SCRIPT KILL"],
        reply: ":-2",
        at_eof: AtEof::Continues,
    },
    // For the global lock, and behind a command that waits for it.
    Held {
        causes: &[ENDLESS_SCRIPT],
        request: "SWAPDB 1 2",
        releases: &["SCRIPT KILL"],
        reply: "+OK",
        at_eof: AtEof::Continues,
    },
    Held {
        causes: &[ENDLESS_SCRIPT, "SWAPDB 1 2"],
        request: r#"EVAL_RO "return 7" 0"#,
        releases: &["SCRIPT KILL"],
        reply: ":7",
        at_eof: AtEof::Continues,
    },
    Held {
        causes: &[],
        request: ENDLESS_SCRIPT,
        releases: &["SCRIPT KILL"],
        reply: "-ERR",
        at_eof: AtEof::Continues,
    },
];

/// Waits that end by themselves: the request, its name in the statistics, and how its reply begins.
type Passing = (&'static str, &'static str, &'static str);

const ON_ANY_NODE: [Passing; 9] = [
    ("LENGTH key", "strlen", ":0"),
    ("KEYS nothing*", "keys", "*0"),
    ("FT.CREATE index PREFIX 1 document: SCHEMA name TAG", "ft.create", "+OK"),
    ("FT.SEARCH index @name:{nobody} LIMIT 0 0", "ft.search", "*1"),
    ("MEMORY INSIGHT", "memory|insight", "$"),
    ("MEMORY PURGE", "memory|purge", "+OK"),
    ("SAVE", "save", "+OK"),
    ("DEBUG SLEEP 0.01", "debug", "+OK"),
    ("FLUSHALL SYNC", "flushall", "+OK"),
];

const STANDALONE: [Passing; 2] =
    [("DEBUG RELOAD", "debug", "+OK"), ("MIGRATE 127.0.0.1 1 absent 0 100", "migrate", "+NOKEY")];

const IN_CLUSTER: [Passing; 5] = [
    ("ACL SETUSER reader on", "acl|setuser", "+OK"),
    ("ACL DELUSER reader", "acl|deluser", ":1"),
    (
        r##"FUNCTION LOAD "#!lua name=a\nredis.register_function('f', function() end)""##,
        "function|load",
        "$1",
    ),
    ("CONFIG SET cluster-durability insync", "config|set", "+OK"),
    ("CLUSTER CANCELSLOTMIGRATIONS", "cluster|cancelslotmigrations", ""),
];

fn calls(server: &Server, name: &str) -> u64 {
    let statistics = server.run("INFO commandstats");
    let Some((_, rest)) = statistics.split_once(&format!("cmdstat_{name}:calls=")) else { return 0 };
    rest.split(',').next().and_then(|calls| calls.parse().ok()).expect("a number of calls")
}

/// Reads up to the reply of `ECHO end`, and returns the first line.
fn first_line_before_end(client: &mut Connection) -> String {
    let first = client.line();
    while client.line() != "end" {}
    first
}

/// Sends a request, and waits until the node has read it.
fn send_and_await_read(server: &Server, client: &mut Connection, line: &str) -> String {
    let id = client.say("CLIENT ID").replace(':', "");
    let bytes_read = || {
        let listed = server.run(&format!("CLIENT LIST ID {id}"));
        listed.split(' ').find(|field| field.starts_with("tot-net-in=")).map(str::to_owned)
    };
    let before = bytes_read();
    client.send_line(line);
    eventually("the request is read", || bytes_read() != before);
    id
}

impl Held {
    fn name(&self) -> String {
        self.request.split(' ').next().unwrap_or_default().to_lowercase()
    }

    /// Returns the connections of the causes, and the client's ID.
    fn begin(&self, server: &Server, client: &mut Connection) -> (Vec<Connection>, String) {
        let mut others = Vec::new();
        for cause in self.causes {
            let mut other = server.connect();
            send_and_await_read(server, &mut other, cause);
            others.push(other);
        }
        (others, send_and_await_read(server, client, &format!("{}\r\nECHO end", self.request)))
    }

    fn release(&self, server: &Server, id: &str) {
        for release in self.releases {
            // A script that has been read may not have begun yet.
            eventually(release, || server.try_run(&release.replace("ID", id)).is_ok());
        }
    }
}

#[test]
fn a_waiting_client_gets_pushes_unless_its_own_script_runs() {
    simulate!();
    for held in &HELD {
        let server = Server::standalone(SERVER, &OPTIONS);
        let mut client = server.connect();
        client.run("HELLO 3");
        client.run("SUBSCRIBE news");
        // A pause of writes holds PUBLISH too.
        let publishes = !held.causes.iter().any(|cause| cause.contains("PAUSE"));
        let message = ">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\na\r\n";
        let is_own_script = held.request == ENDLESS_SCRIPT;
        let (_others, id) = held.begin(&server, &mut client);
        if publishes {
            server.run("PUBLISH news a");
        }
        if publishes && !is_own_script {
            client.expect(message);
        }
        held.release(&server, &id);
        let reply = first_line_before_end(&mut client);
        assert!(reply.starts_with(held.reply), "{}: {reply}", held.request);
        assert_eq!(calls(&server, &held.name()), 1, "{}", held.request);
    }
}

#[test]
fn the_end_of_its_input_ends_only_a_wait_that_may_last_for_ever() {
    simulate!();
    for held in &HELD {
        let server = Server::standalone(SERVER, &OPTIONS);
        let mut client = server.connect();
        let (_others, id) = held.begin(&server, &mut client);
        client.stream().shutdown(Shutdown::Write).unwrap();
        if held.at_eof == AtEof::Continues {
            held.release(&server, &id);
            let reply = first_line_before_end(&mut client);
            assert!(reply.starts_with(held.reply), "{}: {reply}", held.request);
        }
        client.expect_closed();
        assert_eq!(server.run("EXISTS number"), "0");
    }
}

#[track_caller]
fn assert_answered_once(server: &Server, waits: &[Passing]) {
    for (request, name, expected) in waits {
        let before = calls(server, name);
        let mut client = server.connect();
        client.send_line(&format!("{request}\r\nECHO end"));
        client.stream().shutdown(Shutdown::Write).expect("the connection is open");
        let reply = first_line_before_end(&mut client);
        assert!(reply.starts_with(expected), "{request}: {reply}");
        client.expect_closed();
        assert_eq!(calls(server, name) - before, 1, "{request}");
    }
}

#[test]
fn work_that_outlasts_its_batch_is_answered_and_counted_once() {
    simulate!();
    let server = Server::standalone(SERVER, &OPTIONS);
    server.ok("DEBUG POPULATE 50000");
    assert_answered_once(&server, &STANDALONE);
    assert_answered_once(&server, &ON_ANY_NODE);

    let nodes = Cluster::start(SERVER, Shape::Single(2), &OPTIONS);
    assert_answered_once(&nodes[0], &IN_CLUSTER);
    assert_answered_once(&nodes[0], &ON_ANY_NODE);
}

#[test]
fn nothing_waits_in_a_transaction() {
    simulate!();
    let server = Server::standalone(SERVER, &OPTIONS);
    for (request, expected) in [
        ("BLPOP list 0", "*-1"),
        ("WAIT 1 0", ":0"),
        ("WAITAOF 0 1 0", "*2"),
        ("MEMORY PURGE", "+OK"),
        ("DEBUG SLEEP 0.01", "+OK"),
        ("FLUSHALL SYNC", "+OK"),
        ("DEBUG RELOAD", "-ERR Command not allowed inside a transaction"),
    ] {
        let mut client = server.connect();
        client.talk(&[("MULTI", "+OK"), (request, "+QUEUED"), ("EXEC", "*1")]);
        client.send_line("ECHO end");
        assert_eq!(first_line_before_end(&mut client), expected, "{request}");
    }
}
