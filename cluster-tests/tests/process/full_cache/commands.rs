//! Short commands whose results or working memory grow with the stored data.

use nuthatch_harness::{Kind, Server, first_error};

use crate::SERVER;

const LIMIT: u64 = 192 << 20;

/// Stands for the keys `a0` to `a19`.
const ALL: &str = "...";

/// How often a call in Lua is made, its arguments, and the commands that then run. `i` counts, and `long` has 2 kB.
const CASES: [(usize, &str, &str); 7] = [
    (9000, "'ZADD', 'a', i, i .. long", "ZUNIONSTORE d 1 a; ZDIFFSTORE d 1 a; ZREMRANGEBYRANK a 1 -1"),
    (7000, "'SADD', 'a' .. i % 20, i .. long", "SUNIONSTORE d ...; SUNION ..."),
    (7000, "'SADD', 'a' .. (i < 20 and i or 0), i .. long", "SDIFF ...; SPOP a0 6000"),
    (200_000, "'ZADD', 'a' .. i % 20, i, 'm' .. i", "ZUNIONSTORE d 20 ..."),
    (300_000, "'RPUSH', 'a', 1, 1, 1, 1, 1, 1, 1", "LREM a 0 1"),
    (200_000, "'XADD', 'a', '*', 'f', i", "XGROUP CREATE a g 0; XREADGROUP GROUP g c STREAMS a >"),
    (9000, "'HSET', 'a', i, long", "COPY a d; RENAME a d"),
];

/// Adds keys that may be evicted, until some are.
fn fill(server: &Server) {
    let evicted = server.number("evicted_keys");
    let script = "local value = string.rep('v', 20000)
        for i = 1, 50 do redis.call('SET', redis.call('INCR', 'last'), value, 'EX', 9999) end";
    let mut connection = server.connect();
    while server.number("evicted_keys") < evicted + 100 {
        assert_eq!(first_error(&connection.run_pipeline(&[vec!["EVAL", script, "0"]])), None);
    }
}

#[test]
fn they_succeed_within_the_limit() {
    let limit = LIMIT.to_string();
    let options = ["--memory-limit", &limit, "--maxmemory-policy", "volatile-lru", "--save", ""];
    let mut server = Server::stopped(Kind::Standalone, SERVER, &options);
    server.restart();
    let mut connection = server.connect();
    let all = String::from_iter((0..20).map(|number| format!(" a{number}")));
    for (count, call, commands) in CASES {
        connection.run(&format!("DEL a{all}"));
        let script =
            format!("local long = string.rep('x', 2000) for i = 1, {count} do redis.call({call}) end");
        assert_eq!(first_error(&connection.run_pipeline(&[vec!["EVAL", &script, "0"]])), None, "{call}");
        for command in commands.split("; ") {
            fill(&server);
            assert_eq!(first_error(&[connection.run(&command.replace(ALL, all.trim()))]), None, "{command}");
            assert!(server.peak_resident() <= LIMIT, "{command}: {}", server.peak_resident());
            connection.run("DEL d");
        }
    }
}
