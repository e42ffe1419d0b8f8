//! Connections that move from one IO thread to another.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use nuthatch_harness::{Cluster, Connection, Kind, Server, Shape, eventually, free_port, wait_until};
use nuthatch_node::failpoints::ALWAYS_MOVE;

use crate::{SERVER, memcached, tls};

const MOVED: &str = "io_thread_moved_connections";

fn force_moves(server: &mut Server) {
    server.add_options(&["--io-threads", "3", "--memcached-port", &free_port().to_string()]);
    server.set_variable(ALWAYS_MOVE, "1");
}

/// Reads a field of INFO on a connection that cannot move, because it closes in its first batch.
fn info(server: &Server, field: &str) -> String {
    let mut observer = server.connect();
    observer.send("INFO stats threads\r\nQUIT\r\n");
    let text = observer.bulk();
    observer.expect("+OK\r\n");
    observer.expect_closed();
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).expect("the field").to_owned()
}

/// Repeats the requests of the only active client until it has moved. The first move may be that of an earlier client.
#[track_caller]
fn until_moved(server: &Server, mut requests: impl FnMut()) {
    let moves = || info(server, MOVED).parse::<u64>().expect("a number");
    let before = moves();
    eventually("the client moves", || {
        requests();
        moves() > before + 1
    });
}

#[test]
fn one_of_two_busy_connections_moves_to_the_idle_thread() {
    let server = Server::standalone(SERVER, &["--io-threads", "2"]);
    let mut observer = server.connect();
    let mut counts = || {
        observer.send_line("INFO threads");
        let text = observer.bulk();
        Vec::from_iter(
            text.split([':', ',']).filter_map(|field| field.strip_prefix("clients=")?.parse::<u32>().ok()),
        )
    };
    eventually("earlier connections close", || counts().iter().sum::<u32>() == 1);
    // The first makes the counts equal, and the others alternate.
    let [_, one, _, other, _] = &mut [(); 5].map(|()| server.connect());
    eventually("all are accepted", || counts() == [3, 3]);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for client in [one, other] {
            scope.spawn(|| {
                let request = "EVAL 'for i = 1, 200000 do end return 1' 0\r\n";
                client.send(request.repeat(20));
                while !is_done.load(Ordering::Relaxed) {
                    client.check(request, ":1\r\n");
                }
            });
        }
        let has_moved = wait_until(|| info(&server, MOVED) != "0");
        is_done.store(true, Ordering::Relaxed);
        assert!(has_moved);
    });
    eventually("the counts follow", || counts() == [2, 4]);
}

fn identity(client: &mut Connection<impl Read + Write>) -> Vec<String> {
    let names = ["id", "addr", "laddr", "fd", "name", "db", "user", "resp", "flags"];
    let reply = client.run("CLIENT INFO");
    let fields = reply.as_text().expect("a line").split(' ');
    fields
        .filter(|field| field.split_once('=').is_some_and(|(name, _)| names.contains(&name)))
        .map(str::to_owned)
        .collect()
}

/// Each batch ends in the middle of a request.
fn count_while_moving(server: &Server, client: &mut Connection<impl Read + Write>, key: &str) {
    let head = "*2\r\n$4\r\nINCR\r\n$1";
    let mut count = 0;
    client.send(format!("SET {key} 0\r\n{head}"));
    client.expect("+OK\r\n");
    until_moved(server, || {
        count += 2;
        client.check(format!("\r\n{key}\r\n{head}").repeat(2), format!(":{}\r\n:{count}\r\n", count - 1));
    });
    client.check(format!("\r\n{key}\r\n"), format!(":{}\r\n", count + 1));
}

fn check_session(server: &Server, mut client: Connection<impl Read + Write>) {
    client.run("HELLO 3 AUTH alice secret SETNAME mover");
    client.run("SELECT 2");
    let before = identity(&mut client);
    count_while_moving(server, &mut client, "n");
    assert_eq!(identity(&mut client), before);

    for line in ["SUBSCRIBE news", "WATCH n", "MULTI"] {
        client.run(line);
    }
    until_moved(server, || client.talk(&[("INCR n", "+QUEUED")]));
    server.run("FLUSHALL");
    client.talk(&[("EXEC", "_")]);
    server.run("PUBLISH news x");
    client.expect(">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n");
    server.connect().talk(&[("CLIENT KILL USER alice", ":1")]);
    client.expect_closed();
}

fn check_memcached(server: &Server) {
    let mut client = memcached::connect(server);
    let mut count = 0;
    client.check("set m 0 0 1\r\n0\r\nin", "STORED\r\n");
    until_moved(server, || {
        count += 2;
        client.check("cr m 1 noreply\r\nincr m 1\r\nin", format!("{count}\r\n"));
    });
}

#[test]
fn a_client_notices_no_move() {
    let issued = tls::certificates();
    let mut server = Server::stopped(Kind::Standalone, SERVER, &[]);
    let path = server.dir().join("socket");
    let tls_port = tls::configure(&mut server, &issued, &format!("--unixsocket {}", path.display()));
    force_moves(&mut server);
    server.restart();
    server.ok("ACL SETUSER alice on >secret ~* &* +@all");
    check_session(&server, server.connect());
    check_session(&server, tls::connect(tls_port, &issued));
    check_session(&server, Connection::new(UnixStream::connect(path).unwrap()));
    check_memcached(&server);
    server.stop();
}

#[test]
fn a_forwarded_client_keeps_its_session_scripts_and_writes() {
    // Only the first shard, which has the key `b`, has a replica.
    let [owner, entry, _replica] = Cluster::start_with(Shape::Sharded { shards: 2, replicas: 1 }, |_| {
        let mut node = Server::stopped(Kind::Node, SERVER, &["--cluster-failover-timeout", "30000"]);
        node.add_listeners();
        force_moves(&mut node);
        node
    })
    .into_array();
    for (node, mut client) in [(&owner, owner.connect()), (&entry, entry.connect_proxy())] {
        client.run("HELLO 3 SETNAME mover");
        client.run("CLIENT DURABILITY INSYNC");
        let digest = client.query("SCRIPT LOAD 'return 7'");
        let before = identity(&mut client);
        count_while_moving(node, &mut client, "b");
        for _ in 0..2 {
            until_moved(node, || client.talk(&[("GET {b}absent", "_")]));
            client.talk(&[("WAIT 1 0", ":1")]);
        }
        client.talk(&[(&format!("EVALSHA {digest} 1 b"), ":7")]);
        assert_eq!(identity(&mut client), before);
    }
    check_memcached(&entry);

    // These have state at the owner, so they stay while others move.
    let [mut watcher, mut tracker, mut other] = [(); 3].map(|()| entry.connect_proxy());
    watcher.run("WATCH b");
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET b"] {
        tracker.run(line);
    }
    until_moved(&entry, || {
        for client in [&mut watcher, &mut tracker, &mut other] {
            client.run("GET a");
        }
    });
    watcher.talk(&[("MULTI", "+OK"), ("DEL b", "+QUEUED"), ("EXEC", "*1\r\n:1")]);
    tracker.expect(">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nb\r\n");
}
