//! An idempotent message stays known wherever its stream goes.

use nuthatch_harness::{Peer, Server, eventually, wait_for};

use crate::{SERVER, shard};

const ADD: &str = "XADD key IDMPAUTO producer * f v";

#[track_caller]
fn assert_known(server: &Server, id: &str) {
    assert_eq!(wait_for(|| server.poll(ADD)).as_deref(), Ok(id));
}

fn take_over(from: &Server, to: &Server) {
    from.ok("CONFIG SET repl-diskless-sync-delay 0");
    to.follow(from);
    let add = format!("XADD key IDMP producer {} * f v", to.port);
    let id = from.run(&add);
    from.ok(&format!("SET last {id}"));
    eventually("the replica has caught up", || to.connect().query("GET last") == id);
    to.ok("REPLICAOF NO ONE");
    assert_eq!(to.run(&add), id);
}

#[test]
fn through_files_and_a_standalone_replica() {
    simulate!();
    for (appendonly, command) in [("yes", "PING"), ("no", "SAVE")] {
        let mut first = Server::standalone(SERVER, &["--appendonly", appendonly]);
        let id = first.run(ADD);
        first.run(command);
        first.restart();
        assert_known(&first, &id);
        let second = Server::standalone(SERVER, &[]);
        take_over(&first, &second);
        assert_known(&second, &id);
    }
}

#[test]
fn through_a_failover_and_a_migration() {
    simulate!();
    let [mut primary, replica, other] =
        shard(&["--cluster-durability", "insync", "--stream-idmp-duration", "9999"]);
    let id = primary.run(ADD);
    primary.kill();
    assert_known(&replica, &id);
    replica.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 12539 12539 NODE {}", other.id()));
    assert_known(&other, &id);
}

#[test]
#[ignore = "needs Redis 8.8"]
fn from_redis() {
    let (redis, ours) = (Server::peer(Peer::Redis8, &[]), Server::standalone(SERVER, &[]));
    let add = "XADD key IDMP producer message * f v";
    let id = redis.run(add);
    take_over(&redis, &ours);
    assert_eq!(ours.run(add), id);
}
