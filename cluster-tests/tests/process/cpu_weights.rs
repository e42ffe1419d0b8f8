//! `user-cpu-weight`. The order of commands on one IO thread shows the shares, so nothing is timed.

use nuthatch_harness::{Server, eventually};

use crate::SERVER;

#[test]
fn a_weighted_user_finishes_before_many_connections_of_another() {
    const COMMANDS: usize = 1000;
    let node = Server::standalone(SERVER, &["--io-threads", "1", "--user-cpu-weight", "web 1000000"]);
    let connect = |user| {
        node.ok(&format!("ACL SETUSER {user} on nopass +@all ~*"));
        let mut connection = node.connect();
        assert_eq!(connection.say(&format!("AUTH {user} any")), "+OK");
        connection
    };
    let (mut bulk, mut web) = (["bulk"; 20].map(connect), connect("web"));
    // All pipelines start when the same command unblocks them.
    for connection in &mut bulk {
        connection.send(format!(
            "BLPOP start 0\r\n{}PING\r\n",
            "MULTI\r\nINCR a\r\nINCR b\r\nEXEC\r\n".repeat(COMMANDS)
        ));
    }
    web.send(format!("BLPOP start 0\r\n{}", "MGET a b\r\n".repeat(COMMANDS)));
    eventually("all are blocked", || node.info("blocked_clients") == "21");
    node.ok("MSET a 0 b 0");
    node.run(&format!("RPUSH start{}", " go".repeat(21)));

    web.frame().unwrap();
    let seen = Vec::from_iter((0..COMMANDS).map(|_| {
        let (_, a, b) = (web.line(), web.reply(), web.reply());
        assert_eq!(a, b, "a transaction was interrupted");
        a.parse::<usize>().unwrap()
    }));
    // Taking turns by connection would let 5,000 transactions run first.
    assert!(seen[COMMANDS - 1] < 2500, "{seen:?}");
    for connection in &mut bulk {
        while connection.line() != "+PONG" {}
    }
    assert_eq!(node.run("GET a"), "20000");
    assert_ne!(node.info("cpu_queued_batches"), "0");
}
