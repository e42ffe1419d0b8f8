//! Random commands of all families, on few keys, so that they meet.

use nuthatch_proto::command_table::{self, CommandSpec, Flags, Handler};
use nuthatch_proto::item::{Header, Kind, Operation, Options};

use crate::Rng;

/// Every command that writes, in its forms. A word that begins with `$` stands for something random: a key of a type
/// (`$k` string, `$u` HyperLogLog, `$l` list, `$h` hash, `$s` set, `$z` sorted set, `$x` stream, `$a` any), an ID `$i`, a group `$g`, a value `$v`, a field `$f`, a member `$m`, a score
/// `$r`, a small number `$n`, a count `$c`, a position `$p`, milliseconds `$d` and the absolute time `$t` that far away, seconds
/// `$D` and `$T`, a database `$b`, a dumped value `$P`, the key of a document `$j` or a filter `$B`, a document `$J`, an operation `$O` on an item `$I`.
const WRITES: &[&str] = &[
    "APPEND $k $v",
    "BF.ADD $B $m",
    "BF.INSERT $B CAPACITY 1 ITEMS $m $m $v",
    "BF.LOADCHUNK $B $c x",
    "BF.MADD $B $m $v",
    "BF.RESERVE $B 0.01 $c",
    "BITFIELD $k SET u8 $c $n INCRBY i7 $c $n",
    "BITFIELD $k OVERFLOW FAIL INCRBY u2 $c $n",
    "BITOP AND $k $k $k",
    "BITOP NOT $k $k",
    "BITOP ONE $k $k $k $k",
    "BLMOVE $l $l LEFT RIGHT 0",
    "BLMOVE $l $l RIGHT LEFT 0",
    "BLMOVEM $l $l LEFT RIGHT 0 COUNT 2 BULK",
    "BLMPOP 0 2 $l $l LEFT COUNT $c",
    "BLPOP $l $l 0",
    "BRPOP $l 0",
    "BRPOPLPUSH $l $l 0",
    "BZMPOP 0 2 $z $z MAX COUNT $c",
    "BZPOPMAX $z $z 0",
    "BZPOPMIN $z 0",
    "COPY $a $a",
    "COPY $a $a DB $b REPLACE",
    "DECR $k",
    "DECRBY $k $n",
    "DEL $a $a",
    "DELEX $k IFNE $v",
    "INCREX $k UBOUND 5 SATURATE PX $d ENX",
    "DELIFEQ $k $v",
    "MC.READ $k $O $I",
    "MC.UPDATE $k $O $I",
    "MC.WRITE $k $O $I",
    "EXPIRE $a $D",
    "EXPIREAT $a $T",
    "FLUSHALL",
    "FLUSHDB",
    "GEOADD $z $r $r $m",
    "GEORADIUS $z 0 0 20000 km STORE $z",
    "GEORADIUSBYMEMBER $z $m 20000 km STOREDIST $z",
    "GEOSEARCHSTORE $z $z FROMLONLAT 0 0 BYRADIUS 20000 km",
    "GETDEL $k",
    "GETEX $k PX $d",
    "GETEX $k PERSIST",
    "GETSET $k $v",
    "HDEL $h $f $f",
    "HEXPIRE $h $D FIELDS 2 $f $f",
    "HEXPIREAT $h $T FIELDS 1 $f",
    "HGETDEL $h FIELDS 2 $f $f",
    "HGETEX $h PX $d FIELDS 2 $f $f",
    "HINCRBY $h $f $n",
    "HINCRBYFLOAT $h $f $r",
    "HMSET $h $f $v $f $v",
    "HPERSIST $h FIELDS 2 $f $f",
    "HPEXPIRE $h $d FIELDS 3 $f $f $f",
    "HPEXPIRE $h $d NX FIELDS 1 $f",
    "HPEXPIREAT $h $t FIELDS 1 $f",
    "HSET $h $f $v",
    "HSET $h $f $v $f $v $f $v",
    "HSETEX $h PX $d FIELDS 2 $f $v $f $v",
    "HSETEX $h KEEPTTL FIELDS 1 $f $v",
    "HSETNX $h $f $v",
    "INCR $k",
    "INCRBY $k $n",
    "INCRBYFLOAT $k $r",
    "JSON.ARRAPPEND $j ..a $n",
    "JSON.ARRINSERT $j .a $p $n",
    "JSON.ARRPOP $j .a $p",
    "JSON.ARRTRIM $j .a $p $p",
    "JSON.CLEAR $j .a",
    "JSON.DEL $j $f",
    "JSON.FORGET $j",
    "JSON.MERGE $j . $J",
    "JSON.MSET $j . $J $j . $J",
    "JSON.NUMINCRBY $j ..b $r",
    "JSON.NUMMULTBY $j .b $r",
    "JSON.NUMPOWBY $j .b 2",
    "JSON.SET $j . $J",
    "JSON.SET $j $f $J",
    "JSON.STRAPPEND $j .c \"x\"",
    "JSON.TOGGLE $j .d",
    "LINSERT $l BEFORE $v $v",
    "LINSERT $l AFTER $v $v",
    "LMOVE $l $l LEFT RIGHT",
    "LMOVE $l $l RIGHT LEFT",
    "LMOVEM $l $l LEFT LEFT COUNT 3 OBO",
    "LMOVEM $l $l RIGHT RIGHT EXACTLY 2 BULK",
    "LMPOP 2 $l $l LEFT COUNT $c",
    "LPOP $l",
    "LPOP $l $c",
    "LPUSH $l $v $v $v",
    "LPUSHX $l $v",
    "LREM $l $n $v",
    "LSET $l $p $v",
    "LTRIM $l $p $p",
    "MOVE $a $b",
    "MSET $k $v $k $v",
    "MSETEX 2 $k $v $k $v PX $d",
    "MSETNX $k $v $k $v",
    "PERSIST $a",
    "PEXPIRE $a $d",
    "PEXPIRE $a $d GT",
    "PEXPIREAT $a $t",
    "PFADD $u $v $m $m",
    "PFCOUNT $u",
    "PFDEBUG GETREG $u",
    "PFMERGE $u $u $u",
    "PSETEX $k $d $v",
    "RENAME $a $a",
    "RENAMENX $a $a",
    "RESTORE $a $d $P",
    "RESTORE $a 0 $P REPLACE",
    "RESTORE-ASKING $a $t $P REPLACE ABSTTL",
    "RPOP $l",
    "RPOP $l $c",
    "RPOPLPUSH $l $l",
    "RPUSH $l $v $v",
    "RPUSHX $l $v $v",
    "SADD $s $m $m $m",
    "SDIFFSTORE $s $s $s",
    "SET $k $v",
    "SET $k $v PX $d",
    "SET $k $v PXAT $t",
    "SET $k $v KEEPTTL",
    "SET $k $v XX GET",
    "SETBIT $k $c 1",
    "SETEX $k $c $v",
    "SETNX $k $v",
    "SETRANGE $k $c $v",
    "SINTERSTORE $s $s $s",
    "SMOVE $s $s $m",
    "SORT $l ALPHA STORE $l",
    "SORT $s BY nosort STORE $l",
    "SPOP $s",
    "SPOP $s $c",
    "SREM $s $m $m",
    "SUNIONSTORE $s $s $s $s",
    "SWAPDB $b $b",
    "UNLINK $a",
    "XACK $x $g $i $i $i",
    "XACKDEL $x $g ACKED IDS 3 $i $i $i",
    "XADD $x 0-* f $v",
    "XADD $x 0-* $f $v $f $v",
    "XADD $x MAXLEN $c * f $v",
    "XAUTOCLAIM $x $g $m $n $i COUNT $c",
    "XCLAIM $x $g $m 0 $i $i FORCE LASTID $i",
    "XDEL $x $i $i",
    "XADD $x IDMP $g $v * f v",
    "XCFGSET $x IDMP-MAXSIZE 2",
    "XIDMPRECORD $x $g $v $i",
    "XDELEX $x DELREF IDS 2 $i $i",
    "XGROUP CREATE $x $g 0 MKSTREAM",
    "XGROUP CREATECONSUMER $x $g $m",
    "XGROUP DELCONSUMER $x $g $m",
    "XGROUP DESTROY $x $g",
    "XGROUP SETID $x $g $i",
    "XNACK $x $g FAIL IDS 2 $i $i FORCE",
    "XREADGROUP GROUP $g $m BLOCK 0 COUNT $c STREAMS $x >",
    "XREADGROUP GROUP $g $m STREAMS $x $i",
    "XSETID $x $i ENTRIESADDED $d",
    "XTRIM $x MAXLEN $c ACKED",
    "XTRIM $x MINID $i",
    "ZADD $z $r $m $r $m $r $m",
    "ZADD $z GT CH $r $m",
    "ZADD $z INCR $r $m",
    "ZDIFFSTORE $z 2 $z $z",
    "ZINCRBY $z $r $m",
    "ZINTERSTORE $z 2 $z $s",
    "ZMPOP 2 $z $z MIN COUNT $c",
    "ZPOPMAX $z",
    "ZPOPMIN $z $c",
    "ZRANGESTORE $z $z $p $p",
    "ZREM $z $m $m",
    "ZREMRANGEBYLEX $z [a [c",
    "ZREMRANGEBYRANK $z $p $p",
    "ZREMRANGEBYSCORE $z $n $n",
    "ZUNIONSTORE $z 2 $z $s WEIGHTS $n $n",
];

/// Commands whose reply says what is there, and is the same in every form that it may be kept in, but for its order.
const READS: &[&str] = &[
    "BITCOUNT $k",
    "BITFIELD_RO $k GET i9 $c",
    "BITPOS $k 1",
    "EXISTS $a $a",
    "GET $k",
    "GETRANGE $k 0 -1",
    "HEXISTS $h $f",
    "HGET $h $f",
    "HGETALL $h",
    "HKEYS $h",
    "HLEN $h",
    "HMGET $h $f $f",
    "HPEXPIRETIME $h FIELDS 2 $f $f",
    "HSTRLEN $h $f",
    "HVALS $h",
    "KEYS *",
    "LINDEX $l $p",
    "LLEN $l",
    "LRANGE $l 0 -1",
    "MGET $k $k $k",
    "PEXPIRETIME $a",
    "PFCOUNT $u",
    "PFCOUNT $u $u",
    "PTTL $a",
    "SCARD $s",
    "BF.MEXISTS $B $m $m",
    "JSON.GET $j",
    "SISMEMBER $s $m",
    "SMEMBERS $s",
    "STRLEN $k",
    "TYPE $a",
    "XINFO CONSUMERS $x $g",
    "XINFO GROUPS $x",
    "XPENDING $x $g - + 9",
    "XRANGE $x - +",
    "ZCARD $z",
    "ZRANGE $z 0 -1 WITHSCORES",
    "ZRANK $z $m",
    "ZSCORE $z $m",
];

/// The keys' hash tags: so many slots.
pub(crate) const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

/// How many databases there are.
pub(crate) const DATABASES: usize = 3;

/// A command, and what must be found out for it first.
pub(crate) struct Command {
    pub(crate) words: Vec<Vec<u8>>,
    /// The word that is to become a dump of the key that it is now.
    pub(crate) dumped: Option<usize>,
}

/// The row of a command, if there is one of that name.
pub(crate) fn row(words: &[Vec<u8>]) -> Option<&'static CommandSpec> {
    command_table::lookup(&words[0])
}

/// Which commands and keys there are in one run, so that in some runs few of them meet often.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Swarm {
    seed: u64,
    /// How many of eight commands there are.
    commands: usize,
    /// How many keys of a type, and with how many tags.
    keys: usize,
    tags: usize,
}

impl Swarm {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let (commands, keys, tags) = (1 + rng.below(8), 1 + rng.below(3), 1 + rng.below(TAGS.len()));
        Self { seed, commands, keys, tags }
    }

    fn has(&self, template: usize) -> bool {
        Rng::new(self.seed ^ template as u64).below(8) < self.commands
    }

    fn key(&self, kind: &str, rng: &mut Rng) -> String {
        format!("{}{kind}{}", TAGS[rng.below(self.tags)], rng.below(self.keys))
    }
}

pub(crate) fn write(rng: &mut Rng, swarm: Swarm, now: u64) -> Command {
    // Some take all away, and are wanted less often.
    let is_rare = |template: &str| template.starts_with("FLUSH") || template.starts_with("SWAPDB");
    loop {
        let number = rng.below(WRITES.len());
        if swarm.has(number) && (!is_rare(WRITES[number]) || rng.below(8) == 0) || rng.below(64) == 0 {
            return filled(WRITES[number], rng, swarm, now);
        }
    }
}

pub(crate) fn read(rng: &mut Rng, swarm: Swarm, now: u64) -> Command {
    filled(READS[rng.below(READS.len())], rng, swarm, now)
}

/// One that changes a stream, all of which are that one.
pub(crate) fn stream_write(rng: &mut Rng, key: &str) -> Command {
    let all = Vec::from_iter(
        WRITES.iter().filter(|template| template.starts_with('X') && !template.contains(" * ")),
    );
    filled(&all[rng.below(all.len())].replace("$x", key), rng, Swarm::new(0), 0)
}

fn filled(template: &str, rng: &mut Rng, swarm: Swarm, now: u64) -> Command {
    let mut dumped = None;
    let words = template.split(' ').enumerate().map(|(index, word)| {
        if word == "$P" {
            dumped = Some(index);
        }
        match word.strip_prefix('$') {
            Some("O") => operation(rng),
            Some("I") => {
                let header = Header { token: rng.below(2) as u64, ..Header::default() };
                [&header.encode(), value("v", rng, swarm, now).as_bytes()].concat()
            }
            Some(what) => value(what, rng, swarm, now).into_bytes(),
            None => word.as_bytes().to_vec(),
        }
    });
    Command { words: words.collect(), dumped }
}

fn operation(rng: &mut Rng) -> Vec<u8> {
    let kind = Kind::ALL[rng.below(Kind::ALL.len())];
    let options = Options::from_bits_truncate(rng.below(128) as u8);
    let [compare, expiry, create, recache] =
        [(); 4].map(|()| Some(rng.below(9) as i64 - 1).filter(|&n| n < 3));
    let compare = compare.map(i64::unsigned_abs);
    let operation = Operation { kind, options, compare, expiry, create, recache, ..Operation::default() };
    operation.encode(&mut [0; Operation::LEN_MAX]).to_vec()
}

fn value(what: &str, rng: &mut Rng, swarm: Swarm, now: u64) -> String {
    let types = ["k", "u", "l", "h", "s", "z", "x", "j", "B"];
    match what {
        "k" | "u" | "l" | "h" | "s" | "z" | "x" | "j" | "B" if rng.below(16) > 0 => swarm.key(what, rng),
        "k" | "u" | "l" | "h" | "s" | "z" | "x" | "j" | "B" | "a" | "P" => {
            swarm.key(types[rng.below(types.len())], rng)
        }
        "v" => match rng.below(8) {
            0 => "x".repeat(rng.below(200)),
            1 => "long and compressible ".repeat(rng.below(400)),
            2 => String::new(),
            _ => (rng.below(6) as i64 - 2).to_string(),
        },
        "f" | "m" => match rng.below(12) {
            0 => {
                "longer than what a compact one takes in its place, and so a reason to be another".to_owned()
            }
            1..=3 => rng.below(3).to_string(),
            _ => char::from(b'a' + rng.below(4) as u8).to_string(),
        },
        "J" => format!(r#"{{"a":[1,2,3],"b":{},"c":"text","d":true}}"#, rng.below(9)),
        "i" => format!("0-{}", rng.below(9)),
        "g" => format!("g{}", rng.below(2)),
        "r" => ["1", "2.5", "-3", "0", "-0", "1e10", "0.1", "80"][rng.below(8)].to_owned(),
        "n" => (rng.below(9) as i64 - 3).to_string(),
        "p" => (rng.below(9) as i64 - 4).to_string(),
        "c" => (1 + rng.below(9)).to_string(),
        "d" => (1 + rng.below(300)).to_string(),
        "t" => (now + rng.below(300) as u64).to_string(),
        "D" => rng.below(3).to_string(),
        "T" => (now / 1000 + rng.below(3) as u64).to_string(),
        "b" => rng.below(DATABASES).to_string(),
        _ => panic!("nothing is called ${what}"),
    }
}

/// A command that comes into being has to be tried as well.
#[test]
fn every_command_that_writes_is_among_them() {
    let rows = command_table::commands().iter().filter(|row| {
        matches!(row.handler, Handler::Data(_) | Handler::Keyspace(_))
            && row.flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE)
            // The node runs these, and deletes an index's documents with UNLINK.
            && !row.name.starts_with("ft.")
    });
    for row in rows {
        let is_it = |template: &&&str| {
            template.split(' ').next().is_some_and(|name| row.name.eq_ignore_ascii_case(name))
        };
        assert!(WRITES.iter().any(|template| is_it(&template)), "{} is not", row.name);
    }
}
