//! One standalone server, spoken to byte by byte.
//!
//! What belongs here needs a socket to be true: order and completeness of replies however the bytes are cut, memory
//! that a slow reader costs, connections that end. Commands have their tests beside them.

mod following;
mod limits;
mod migrate;
mod observed;
mod replica;
mod together;

use std::io::{ErrorKind, Read, Write};
use std::net::TcpListener;

use nuthatch_harness::{Connection as Client, Kind, Server, TIMEOUT, eventually, free_port, wait_for};

use crate::SERVER;

fn start(options: &[&str]) -> Server {
    Server::standalone(SERVER, &[&["--enable-debug-command", "local"], options].concat())
}

/// The server's only client. The connection that waited for its start may take a moment to end.
fn connect_alone(server: &Server) -> Client {
    let connect = || {
        let mut client = server.connect();
        let info = client.ask("INFO clients").map_err(|error| error.to_string())?;
        let is_alone = info.as_text().is_some_and(|info| info.contains("\nconnected_clients:1\r"));
        is_alone.then_some(client).ok_or(format!("{info:?}"))
    };
    wait_for(connect).expect("no other client is left")
}

/// A request as clients write it.
fn request(words: &[&str]) -> String {
    let arguments: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{arguments}", words.len())
}

/// What a node says that cannot start.
fn refusal(options: &[&str]) -> String {
    let mut server = Server::stopped(Kind::Standalone, SERVER, options);
    server.try_restart().expect_err("it cannot start");
    assert_eq!(server.process().wait().code(), Some(1));
    let log = server.log();
    log.lines().find_map(|line| line.strip_prefix("nuthatch: ")).expect(&log).to_owned()
}

#[test]
fn a_node_that_cannot_start_names_the_option_at_fault() {
    // Real time: the kernel refuses the addresses.
    let absent = refusal(&["--port", "0", "--bind", "192.0.2.1"]);
    assert!(absent.starts_with("option 'bind': cannot listen on 192.0.2.1:0: "), "{absent}");
    let unsaid = refusal(&["--port", "0", "--bind", ""]);
    assert!(unsaid.starts_with("option 'bind' names no address"), "{unsaid}");
    let server = start(&[]);
    let taken = refusal(&["--port", &server.port.to_string()]);
    assert!(taken.starts_with("option 'port': cannot listen on 127.0.0.1:"), "{taken}");
    let nowhere = refusal(&["--port", "0", "--dir", "/nowhere/at/all"]);
    let expected =
        "the command line: option 'dir' does not take '/nowhere/at/all': No such file or directory";
    assert!(nowhere.starts_with(expected), "{nowhere}");
}

#[test]
fn a_long_pipeline_is_answered_in_order() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    let requests: String = (0..5000)
        .map(|n| request(&["SET", &format!("k{n}"), &n.to_string()]) + &request(&["GET", &format!("k{n}")]))
        .collect();
    let replies: String = (0..5000).map(|n| format!("+OK\r\n${}\r\n{n}\r\n", n.to_string().len())).collect();
    client.check(requests, replies);
}

#[test]
fn a_synchronous_flush_is_answered_when_the_memory_is_free() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    for flush in [&["FLUSHALL"][..], &["FLUSHDB", "SYNC"]] {
        let sets: String = (0..20_000).map(|n| request(&["SET", &format!("{{t}}{n}"), "x"])).collect();
        client.check(sets, "+OK\r\n".repeat(20_000));
        client.check(request(flush) + &request(&["DBSIZE"]), "+OK\r\n:0\r\n");
        client.send(request(&["INFO", "memory"]));
        let memory = client.bulk();
        assert!(memory.contains("lazyfree_pending_objects:0\r\n"), "{memory}");
    }
    client.check(request(&["FLUSHALL", "SYNC", "SYNC"]), "-ERR syntax error\r\n");
}

#[test]
fn however_the_bytes_are_cut_the_replies_are_the_same() {
    simulate!();
    let server = start(&[]);
    let requests = request(&["SET", "a", "some value"])
        + "\r\nPING \"two words\"\r\n"
        + &request(&["GET", "a"])
        + &request(&["ECHO", ""])
        + "*0\r\nGET a\r\n";
    let replies = "+OK\r\n$9\r\ntwo words\r\n$10\r\nsome value\r\n$0\r\n\r\n$10\r\nsome value\r\n";
    for pieces in [1, 2, 3, 7, 20, 1000] {
        let mut client = server.connect();
        client.stream().set_nodelay(true).expect("set");
        requests.as_bytes().chunks(pieces).for_each(|piece| client.send(piece));
        client.expect(replies);
    }
}

#[test]
fn large_values_come_back_whole() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    let value = "0123456789abcdef".repeat(500_000);
    client.check(request(&["SET", "large", &value]) + &request(&["PING"]), "+OK\r\n+PONG\r\n");
    let reply = format!("${}\r\n{value}\r\n", value.len());
    client.send(request(&["GET", "large"]).repeat(3) + &request(&["PING"]));
    client.expect(reply.repeat(3) + "+PONG\r\n");
}

#[test]
fn a_client_that_does_not_read_costs_little_and_loses_nothing() {
    simulate!();
    // All replies together are far beyond the limit, and never held together.
    let server = start(&["--client-output-buffer-limit", "normal", "1mb", "0", "0"]);
    let (mut slow, mut other) = (server.connect(), server.connect());
    let value = "x".repeat(64 * 1024);
    slow.check(request(&["SET", "k", &value]), "+OK\r\n");
    let count = 1000;
    slow.send(request(&["GET", "k"]).repeat(count));
    // The server works until the sockets are full, and then keeps the replies of one batch.
    let mut kept: usize = 0;
    eventually("the sockets are full", || {
        other.send(request(&["CLIENT", "LIST"]));
        let list = other.bulk();
        let sizes = list.split("omem=").skip(1).map(|rest| rest.split(' ').next().unwrap_or_default());
        kept = sizes.map(|size| size.parse().expect("a number")).max().unwrap_or(0);
        kept > 0
    });
    assert!(kept < 1024 * 1024, "{kept}");
    let reply = format!("${}\r\n{value}\r\n", value.len());
    (0..count).for_each(|_| slow.expect(&reply));
}

#[test]
fn a_reader_beyond_its_limit_is_disconnected() {
    simulate!();
    let server = start(&["--client-output-buffer-limit", "normal", "1000000", "0", "0"]);
    let mut client = server.connect();
    let value = "x".repeat(30_000_000);
    client.check(request(&["SET", "k", &value]), "+OK\r\n");
    client.send(request(&["GET", "k"]));
    let mut received = Vec::new();
    let end = client.read_to_end(&mut received);
    assert!(end.is_err() || received.len() < value.len(), "{end:?}");
}

#[test]
fn a_reply_that_is_too_long_for_its_client_is_not_finished() {
    simulate!();
    let server = start(&["--client-output-buffer-limit", "normal", "1mb", "0", "0"]);
    let (mut client, mut other) = (server.connect(), server.connect());
    other.check(request(&["HSET", "h", "field", "value"]), ":1\r\n");
    // All of it would take minutes, and gigabytes.
    client.send(request(&["HRANDFIELD", "h", "-999999999"]));
    let mut received = Vec::new();
    let _ = client.read_to_end(&mut received);
    assert!(received.is_empty(), "{} bytes", received.len());
    other.check(request(&["PING"]), "+PONG\r\n");
}

#[test]
fn a_password_is_kept_as_it_was_sent_or_refused() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    client.send("*4\r\n$6\r\nCONFIG\r\n$3\r\nSET\r\n$11\r\nrequirepass\r\n$1\r\n");
    client.write_all(b"\xe9\r\n").expect("sent");
    client.expect(
        "-ERR CONFIG SET failed (possibly related to argument 'requirepass') - the value is not UTF-8\r\n",
    );
    server.connect().check(request(&["PING"]), "+PONG\r\n");
}

#[test]
fn nobody_reads_on_behind_a_reply_that_was_cut_short() {
    simulate!();
    let limits = ["normal", "1mb", "0", "0", "replica", "1mb", "0", "0", "pubsub", "1mb", "0", "0"];
    let server = start(&[&["--client-output-buffer-limit"], &limits[..]].concat());
    let mut client = server.connect();
    client.check(request(&["SET", "k", &"x".repeat(100_000)]), "+OK\r\n");
    let keys = [&["MGET"], &["k"; 50][..]].concat();
    client.check(request(&["PING"]) + &request(&keys) + &request(&["PING"]), "+PONG\r\n");
    client.expect_closed();
}

#[test]
fn who_breaks_the_protocol_hears_why_after_the_replies_and_is_closed() {
    simulate!();
    let server = start(&[]);
    for (bytes, error) in [
        ("*1\r\n!4\r\n", "-ERR Protocol error: expected '$', got '!'\r\n"),
        ("*99999999999\r\n", "-ERR Protocol error: invalid multibulk length\r\n"),
        ("*1\r\n$-5\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        ("GET \"a\r\n", "-ERR Protocol error: unbalanced quotes in request\r\n"),
    ] {
        let mut client = server.connect();
        client.check(request(&["PING"]) + bytes, "+PONG\r\n".to_owned() + error);
        client.expect_closed();
    }
}

#[test]
fn who_speaks_http_is_disconnected_before_more_of_it_runs() {
    simulate!();
    let server = start(&[]);
    for line in ["POST / HTTP/1.1\r\n", "Host: example\r\n"] {
        let mut client = server.connect();
        client.check(request(&["PING"]) + line + "PING\r\n", "+PONG\r\n");
        client.expect_closed();
    }
}

#[test]
fn a_password_is_asked_for() {
    simulate!();
    let server = start(&["--requirepass", "secret"]);
    let mut client = server.connect();
    client.check(request(&["GET", "a"]), "-NOAUTH Authentication required.\r\n");
    client.check(
        request(&["HELLO", "3"]),
        "-NOAUTH HELLO must be called with the client already authenticated",
    );
    let mut client = server.connect();
    let unnamed = "-ERR Client names cannot contain spaces, newlines or special characters.\r\n";
    client.check(request(&["HELLO", "3", "AUTH", "default", "secret", "SETNAME", "a b"]), unnamed);
    client.talk(&[
        ("EXEC", "-EXECABORT Transaction discarded because of: NOAUTH Authentication required."),
        ("GET a", "-NOAUTH Authentication required."),
    ]);
    let mut client = server.connect();
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    client.check(request(&["AUTH", "nothing"]), wrong);
    client.check(request(&["AUTH", "other", "secret"]), wrong);
    client.check(request(&["AUTH", "default", "secret"]) + &request(&["GET", "a"]), "+OK\r\n$-1\r\n");
    client.check(request(&["RESET"]) + &request(&["PING"]), "+RESET\r\n-NOAUTH Authentication required.\r\n");
    client.check(
        request(&["HELLO", "3", "AUTH", "default", "secret", "SETNAME", "me"]),
        "%7\r\n$6\r\nserver\r\n",
    );
    let mut client = server.connect();
    client.check("*1\r\n$20000\r\n", "-ERR Protocol error: unauthenticated bulk length\r\n");
    client.expect_closed();
}

#[test]
fn connections_end_when_they_should() {
    simulate!();
    let server = start(&["--maxclients", "3"]);
    let (mut first, mut idle, mut last) = (connect_alone(&server), server.connect(), server.connect());
    idle.check(request(&["CLIENT", "SETNAME", "idle"]), "+OK\r\n");
    last.check(request(&["QUIT"]) + &request(&["PING"]), "+OK\r\n");
    last.expect_closed();
    let address = idle.stream().local_addr().expect("an address").to_string();
    first.check(request(&["CLIENT", "KILL", &address]), "+OK\r\n");
    idle.expect_closed();
    first.check(request(&["CLIENT", "KILL", "ADDR", "1.2.3.4:5"]), ":0\r\n");
    first.check(request(&["CLIENT", "KILL", "SKIPME", "no"]), ":1\r\n");
    first.expect_closed();
}

#[test]
fn the_node_moves_to_another_port_and_address() {
    // Real time: the kernel refuses the addresses.
    let server = start(&[]);
    let mut client = server.connect();
    let taken = TcpListener::bind("127.0.0.1:0").expect("a socket");
    let port = |socket: &TcpListener| socket.local_addr().expect("an address").port();
    let refused = "-ERR CONFIG SET failed (possibly related to argument 'port') - Unable to listen on this port. Check server logs.";
    client.talk(&[(&format!("CONFIG SET port {}", port(&taken)), refused)]);
    server.connect().talk(&[("PING", "+PONG")]);
    let free = free_port();
    client.talk(&[(&format!("CONFIG SET port {free}"), "+OK")]);
    let connect = |host: u8| Client::connect(([127, 0, 0, host], free).into(), TIMEOUT);
    connect(1).expect("a connection").talk(&[("PING", "+PONG")]);
    // At addresses that overlap with those before, and at one that is not this machine's.
    let refused = "-ERR CONFIG SET failed (possibly related to argument 'bind') - Failed to bind to specified addresses.";
    client.talk(&[("CONFIG SET bind 127.0.0.2", "+OK"), ("CONFIG SET bind 192.0.2.1", refused)]);
    connect(2).expect("a connection").talk(&[("PING", "+PONG")]);
    assert!(connect(1).is_err());
    client.talk(&[("CONFIG SET bind *", "+OK")]);
    connect(1).expect("a connection").talk(&[("PING", "+PONG")]);
}

#[test]
fn there_are_no_more_clients_than_allowed() {
    simulate!();
    let server = start(&["--maxclients", "1"]);
    let mut first = connect_alone(&server);
    first.check(request(&["PING"]), "+PONG\r\n");
    let mut second = server.connect();
    second.expect("-ERR max number of clients reached\r\n");
    second.expect_closed();
    first.check(request(&["CONFIG", "SET", "maxclients", "2"]), "+OK\r\n");
    server.connect().check(request(&["PING"]), "+PONG\r\n");
}

#[test]
fn who_waits_holds_nobody_up_and_keeps_the_order() {
    simulate!();
    let server = start(&["--io-threads", "1"]);
    let (mut waiting, mut other) = (server.connect(), server.connect());
    waiting.send(request(&["BLPOP", "none", "0"]) + &request(&["PING"]));
    other.check(request(&["PING"]), "+PONG\r\n");
    let address = waiting.stream().local_addr().expect("an address").to_string();
    other.check(request(&["CLIENT", "KILL", "ADDR", &address]), ":1\r\n");
    waiting.expect_closed();
    let mixed =
        request(&["SET", "a", "1"]) + "DEBUG SLEEP \"0\"\r\n" + &request(&["GET", "a"]) + "GET \"a\"\r\n";
    other.check(mixed, "+OK\r\n+OK\r\n$1\r\n1\r\n$1\r\n1\r\n");
}

#[test]
fn sessions_are_their_own() {
    simulate!();
    let server = start(&[]);
    let (mut one, mut two) = (server.connect(), server.connect());
    one.check(request(&["SELECT", "9"]) + &request(&["SET", "a", "nine"]), "+OK\r\n+OK\r\n");
    two.check(request(&["GET", "a"]), "$-1\r\n");
    two.check(request(&["SELECT", "9"]) + &request(&["GET", "a"]), "+OK\r\n$4\r\nnine\r\n");
    two.check(request(&["SELECT", "16"]), "-ERR DB index is out of range\r\n");
    two.check(request(&["HELLO", "4"]), "-NOPROTO unsupported protocol version\r\n");
    one.check(request(&["HELLO", "3", "FOO"]), "-ERR Syntax error in HELLO option 'FOO'\r\n");
    one.check(
        request(&["CLIENT", "SETNAME", "a b"]),
        "-ERR Client names cannot contain spaces, newlines or special characters.\r\n",
    );
    let untracked = "-ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode \
                     enabled\r\n";
    one.check(
        request(&["CLIENT", "CACHING", "yes"]) + &request(&["CLIENT", "CACHING", "foo"]),
        untracked.repeat(2),
    );
    one.check(request(&["CLUSTER", "INFO"]), "-ERR This instance has cluster support disabled\r\n");
    one.check(request(&["READONLY"]), "-ERR This instance has cluster support disabled\r\n");
}

#[test]
fn info_counts_what_happened() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    client.check(
        request(&["SET", "a", "1"]) + &request(&["GET", "a"]) + &request(&["GET", "b"]),
        "+OK\r\n$1\r\n1\r\n$-1\r\n",
    );
    client.check(request(&["NONSENSE"]), "-ERR unknown command 'NONSENSE', with args beginning with: \r\n");
    client.send(request(&["INFO", "everything"]));
    let info = client.bulk();
    for line in [
        "keyspace_hits:1",
        "keyspace_misses:1",
        "rdb_changes_since_last_save:1",
        "db0:keys=1,expires=0,avg_ttl=0",
        "errorstat_ERR:count=1",
        "cmdstat_get:calls=2,",
    ] {
        assert!(info.contains(line), "{line} in {info}");
    }
    let place = |field: &str| info.find(field).unwrap_or_else(|| panic!("{field} in {info}"));
    assert!(place("used_memory:") < place("used_memory_rss:") && place("loading:") < place("async_loading:"));
    assert!(place("used_cpu_user_main_thread:") > place("used_cpu_sys_main_thread:"));
    for field in ["eventloop_cycles:", "eventloop_duration_sum:"] {
        assert!(!info[place(field) + field.len()..].starts_with('0'), "{field} in {info}");
    }
    client.check(request(&["CONFIG", "RESETSTAT"]), "+OK\r\n");
    client.send(request(&["INFO", "stats"]));
    assert!(client.bulk().contains("keyspace_hits:0"));
}

#[test]
fn shutdown_ends_the_server_without_a_reply() {
    simulate!();
    let mut server = start(&[]);
    let mut client = server.connect();
    client.check(request(&["SHUTDOWN", "ABORT"]), "-ERR No shutdown in progress.\r\n");
    client.check(request(&["SHUTDOWN", "SAVE", "NOSAVE"]), "-ERR syntax error\r\n");
    client.send(request(&["SHUTDOWN", "NOSAVE"]));
    client.expect_closed();
    assert!(server.process().wait().success());
}

#[test]
fn subscribers_hear_what_is_published_in_order() {
    simulate!();
    let server = start(&[]);
    let (mut subscriber, mut publisher) = (server.connect(), server.connect());
    subscriber.check(
        request(&["SUBSCRIBE", "a", "b"]),
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n",
    );
    subscriber.check(
        request(&["GET", "a"]),
        "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
         context\r\n",
    );
    subscriber.check(request(&["PING"]), "*2\r\n$4\r\npong\r\n$0\r\n\r\n");
    let many = 20_000;
    let requests: String = (0..many).map(|n| request(&["PUBLISH", "a", &n.to_string()])).collect();
    let messages: String = (0..many)
        .map(|n| format!("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n${}\r\n{n}\r\n", n.to_string().len()))
        .collect();
    publisher.check(requests, ":1\r\n".repeat(many));
    subscriber.expect(messages);
    subscriber.check(request(&["UNSUBSCRIBE", "a"]), "*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:1\r\n");
    subscriber.check(request(&["UNSUBSCRIBE"]), "*3\r\n$11\r\nunsubscribe\r\n$1\r\nb\r\n:0\r\n");
    subscriber.check(request(&["UNSUBSCRIBE"]), "*3\r\n$11\r\nunsubscribe\r\n$-1\r\n:0\r\n");
    subscriber.check(request(&["PING"]), "+PONG\r\n");
    publisher.check(request(&["PUBLISH", "b", "x"]), ":0\r\n");
}

#[test]
fn a_publisher_hears_itself_after_the_reply() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    client.send(request(&["HELLO", "3"]));
    client.send(request(&["ECHO", "ready"]));
    let mut greeting = Vec::new();
    while !greeting.ends_with(b"$5\r\nready\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte).expect("a byte");
        greeting.push(byte[0]);
    }
    let confirmed = ">3\r\n$10\r\npsubscribe\r\n$1\r\n*\r\n:1\r\n";
    client.check(request(&["PSUBSCRIBE", "*"]), confirmed);
    let message = ">4\r\n$8\r\npmessage\r\n$1\r\n*\r\n$1\r\na\r\n$1\r\nx\r\n";
    client.check(request(&["PUBLISH", "a", "x"]).repeat(2), format!(":1\r\n{message}").repeat(2));
    client.check(request(&["RESET"]), "+RESET\r\n");
    client.check(request(&["PUBLISH", "a", "x"]), ":0\r\n");
}

/// Without a password nobody may occupy a connection and the memory of its replies. The server keeps reading, or the client
/// would wait for good.
#[test]
fn who_has_not_authenticated_and_does_not_read_is_ended() {
    simulate!();
    let server = start(&["--requirepass", "secret"]);
    let mut client = server.connect();
    let requests = request(&["SET", "x", "5"]).repeat(1000);
    // The replies to so many are far more than the sockets hold.
    let error = (0..2000).find_map(|_| client.write_all(requests.as_bytes()).err()).expect("it is ended");
    assert!(matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset), "{error}");
    server.connect().talk(&[("AUTH secret", "+OK"), ("EXISTS x", ":0")]);
}

#[test]
fn a_subscriber_that_does_not_read_is_ended() {
    simulate!();
    let server = start(&["--client-output-buffer-limit", "pubsub", "1mb", "0", "0"]);
    let (mut subscriber, mut publisher) = (server.connect(), server.connect());
    subscriber.check(request(&["SUBSCRIBE", "a"]), "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
    let message = "x".repeat(100_000);
    eventually("nobody gets the message", || {
        publisher.send(request(&["PUBLISH", "a", &message]));
        publisher.line() == ":0"
    });
    publisher.check(request(&["PUBSUB", "CHANNELS"]), "*0\r\n");
}

#[test]
fn debug_says_how_long_a_string_is() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    client.talk(&[
        ("MSET key hallo number 5", "+OK"),
        ("DEBUG SDSLEN none", "-ERR no such key"),
        ("DEBUG SDSLEN number", "-ERR Not an sds encoded string."),
    ]);
    client.check(
        request(&["DEBUG", "SDSLEN", "key"]),
        "+key_sds_len:3, key_sds_avail:0, key_zmalloc: 3, val_sds_len:5, val_sds_avail:0, val_zmalloc: ",
    );
}

#[test]
fn events_on_keys_are_published() {
    simulate!();
    let server = start(&["--notify-keyspace-events", "KEA"]);
    let (mut subscriber, mut client) = (server.connect(), server.connect());
    subscriber.check(request(&["PSUBSCRIBE", "__key*"]), "*3\r\n$10\r\npsubscribe\r\n$6\r\n__key*\r\n:1\r\n");
    client.check(request(&["SET", "k", "v"]), "+OK\r\n");
    subscriber.expect("*4\r\n$8\r\npmessage\r\n$6\r\n__key*\r\n$16\r\n__keyspace@0__:k\r\n$3\r\nset\r\n");
    subscriber.expect("*4\r\n$8\r\npmessage\r\n$6\r\n__key*\r\n$18\r\n__keyevent@0__:set\r\n$1\r\nk\r\n");
    client.check(request(&["CONFIG", "SET", "notify-keyspace-events", "xE"]), "+OK\r\n");
    client.check(
        request(&["CONFIG", "GET", "notify-keyspace-events"]),
        "*2\r\n$22\r\nnotify-keyspace-events\r\n$2\r\nxE\r\n",
    );
    client.check(request(&["SET", "k", "v", "PX", "1"]), "+OK\r\n");
    subscriber.expect("*4\r\n$8\r\npmessage\r\n$6\r\n__key*\r\n$22\r\n__keyevent@0__:expired\r\n$1\r\nk\r\n");
}

#[test]
fn a_monitor_sees_commands_in_their_order_and_no_passwords() {
    simulate!();
    let server = start(&[]);
    let (mut monitor, mut client) = (server.connect(), server.connect());
    monitor.check(request(&["MONITOR"]), "+OK\r\n");
    monitor.check(request(&["GET", "a"]), "-ERR Replica can't interact with the keyspace\r\n");
    let port = client.stream().local_addr().expect("connected").port();
    client.send("MULTI\r\nSELECT 1\r\nset a 'b c'\r\nEXEC\r\nCONFIG GET x\r\n");
    client.send(request(&["AUTH", "secret"]));
    let wanted =
        ["\"MULTI\"", "\"SELECT\" \"1\"", "\"set\" \"a\" \"b c\"", "\"EXEC\"", "\"AUTH\" \"(redacted)\""];
    for (place, wanted) in wanted.into_iter().enumerate() {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let mut byte = [0];
            monitor.read_exact(&mut byte).expect("a byte");
            line.push(byte[0]);
        }
        let line = String::from_utf8(line).expect("text");
        let db = usize::from(place > 0);
        assert!(line.ends_with(&format!(" [{db} 127.0.0.1:{port}] {wanted}\r\n")), "{line}");
    }
    monitor.check(request(&["RESET"]), "+RESET\r\n");
    monitor.check(request(&["GET", "a"]), "$-1\r\n");
}

#[test]
fn a_subscriber_that_wants_no_replies_hears_its_subscriptions() {
    simulate!();
    let server = start(&[]);
    let (mut subscriber, mut publisher) = (server.connect(), server.connect());
    subscriber.send(request(&["CLIENT", "REPLY", "OFF"]));
    subscriber.check(request(&["SUBSCRIBE", "a"]), "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
    publisher.check(request(&["PUBLISH", "a", "x"]), ":1\r\n");
    subscriber.expect("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nx\r\n");
    subscriber.check(request(&["UNSUBSCRIBE"]), "*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n");
}

#[test]
fn a_port_that_was_chosen_is_shown() {
    // Real time: the kernel chooses the port.
    let mut server = Server::stopped(Kind::Standalone, SERVER, &["--port", "0"]);
    server.spawn().expect("the binary runs");
    let logged = || server.log().split_once(" port=")?.1.split_whitespace().next()?.parse().ok();
    server.port = wait_for(|| logged().ok_or(())).expect("it logs its port");
    let mut client = server.connect();
    client.send(request(&["CONFIG", "GET", "port"]));
    client.expect("*2\r\n$4\r\nport\r\n");
    assert_eq!(client.bulk(), server.port.to_string());
    assert_eq!(server.info("tcp_port"), server.port.to_string());
}
