//! Every typed command against a server, and a check that none of the command table's is missing.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use futures_util::TryStreamExt;
use nuthatch_client::cmd::{self, *};
use nuthatch_client::{Client, Effect, Json};
use nuthatch_proto::command_table::{self, Handler};

use super::{Deployment, HOUR, KEYS, Kind, Outcome};
use crate::module_types::bloom_filters;

/// Awaits each call and compares its debug output, without the `b` of byte strings.
macro_rules! check {
    ($($call:expr => $expected:literal;)*) => {$(
        assert_eq!(format!("{:?}", $call.await?).replace("b\"", "\"").replace('"', ""), $expected);
    )*};
}

const A: &str = "{t}1";
const B: &str = "{t}2";
const C: &str = "{t}3";
/// In the year 2096.
const UNIX: i64 = 4_000_000_000;

fn future() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(UNIX as u64)
}

against!(all: every_data_command_has_a_typed_form, keys_of_all_shards_go_together);

async fn every_data_command_has_a_typed_form(deployment: Deployment) -> Outcome {
    let c = &deployment.client().await;
    macro_rules! families {
        ($($family:ident),*) => {$(Box::pin($family(c)).await?; c.flushall().await?;)*};
    }
    families!(strings, bits, keys, hashes, lists, sets, sorted_sets, sorted_set_algebra, geo, streams);
    if deployment.kind != Kind::Valkey {
        families!(of_redis_8, of_redis_8_10, counters_and_producers);
    }
    c.set(A, "x").await?;
    if deployment.kind != Kind::Standalone {
        let (mut cursor, mut keys) = c.clusterscan("0", &ScanOptions::new()).await?;
        while cursor != "0" {
            let (next, page) = c.clusterscan(cursor, &ScanOptions::new().count(1000)).await?;
            (cursor, keys) = (next, [keys, page].concat());
        }
        assert_eq!(keys, [A]);
        return Ok(());
    }
    families!(json, bloom_filters);
    c.set(A, "x").await?;
    check! {
        c.move_key(A, 1) => "true";
        c.swapdb(0, 1) => "()";
        c.randomkey() => "Some({t}1)";
        c.keys("*") => "[{t}1]";
        c.scan(ScanOptions::new()).try_collect::<Vec<_>>() => "[{t}1]";
        c.flushdb() => "()";
        c.dbsize() => "0";
    }
    let rows = command_table::commands().iter().flat_map(|spec| {
        let subcommands = spec.subcommands.iter().map(|sub| (format!("{}|{}", spec.name, sub.name), sub));
        subcommands.chain([(spec.name.to_owned(), spec)])
    });
    let data = rows.filter(|(_, spec)| matches!(spec.handler, Handler::Data(_) | Handler::Keyspace(_)));
    // The client sends the commands of search only as raw ones.
    let data = data.filter(|(name, _)| !name.starts_with("ft."));
    let unused: Vec<_> = data.map(|(name, _)| name).filter(|name| deployment.calls(0, name) == 0).collect();
    let expected = ["clusterscan", "mc.read", "mc.update", "mc.write", "pfdebug", "restore-asking"];
    assert_eq!(unused, expected, "the first needs a cluster, and the others are internal");
    Ok(())
}

async fn keys_of_all_shards_go_together(deployment: Deployment) -> Outcome {
    let c = deployment.client().await;
    c.mset(&KEYS.map(|key| (key, key))).await?;
    check! {
        c.mget(&["{a}", "none", "{b}"]) => "[Some({a}), None, Some({b})]";
        c.touch(&KEYS) => "3";
        c.dbsize() => "3";
        c.unlink(&KEYS) => "3";
    }
    c.run(cmd::set(A, Json(HashMap::from([("x", [1, 2])])))).await?;
    check!(c.get_as::<Json<HashMap<String, Vec<u8>>>>(A) => "Some(Json({x: [1, 2]}))";);
    let error = c.llen(A).await.expect_err("a string");
    assert_eq!((error.code(), error.effect()), (Some("WRONGTYPE"), Effect::Rejected));
    Ok(())
}

async fn counters_and_producers(c: &Client) -> Outcome {
    assert_eq!(c.increx(A, 5, &cmd::IncrOptions::new().max(3).saturate()).await?, (3, 3));
    let id = c.xadd(B, [("f", 1)]).await?;
    c.xcfgset(B, 1000, 5).await?;
    c.xidmprecord(B, "p", "m", id).await?;
    assert_eq!(c.xadd_once(B, "p", "m", [("f", 1)]).await?, id);
    Ok(())
}

async fn json(c: &Client) -> Outcome {
    check! {
        c.json_mset([(B, "$", r#"{"n":1,"s":"x"}"#), (C, "$", "{}")]) => "()";
        c.json_set(B, "$.a", Json([1, 2])) => "true";
        c.json_set_with(B, "$.n", 2, &JsonSetOptions::new().if_absent()) => "false";
        c.json_merge(B, "$", r#"{"t":true}"#) => "true";
        c.json_type(B, "$.*") => "[integer, string, array, boolean]";
        c.json_type(B, ".none") => "[]";
        c.json_obj_keys(B, "$") => "[Some([n, s, a, t])]";
        c.json_obj_keys(B, ".") => "[Some([n, s, a, t])]";
        c.json_obj_len(B, ".") => "[Some(4)]";
        c.json_toggle(B, "$.t") => "[Some(false)]";
        c.json_toggle(B, ".t") => "[Some(true)]";
        c.json_num_incr_by(B, "$['n','s']", 2) => "[Some(3.0), None]";
        c.json_resp(B, ".n") => "Integer(3)";
        c.json_num_mult_by(B, ".n", 0.5) => "[Some(1.5)]";
        c.json_num_pow_by(B, ".n", 1) => "[Some(1.5)]";
        c.json_str_append(B, "$.s", Json("y")) => "[Some(2)]";
        c.json_str_len(B, "$.s") => "[Some(2)]";
        c.json_memory(B, "$.s") => "[7]";
        c.json_arr_append(B, "$.a", [3, 4]) => "[Some(4)]";
        c.json_arr_insert(B, "$.a", 0, [0]) => "[Some(5)]";
        c.json_arr_index(B, "$.a", 3) => "[Some(3)]";
        c.json_arr_pop(B, "$.a", -1) => "[Some(4)]";
        c.json_arr_trim(B, "$.a", 1, 2) => "[Some(2)]";
        c.json_arr_len(B, "$.a") => "[Some(2)]";
        c.run(cmd::json_get(B, ".a").decode::<Json<Vec<u32>>>()) => "Json([1, 2])";
        c.json_clear(B, "$.*") => "2";
        c.json_mget([B, C], ".n") => "[Some(0), None]";
        c.json_del(B, "$.*") => "4";
        c.json_forget(B, "$") => "1";
        c.json_get(B, "$") => "None";
    }
    Ok(())
}

async fn strings(c: &Client) -> Outcome {
    check! {
        c.set_with(A, 1, &SetOptions::new().if_present()) => "false";
        c.set_with(A, 1, &SetOptions::new().if_absent().expiry(Expiry::At(future()))) => "true";
        c.set_get(A, 2, &SetOptions::new().only_if(&Compare::new().equals(1)).expiry(Expiry::Keep)) => "Some(1)";
        c.expiretime(A) => "Some(4000000000)";
        c.getex(A, Expiry::Never) => "Some(2)";
        c.ttl(A) => "None";
        c.incr(A) => "3";
        c.incr_by(A, 7) => "10";
        c.decr(A) => "9";
        c.decr_by(A, 4) => "5";
        c.incr_by_float(A, 0.5) => "5.5";
        c.get_as::<f64>(A) => "Some(5.5)";
        c.getset(A, "hello") => "Some(5.5)";
        c.append(A, "!") => "6";
        c.setrange(A, 0, "j") => "6";
        c.strlen(A) => "6";
        c.getrange(A, 0, 1) => "je";
        c.substr(A, -2, -1) => "o!";
        c.setnx(B, "yellow") => "true";
        c.lcs(A, B) => "ello";
        c.lcs_len(A, B) => "4";
        c.delifeq(B, "yellow") => "true";
        c.getdel(A) => "Some(jello!)";
        c.msetnx([(A, 1), (B, 2)]) => "true";
        c.msetex([(A, 3), (B, 4)], &SetOptions::new().if_present().ttl(HOUR)) => "true";
        c.mset(&[(C, "5")]) => "()";
        c.mget(&[A, B, C]) => "[Some(3), Some(4), Some(5)]";
        c.setex(A, 3600, "x") => "()";
        c.psetex(A, HOUR, "y") => "()";
        c.get(A) => "Some(y)";
    }
    Ok(())
}

async fn bits(c: &Client) -> Outcome {
    check! {
        c.setbit(A, 9, true) => "false";
        c.getbit(A, 9) => "true";
        c.bitcount(A, &BitRange::new().bits(0, 8)) => "0";
        c.bitpos(A, true, &BitRange::new()) => "Some(9)";
        c.bitpos(A, true, &BitRange::new().bytes(0, 0)) => "None";
        c.bitop(BitOp::Not, B, [A]) => "2";
        c.bitfield(B, &Bitfield::new().set("u8", "#1", 7).overflow(Overflow::Fail).incr_by("u8", 0, 1)) => "[Some(191), None]";
        c.bitfield_ro(B, &Bitfield::new().get("u8", 8)) => "[7]";
        c.del(&[A, B]) => "2";
        c.pfadd(A, 0..3) => "true";
        c.pfmerge(B, [A]) => "()";
        c.pfcount([A, B]) => "3";
    }
    Ok(())
}

async fn keys(c: &Client) -> Outcome {
    c.run(cmd::rpush(A, [3, 1, 2])).await?;
    check! {
        c.key_type(A) => "list";
        c.object_encoding(A) => "Some(listpack)";
        c.object_refcount(A) => "Some(1)";
        c.object_idletime(B) => "None";
        c.object_freq(B) => "None";
        c.memory_usage(B) => "None";
        c.expire(A, HOUR) => "true";
        c.pexpire(A, HOUR, ExpireIf::Unset) => "false";
        c.expire_secs(A, 7200, ExpireIf::Later) => "true";
        c.expireat(A, UNIX, ExpireIf::Earlier) => "false";
        c.pexpireat(A, future(), ExpireIf::Always) => "true";
    }
    assert_eq!(c.pexpiretime(A).await?, Some(future()));
    let dumped = c.dump(A).await?.ok_or("no dump")?;
    check! {
        c.persist(A) => "true";
        c.ttl_secs(A) => "None";
        c.sort(A, &SortOptions::new().descending().limit(0, 2)) => "[Some(3), Some(2)]";
        c.sort_ro(A, &SortOptions::new().alpha()) => "[Some(1), Some(2), Some(3)]";
        c.sort_store(A, B, &SortOptions::new()) => "3";
        c.copy(A, B, &CopyOptions::new()) => "false";
        c.copy(A, B, &CopyOptions::new().replace()) => "true";
        c.renamenx(A, B) => "false";
        c.rename(A, C) => "()";
        c.restore(B, Some(HOUR), dumped, &RestoreOptions::new().replace()) => "()";
        c.exists(&[A, B, C]) => "2";
        c.touch(&[B]) => "1";
        c.unlink(&[B]) => "1";
    }
    Ok(())
}

async fn hashes(c: &Client) -> Outcome {
    check! {
        c.hset(A, &[("x", "1")]) => "1";
        c.hgetall(A) => "[(x, 1)]";
        c.hscan(A, ScanOptions::new()).try_collect::<Vec<_>>() => "[(x, 1)]";
        c.hkeys(A) => "[x]";
        c.hvals(A) => "[1]";
        c.hrandfield(A, -2) => "[x, x]";
        c.hrandfield_with_values(A, 1) => "[(x, 1)]";
        c.hmset(A, &HashMap::from([("y", 20)])) => "()";
        c.hsetnx(A, "y", 3) => "false";
        c.hsetex(A, [("z", 3)], &HSetOptions::new().if_absent().expiry(Expiry::At(future()))) => "true";
        c.hexpiretime(A, ["x", "z"]) => "[-1, 4000000000]";
        c.hgetex(A, ["z"], Expiry::Never) => "[Some(3)]";
        c.httl(A, ["z", "none"]) => "[-1, -2]";
        c.hpttl(A, ["z"]) => "[-1]";
        c.hexpire(A, ["x"], 3600, ExpireIf::Set) => "[0]";
        c.hpexpire(A, ["x"], HOUR, ExpireIf::Always) => "[1]";
        c.hexpireat(A, ["x"], UNIX, ExpireIf::Later) => "[1]";
        c.hpexpireat(A, ["y"], future(), ExpireIf::Unset) => "[1]";
        c.hpexpiretime(A, ["y"]) => "[4000000000000]";
        c.hpersist(A, ["x", "y"]) => "[1, 1]";
        c.hincr_by(A, "x", 2) => "3";
        c.hincr_by_float(A, "x", 0.25) => "3.25";
        c.hstrlen(A, "y") => "2";
        c.hmget(A, ["y", "none"]) => "[Some(20), None]";
        c.hget(A, "z") => "Some(3)";
        c.hgetdel(A, ["z"]) => "[Some(3)]";
        c.hdel(A, ["y", "z"]) => "1";
        c.hexists(A, "x") => "true";
        c.hlen(A) => "1";
    }
    Ok(())
}

async fn lists(c: &Client) -> Outcome {
    check! {
        c.lpushx(A, [0]) => "0";
        c.rpush(A, "2") => "1";
        c.lpush(A, 1) => "2";
        c.rpushx(A, 3..=16) => "16";
        c.linsert_before(A, 1, 0) => "17";
        c.linsert_after(A, "none", 0) => "-1";
        c.lset(A, -1, 1) => "()";
        c.lpos(A, 1, 0, &PosOptions::new().rank(-1)) => "[16, 1]";
        c.lrem(A, -1, 1) => "1";
        c.ltrim(A, 1, -1) => "()";
        c.lindex(A, 0) => "Some(1)";
        c.lpop(A) => "Some(1)";
        c.rpop(A) => "Some(15)";
        c.lpop_count(A, 2) => "[2, 3]";
        c.rpop_count(B, 2) => "[]";
        c.lmpop([B, A], End::Right, 2) => "Some(({t}1, [14, 13]))";
        c.lmove(A, B, End::Left, End::Right) => "Some(4)";
        c.rpoplpush(A, B) => "Some(12)";
        c.blmove(A, B, End::Left, End::Right, HOUR) => "Some(5)";
        c.brpoplpush(A, B, HOUR) => "Some(11)";
        c.lrange(B, 0, -1) => "[11, 12, 4, 5]";
        c.blpop([C, A], HOUR) => "Some(({t}1, 6))";
        c.brpop([C], Duration::from_micros(1)) => "None";
        c.blmpop([A], End::Left, 1, HOUR) => "Some(({t}1, [7]))";
        c.llen(A) => "3";
    }
    Ok(())
}

async fn sets(c: &Client) -> Outcome {
    check! {
        c.run(cmd::sadd(A, [1, 2])) => "2";
        c.sadd(B, "2") => "true";
        c.sismember(A, 1) => "true";
        c.smismember(B, [1, 2]) => "[false, true]";
        c.sdiff([A, B]) => "[1]";
        c.sinter([A, B]) => "[2]";
        c.sunion([B, C]) => "[2]";
        c.sintercard([A, B], 0) => "1";
        c.sunionstore(C, [A, B]) => "2";
        c.sinterstore(C, [A, B]) => "1";
        c.sdiffstore(C, [A, B]) => "1";
        c.smembers(C) => "[1]";
        c.sscan(C, ScanOptions::new().pattern("1*").count(5)).try_collect::<Vec<_>>() => "[1]";
        c.srandmember(C, -2) => "[1, 1]";
        c.spop(C) => "Some(1)";
        c.spop_count(B, 5) => "[2]";
        c.smove(A, B, 1) => "true";
        c.srem(A, [1, 2]) => "1";
        c.scard(B) => "1";
    }
    Ok(())
}

async fn sorted_sets(c: &Client) -> Outcome {
    check! {
        c.zadd(A, [(1.0, "p")]) => "1";
        c.zrandmember(A, 1) => "[p]";
        c.zrandmember_with_scores(A, 1) => "[(p, 1.0)]";
        c.zscan(A, ScanOptions::new()).try_collect::<Vec<_>>() => "[(p, 1.0)]";
        c.zadd_with(A, [(0.0, "p"), (2.0, "q"), (f64::INFINITY, "r")], &ZAddOptions::new().if_greater()) => "2";
        c.zadd_incr(A, 1.0, "none", &ZAddOptions::new().if_present()) => "None";
        c.zincr_by(A, 0.5, "q") => "2.5";
        c.zscore(A, "r") => "Some(inf)";
        c.zmscore(A, ["p", "none"]) => "[Some(1.0), None]";
        c.zrank(A, "p") => "Some(0)";
        c.zrevrank(A, "p") => "Some(2)";
        c.zcount(A, "(1", f64::INFINITY) => "2";
        c.zlexcount(A, "[q", "+") => "2";
        c.zrange(A, 0, 1, &RangeOptions::new()) => "[p, q]";
        c.zrange_with_scores(A, 3, 0, &RangeOptions::new().by_score().reverse().limit(0, 1)) => "[(q, 2.5)]";
        c.zrangebyscore(A, 1, 2) => "[p]";
        c.zrangebylex(A, "-", "(q") => "[p]";
        c.zrevrange(A, 0, 0) => "[r]";
        c.zrevrangebyscore(A, 3, 1) => "[q, p]";
        c.zrevrangebylex(A, "+", "[q") => "[r, q]";
        c.zrangestore(B, A, "-", "+", &RangeOptions::new().by_lex()) => "3";
        c.zremrangebylex(B, "-", "[p") => "1";
        c.zremrangebyscore(B, 2, 3) => "1";
        c.zremrangebyrank(B, 0, 0) => "1";
        c.zrem(A, ["r"]) => "1";
        c.zcard(A) => "2";
    }
    Ok(())
}

async fn sorted_set_algebra(c: &Client) -> Outcome {
    c.batch((cmd::zadd(A, [(1.0, "p"), (2.0, "q")]), cmd::zadd(B, [(5.0, "q"), (6.0, "r")]))).await?;
    check! {
        c.zdiff([A, B]) => "[(p, 1.0)]";
        c.zinter([A, B], &CombineOptions::new().weights([10.0, 1.0])) => "[(q, 25.0)]";
        c.zunion([A, B], &CombineOptions::new().min()) => "[(p, 1.0), (q, 2.0), (r, 6.0)]";
        c.zintercard([A, B], 0) => "1";
        c.zdiffstore(C, [A, B]) => "1";
        c.zinterstore(C, [A, B], &CombineOptions::new()) => "1";
        c.zunionstore(C, [A, B], &CombineOptions::new().max()) => "3";
        c.zpopmin(C, 1) => "[(p, 1.0)]";
        c.zpopmax(C, 2) => "[(r, 6.0), (q, 5.0)]";
        c.zmpop([C, A], Extreme::Max, 1) => "Some(({t}1, [(q, 2.0)]))";
        c.bzmpop([A], Extreme::Min, 1, HOUR) => "Some(({t}1, [(p, 1.0)]))";
        c.bzpopmin([B], HOUR) => "Some(({t}2, q, 5.0))";
        c.bzpopmax([B], HOUR) => "Some(({t}2, r, 6.0))";
    }
    Ok(())
}

async fn geo(c: &Client) -> Outcome {
    let near = GeoQuery::new().around(13.4, 52.5).radius(300.0, Unit::Kilometers).nearest_first();
    check! {
        c.geoadd(A, [(13.4, 52.5, "berlin"), (10.0, 53.55, "hanse")]) => "2";
        c.geoadd_with(A, [(0.0, 0.0, "berlin")], &ZAddOptions::new().if_absent()) => "0";
        c.geohash(A, ["none"]) => "[None]";
        c.geosearchstore(B, A, &near) => "2";
    }
    assert_eq!(c.geodist(A, "berlin", "hanse", Unit::Kilometers).await?.map(f64::round), Some(256.0));
    let found = c.geosearch(A, &near).await?;
    assert_eq!((&found[1].member[..], found[1].distance.round()), (&b"hanse"[..], 256.0));
    assert_eq!(c.geopos(A, ["hanse", "none"]).await?, [Some(found[1].position), None]);
    for near in [
        c.georadius(A, (13.4, 52.5), 1.0, Unit::Miles).await?,
        c.georadius_ro(A, (13.4, 52.5), 100.0, Unit::Meters).await?,
        c.georadiusbymember(A, "berlin", 1.0, Unit::Feet).await?,
        c.georadiusbymember_ro(A, "berlin", 1.0, Unit::Meters).await?,
    ] {
        assert_eq!(near.iter().map(|found| &found.member).collect::<Vec<_>>(), ["berlin"]);
    }
    Ok(())
}

async fn streams(c: &Client) -> Outcome {
    let ids = |entries: Vec<StreamEntry>| entries.iter().map(|entry| entry.id.millis).collect::<Vec<_>>();
    for id in 1..=4 {
        assert_eq!(c.xadd_with(A, id, [("n", id)], &Trim::new().max_len(3)).await?.millis, id);
    }
    assert_eq!(c.xrange(A, "-", "+", 1).await?[0].get("n")?, Some(2));
    assert_eq!(ids(c.xrevrange(A, "+", "-", 2).await?), [4, 3]);
    assert_eq!(ids(c.xread([(B, 0), (A, 3)], &ReadOptions::new().block(HOUR)).await?.remove(0).1), [4]);
    check! {
        c.xadd_if_exists(B, [("n", 0)], &Trim::new()) => "None";
        c.xgroup_create(A, "g", "$") => "()";
        c.xgroup_setid(A, "g", 0) => "()";
        c.xgroup_createconsumer(A, "g", "one") => "true";
        c.xpending(A, "g") => "[]";
    }
    assert_eq!(
        ids(c.xreadgroup("g", "one", [(A, ">")], &ReadOptions::new().count(2)).await?.remove(0).1),
        [2, 3]
    );
    assert_eq!(
        ids(c.xclaim(A, "g", "two", Duration::ZERO, [2], &ClaimOptions::new().deliveries(7)).await?),
        [2]
    );
    let pending = c.xpending_range(A, "g", Duration::ZERO, "-", "+", 1).await?;
    assert_eq!((&pending[0].consumer[..], pending[0].deliveries), (&b"two"[..], 7));
    assert_eq!(ids(c.xautoclaim(A, "g", "two", Duration::ZERO, 3, 10).await?.1), [3]);
    assert_eq!(c.xinfo_stream(A).await?["length"].as_integer(), Some(3));
    assert_eq!(c.xinfo_groups(A).await?[0]["name"].as_text(), Some("g"));
    assert_eq!(c.xinfo_consumers(A, "g").await?.len(), 2);
    check! {
        c.xpending(A, "g") => "[(two, 2)]";
        c.xack(A, "g", [pending[0].id]) => "1";
        c.xgroup_delconsumer(A, "g", "two") => "1";
        c.xgroup_destroy(A, "g") => "true";
        c.xdel(A, [2]) => "1";
        c.xtrim(A, &Trim::new().min_id(4)) => "1";
        c.xsetid(A, "9000000000000-0") => "()";
        c.xadd(A, [("n", 5)]) => "StreamId { millis: 9000000000000, sequence: 1 }";
        c.xlen(A) => "2";
    }
    Ok(())
}

async fn of_redis_8_10(c: &Client) -> Outcome {
    c.run(cmd::rpush(A, [1, 2, 3])).await?;
    let two = MoveOptions::new().exactly(2, MoveOrder::OneByOne);
    let rest = MoveOptions::new().count(9, MoveOrder::Bulk);
    check! {
        c.lmovem(A, B, End::Left, End::Left, &two) => "[2, 1]";
        c.lmovem(A, B, End::Left, End::Left, &two) => "[]";
        c.blmovem(A, B, End::Left, End::Left, HOUR, &rest) => "[3]";
    }
    c.flushall().await?;
    c.run(cmd::sadd(A, [1, 2, 3])).await?;
    c.run(cmd::sadd(B, [3, 4])).await?;
    check! {
        c.sunioncard([A, B], 0) => "4";
        c.sdiffcard([A, B], 1) => "1";
    }
    Ok(())
}

async fn of_redis_8(c: &Client) -> Outcome {
    c.set(A, "x").await?;
    let digest = c.digest(A).await?.ok_or("no digest")?;
    c.batch((1..=2).map(|id| cmd::xadd_with(B, id, [("n", id)], &Trim::new())).collect::<Vec<_>>()).await?;
    c.xgroup_create(B, "g", 0).await?;
    c.xreadgroup("g", "one", [(B, ">")], &ReadOptions::new()).await?;
    check! {
        c.delex(A, &Compare::new().differs("x")) => "false";
        c.delex(A, &Compare::new().digest_equals(digest)) => "true";
        c.xnack(B, "g", [1], Nack::Fail) => "1";
        c.xdelex(B, [1], References::Acknowledged) => "[2]";
        c.xackdel(B, "g", [2], References::Keep) => "[1]";
    }
    Ok(())
}
