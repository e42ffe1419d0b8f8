//! The command options and INFO fields that current clients and tools expect.

mod peers;
mod producers;

use nuthatch_harness::{Connection, Server, eventually};
use nuthatch_proto::resp::Frame;

use crate::{SERVER, shard};

/// Sends commands without waiting for their replies.
fn send(server: &Server, lines: &str) -> Connection {
    let mut connection = server.connect();
    connection.send_line(lines);
    connection
}

fn become_positive(server: &Server, fields: &str) {
    for field in fields.split_whitespace() {
        eventually(field, || server.info(field).parse().is_ok_and(|value: f64| value > 0.0));
    }
}

#[test]
fn the_reported_version_follows_the_option() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.run_all(&["HSETEX h EX 1000 FIELDS 2 f 1 g 2", "SET k 1"]);
    assert_eq!(server.info("redis_version"), "7.4.0");
    for (option, version, more) in
        [("7.4", "7.4.0", ",subexpiry=1"), ("7.2", "7.2.4", ""), ("7.0", "7.2.4", "")]
    {
        server.ok(&format!("CONFIG SET compatibility-version {option}"));
        assert!(server.run("HELLO").contains(version));
        assert_eq!(server.info("redis_version"), version);
        assert_eq!(server.info("db0"), format!("keys=2,expires=0,avg_ttl=0{more}"));
    }
}

#[test]
fn client_list_counts_bytes_and_finished_commands() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut client = server.connect();
    client.check("SET a 1\r\nGET a\r\n", "+OK\r\n$1\r\n1\r\n");
    client.send_line("BLPOP b 0");
    server.await_text("CLIENT LIST FLAGS b", "tot-net-in=27 tot-net-out=12 tot-cmds=2");
}

#[test]
fn repeated_client_filters_work_as_in_valkey() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut clients = [server.connect(), server.connect()];
    let [first, second] = [0, 1].map(|index| {
        clients[index].run(&format!("CLIENT SETNAME c{index}"));
        clients[index].run("CLIENT ID").as_integer().expect("an ID")
    });
    assert!(server.run("CLIENT LIST NAME c0 NAME c1").starts_with(&format!("id={second} ")));
    assert!(!server.run("CLIENT LIST NOT-NAME c0 NOT-NAME c1").contains("name=c"));
    assert_eq!(server.run(&format!("CLIENT KILL ID {second} ID {first}")), "2");
}

#[test]
fn a_script_may_ask_how_much_is_synced() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    assert_eq!(server.run("EVAL return(#redis.call('WAITAOF',0,1,0)) 0"), "2");
}

#[test]
fn hash_fields_are_named_on_four_channels() {
    simulate!();
    let server = Server::standalone(SERVER, &["--notify-keyspace-events", "hSTIV"]);
    let mut listener = server.connect();
    listener.run("PSUBSCRIBE *");
    server.run("HSET k a 1 b,b 2");
    for expected in [
        ["__subkeyspace@0__:k", "hset|1:a,3:b,b"],
        ["__subkeyevent@0__:hset", "1:k|1:a,3:b,b"],
        ["__subkeyspaceitem@0__:k\na", "hset"],
        ["__subkeyspaceitem@0__:k\nb,b", "hset"],
        ["__subkeyspaceevent@0__:hset|k", "1:a,3:b,b"],
    ] {
        assert_eq!(crate::proxy::flatten(&listener.frame().expect("a message"))[2..], expected);
    }
}

#[test]
fn info_counts_clients_by_what_they_do() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let counts = || {
        [
            "pubsub_clients",
            "watching_clients",
            "total_watched_keys",
            "blocked_clients",
            "clients_in_timeout_table",
        ]
        .map(|field| server.info(field))
    };
    let clients = ["SUBSCRIBE a b", "WATCH a b", "WATCH b c", "BLPOP l 0", "BLPOP l 1000", "WAIT 1 1000000"]
        .map(|line| send(&server, line));
    eventually("the clients are counted", || counts() == ["1", "2", "3", "3", "2"]);
    drop(clients);
    eventually("the clients are gone", || counts() == ["0"; 5]);
    assert_eq!(server.info("paused_reason"), "none");
    server.ok("CLIENT PAUSE 1000000 WRITE");
    assert_eq!([server.info("paused_reason"), server.info("paused_actions")], ["client_pause", "write"]);
    become_positive(&server, "paused_timeout_milliseconds active_clients");
}

#[test]
fn info_counts_expiry_snapshots_and_replication() {
    // Real time: some fields count CPU time.
    let primary = Server::standalone(SERVER, &["--slowlog-log-slower-than", "0", "--appendonly", "yes"]);
    let replica = Server::standalone(SERVER, &["--replica-read-only", "no"]);
    replica.follow(&primary);
    replica.ok("SET own 1 EX 1000");
    primary.run_all(&["SET k 1 PX 1", "HSETEX h PX 1 FIELDS 2 f 1 g 2", "MGET a b"]);
    primary.refuses("RESTORE r 0 x", "payload");
    become_positive(&primary, "expired_keys_active expired_subkeys_active expired_subkeys");
    assert_eq!(primary.info("expired_fields"), "2");
    primary.run_all(&["SAVE", "BGREWRITEAOF", "CONFIG SET maxmemory 1"]);
    become_positive(
        &primary,
        "total_net_repl_output_bytes mem_total_replication_buffers rdb_last_cow_size aof_last_cow_size
         total_eviction_exceeded_time current_eviction_exceeded_time used_memory_peak_time
         slowlog_commands_count slowlog_commands_time_ms_max avg_pipeline_length dump_payload_sanitizations
         io_threaded_total_prefetch_entries used_active_time_main_thread expire_cycle_cpu_milliseconds",
    );
    become_positive(
        &replica,
        "total_net_repl_input_bytes master_total_sync_attempts slave_expires_tracked_keys",
    );
    primary.ok("CONFIG RESETSTAT");
    assert_eq!([primary.info("expired_subkeys"), primary.info("expired_keys_active")], ["0", "0"]);
}

#[test]
fn a_cluster_counts_its_traffic_and_takes_the_options_of_valkey() {
    simulate!();
    let [mut primary, replica, other] = shard(&[]);
    primary.await_reply("SET b 1", "OK");
    primary.ok(&format!("CLUSTER SETSLOT 3300 MIGRATING {} TIMEOUT 5000", other.id()));
    become_positive(
        &primary,
        "cluster_connections total_net_repl_output_bytes total_net_cluster_slot_export_bytes",
    );
    become_positive(&replica, "total_net_repl_input_bytes instantaneous_input_repl_kbps");
    become_positive(&other, "total_net_cluster_slot_import_bytes");
    other.await_reply("GET b", "1");
    primary.refuses("SHUTDOWN SAFE", "primary with slots");
    let _client = send(&primary, "SHUTDOWN SAFE FORCE FAILOVER");
    primary.wait();
    eventually("the replica takes over", || replica.info("role") == "master");
}

#[test]
fn a_cancelled_save_writes_no_file_and_is_no_failure() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    // The snapshot cannot begin before the transaction ends.
    server.run_all(&["MULTI", "SET k 1", "BGSAVE", "BGSAVE CANCEL", "EXEC"]);
    eventually("the save ends", || server.info("rdb_bgsave_in_progress") == "0");
    assert!(server.log().contains("cancelled by BGSAVE CANCEL") && !server.dir().join("dump.rdb").exists());
    assert_eq!(server.info("rdb_last_bgsave_status"), "ok");
    server.refuses("BGSAVE CANCEL", "not in progress");
    server.ok("SAVE");
}

#[test]
fn blocked_consumers_claim_an_entry_each_time_it_becomes_idle() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.run_all(&["XADD s 1 f v", "XGROUP CREATE s block 0", "XREADGROUP GROUP block a STREAMS s >"]);
    let read = |options| send(&server, &format!("XREADGROUP GROUP block b {options} STREAMS s >"));
    for mut consumer in ["CLAIM 200 BLOCK 0", "BLOCK 1000000 CLAIM 200"].map(read) {
        assert!(format!("{:?}", consumer.frame().unwrap()).contains("1-0"));
    }
    assert!(server.run("XPENDING s block - + 1 b").ends_with("Integer(3)])])"));
    assert_eq!(read("CLAIM 1000000 BLOCK 1").frame().unwrap(), Frame::Null);
}

#[test]
fn key_sizes_are_counted_at_once_or_in_the_background() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.run_all(&["SET a ''", "SETRANGE b 5000 x", "SELECT 2", "RPUSH l a b c"]);
    let has = |text| server.run("INFO keysizes").contains(text);
    assert!(has("db0_distrib_strings_sizes:0=1,4K=1\r\ndb2_distrib_lists_items:2=1\r\n"));
    server.ok("DEBUG POPULATE 11000 {key} 20");
    assert!(has("keysizes_age_seconds:-1"));
    eventually("the scan ends", || has("sizes:0=1,16=11000,4K=1\r\n"));
}

#[test]
fn overdue_keys_and_large_replies_are_counted() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.run_all(&["DEBUG SET-ACTIVE-EXPIRE 0", "SET a 1 PX 1", "HSETEX h PX 1 FIELDS 1 f 1"]);
    server.connect().run_words(&["ECHO", &"x".repeat(4_000_000)]);
    become_positive(
        &server,
        "expired_stale_perc expired_keys_with_volatile_items_stale_perc reply_buffer_shrinks",
    );
}

#[test]
fn a_replica_of_no_one_is_an_empty_primary() {
    simulate!();
    let [primary, mut replica] = shard(&["--appendonly", "yes"]);
    primary.ok("MSET key 1 {key}old 1");
    replica.await_reply("DBSIZE", "2");
    assert!(replica.connect().say(&format!("CLUSTER REPLICATE {}", replica.id())).contains("myself"));
    [&primary, &replica].into_iter().for_each(|node| node.ok("CLUSTER REPLICATE NO ONE"));
    eventually("it is an empty primary", || {
        replica.info("role") == "master" && replica.answers("DBSIZE", "0")
    });
    replica.restart();
    assert_eq!(primary.run("DEL {key}old"), "1");
    replica.await_text("CLUSTER INFO", "cluster_state:ok");
    primary.start_migration(12539..=12539, &replica);
    replica.await_reply("GET key", "1");
    assert_eq!(replica.run("DBSIZE"), "1");
}
