//! Client connections: pipelines that are written before any reply is read, client memory limits and Unix sockets.
//!
//! These need a process of their own, because memory is counted per process.

use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use nuthatch_harness::{Connection, Kind, Server, eventually};

use crate::SERVER;

/// With a reply of the same size. A thousand of them overflow the kernel's socket buffers in both directions.
fn echo() -> (String, String) {
    let bulk = format!("$50000\r\n{}\r\n", "x".repeat(50_000));
    (format!("*2\r\n$4\r\nECHO\r\n{bulk}"), bulk)
}

/// A cache of 11 keys and 10 MB, with room for 20 MB more.
fn cache(options: &[&str]) -> Server {
    let server = Server::standalone(SERVER, &[&["--maxmemory-policy", "allkeys-lru"], options].concat());
    (0..10).for_each(|key| server.ok(&format!("SET {key} value")));
    assert_eq!(server.connect().say("SETRANGE large 9999999 x"), ":10000000");
    server.ok(&format!("CONFIG SET maxmemory {}", server.number("used_memory") + 20_000_000));
    server
}

#[track_caller]
fn assert_cache_is_whole(server: &Server) {
    server.ok("SET 0 other");
    assert_eq!((server.run("DBSIZE"), server.number("evicted_keys")), ("11".to_owned(), 0));
}

/// Sends `request` until the server closes the connection.
fn flood(client: &Connection, request: &str) {
    assert!((0..4000).any(|_| client.stream().write_all(request.as_bytes()).is_err()), "still connected");
}

#[test]
fn a_pipeline_is_read_while_its_replies_wait() {
    simulate!();
    let (server, (request, reply)) = (cache(&[]), echo());
    let mut client = server.connect();
    client.send(request.repeat(1000));
    client.stream().shutdown(Shutdown::Write).unwrap();
    assert_cache_is_whole(&server);
    assert!(server.number("client_recent_max_output_buffer") < 26_000_000, "at most half of them have run");
    (0..1000).for_each(|_| client.expect(&reply));
    client.expect_closed();

    let mut client = server.connect();
    client.send("GETRANGE large 0 49999\r\n".repeat(1000));
    assert_cache_is_whole(&server);
    assert!(server.number("mem_clients_normal") < 1 << 20, "short requests wait instead of their replies");
}

#[test]
fn a_pipeline_is_read_while_a_command_waits() {
    simulate!();
    let (server, (request, reply)) = (Server::standalone(SERVER, &[]), echo());
    let mut client = server.connect();
    let unblock = format!("CLIENT UNBLOCK {}", &client.say("CLIENT ID")[1..]);
    for (command, release, answer) in [
        ("BLPOP list 0", unblock.as_str(), "*-1\r\n"),
        ("WAIT 1 0", &unblock, ":0\r\n"),
        ("CLIENT PAUSE 600000 WRITE\r\nINCR n", "CLIENT UNPAUSE", "+OK\r\n:1\r\n"),
    ] {
        client.send(format!("{command}\r\n{}", request.repeat(1000)));
        server.run(release);
        client.expect(answer);
        (0..1000).for_each(|_| client.expect(&reply));
    }
}

#[test]
fn the_query_buffer_limit_disconnects_logs_and_counts() {
    simulate!();
    let server = Server::standalone(SERVER, &["--client-query-buffer-limit", "2mb"]);
    for (count, first) in (1..).zip(["PING", "MULTI", "BLPOP list 0", "*1\r\n$500000000"]) {
        let mut client = server.connect();
        client.send_line(first);
        flood(&client, &echo().0);
        eventually(first, || server.number("client_query_buffer_limit_disconnections") == count);
    }
    eventually("the log names the limit", || server.log().matches("client-query-buffer-limit").count() == 4);
    server.ok("CONFIG RESETSTAT");
    assert_eq!(server.number("client_query_buffer_limit_disconnections"), 0);
}

#[test]
fn client_memory_evicts_no_key() {
    simulate!();
    let server = cache(&["--client-output-buffer-limit", "pubsub 0 0 0"]);
    let mut readers = [(); 5].map(|()| server.connect());
    readers.iter_mut().for_each(|reader| reader.check("GET large\r\n", "$10000000\r\n"));
    let [mut transaction, mut subscriber, mut publisher] = [(); 3].map(|()| server.connect());
    transaction.talk(&[("MULTI", "+OK")]);
    subscriber.run("SUBSCRIBE channel");
    let (request, bulk) = echo();
    for _ in 0..1000 {
        transaction.check(&request, "+QUEUED\r\n");
        publisher.check(format!("*3\r\n$7\r\nPUBLISH\r\n$7\r\nchannel\r\n{bulk}"), ":1\r\n");
    }
    assert!(server.number("mem_clients_normal") > 100_000_000);
    assert_cache_is_whole(&server);
    drop((readers, transaction, subscriber));
    eventually("the memory is released", || server.number("mem_not_counted_for_evict") < 1 << 20);
}

#[test]
fn registrations_and_arguments_evict_no_key() {
    simulate!();
    let server = cache(&[]);
    let names = Vec::from_iter((100_000..200_000).map(|name| name.to_string()));
    let large = "x".repeat(30_000_000);
    for command in ["WATCH", "SUBSCRIBE", "BLPOP"] {
        let mut client = server.connect();
        let bulks: String = names.iter().map(|name| format!("$6\r\n{name}\r\n")).collect();
        client.send(format!("*100001\r\n${}\r\n{command}\r\n{bulks}", command.len()));
        eventually(command, || server.number("mem_clients_normal") > 40_000_000);
        assert_cache_is_whole(&server);
        drop(client);
        eventually("the client is gone", || server.number("connected_clients") == 1);
    }
    let reply = |words: &[&str]| server.try_command(words).unwrap();
    assert_eq!(reply(&["EVAL", "return 'done'", "0", &large]).as_text(), Some("done"));
    assert!(format!("{:?}", reply(&["CLIENT", "SETNAME", &large])).contains("64 KiB"));
    assert_cache_is_whole(&server);
}

#[test]
fn maxmemory_clients_spares_small_and_protected_clients() {
    simulate!();
    let server = cache(&["--maxmemory-clients", "10%"]);
    let [mut small, mut protected, mut reader, mut transaction, pipeline] =
        [(); 5].map(|()| server.connect());
    protected.check("CLIENT NO-EVICT ON\r\nGET large\r\n", "+OK\r\n$10000000\r\n");
    reader.send_line("GET large");
    transaction.send_line("MULTI");
    flood(&transaction, &echo().0);
    flood(&pipeline, &echo().0);
    eventually("three clients are evicted", || server.number("evicted_clients") == 3);
    protected.expect("\0".repeat(9_999_999) + "x\r\n");
    small.talk(&[("PING", "+PONG")]);
    assert_cache_is_whole(&server);
}

#[test]
fn a_unix_socket_serves_without_a_port_and_after_a_crash() {
    simulate!();
    let mut server =
        Server::stopped(Kind::Standalone, SERVER, &["--unixsocket", "cache.sock", "--port", "0"]);
    let path = server.dir().join("cache.sock");
    for _ in 0..2 {
        server.kill();
        server.spawn().unwrap();
        eventually("the socket accepts", || UnixStream::connect(&path).is_ok());
        let mut client = Connection::new(UnixStream::connect(&path).unwrap());
        client.send("CLIENT INFO\r\nINFO server\r\n");
        let info = client.bulk();
        assert!(info.contains("cache.sock:0 ") && info.contains("flags=U "), "{info}");
        assert!(client.bulk().contains("tcp_port:0"));
    }
    server.stop();
    assert!(!path.exists());
}

#[test]
fn reset_clears_the_name_but_not_the_library() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut client = server.connect();
    client.talk(&[
        ("CLIENT SETNAME job", "+OK"),
        ("CLIENT SETINFO LIB-NAME pool", "+OK"),
        ("RESET", "+RESET"),
    ]);
    let info = client.query("CLIENT INFO");
    assert!(info.contains(" name= ") && info.contains(" lib-name=pool "), "{info}");
}

#[test]
fn a_setting_applies_to_the_rest_of_its_transaction() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut subscriber = server.connect();
    subscriber.run("SUBSCRIBE __keyevent@0__:set");
    server.run_all(&["MULTI", "CONFIG SET notify-keyspace-events EA", "SET a 1", "EXEC", "SET b 1"]);
    subscriber.expect("*3\r\n$7\r\nmessage\r\n$18\r\n__keyevent@0__:set\r\n$1\r\na\r\n");
}
