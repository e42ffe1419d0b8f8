//! Migrations on links that are slow, or become so.

use std::time::Duration;

use nuthatch_harness::data::text;
use nuthatch_harness::{Server, eventually};

use super::all_and_nothing;

const MB: usize = 1_000_000;

/// Stores so many bytes under each tag, in values of `size` bytes. Returns the number of keys.
fn fill(node: &Server, tags: &[&str], bytes: usize, size: usize) -> usize {
    node.await_reply("DEL a", "0");
    let mut connection = node.connect();
    for tag in tags {
        for key in 0..bytes / size {
            connection.run_words(&["SET", &format!("{{{tag}}}{key}"), &text(key, size)]);
        }
    }
    node.run("DBSIZE").parse().expect("a number of keys")
}

#[track_caller]
fn assert_no_abort(nodes: [&Server; 2]) {
    let logs = nodes.map(Server::log).concat();
    let aborts = Vec::from_iter(logs.lines().filter(|line| line.contains("migration abort")));
    assert!(aborts.is_empty(), "{aborts:#?}");
}

/// The link slows down while the windows of two migrations are full. More migrations begin and end behind those bytes.
fn migrate_while_the_link_drops_to(rate: u64, size: usize) {
    let [source, target] = all_and_nothing();
    fill(&source, &["b"], 9 * MB, size);
    fill(&source, &["c"], 7 * MB, size);
    let keys = fill(&source, &["d", "a"], MB, size);
    let links = [source.link_to(&target), target.link_to(&source)];
    for link in &links {
        link.shape(Duration::from_millis(20), Some(25_000_000));
    }
    source.start_migration(0..=16_383, &target);
    eventually("the copy is at full speed", || {
        target.number("total_net_cluster_slot_import_bytes") > 7_000_000
    });
    links[0].shape(Duration::from_millis(20), Some(rate));
    eventually("the keys arrive", || {
        assert_no_abort([&source, &target]);
        target.answers("DBSIZE", &keys.to_string())
    });
}

#[test]
fn migrations_survive_a_drop_to_a_tenth_of_the_rate() {
    simulate!();
    migrate_while_the_link_drops_to(2_500_000, 20_000);
}

#[test]
fn migrations_survive_a_drop_to_a_hundredth_of_the_rate() {
    simulate!();
    migrate_while_the_link_drops_to(250_000, 20_000);
}

#[test]
fn migrations_of_large_elements_survive_a_drop_to_a_hundredth_of_the_rate() {
    simulate!();
    migrate_while_the_link_drops_to(250_000, MB);
}

#[test]
fn the_handover_may_take_half_of_the_failover_timeout() {
    simulate!();
    let [source, target] = all_and_nothing();
    source.await_reply("SET a 1", "OK");
    let links = [source.link_to(&target), target.link_to(&source)];
    for link in &links {
        link.shape(Duration::from_millis(140), None);
    }
    source.start_migration(15_495..=15_495, &target);
    eventually("the handover is too slow", || source.log().contains("migration abort"));
    source.await_reply("CONFIG SET cluster-failover-timeout 4000", "OK");
    target.await_reply("GET a", "1");
}
