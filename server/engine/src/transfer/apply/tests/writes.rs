//! Every write command, on large values: its records are small, and give a replica the primary's data and events.

use std::collections::BTreeSet;
use std::sync::Mutex;

use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, commands};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::item::{Header, Kind, Operation};
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use crate::base::notice::FIELD_CHANNELS;
use crate::format::record::{append, append_event, mark_announced};
use crate::testing::{Bench, Journal, row};
use crate::{Classes, Context, Effect, EffectSink, Event, Partitions};

const RECORDS_MAX: usize = 400;
const ELEMENTS: usize = 200;

/// Each names large values by one letter: see [`fill`]. Other keys do not exist.
const SMALL: &str = "APPEND s a,SETRANGE s 9 a,SETRANGE new 9000000 a,SETBIT s 8 1,SETBIT new 90000000 1,\
    SETBIT new 90000 0,BITFIELD s INCRBY u8 9 1,BITFIELD new SET u8 0 1 SET u8 90000000 1,SET s a,SET s a GET,SETEX s 9 a,\
    PSETEX s 9000 a,SETNX new a,GETSET s a,GETDEL s,GETEX s EX 9,MSET s a h b,MSETNX new a,MSETEX 1 s a EX 9,INCR new,\
    INCRBY new 2,DECR new,DECRBY new 2,INCRBYFLOAT new 1.5,INCREX new,DELEX s,DELIFEQ n 1,DEL s h l,UNLINK z t,\
    EXPIRE h 9,PEXPIRE l 9000,EXPIREAT z 9000000,PEXPIREAT s 9000000,PERSIST n,\
    RENAME s new,RENAME h l,RENAME l {l}2,RENAME z new,RENAME j new,RENAME b new,RENAME n new,RENAMENX x new,MOVE t 1,MOVE s 1,\
    HSET h f v,HMSET h f v,HSETNX h f v,HSETEX h EX 9 FIELDS 1 f v,HDEL h e1,HGETDEL h FIELDS 1 e1,HGETEX h EX 9 FIELDS 1 e1,\
    HINCRBY h f 1,HINCRBYFLOAT h f 1.5,HEXPIRE h 9 FIELDS 1 e1,HPEXPIRE h 9000 FIELDS 1 e1,HEXPIREAT h 9000000 FIELDS 1 e1,\
    HPEXPIREAT h 9000000 FIELDS 1 e1,HPERSIST h FIELDS 1 e0,\
    LPUSH l a,RPUSH l a,LPUSHX l a,RPUSHX l a,LPOP l,RPOP l 150,LMPOP 1 l LEFT,LSET l 5 a,LINSERT l BEFORE e5 a,LREM l 0 e5,\
    LTRIM l 70 90,LMOVE l new LEFT RIGHT,LMOVEM l new LEFT RIGHT,RPOPLPUSH l new,BLPOP l 0,BRPOP l 0,BLMPOP 0 1 l LEFT,\
    BLMOVE l new LEFT RIGHT 0,BLMOVEM l new LEFT RIGHT 0,BRPOPLPUSH l new 0,SADD t a,SREM t e1,SPOP t,SMOVE t new e1,\
    ZADD z 1 a,ZINCRBY z 1 e1,ZREM z e1,ZPOPMIN z,ZPOPMAX z,ZMPOP 1 z MIN,BZPOPMIN z 0,BZPOPMAX z 0,BZMPOP 0 1 z MIN,\
    ZREMRANGEBYRANK z 0 1,ZREMRANGEBYSCORE z 0 1,ZREMRANGEBYLEX z - [e0,GEOADD z 1 1 a,PFADD p another1 another2,\
    XADD x * f v,XADD x MAXLEN 5 * f v,XDEL x 2,XDELEX x IDS 1 2,XTRIM x MAXLEN 5,XSETID x 900,XGROUP CREATE x g2 0,\
    XGROUP SETID x g 5,XGROUP DESTROY x g,XGROUP CREATECONSUMER x g c2,XGROUP DELCONSUMER x g c,\
    XREADGROUP GROUP g c COUNT 1 STREAMS x >,XACK x g 1,XACKDEL x g IDS 1 1,XNACK x g FAIL IDS 1 1,XCLAIM x g c2 0 1,\
    XAUTOCLAIM x g c2 0 0 COUNT 1,XCFGSET x IDMP-MAXSIZE 5,XIDMPRECORD x p i 1-0,\
    JSON.SET j $.n 2,JSON.MSET j $.n 2,JSON.MERGE j $.n 2,JSON.DEL j $.n,JSON.FORGET j $.n,JSON.CLEAR j $.n,JSON.TOGGLE j $.t,\
    JSON.NUMINCRBY j $.n 1,JSON.NUMMULTBY j $.n 2,JSON.NUMPOWBY j $.n 2,JSON.STRAPPEND j $.s \"a\",JSON.ARRAPPEND j $.a 1,\
    JSON.ARRINSERT j $.a 1 1,JSON.ARRPOP j $.a,JSON.ARRTRIM j $.a 1 900,\
    BF.ADD b a,BF.MADD b a c,BF.INSERT b ITEMS a,BF.RESERVE new 0.001 1000000,BF.INSERT new CAPACITY 1000000 ITEMS a,\
    MC.WRITE i,MC.UPDATE i";

/// Their work is in proportion to their result, and so are their records.
const COMPUTED: &str = "COPY h new,BITOP NOT new s,SORT l ALPHA STORE new,SUNIONSTORE new t,SINTERSTORE new t,SDIFFSTORE new t,\
    ZUNIONSTORE new 1 z,ZINTERSTORE new 1 z,ZDIFFSTORE new 1 z,ZRANGESTORE new z 0 -1,PFMERGE new p,\
    GEORADIUS z 0 0 50000 km STORE new,GEORADIUSBYMEMBER z e1 9 km STORE new,GEOSEARCHSTORE new z FROMMEMBER e1 BYRADIUS 9 km";

/// The request itself has the value, or the command serves only to debug.
const UNTESTED: [&str; 4] = ["restore", "restore-asking", "bf.loadchunk", "pfdebug"];

/// The log of a primary whose replicas want its events.
#[derive(Default)]
struct Log(Mutex<Vec<u8>>);

impl EffectSink for Log {
    fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>) {
        let mut log = self.0.lock().unwrap();
        let begin = log.len();
        append(&mut log, db, slot, effect).unwrap();
        mark_announced(&mut log[begin..]);
    }

    fn takes_moves(&self) -> bool {
        true
    }

    fn log_event(&self, db: usize, event: &Event<'_>) {
        append_event(&mut self.0.lock().unwrap(), db, Slot::of_key(event.key), event).unwrap();
    }
}

/// Stores the value of that name, if there is one.
fn fill(bench: &mut Bench, key: &str) {
    let each = |element: &dyn Fn(usize) -> String| (0..ELEMENTS).map(element).collect::<Vec<_>>().join(" ");
    let long = "a".repeat(20_000);
    let commands = match key {
        "s" => format!("SET s {long}"),
        "n" => "SET n 1 EX 90".to_owned(),
        "h" => format!("HSET h {};HEXPIRE h 90 FIELDS 1 e0", each(&|at| format!("e{at} value{at}"))),
        "l" => format!("RPUSH l {} {long} last", each(&|at| format!("e{at}"))),
        "t" => format!("SADD t {}", each(&|at| format!("e{at}"))),
        "z" => format!("ZADD z {}", each(&|at| format!("{at} e{at}"))),
        "p" => format!("PFADD p {}", (0..4000).map(|at| at.to_string()).collect::<Vec<_>>().join(" ")),
        "x" => {
            let entries: Vec<_> = (1..=ELEMENTS).map(|id| format!("XADD x {id} field value{id}")).collect();
            format!("{};XGROUP CREATE x g 0;XREADGROUP GROUP g c COUNT 2 STREAMS x >", entries.join(";"))
        }
        "j" => {
            format!(r#"JSON.SET j $ {{"n":3,"t":true,"s":"{long}","a":[{}]}}"#, vec!["12345"; 1000].join(","))
        }
        "b" => "BF.RESERVE b 0.01 100000".to_owned(),
        "i" => {
            return drop(bench.run_words(&[
                b"SET",
                &b"i"[..],
                &[&Header::default().encode(), long.as_bytes()].concat(),
            ]));
        }
        _ => return,
    };
    for command in commands.split(';') {
        assert!(!bench.run(command).starts_with('-'), "{key}");
    }
}

fn words_of(command: &str) -> OwnedArgs {
    let mut words: Vec<Vec<u8>> = command.split(' ').map(Vec::from).collect();
    let operation = match command {
        "MC.WRITE i" => Operation { kind: Kind::Append, ..Operation::default() },
        "MC.UPDATE i" => Operation { expiry: Some(90), ..Operation::default() },
        _ => return words.iter().collect(),
    };
    words.push(operation.encode(&mut [0; Operation::LEN_MAX]).to_vec());
    words.push([&Header::default().encode(), &b"a"[..]].concat());
    words.iter().collect()
}

/// Runs the command at a primary and a replica. Returns its row and the length of its records.
fn replicate(command: &str) -> (&'static CommandSpec, usize) {
    let classes = Classes::all() - FIELD_CHANNELS - Classes::KEY_MISS;
    let [mut primary, mut replica] = [Bench::new(), Bench::new()];
    let keys: BTreeSet<&str> = command.split(' ').skip(1).collect();
    for key in &keys {
        fill(&mut primary, key);
        fill(&mut replica, key);
    }
    let (log, heard, words) = (Log::default(), Journal::default(), words_of(command));
    let (which, slot) = row(words.as_args());
    let mut reply = Vec::new();
    let mut cx = Context::new(Timestamp(primary.now), &log, &mut primary.stats, &mut primary.rng)
        .with_notices(&heard, classes);
    cx.log_events(classes);
    let mut writer = ReplyWriter::new(&mut reply, Protocol::Resp2);
    primary.engine.set_layout(false, 16);
    primary.engine.execute(&mut cx, 0, which, words.as_args(), slot, &mut writer).unwrap();
    drop(cx);
    let records = log.0.into_inner().unwrap();
    assert!(!records.is_empty(), "{command} has changed nothing: {}", reply.escape_ascii());

    replica.classes = classes;
    let (engine, mut cx) = replica.parts();
    assert_eq!(engine.apply(&mut cx, &records), Ok(records.len()), "{command}");
    drop(cx);
    assert_eq!(replica.notices(), heard.take(), "{command}");
    for slot in keys.iter().map(|key| Slot::of_key(key.as_bytes())) {
        assert_eq!(
            replica.engine.digest_slot(slot, || 0),
            primary.engine.digest_slot(slot, || 0),
            "{command}"
        );
    }
    (which.spec(), records.len())
}

#[test]
fn a_small_command_makes_small_records_with_the_primarys_events() {
    let mut tested = BTreeSet::from(UNTESTED);
    let mut large = Vec::new();
    for command in SMALL.split(',') {
        let (spec, len) = replicate(command);
        tested.insert(spec.name);
        if len > RECORDS_MAX {
            large.push((command, len));
        }
    }
    assert_eq!(large, []);
    tested.extend(COMPUTED.split(',').map(|command| replicate(command).0.name));
    let rows = commands().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let writes =
        rows.filter(|spec| matches!(spec.handler, Handler::Data(_)) && spec.flags.contains(Flags::WRITE));
    let missing: Vec<_> = writes.map(|spec| spec.name).filter(|name| !tested.contains(name)).collect();
    assert_eq!(missing, [""; 0], "add them to a table");
}

/// `SET a 1`, a move of `a` to `b` in database 1, and the event `move_to`. Every later release must read these bytes.
const STORED: &[u8] = include_bytes!("../../../../fixtures/moves-v1.bin");

#[test]
fn a_stored_move_is_applied_in_its_order_by_any_number_of_workers() {
    for workers in 1..4 {
        let mut bench = Bench::new();
        bench.classes = Classes::GENERIC;
        let mut partitions = Partitions::new(workers);
        assert_eq!(partitions.add(STORED), Ok(STORED.len()));
        let (engine, mut cx) = bench.parts();
        for partition in partitions.iter() {
            partition.apply(engine, &mut cx).unwrap();
        }
        drop(cx);
        assert_eq!(bench.notices(), ["move_to b@1"]);
        bench.check("EXISTS a", ":0");
        bench.db = 1;
        bench.check("GET b", "1");
    }
}
