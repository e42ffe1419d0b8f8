//! The quick tier's tests of real servers: each shows one main function through the Rust client.
//!
//! They must pass with an unoptimised server on any Linux. The details are in the slow tier's `process` tests.

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use nuthatch_client::{BlockingClient, Client, cmd};
use nuthatch_harness::{Cluster, Server, Shape, TIMEOUT, eventually, simulate, simulation};

const SERVER: &str = env!("CARGO_BIN_EXE_nuthatch");

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

fn options() -> Vec<&'static str> {
    let mut options = vec!["--cluster-durability", "insync"];
    // Where a simulation is impossible, a busy machine must cause no failover.
    if !simulation::is_active() {
        options.extend(["--cluster-failover-timeout", "10000"]);
    }
    options
}

fn start(shards: usize, replicas: usize) -> Outcome<(Cluster, BlockingClient)> {
    let cluster = Cluster::start(SERVER, Shape::Sharded { shards, replicas }, &options());
    let builder = Client::builder([cluster[0].address().to_string()]);
    let client =
        builder.deadline(TIMEOUT).connect_timeout(TIMEOUT).stall_timeout(TIMEOUT).connect_blocking()?;
    Ok((cluster, client))
}

fn key(number: usize) -> String {
    format!("key:{number}")
}

fn key_count(node: &Server) -> usize {
    node.run("DBSIZE").parse().expect("a number")
}

/// Writes new keys before, during and after `event`, and reads back each acknowledged one. Returns the errors of the others.
fn write_through(
    client: &BlockingClient,
    event: impl FnOnce() + Send,
) -> Outcome<Vec<nuthatch_client::Error>> {
    let mut acknowledged = Vec::new();
    let mut errors = Vec::new();
    let progress = AtomicUsize::new(0);
    let await_writes = || {
        let goal = progress.load(Relaxed) + 100;
        eventually("writes are acknowledged", || progress.load(Relaxed) >= goal);
    };
    thread::scope(|scope| {
        let operator = scope.spawn(|| {
            await_writes();
            event();
            await_writes();
        });
        while !operator.is_finished() {
            let number = acknowledged.len() + errors.len();
            match client.run(cmd::set(key(number), number)) {
                Ok(()) => acknowledged.push(number),
                Err(error) => errors.push(error),
            }
            progress.store(acknowledged.len(), Relaxed);
        }
    });
    for number in acknowledged {
        assert_eq!(client.get_as(key(number))?, Some(number));
    }
    Ok(errors)
}

#[test]
fn a_cluster_forms_and_the_client_reaches_every_shard() -> Outcome {
    simulate!();
    let (cluster, client) = start(3, 0)?;
    assert_eq!(cluster[0].cluster_info("cluster_metadata_voters"), "3");
    for number in 0..100 {
        client.run(cmd::set(key(number), number))?;
        assert_eq!(client.get_as(key(number))?, Some(number));
    }
    let counts: Vec<_> = cluster.iter().map(key_count).collect();
    assert!(!counts.contains(&0), "{counts:?}");
    assert_eq!(counts.iter().sum::<usize>(), 100);
    cluster[0].refuses("GET foo", &format!("MOVED 12182 {}", cluster[2].address()));
    Ok(())
}

#[test]
fn an_unread_key_expires_on_the_primary_and_its_replica() -> Outcome {
    simulate!();
    let (cluster, client) = start(1, 1)?;
    client.run(cmd::set_for("kept", 1, Duration::from_secs(3600)))?;
    client.run(cmd::set("expired", 1))?;
    cluster[1].await_reply("DBSIZE", "2");
    assert_eq!(cluster[0].run("PEXPIRE expired 50"), "1");
    for node in cluster.iter() {
        node.await_reply("DBSIZE", "1");
    }
    assert_eq!(client.get_as("kept")?, Some(1));
    Ok(())
}

#[test]
fn a_full_cache_evicts_on_the_primary_and_its_replica() -> Outcome {
    simulate!();
    const WRITES: usize = 2000;
    let (cluster, client) = start(1, 1)?;
    let [primary, replica] = cluster.into_array();
    let value = "x".repeat(10_000);
    let limit = primary.number("used_memory") as usize + WRITES / 2 * value.len();
    primary.ok(&format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru"));
    for number in 0..WRITES {
        client.run(cmd::set(key(number), &value))?;
    }
    eventually("each key is stored or evicted", || {
        key_count(&primary) + primary.number("evicted_keys") as usize == WRITES
    });
    let stored = key_count(&primary);
    assert!((WRITES / 4..=limit / value.len()).contains(&stored), "{stored} keys in {limit} bytes");
    assert!(stored < WRITES, "nothing was evicted");
    eventually("the replica evicts too", || key_count(&replica) == key_count(&primary));
    Ok(())
}

#[test]
fn a_replica_replaces_a_killed_primary_and_has_every_acknowledged_write() -> Outcome {
    simulate!();
    let (mut cluster, client) = start(2, 1)?;
    write_through(&client, || {
        cluster[0].kill();
        assert_eq!(cluster.owner(0), 2);
    })?;
    cluster[0].restart();
    cluster.settle();
    eventually("the former primary has the new one's keys", || {
        key_count(&cluster[0]) == key_count(&cluster[2])
    });
    Ok(())
}

#[test]
fn a_new_shard_gets_its_slots_and_no_write_fails() -> Outcome {
    simulate!();
    let (cluster, client) = start(2, 0)?;
    let added = Server::start(SERVER, &options());
    added.meet(&cluster[0]);
    cluster[0].await_text("CLUSTER INFO", "cluster_metadata_voters:3");
    let errors = write_through(&client, || {
        cluster[0].ok("CLUSTER REBALANCE");
        eventually("the slots are balanced", || {
            let is_migrating = cluster[0].number("slot_migrations") > 0;
            !is_migrating && !cluster[0].run("CLUSTER REBALANCE DRYRUN").contains("slots from")
        });
    })?;
    assert!(errors.is_empty(), "{errors:?}");
    assert!(key_count(&added) > 0, "the new shard has no keys");
    Ok(())
}
