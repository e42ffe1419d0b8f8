//! Files written by Redis and Valkey, and the data they hold. `fixtures/peers/record.sh` produces them.

use super::Bench;

type Transcript = &'static [(&'static str, &'static str)];

/// A snapshot and a log of the same data.
pub(crate) struct Peer {
    pub(crate) name: &'static str,
    pub(crate) rdb: &'static [u8],
    pub(crate) aof: &'static [u8],
    features: &'static [Transcript],
}

macro_rules! peer {
    ($name:literal, $features:expr) => {
        Peer {
            name: $name,
            rdb: include_bytes!(concat!("../../fixtures/peers/", $name, ".rdb")),
            aof: include_bytes!(concat!("../../fixtures/peers/", $name, ".aof")),
            features: &$features,
        }
    };
}

pub(crate) static PEERS: [Peer; 5] = [
    peer!("redis-6.2", [BASIC]),
    peer!("redis-7.4", [BASIC, FIELD_EXPIRY]),
    peer!("redis-8.6", [BASIC, FIELD_EXPIRY, CONDITIONAL, STREAM_POLICIES]),
    peer!("redis-8.8", [BASIC, FIELD_EXPIRY, CONDITIONAL, STREAM_POLICIES, RELEASED]),
    peer!("valkey-9.1", [BASIC, FIELD_EXPIRY, CONDITIONAL]),
];

const BASIC: Transcript = &[
    ("MGET string counter", "[hello 42]"),
    ("PEXPIRETIME string", ":4102444800000"),
    ("LRANGE list 0 -1", "[a b c]"),
    ("SMISMEMBER set a b c", "[:1 :1 :0]"),
    ("ZRANGE zset 0 -1 WITHSCORES", "[a 1.5 b 2]"),
    ("HMGET hash a b", "[1.5 2]"),
    ("XRANGE stream - 1", "[[1-0 [f v]]]"),
    ("XACK stream group 1", ":1"),
];
const FIELD_EXPIRY: Transcript = &[("HPEXPIRETIME hash FIELDS 2 a b", "[:4102444800000 :-1]")];
const CONDITIONAL: Transcript = &[
    ("MGET x y", "[3 nil]"),
    ("PEXPIRETIME x", ":4102444800000"),
    ("HPEXPIRETIME session FIELDS 3 a b c", "[:4102444800000 :-1 :-2]"),
];
const STREAM_POLICIES: Transcript =
    &[("XLEN stream", ":2"), ("XACK stream group 2 3", ":0"), ("XLEN once", ":1")];
const RELEASED: Transcript = &[("XPENDING stream group - + 9", "[[4-0  :-1 :1]]")];

impl Peer {
    /// Asserts that the bench holds this peer's data.
    pub(crate) fn check(&self, bench: &mut Bench) {
        for (command, reply) in self.features.iter().copied().flatten() {
            assert_eq!(bench.run(command), *reply, "{}: {command}", self.name);
        }
        if self.features.contains(&STREAM_POLICIES) {
            bench.run("XADD once IDMP producer message * f v");
            bench.check("XLEN once", ":1");
            assert!(bench.run("XINFO STREAM configured").contains("idmp-duration :50"), "{}", self.name);
        }
        bench.db = 1;
        bench.check("GET other", "database");
    }
}
