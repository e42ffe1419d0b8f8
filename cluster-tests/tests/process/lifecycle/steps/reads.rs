//! Reads with a token and a staleness bound, and writes while users share the CPU by weight.

use nuthatch_harness::eventually;

use super::Run;
use crate::lifecycle::model::Observation;

/// The first answer of each replica must have the latest writes.
pub(super) fn read_after_token(run: &mut Run) {
    run.write_keys(5);
    for (number, shard) in run.deployment.shards.iter().enumerate() {
        let token = run.deployment.primary(number).server.run("CLIENT POSITION");
        for &index in &shard.members[1..] {
            eventually("the replica meets the token and the bound", || {
                let mut connection = run.deployment.nodes[index].server.connect();
                connection.talk(&[
                    (format!("CLIENT AFTER {token}").as_str(), "+OK"),
                    ("CLIENT STALENESS 5000", "+OK"),
                ]);
                if !run.deployment.is_cluster() {
                    return connection.say("DBSIZE").starts_with("-MASTERDOWN This replica may be older");
                }
                let found = Observation::read_on(connection, &shard.tags);
                found.map(|found| assert_eq!(found.compare(&run.data()), Ok(()), "node {index}")).is_ok()
            });
        }
    }
}

/// A second user makes the IO threads schedule, during this step and the next ones.
pub(super) fn share_cpu(run: &mut Run) {
    let weights = run.choose(&["* 1", "neighbour 100"]);
    run.deployment.configure(&[("user-cpu-weight", weights)]);
    for server in run.deployment.servers() {
        server.ok("ACL SETUSER neighbour on nopass +ping");
        for connection in &mut [server.connect(), server.connect()] {
            connection.talk(&[("AUTH neighbour any", "+OK"), ("PING", "+PONG")]);
        }
    }
    run.write_keys(10);
}
