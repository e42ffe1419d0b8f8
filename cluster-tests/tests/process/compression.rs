//! Data that fits only when compressed, through every way of copying it.

use std::ops::Range;

use nuthatch_engine::Rng;
use nuthatch_harness::{Cluster, Server, Shape, eventually};

use crate::SERVER;
use crate::subcommands::{nuthatch, succeed};

const LIMIT: u64 = 16 << 20;
/// Twice the limit in plain bytes.
const KEYS: u64 = 2 * LIMIT / 2048;
#[rustfmt::skip]
const OPTIONS: [&str; 10] = [
    "--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lru", "--value-compression", "yes", "--enable-debug-command", "yes",
    "--hash-max-listpack-value", "4096",
];

/// Random digits, which shrink to about half.
pub(crate) fn hex(seed: u64, len: usize) -> String {
    let mut rng = Rng::new(seed);
    (0..len / 16).map(|_| format!("{:016x}", rng.next_u64())).collect()
}

/// Runs the command for each key, whose number replaces `#`. Most of a value `$` is shared, which only a dictionary exploits.
fn for_keys(server: &Server, command: &str, keys: Range<u64>) {
    let mut client = server.connect();
    let command = command.replace('$', &(hex(u64::MAX, 1792) + "$"));
    let request = |key: &u64| {
        let line = command.replace('#', &key.to_string()).replace('$', &hex(*key, 256));
        Vec::from_iter(line.split(' ').map(str::to_owned))
    };
    for batch in Vec::from_iter(keys).chunks(100) {
        client.run_pipeline(&Vec::from_iter(batch.iter().map(request)));
    }
}

/// Writes as many hashes as strings. Returns the digest.
fn fill_mixed(server: &Server) -> String {
    for_keys(server, "SET # $", 0..KEYS / 2);
    for_keys(server, "HSET # name ada text $", KEYS / 2..KEYS);
    assert_eq!(server.run("DBSIZE"), KEYS.to_string());
    server.run("DEBUG DIGEST")
}

/// Returns the digest.
fn fill(server: &Server) -> String {
    for_keys(server, "SET # $", 0..KEYS);
    assert_eq!(server.run("DBSIZE"), KEYS.to_string());
    server.run("DEBUG DIGEST")
}

/// The memory that counts towards the limit, from one reply.
fn counted(server: &Server) -> u64 {
    let info = server.run("INFO memory");
    let field =
        |name| info.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok()).expect(name);
    field("used_memory:").saturating_sub(field("mem_not_counted_for_evict:"))
}

/// Makes [`counted`] steady.
fn stop_compressing(server: &Server) {
    server.run_all(&["CONFIG SET value-compression no", "MEMORY PURGE"]);
}

#[track_caller]
fn check(server: &Server, digest: &str) {
    eventually("it has the data", || server.try_run("DEBUG DIGEST").is_ok_and(|own| own == digest));
    eventually("the data fits", || counted(server) <= LIMIT);
    assert_eq!(server.number("evicted_keys"), 0);
    assert!(server.number("compression_saved_bytes") > LIMIT);
}

#[test]
fn twice_the_limit_survives_restarts_a_resync_and_a_restore() {
    simulate!();
    let mut primary = Server::standalone(SERVER, &OPTIONS);
    let digest = fill_mixed(&primary);
    primary.ok("SAVE");
    primary.restart();
    check(&primary, &digest);

    let mut other = Server::standalone(
        SERVER,
        &[&OPTIONS[..], &["--appendonly", "yes", "--appendfsync", "always"]].concat(),
    );
    succeed(&format!("restore {} {}/dump.rdb", other.address(), primary.dir().display()));
    other.restart();
    check(&other, &digest);

    primary.ok("CONFIG SET repl-diskless-sync-delay 0");
    for load in ["disabled", "swapdb"] {
        other.run_all(&["FLUSHALL", "SET old 1", &format!("CONFIG SET repl-diskless-load {load}")]);
        other.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
        eventually("it has resynced", || other.is_linked());
        other.ok("REPLICAOF NO ONE");
        check(&other, &digest);
    }
}

#[test]
fn twice_the_limit_survives_a_resync_a_failover_a_migration_and_a_standby() {
    simulate!();
    let options = OPTIONS;
    let cluster = Cluster::start(SERVER, Shape::Sharded { shards: 1, replicas: 0 }, &options);
    let [primary] = cluster.into_array();
    let digest = fill_mixed(&primary);
    let cluster =
        Cluster::new(vec![primary, Server::start(SERVER, &options), Server::start(SERVER, &options)]);
    cluster[1..].iter().for_each(|node| node.meet(&cluster[0]));
    cluster[1].replicate(&cluster[0]);
    cluster.settle();
    cluster.fail_over(1);
    check(&cluster[1], &digest);
    cluster.settle();
    cluster.migrate(0..=16383, 2);
    check(&cluster[2], &digest);

    let [standby] = Cluster::start(SERVER, Shape::Sharded { shards: 1, replicas: 0 }, &options).into_array();
    succeed(&format!("standby follow {} {}", standby.address(), cluster[2].address()));
    check(&standby, &digest);
    [&standby, &cluster[0]].iter().for_each(|node| node.ok("CONFIG SET value-compression no"));
    assert!(nuthatch(&format!("doctor {}", standby.address())).1.contains("standby-compression"));
    assert!(nuthatch(&format!("doctor {}", cluster[2].address())).1.contains("compression-missing"));
}

#[test]
fn turning_it_on_editing_and_turning_it_off_evict_nothing() {
    simulate!();
    let server = Server::standalone(SERVER, &OPTIONS);
    server.ok("CONFIG SET value-compression no maxmemory 0");
    let digest = fill(&server);
    assert!(nuthatch(&format!("doctor {}", server.address())).1.contains("compression would save about 2"));
    server.ok("CONFIG SET value-compression yes maxmemory 16mb");
    check(&server, &digest);
    for_keys(&server, &format!("SETRANGE # 0 {}", hex(u64::MAX, 16)), 0..KEYS);
    check(&server, &digest);
    server.ok("CONFIG SET value-compression no");
    (0..5).for_each(|_| for_keys(&server, "STRLEN #", 0..KEYS));
    check(&server, &digest);
    server.ok("FLUSHALL");
    eventually("the dictionary is gone", || server.number("compression_dictionaries") == 0);
}

#[test]
fn a_full_cache_of_hashes_takes_edits_and_expiry_times_on_every_key() {
    simulate!();
    let options = ["--memory-limit", "64mb", "--maxmemory", "0", "--repl-diskless-sync-delay", "0"];
    let [primary, replica] = [(); 2].map(|()| Server::standalone(SERVER, &[&OPTIONS[..], &options].concat()));
    replica.ok("CONFIG SET value-compression no memory-limit 0");
    replica.follow(&primary);
    let mut written = 0;
    while primary.number("evicted_keys") == 0 {
        for_keys(&primary, "HSET # name ada text $", written..written + KEYS);
        written += KEYS;
    }
    assert!(primary.number("compression_saved_bytes") > 64 << 20);
    for command in ["HSET # name grace", "HEXPIRE # 100000 FIELDS 1 name"] {
        for_keys(&primary, command, 0..written);
        eventually("the plain replica agrees", || replica.run("DEBUG DIGEST") == primary.run("DEBUG DIGEST"));
        assert!(primary.peak_resident() <= 64 << 20, "{command}: {} bytes", primary.peak_resident());
    }
}

#[test]
fn a_database_compresses_before_it_evicts_at_its_own_limit() {
    simulate!();
    let server = Server::standalone(SERVER, &OPTIONS);
    server.run_all(&["CONFIG SET maxmemory 0"]);
    server
        .connect()
        .run_pipeline(&[["CONFIG", "SET", "database-maxmemory", "0 2mb"].map(str::to_owned).to_vec()]);
    for_keys(&server, "SET # $", 0..4000);
    assert_eq!(server.number("evicted_keys"), 0);
    for_keys(&server, "SET # $", 4000..KEYS);
    eventually("compression ends, and keys are evicted", || server.number("evicted_keys") > 0);
    crate::database_memory::check_counters(&server);
}

#[test]
fn a_database_compresses_before_the_reservations_of_others_refuse_its_writes() {
    simulate!();
    let server = Server::standalone(
        SERVER,
        &[&OPTIONS[..], &["--maxmemory", "64mb", "--database-reserved-memory", "1 48mb"]].concat(),
    );
    server.ok("CONFIG SET maxmemory-policy noeviction");
    let digest = fill(&server);
    // Both would make every value plain if the reserved memory counted as free.
    (0..5).for_each(|_| for_keys(&server, "GETRANGE # 0 0", 0..KEYS));
    for_keys(&server, &format!("SETRANGE # 0 {}", hex(u64::MAX, 16)), 0..KEYS);
    check(&server, &digest);
}

#[test]
fn a_restart_that_needs_the_slower_level_evicts_nothing_beside_a_writer() {
    simulate!();
    let source = Server::standalone(SERVER, &OPTIONS);
    source.ok("CONFIG SET maxmemory 0");
    // Short words, of which the slower level matches many more.
    let words = hex(0, 64);
    let mut rng = Rng::new(1);
    let mut client = source.connect();
    for key in 0..12_000 {
        let text: String = (0..500 + key % 1000).map(|_| &words[rng.below(16) * 4..][..4]).collect();
        client.run(&format!("SET {key} {text}"));
    }
    source.ok("SAVE");
    eventually("it has a dictionary", || source.number("compression_dictionaries") == 1);
    stop_compressing(&source);
    let saved = source.number("compression_saved_bytes");
    let stored = source.number("compressed_plain_bytes") - saved;
    let limit = counted(&source) - stored / 25;

    let mut server =
        Server::standalone(SERVER, &[&OPTIONS[..], &["--maxmemory", &limit.to_string()]].concat());
    std::fs::copy(source.dir().join("dump.rdb"), server.dir().join("dump.rdb")).unwrap();
    server.restart();
    eventually("the data fits", || {
        server.ok("SET writer 1");
        assert_eq!(server.number("evicted_keys"), 0);
        server.number("compression_saved_bytes") > saved + stored / 100 && counted(&server) <= limit
    });
    assert_eq!(server.run("DBSIZE"), "12001");
}

#[test]
fn a_full_node_saves_and_migrates_long_values_without_evicting() {
    simulate!();
    let [source] = Cluster::start(SERVER, Shape::Sharded { shards: 1, replicas: 0 }, &OPTIONS).into_array();
    let cluster = Cluster::new(vec![source, Server::start(SERVER, &OPTIONS)]);
    cluster[1].meet(&cluster[0]);
    cluster.settle();
    for_keys(&cluster[0], &format!("SET {{b}}# {}", hex(1, 10_000).repeat(100)), 0..60);
    stop_compressing(&cluster[0]);
    cluster[0].ok(&format!("CONFIG SET maxmemory {}", counted(&cluster[0]) + 700_000));
    cluster[0].run("BGSAVE");
    eventually("it has saved", || cluster[0].number("rdb_bgsave_in_progress") == 0);
    cluster.migrate(3300..=3300, 1);
    assert_eq!(cluster[1].run("DBSIZE"), "60");
}

#[test]
fn a_tracking_client_reads_from_a_node_over_its_limit() {
    simulate!();
    let server = Server::standalone(SERVER, &OPTIONS);
    server.run_all(&["SET key 1", "CONFIG SET maxmemory-policy volatile-lru maxmemory 1"]);
    server.connect().talk(&[("CLIENT TRACKING ON", "+OK"), ("STRLEN key", ":1")]);
}
