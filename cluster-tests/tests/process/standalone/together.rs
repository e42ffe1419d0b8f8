//! Connections that have to do with each other: transactions, watched keys, and clients that wait for elements.

use std::thread;

use super::{Client, eventually, request, start};

/// Waits until so many clients are blocked.
fn until_blocked(control: &mut Client, count: usize) {
    let line = format!("blocked_clients:{count}\r");
    eventually(&line, || {
        control.send(request(&["INFO", "clients"]));
        control.bulk().split('\n').any(|found| found == line)
    });
}

/// What redis-server 7.0.15 sends, byte by byte: the array of EXEC is as short as its commands want it.
#[test]
fn replies_are_switched_within_a_transaction() {
    simulate!();
    let server = start(&[]);
    let mut one = server.connect();
    let queued = |commands: &str| {
        let count = commands.lines().count() - 1;
        (commands.replace('\n', "\r\n") + "\r\n", "+OK\r\n".to_owned() + &"+QUEUED\r\n".repeat(count))
    };
    let (commands, replies) = queued("MULTI\nPING\nCLIENT REPLY OFF\nPING");
    one.check(commands, replies);
    one.check("EXEC\r\nPING\r\nCLIENT REPLY ON\r\n", "*3\r\n+PONG\r\n+OK\r\n");
    let (commands, replies) = queued("MULTI\nPING\nCLIENT REPLY SKIP\nECHO a");
    one.check(commands, replies);
    one.check("EXEC\r\nPING\r\nECHO b\r\n", "*3\r\n+PONG\r\n$1\r\na\r\n$1\r\nb\r\n");
    one.send("CLIENT REPLY OFF\r\nMULTI\r\nPING\r\nCLIENT REPLY ON\r\nECHO x\r\nEXEC\r\nPING\r\n");
    one.expect("+OK\r\n$1\r\nx\r\n+PONG\r\n");
}

#[test]
fn transactions_answer_as_those_of_redis() {
    simulate!();
    let server = start(&[]);
    let (mut one, mut other) = (server.connect(), server.connect());
    one.talk(&[
        ("EXEC", "-ERR EXEC without MULTI"),
        ("DISCARD", "-ERR DISCARD without MULTI"),
        ("MULTI", "+OK"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("WATCH a", "-ERR WATCH inside MULTI is not allowed"),
        ("SET a x", "+QUEUED"),
        ("INCR a", "+QUEUED"),
        ("BLPOP l 0", "+QUEUED"),
        ("UNWATCH", "+QUEUED"),
        ("PING", "+QUEUED"),
    ]);
    other.talk(&[("GET a", "$-1")]);
    let all = "*5\r\n+OK\r\n-ERR value is not an integer or out of range\r\n*-1\r\n+OK\r\n+PONG";
    one.talk(&[("EXEC", all), ("MULTI", "+OK"), ("SET a y", "+QUEUED")]);
    one.talk(&[
        ("GET", "-ERR wrong number of arguments for 'get' command"),
        ("SET a z", "+QUEUED"),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
        ("MULTI", "+OK"),
        (
            "EXEC now",
            "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
        ),
        ("EXEC", "-ERR EXEC without MULTI"),
        ("MULTI", "+OK"),
        ("SHUTDOWN", "-ERR Command not allowed inside a transaction"),
        ("DISCARD", "+OK"),
        ("GET a", "$1\r\nx"),
    ]);
    // The others stand still for these.
    one.talk(&[
        ("MULTI", "+OK"),
        ("DBSIZE", "+QUEUED"),
        ("SELECT 3", "+QUEUED"),
        ("SET b 1", "+QUEUED"),
        ("FLUSHALL", "+QUEUED"),
        ("DBSIZE", "+QUEUED"),
        ("SET c 1", "+QUEUED"),
        ("EXEC", "*6\r\n:1\r\n+OK\r\n+OK\r\n+OK\r\n:0\r\n+OK"),
        ("GET c", "$1\r\n1"),
    ]);
}

#[test]
fn a_watched_key_that_another_changes_stops_the_transaction() {
    simulate!();
    let server = start(&[]);
    let (mut one, mut other) = (server.connect(), server.connect());
    for (command, stopped) in [("SET a 2", true), ("GET a", false), ("FLUSHALL", true)] {
        one.talk(&[("SET a 1", "+OK"), ("WATCH a b", "+OK")]);
        other.send(format!("{command}\r\nPING\r\n"));
        while !other.line().starts_with("+PONG") {}
        let reply = if stopped { "*-1" } else { "*1\r\n+PONG" };
        one.talk(&[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", reply)]);
    }
    one.talk(&[("WATCH a", "+OK")]);
    other.talk(&[("SET a 2", "+OK")]);
    one.talk(&[("UNWATCH", "+OK"), ("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", "*1\r\n+PONG")]);
}

#[test]
fn transactions_of_both_kinds_are_whole_among_threads() {
    // Real time: threads run in parallel.
    let server = &start(&[]);
    thread::scope(|threads| {
        for client in 0..4 {
            threads.spawn(move || {
                let mut transacting = server.connect();
                // Half of them lock what they need, the others let everybody stand still.
                let (middle, shown) = if client % 2 == 0 { ("PING", "+PONG") } else { ("DBSIZE", ":2") };
                for _ in 0..50 {
                    transacting
                        .send(format!("MULTI\r\nINCR a\r\n{middle}\r\nINCR b\r\nEXEC\r\nMGET a b\r\n"));
                    transacting.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n");
                    let first = transacting.line();
                    let between = transacting.line();
                    assert!(between == shown || between == ":1", "{between}");
                    assert_eq!(transacting.line(), first);
                    transacting.expect("*2\r\n");
                    let (a, b) = (transacting.bulk(), transacting.bulk());
                    assert_eq!(a, b);
                }
            });
        }
    });
    server.connect().talk(&[("MGET a b", "*2\r\n$3\r\n200\r\n$3\r\n200")]);
}

#[test]
fn a_database_is_emptied_counted_and_listed_at_one_moment() {
    // Real time: threads run in parallel.
    let server = &start(&[]);
    let (mut writer, mut reader) = (server.connect(), server.connect());
    thread::scope(|threads| {
        let written = threads.spawn(move || {
            for flush in ["FLUSHALL", "FLUSHDB"].into_iter().cycle().take(2000) {
                writer.check(format!("{flush}\r\nMSET a 1 b 1 c 1 d 1\r\n"), "+OK\r\n+OK\r\n");
            }
        });
        while !written.is_finished() {
            reader.send("DBSIZE\r\nEXISTS a b c d\r\nKEYS *\r\n");
            for reply in [reader.line(), reader.line()] {
                assert!([":0", ":4"].contains(&reply.as_str()), "{reply}");
            }
            let listed = reader.line();
            assert!(["*0", "*4"].contains(&listed.as_str()), "{listed}");
            if listed == "*4" {
                (0..4).for_each(|_| drop(reader.bulk()));
            }
        }
    });
}

#[test]
fn a_blocked_client_is_served_and_what_it_sent_behind_waits() {
    simulate!();
    let server = start(&[]);
    let (mut blocked, mut other) = (server.connect(), server.connect());
    blocked.send("SET a 1\r\nBLPOP k l 0\r\nGET a\r\n");
    blocked.expect("+OK\r\n");
    until_blocked(&mut other, 1);
    blocked.send("PING\r\n");
    other.talk(&[("SET a 2", "+OK"), ("RPUSH l x y", ":2"), ("LRANGE l 0 -1", "*1\r\n$1\r\ny")]);
    blocked.expect("*2\r\n$1\r\nl\r\n$1\r\nx\r\n$1\r\n2\r\n+PONG\r\n");
    until_blocked(&mut other, 0);
}

#[test]
fn a_wait_ends_when_its_time_is_up_or_somebody_says_so() {
    simulate!();
    let server = start(&[]);
    let (mut blocked, mut other) = (server.connect(), server.connect());
    blocked.talk(&[
        ("BLPOP k 0.01", "*-1"),
        ("BLMOVE k l LEFT LEFT 0.01", "*-1"),
        ("BZPOPMIN k 0.01", "*-1"),
        ("BLPOP k -1", "-ERR timeout is negative"),
    ]);
    blocked.send("CLIENT ID\r\n");
    let id = blocked.line().trim_start_matches(':').to_owned();
    for (how, reply) in
        [("", "*-1"), (" TIMEOUT", "*-1"), (" ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")]
    {
        let unblock = format!("CLIENT UNBLOCK {id}{how}");
        other.talk(&[(&unblock, ":0")]);
        blocked.send("BLPOP k 0\r\n");
        until_blocked(&mut other, 1);
        other.talk(&[(&unblock, ":1")]);
        blocked.expect(format!("{reply}\r\n"));
        until_blocked(&mut other, 0);
    }
    other.talk(&[("RPUSH k x", ":1"), ("LLEN k", ":1")]);
}

/// As redis-server 7.0.15 does.
#[test]
fn whoever_waits_is_sent_away_when_the_server_becomes_a_replica() {
    simulate!();
    let server = start(&[]);
    let mut other = server.connect();
    let mut blocked = ["BLPOP k 0", "WAIT 1 0", "WAITAOF 0 1 0"].map(|command| {
        let mut client = server.connect();
        client.send(format!("{command}\r\n"));
        client
    });
    until_blocked(&mut other, 3);
    other.talk(&[("REPLICAOF 127.0.0.1 1", "+OK")]);
    let reason = "instance state changed (master -> replica?)";
    for client in &mut blocked {
        client.expect(format!("-UNBLOCKED force unblock from blocking operation, {reason}\r\n"));
        client.expect_closed();
    }
}

#[test]
fn keys_that_anybody_waits_for_are_counted() {
    simulate!();
    let server = start(&[]);
    let (mut one, mut two, mut other) = (server.connect(), server.connect(), server.connect());
    one.send("BLPOP a b 0\r\n");
    two.send("BZPOPMIN b c 0\r\n");
    until_blocked(&mut other, 2);
    other.send("INFO clients\r\n");
    assert!(other.bulk().contains("\r\ntotal_blocking_keys:3\r\n"));
}

#[test]
fn errors_are_counted_that_come_late() {
    simulate!();
    let server = start(&[]);
    let (mut blocked, mut other) = (server.connect(), server.connect());
    blocked.send("CLIENT ID\r\n");
    let id = blocked.line().trim_start_matches(':').to_owned();
    blocked.send("BLPOP k 0\r\n");
    until_blocked(&mut other, 1);
    other.talk(&[(&format!("CLIENT UNBLOCK {id} ERROR"), ":1")]);
    blocked.expect("-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n");
    // Nobody listens at that port.
    blocked.talk(&[("SET k 1", "+OK")]);
    blocked.send("MIGRATE 127.0.0.1 1 k 0 1000\r\n");
    assert!(blocked.line().starts_with("-IOERR "));
    other.send("INFO everything\r\n");
    let info = other.bulk();
    for line in
        ["errorstat_UNBLOCKED:count=1\r\n", "errorstat_IOERR:count=1\r\n", "total_error_replies:2\r\n"]
    {
        assert!(info.contains(line), "{line} in {info}");
    }
    for command in ["blpop", "migrate"] {
        let line = info.lines().find(|line| line.starts_with(&format!("cmdstat_{command}:")));
        assert!(line.is_some_and(|line| line.ends_with("rejected_calls=0,failed_calls=1")), "{line:?}");
    }
}

#[test]
fn a_client_that_waits_for_the_end_of_a_pause_is_shown_as_blocked() {
    simulate!();
    let server = start(&[]);
    let (mut paused, mut other) = (server.connect(), server.connect());
    other.talk(&[("CLIENT PAUSE 100000 WRITE", "+OK")]);
    paused.send("SET k 1\r\n");
    until_blocked(&mut other, 1);
    other.send("CLIENT LIST\r\n");
    let list = other.bulk();
    let shown = |line: &str| line.contains(" flags=b ") && line.contains(" cmd=set ");
    assert!(list.lines().any(shown), "{list}");
    other.talk(&[("CLIENT UNPAUSE", "+OK")]);
    paused.expect("+OK\r\n");
    other.send("CLIENT LIST\r\n");
    assert!(!other.bulk().contains(" flags=b "));
}

/// The first word of its name is no command that a pause holds: the thread looked at it again and again, and served nobody else.
#[test]
fn a_subcommand_waits_for_the_end_of_a_pause_like_others() {
    simulate!();
    let server = start(&["--io-threads", "1"]);
    let (mut paused, mut other) = (server.connect(), server.connect());
    other.talk(&[("CLIENT PAUSE 100000 WRITE", "+OK")]);
    paused.send("FUNCTION FLUSH\r\n");
    until_blocked(&mut other, 1);
    other.talk(&[("CLIENT UNPAUSE", "+OK")]);
    paused.expect("+OK\r\n");
}

/// As in Redis 7.2; 7.0 refuses them.
#[test]
fn commands_that_may_wait_do_not_in_a_script() {
    simulate!();
    start(&[]).connect().talk(&[
        ("EVAL \"return redis.call('blpop', 'k', 0)\" 0", "$-1"),
        ("EVAL \"return redis.call('blmove', 'k', 'l', 'left', 'left', 0)\" 0", "$-1"),
        ("EVAL \"return redis.call('bzpopmin', 'k', 0)\" 0", "$-1"),
        ("EVAL \"return redis.call('wait', 1, 0)\" 0", ":0"),
        (
            "EVAL \"redis.call('rpush', 'k', 1) return redis.call('blpop', 'k', 0)\" 0",
            "*2\r\n$1\r\nk\r\n$1\r\n1",
        ),
    ]);
}

/// SLOWLOG RESET is the first entry of the log that it leaves.
#[test]
fn a_command_that_waits_is_in_the_slow_log_once_it_is_served() {
    simulate!();
    let server = start(&["--slowlog-log-slower-than", "0"]);
    let (mut blocked, mut other) = (server.connect(), server.connect());
    other.talk(&[("SLOWLOG RESET", "+OK")]);
    blocked.talk(&[("BLPOP k 0.01", "*-1")]);
    other.talk(&[("SLOWLOG LEN", ":1")]);
    blocked.send("BLPOP k 0\r\n");
    until_blocked(&mut other, 1);
    other.talk(&[("SLOWLOG RESET", "+OK"), ("RPUSH k x", ":1")]);
    blocked.expect("*2\r\n$1\r\nk\r\n$1\r\nx\r\n");
    other.talk(&[
        ("SLOWLOG LEN", ":3"),
        ("CONFIG SET slowlog-log-slower-than -1 slowlog-max-len 2", "+OK"),
        ("SLOWLOG LEN", ":2"),
    ]);
}

#[test]
fn a_client_that_has_gone_takes_no_element() {
    simulate!();
    let server = start(&[]);
    let mut other = server.connect();
    let mut blocked = server.connect();
    blocked.send("BLPOP k 0\r\nPING\r\n");
    until_blocked(&mut other, 1);
    drop(blocked);
    until_blocked(&mut other, 0);
    let mut killed = server.connect();
    killed.send("CLIENT ID\r\nBLMOVE k l LEFT LEFT 0\r\n");
    let id = killed.line().trim_start_matches(':').to_owned();
    until_blocked(&mut other, 1);
    other.talk(&[(&format!("CLIENT KILL ID {id}"), ":1"), ("RPUSH k x", ":1"), ("LLEN k", ":1")]);
    killed.expect_closed();
    until_blocked(&mut other, 0);
}

#[test]
fn elements_reach_blocked_clients_once_and_all_of_them() {
    // Real time: threads run in parallel.
    const EACH: usize = 100;
    let server = &start(&[]);
    let mut seen: Vec<String> = thread::scope(|threads| {
        for pusher in 0..2 {
            threads.spawn(move || {
                let mut client = server.connect();
                for number in 0..EACH {
                    client.send(format!("RPUSH q{} {pusher}:{number}\r\n", number % 2));
                    client.line();
                }
            });
        }
        let poppers: Vec<_> = (0..2)
            .map(|_| {
                threads.spawn(move || {
                    let mut client = server.connect();
                    let pop = |_| {
                        client.send("BLPOP q0 q1 0\r\n");
                        client.expect("*2\r\n");
                        let _key = client.bulk();
                        client.bulk()
                    };
                    (0..EACH).map(pop).collect::<Vec<_>>()
                })
            })
            .collect();
        poppers.into_iter().flat_map(|popper| popper.join().expect("no panic")).collect()
    });
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen.len(), 2 * EACH);
}

#[test]
fn a_wait_for_replicas_is_one_like_others() {
    simulate!();
    let server = start(&[]);
    let mut other = server.connect();
    for (words, in_vain) in [("WAIT 1 0", ":0"), ("WAITAOF 0 1 0", "*2\r\n:0\r\n:0")] {
        let mut gone = server.connect();
        gone.send(format!("{words}\r\n"));
        until_blocked(&mut other, 1);
        drop(gone);
        until_blocked(&mut other, 0);
        let mut blocked = server.connect();
        blocked.send("CLIENT ID\r\n");
        let id = blocked.line().trim_start_matches(':').to_owned();
        for (how, reply) in
            [("TIMEOUT", in_vain), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")]
        {
            let unblock = format!("CLIENT UNBLOCK {id} {how}");
            other.talk(&[(&unblock, ":0")]);
            blocked.send(format!("{words}\r\n"));
            until_blocked(&mut other, 1);
            other.talk(&[(&unblock, ":1")]);
            blocked.expect(format!("{reply}\r\n"));
            until_blocked(&mut other, 0);
        }
    }
}

#[test]
fn who_ends_itself_in_a_transaction_hears_nothing_of_the_rest_of_it() {
    simulate!();
    let server = start(&[]);
    let mut one = server.connect();
    one.send("CLIENT ID\r\n");
    let id = one.line().trim_start_matches(':').to_owned();
    one.talk(&[("MULTI", "+OK"), ("SET a 1", "+QUEUED")]);
    one.talk(&[(&format!("CLIENT KILL ID {id} SKIPME no"), "+QUEUED"), ("SET b 2", "+QUEUED")]);
    one.check("EXEC\r\n", "*3\r\n+OK\r\n:1\r\n");
    one.expect_closed();
    server.connect().talk(&[("GET a", "$1\r\n1"), ("GET b", "$1\r\n2")]);
}

#[test]
fn who_publishes_to_himself_from_a_script_reads_its_reply_first() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    client.send("HELLO 3\r\n");
    while client.line() != "*0" {}
    client.check("SUBSCRIBE c\r\n", ">3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    let script = "redis.call('publish', 'c', 'm') for i = 1, 300000 do end return 'reply'";
    for _ in 0..20 {
        client.send(request(&["EVAL", script, "0"]));
        client.expect("$5\r\nreply\r\n>3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n");
    }
}

#[test]
fn time_stands_still_within_a_transaction() {
    simulate!();
    let server = start(&[]);
    let mut client = server.connect();
    client.talk(&[("MULTI", "+OK"), ("SET k v PX 5", "+QUEUED"), ("DEBUG SLEEP 0.03", "+QUEUED")]);
    client.talk(&[("GET k", "+QUEUED"), ("EXISTS k", "+QUEUED")]);
    client.talk(&[("EXEC", "*4\r\n+OK\r\n+OK\r\n$1\r\nv\r\n:1"), ("GET k", "$-1")]);
}

#[test]
fn subscribers_are_answered_in_arrays_unless_it_is_an_error() {
    simulate!();
    start(&[]).connect().talk(&[
        ("SUBSCRIBE c", "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1"),
        ("PING", "*2\r\n$4\r\npong\r\n$0\r\n"),
        ("PING a", "*2\r\n$4\r\npong\r\n$1\r\na"),
        ("PING a b", "-ERR wrong number of arguments for 'ping' command"),
    ]);
}
