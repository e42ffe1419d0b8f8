//! Moving in from redis-server while it runs.
//!
//! Our DEBUG DIGEST is another function than Redis's. So whether the data is the same is asked of a second redis-server, which
//! follows ours: its digest must be the first one's. That shows the way out as well.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use nuthatch_harness::{Peer, Server, eventually};
use nuthatch_proto::resp::Frame;

use crate::{SERVER, blank, form, join};

/// Keys of every type, in small and large forms, some with a deadline. A database is a word of its own.
const FILL: &str = "
    redis.call('select', ARGV[1])
    for i = 1, 300 do
        redis.call('rpush', 'list:' .. i, 'a', i, 'c')
        redis.call('sadd', 'set:' .. i, i, '-5', 'x' .. i)
        redis.call('sadd', 'integers:' .. i, i, i * 1000)
        redis.call('hset', 'hash:' .. i, 'f', i, 'g', 'w')
        redis.call('zadd', 'zset:' .. i, 1.5, 'a', i, 'b', '-inf', 'c')
        redis.call('set', 'timed:' .. i, i, 'ex', 100000)
    end
    for i = 1, 3000 do
        redis.call('set', 'plain:' .. i, string.rep('abc', i % 50))
        redis.call('rpush', 'large list', i, string.rep('x', i % 200))
        redis.call('sadd', 'large set', 'm' .. i)
        redis.call('hset', 'large hash', i, string.rep('y', i % 100))
        redis.call('zadd', 'large zset', i / 7, 'z' .. i)
    end
    for i = 1, 500 do redis.call('xadd', 'stream', i, 'n', i * i * i, i % 3, string.rep('z', i % 9 * i)) end
    redis.call('xdel', 'stream', 1, 77)
    redis.call('pfadd', 'log log', 'a', 'b')
    return 'OK'";

fn redis(options: &[&str]) -> Server {
    let fixed = ["--save", "", "--repl-diskless-sync-delay", "0"];
    Server::peer(Peer::Redis7, &[&fixed, options].concat())
}

fn ours(options: &[&str]) -> Server {
    Server::standalone(SERVER, &[&["--io-threads", "2"], options].concat())
}

fn fill(redis: &Server) {
    for db in ["0", "3"] {
        redis.connect().run_words(&["EVAL", FILL, "0", db]);
    }
}

fn follow(follower: &Server, primary: &Server) {
    follower.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
}

#[track_caller]
fn await_link(follower: &Server) {
    eventually("the link is up", || follower.is_linked());
}

/// Waits until everything that was written there is here.
#[track_caller]
fn await_all(follower: &Server, primary: &Server) {
    await_link(follower);
    let is_there = || follower.info("slave_repl_offset") == primary.info("master_repl_offset");
    eventually("the follower has everything", is_there);
}

/// Compares ours with a Redis, by what another Redis gets from ours.
#[track_caller]
fn check_same(ours: &Server, primary: &Server) {
    let witness = redis(&[]);
    witness.follow(ours);
    let digest = witness.run("DEBUG DIGEST");
    assert_eq!(digest, primary.run("DEBUG DIGEST"));
    assert_ne!(digest, "0".repeat(40));
}

/// Writes of every kind until it is told to stop.
fn write_until(stop: &AtomicBool, redis: &Server) -> u64 {
    let mut round = 0;
    while !stop.load(Ordering::Relaxed) {
        round += 1;
        let n = round % 40 + 1;
        redis.run_all(&[
            &format!("INCR counter:{n}"),
            &format!("RPUSH list:{n} new{round}"),
            &format!("LPOP list:{n}"),
            &format!("SPOP set:{n}"),
            &format!("SADD set:{n} new{round}"),
            &format!("HSET hash:{n} f{round} v"),
            &format!("ZINCRBY zset:{n} 0.1 a"),
            &format!("EXPIRE plain:{n} 5000"),
            &format!("SET short:{n} v PX 5"),
            "SELECT 3",
            "MULTI",
            &format!("APPEND plain:{n} x"),
            &format!("RENAME timed:{n} timed:{n}"),
            "EXEC",
        ]);
    }
    round
}

fn moves_in_under_load(options: &[&str]) {
    let redis = redis(options);
    fill(&redis);
    let ours = ours(&[]);
    ours.ok("SET old data");
    let stop = AtomicBool::new(false);
    thread::scope(|threads| {
        let writer = threads.spawn(|| write_until(&stop, &redis));
        redis.await_reply("EXISTS counter:3", "1");
        ours.follow(&redis);
        let seen = redis.run("GET counter:3").parse::<u64>().expect("a number");
        let is_later = || ours.run("GET counter:3").parse().is_ok_and(|now: u64| now > seen);
        eventually("what is written after comes too", is_later);
        stop.store(true, Ordering::Relaxed);
        assert!(writer.join().expect("no panic") > 40);
    });
    assert_eq!(ours.run("EXISTS old"), "0");
    assert_eq!(ours.error("SET a 1"), "READONLY You can't write against a read only replica.");
    assert!(ours.error("WAIT 0 0").starts_with("ERR WAIT cannot be used with replica instances."));
    // Keys whose time has come go when the primary says so. Until then they count there, though nobody sees them.
    let hidden = "EVAL return(redis.call('DBSIZE')-#redis.call('KEYS','*')+#redis.call('KEYS','short:*')) 0";
    redis.await_reply(hidden, "0");
    eventually("they go here as well", || {
        await_all(&ours, &redis);
        ours.run("DBSIZE") == redis.run("DBSIZE")
    });
    ours.ok("REPLICAOF NO ONE");
    assert_eq!((ours.info("role"), ours.run("WAIT 0 0")), ("master".to_owned(), "0".to_owned()));
    check_same(&ours, &redis);
    assert_eq!(ours.info("master_replid2"), redis.info("master_replid"));
    assert_ne!(ours.info("master_replid"), redis.info("master_replid"));
    ours.ok("SET a 1");
    assert_eq!(redis.run("EXISTS a"), "0");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_redis_that_sends_from_memory_is_taken_over_under_load() {
    moves_in_under_load(&["--repl-diskless-sync", "yes"]);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_redis_that_sends_a_file_is_taken_over_under_load() {
    moves_in_under_load(&["--repl-diskless-sync", "no"]);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_link_that_breaks_goes_on_where_it_was() {
    let redis = redis(&[]);
    let ours = ours(&["--replicaof", &format!("127.0.0.1 {}", redis.port)]);
    await_link(&ours);
    let lines = ["SELECT 5", "SET a 1", "CLIENT KILL TYPE replica", "SET b 2", "INCR b"];
    assert_eq!(redis.converse(&lines), ["+OK", "+OK", ":1", "+OK", ":3"]);
    eventually("the link is made again", || redis.info("sync_partial_ok") == "1");
    await_all(&ours, &redis);
    // What the stream had selected stays so.
    assert_eq!(ours.last_reply(&["SELECT 5", "MGET a b"]), "*2");
    assert_eq!(ours.info("db5"), redis.info("db5") + ",subexpiry=0");
    assert_eq!(redis.info("sync_full"), "1");
    let option = ours.try_command(&["CONFIG", "GET", "replicaof"]).expect("it answers");
    let expected = format!("127.0.0.1 {}", redis.port);
    assert!(matches!(option, Frame::Array(words) if words[1].as_text() == Some(&expected)));
    ours.ok("REPLICAOF NO ONE");
    check_same(&ours, &redis);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_primary_that_ends_is_followed_again_when_it_is_back() {
    let mut redis = redis(&["--requirepass", "secret"]);
    let ours = ours(&["--masterauth", "wrong", "--replica-serve-stale-data", "no"]);
    redis.run_all(&["AUTH secret", "SET a 1"]);
    follow(&ours, &redis);
    let trouble = || ours.find_info("master_link_error").unwrap_or_default();
    eventually("it says why it is not let in", || trouble().contains("Unable to AUTH"));
    assert!(ours.error("GET a").starts_with("MASTERDOWN Link with MASTER is down"));
    ours.ok("CONFIG SET masterauth secret");
    await_link(&ours);
    assert_eq!(ours.run("GET a"), "1");
    redis.kill();
    eventually("the link is down", || ours.info("master_link_status") == "down");
    redis.restart();
    redis.run_all(&["AUTH secret", "SET b 2"]);
    await_link(&ours);
    ours.await_reply("GET b", "2");
    assert_eq!(ours.run("EXISTS a"), "0");
}

#[test]
#[ignore = "needs Redis 8.8"]
fn what_does_not_exist_here_ends_the_link_unless_it_may_be_missing() {
    let redis = Server::peer(Peer::Redis8, &["--save", "", "--repl-diskless-sync-delay", "0"]);
    let ours = ours(&[]);
    let write_array = || redis.run("ARSET array 0 v");
    redis.ok("MSET a 1 b 2");
    write_array();
    follow(&ours, &redis);
    let trouble = || ours.find_info("master_link_error").unwrap_or_default();
    eventually("it says what it cannot take over", || trouble().contains("an array"));
    // A part of the data is not left behind.
    assert_eq!((ours.run("DBSIZE"), ours.info("master_link_status")), ("0".to_owned(), "down".to_owned()));
    ours.ok("CONFIG SET replica-skip-unsupported yes");
    ours.follow(&redis);
    assert_eq!((ours.run("DBSIZE"), ours.info("replica_passed_over")), ("2".to_owned(), "1".to_owned()));
    write_array();
    redis.ok("SET c 3");
    await_all(&ours, &redis);
    assert_eq!((ours.run("GET c"), ours.info("replica_passed_over")), ("3".to_owned(), "2".to_owned()));
    ours.ok("CONFIG SET replica-skip-unsupported no");
    redis.ok("SET e 5");
    write_array();
    redis.ok("SET d 4");
    eventually("a command ends it too", || trouble().contains("ARSET"));
    assert_eq!(ours.run("EXISTS e d"), "1");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn keys_whose_time_has_come_are_hidden_until_the_primary_deletes_them() {
    let redis = redis(&[]);
    let ours = ours(&[]);
    ours.follow(&redis);
    redis.run_all(&["DEBUG SET-ACTIVE-EXPIRE 0", "SET a 1 PX 1", "SET b 1 PX 1"]);
    await_all(&ours, &redis);
    ours.await_reply("EXISTS a b", "0");
    assert_eq!(ours.run("DBSIZE"), "2");
    redis.run_all(&["GET a"]);
    await_all(&ours, &redis);
    assert_eq!(ours.run("DBSIZE"), "1");
    // From here on they are our own.
    ours.ok("REPLICAOF NO ONE");
    ours.await_reply("DBSIZE", "0");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn each_node_of_a_cluster_takes_the_keys_of_its_slots() {
    let redis = redis(&[]);
    redis.connect().run_words(&["EVAL", FILL, "0", "0"]);
    let nodes = form(blank::<2>(&["--io-threads", "2"]), 2, 0);
    nodes[0].refuses(&format!("REPLICAOF localhost {}", nodes[1].port), "CLUSTER REPLICATE");
    for node in &nodes {
        node.ok(&format!("CLUSTER IMPORT FROM 127.0.0.1 {}", redis.port));
    }
    eventually("both are linked", || nodes.iter().all(|node| node.info("import_link_status") == "up"));
    // Slots 12182, 5061 and 866.
    redis.run_all(&[
        "MSET foo 1 bar 2 hello 3",
        "INCR foo",
        "INCR bar",
        "DEL plain:1 plain:2 plain:3",
        "DEL hello",
    ]);
    redis.run_all(&["MULTI", "INCR foo", "INCR bar", "EXEC", "PUBLISH c m", "EXPIRE foo 500"]);
    let is_there = |node: &Server| node.info("import_offset") == redis.info("master_repl_offset");
    eventually("both have everything", || nodes.iter().all(is_there));
    let refused = nodes[1].error("SET foo 1");
    assert!(refused.starts_with("READONLY This node is importing keys"), "{refused}");
    assert!(nodes[0].error("SET foo 1").starts_with("MOVED 12182 "), "its keys are elsewhere");
    assert_eq!((nodes[1].run("GET foo"), nodes[0].run("GET bar")), ("3".to_owned(), "4".to_owned()));
    nodes.iter().for_each(|node| node.ok("CLUSTER IMPORT STOP"));
    let count = |server: &Server| server.run("DBSIZE").parse::<u64>().expect("a number");
    assert_eq!(nodes.iter().map(count).sum::<u64>(), count(&redis));
    nodes[1].ok("SET foo 7");
    assert_eq!((nodes[0].info("role"), nodes[0].run("EXISTS hello")), ("master".to_owned(), "0".to_owned()));
    // What combines keys of several nodes ends it.
    for node in &nodes {
        node.ok(&format!("CLUSTER IMPORT FROM 127.0.0.1 {}", redis.port));
    }
    eventually("both are linked", || nodes.iter().all(|node| node.info("import_link_status") == "up"));
    redis.run_all(&["RENAME foo bar"]);
    let trouble = |node: &Server| node.find_info("import_link_error").unwrap_or_default();
    let says = |node: &Server| trouble(node).contains("RENAME on key 'foo': its keys belong to several");
    eventually("it says which command", || nodes.iter().all(says));
}

/// The primary of all slots, and its replica. With the longest lease, a busy machine causes no failover.
fn shard() -> [Server; 2] {
    crate::shard(&["--enable-debug-command", "yes", "--cluster-failover-timeout", "30000"])
}

/// Only a primary has a stream for it, and none that follows it can take over.
#[test]
#[ignore = "needs Redis 7.0"]
fn a_redis_follows_the_primary_of_a_shard_and_knows_when_it_is_none() {
    let redis = redis(&[]);
    let [first, second] = shard();
    redis.follow(&first);
    second.signal("STOP");
    first.ok("SET k 1");
    redis.await_reply("GET k", "1");
    assert_eq!(first.converse(&["SET k 2", "WAIT 1 300"]), ["+OK", ":0"], "who counts has not");
    second.signal("CONT");
    second.take_over();
    eventually("the follower is turned away", || !redis.is_linked());
    second.ok("SET k 3");
    follow(&redis, &second);
    eventually("it follows the other", || redis.is_linked() && redis.answers("GET k", "3"));
}

#[test]
#[ignore = "needs Redis 7.0"]
fn what_a_node_of_a_cluster_takes_in_its_replicas_have_too() {
    let redis = redis(&[]);
    // A cluster has one database.
    redis.connect().run_words(&["EVAL", FILL, "0", "0"]);
    let [primary, replica] = shard();
    primary.ok("SET gone 1");
    follow(&primary, &redis);
    eventually("all is there", || primary.info("import_link_status") == "up");
    primary.ok("REPLICAOF NO ONE");
    primary.run("APPEND plain:5 more");
    replica.await_reply("DEBUG DIGEST", &primary.run("DEBUG DIGEST"));
    assert_eq!(replica.run("DBSIZE"), redis.run("DBSIZE"));
}

#[test]
#[ignore = "needs Redis 7.0"]
fn what_a_shard_takes_in_its_next_primary_takes_in_too() {
    let redis = redis(&[]);
    redis.ok("SET there 1");
    let [first, second] = shard();
    first.ok("SET own 1");
    let import = format!("CLUSTER IMPORT FROM 127.0.0.1 {}", redis.port);
    let refused = second.error(&import);
    assert!(refused.starts_with("ERR Only a primary can import keys"), "{refused}");
    assert_eq!(first.run("GET own"), "1", "nothing has happened");
    first.ok(&import);
    let takes_in = |node: &Server| node.find_info("import_link_status").is_some_and(|link| link == "up");
    eventually("it takes keys in", || takes_in(&first));
    second.take_over();
    eventually("the successor goes on", || takes_in(&second) && second.answers("GET there", "1"));
    assert!(second.error("SET there 2").starts_with("READONLY This node is importing keys"));
    eventually("a copy takes nothing in", || first.find_info("import_link_status").is_none());
    redis.ok("SET there 3");
    second.await_reply("GET there", "3");
    second.ok("CLUSTER IMPORT STOP");
    second.ok("SET there 4");
}

/// A Redis that sends its data so slowly that a transfer is never over by itself.
fn slow_redis() -> Server {
    let redis = redis(&["--rdb-key-save-delay", "3000"]);
    let fill = "for i = 1, 50000 do redis.call('set', 'key:' .. i, string.rep('x', 500)) end return 'OK'";
    redis.connect().run_words(&["EVAL", fill, "0"]);
    redis
}

const IMPORTS: &str = "READONLY This node is importing keys and refuses writes until CLUSTER IMPORT STOP.";
const LOADING: &str = "LOADING Redis is loading the dataset in memory";

#[test]
#[ignore = "needs Redis 7.0"]
fn a_part_of_an_import_is_never_served_as_if_it_were_all() {
    let mut redis = slow_redis();
    let [mut first, second, _witness] = crate::shard(&[]);
    first.ok(&format!("CLUSTER IMPORT FROM 127.0.0.1 {}", redis.port));
    eventually("the replica has a part", || second.poll("DBSIZE").is_ok_and(|keys| keys != "0"));
    assert_eq!(first.error("GET key:1"), LOADING);
    redis.kill();
    first.kill();
    eventually("it is the primary now", || second.info("role") == "master");
    second.await_error("GET key:1", LOADING);
    let answers =
        ["DBSIZE", "EXISTS key:1 key:1", "EVAL return(1) 0", "SET key:1 1"].map(|line| second.error(line));
    assert_eq!(answers, [LOADING, LOADING, LOADING, IMPORTS]);
    redis.set_options(&["--save", "", "--repl-diskless-sync-delay", "0"]);
    redis.restart();
    redis.ok("SET there 1");
    second.await_reply("GET there", "1");
    assert_eq!(second.run("DBSIZE"), "1");
    second.ok("CLUSTER IMPORT STOP");
    second.ok("SET there 2");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn an_import_that_is_stopped_before_it_was_whole_leaves_nothing() {
    let mut redis = slow_redis();
    let [node] = join(blank(&[]));
    node.ok("SET own 1");
    let nowhere = "CLUSTER IMPORT FROM 127.0.0.1 1";
    node.ok(nowhere);
    eventually("nobody is there", || node.find_info("import_link_error").is_some());
    assert_eq!(node.run("GET own"), "1");
    node.ok("CLUSTER IMPORT STOP");
    assert_eq!(node.run("GET own"), "1", "nothing has come");
    node.ok("CONFIG SET repl-diskless-load flushdb");
    node.ok(&format!("CLUSTER IMPORT FROM 127.0.0.1 {}", redis.port));
    node.await_error("GET own", LOADING);
    redis.kill();
    eventually("the link is down", || node.find_info("import_link_error").is_some());
    assert_eq!(node.error("GET own"), LOADING);
    node.ok(nowhere);
    assert_eq!(node.error("GET own"), LOADING, "another source changes nothing");
    node.ok("CLUSTER IMPORT STOP");
    assert_eq!(node.run("DBSIZE"), "0");
    node.ok("SET own 2");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_cut_over_is_answered_when_whoever_could_take_over_has_all() {
    let redis = redis(&[]);
    let [primary, replica] = shard();
    let heir = replica.id();
    let could_take_over = || primary.run("CLUSTER SLOTS").contains(&heir);
    primary.ok(&format!("CLUSTER IMPORT FROM 127.0.0.1 {}", redis.port));
    eventually("all is there", || primary.info("import_link_status") == "up" && could_take_over());
    // Redis may begin its stream a second late, and a replica that stood still so long could take over no more.
    redis.ok("SET first 1");
    primary.await_reply("GET first", "1");
    replica.signal("STOP");
    redis.ok("SET last 1");
    primary.await_reply("GET last", "1");
    assert!(primary.try_run("CLUSTER IMPORT STOP").is_err() || !could_take_over());
}

#[test]
#[ignore = "needs Redis 7.0"]
fn groups_of_streams_come_from_redis_and_go_to_it() {
    let (first, last) = (redis(&[]), redis(&["--sanitize-dump-payload", "yes"]));
    let ours = ours(&[]);
    let work = |server: &Server, group: &str, base: usize| {
        (base + 1..base + 250)
            .for_each(|id| _ = server.run(&format!("XADD s MAXLEN ~ 99 LIMIT 100 {id} f {id}")));
        for command in [
            format!("XGROUP CREATE s {group} {}", base + 200),
            format!("XREADGROUP GROUP {group} a COUNT 5 STREAMS s >"),
            format!("XREADGROUP GROUP {group} b COUNT 5 NOACK STREAMS s >"),
            format!("XACK s {group} {}", base + 201),
            format!("XDEL s {}", base + 202),
            format!("XAUTOCLAIM s {group} c 0 0 COUNT 2"),
        ] {
            server.run(&command);
        }
    };
    let await_same = |replica: &Server, primary: &Server, groups: &[&str]| {
        await_all(replica, primary);
        for line in
            groups.iter().map(|group| format!("XPENDING s {group}")).chain(["XRANGE s - +".to_owned()])
        {
            replica.await_reply(&line, &primary.run(&line));
        }
    };
    work(&first, "copied", 0);
    for (follower, primary) in [(&ours, &first), (&last, &ours)] {
        follower.follow(primary);
    }
    work(&first, "told", 1_000);
    assert!(first.run("XPENDING s told").contains("1205-0"));
    await_same(&ours, &first, &["copied", "told"]);
    await_same(&last, &ours, &["copied", "told"]);
    ours.ok("REPLICAOF NO ONE");
    work(&ours, "ours", 2_000);
    await_same(&last, &ours, &["copied", "told", "ours"]);
    assert_eq!(last.run("XINFO GROUPS s"), ours.run("XINFO GROUPS s"));
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn valkey_follows_slots_that_arrive_and_leave_without_a_resync() {
    let nodes = join(blank::<2>(&["--cluster-failover-timeout", "30000"]));
    let [source, target] = &nodes;
    source.await_reply("SET b stays", "OK");
    source.run_all(&[
        "SET {a}expires 1 EXAT 4000000000",
        "SETRANGE {a}large 999999 x",
        "RPUSH {a}list 1 2",
        "SADD {a}set 1 2",
        "ZADD {a}sorted 1 a",
        "HSET {a}hash a 1 b 2",
        "HEXPIREAT {a}hash 4000000000 FIELDS 1 a",
        "XADD {a}stream * a 1",
        "XGROUP CREATE {a}stream group 0",
    ]);
    let followers = nodes.each_ref().map(|node| {
        let follower = Server::peer(Peer::Valkey, &[]);
        follower.follow(node);
        follower
    });
    let state = |server: &Server| {
        let reads = [
            "STRLEN {a}large",
            "XINFO GROUPS {a}stream",
            "EXPIRETIME {a}expires",
            "HEXPIRETIME {a}hash FIELDS 2 a b",
        ];
        reads.map(|read| server.run(read))
    };
    let before = state(&followers[0]);
    source.start_migration(15_495..=15_495, target);
    target.await_reply("LINSERT {a}list BEFORE 2 between", "3");
    followers[1].await_reply("LINDEX {a}list 1", "between");
    followers[0].await_reply("DBSIZE", "1");
    assert_eq!(followers[1].run("DBSIZE"), "7");
    assert_eq!(state(&followers[1]), before);
    assert_eq!(nodes.each_ref().map(|node| node.number("sync_full")), [1, 1]);
}
