//! Transcripts of the commands on streams, and their payloads.

use nuthatch_proto::slot::Slot;
use proptest::prelude::*;

use crate::format::rdb;
use crate::testing::Bench;
use crate::value::Limits;

/// A stream `s` of the entries 1-0 to 5-0, of which `a` has read two in the group `g`, 100 ms ago.
fn read_in_part() -> Bench {
    let mut bench = Bench::new();
    (1..=5).for_each(|n| _ = bench.run(&format!("XADD s {n} f {n}")));
    bench.check("XGROUP CREATE s g 0", "+OK");
    bench.check("XREADGROUP GROUP g a COUNT 2 STREAMS s >", "[[s [[1-0 [f 1]] [2-0 [f 2]]]]]");
    bench.now += 100;
    bench
}

#[test]
fn plus_reads_the_last_entry() {
    read_in_part().check_all(&[
        ("XREAD COUNT 3 STREAMS s absent + +", "[[s [[5-0 [f 5]]]]]"),
        ("XDEL s 5", ":1"),
        ("XREAD STREAMS s +", "[[s [[4-0 [f 4]]]]]"),
    ]);
}

#[test]
fn claim_takes_the_longest_idle_entries_before_new_ones() {
    let mut bench = read_in_part();
    bench.check_all(&[
        ("XREADGROUP GROUP g b COUNT 1 CLAIM 101 STREAMS s >", "[[s [[3-0 [f 3] :0 :0]]]]"),
        ("XREADGROUP GROUP g b COUNT 1 CLAIM 100 STREAMS s >", "[[s [[1-0 [f 1] :100 :1]]]]"),
        ("XDEL s 3 5", ":2"),
    ]);
    bench.now += 10;
    bench.check_all(&[
        (
            "XREADGROUP GROUP g c NOACK CLAIM 10 STREAMS s >",
            "[[s [[2-0 [f 2] :110 :1] [1-0 [f 1] :10 :2] [4-0 [f 4] :0 :0]]]]",
        ),
        ("XPENDING s g - + 9", "[[1-0 c :0 :3] [2-0 c :0 :2] [3-0 b :10 :1]]"),
        ("XREADGROUP GROUP g c CLAIM 0 STREAMS s 1", "[[s [[2-0 [f 2]]]]]"),
        ("XGROUP DELCONSUMER s g c", ":2"),
        ("XCLAIM s g a 0 2 FORCE IDLE 7 RETRYCOUNT 5 JUSTID", "[2-0]"),
        ("XREADGROUP GROUP g b CLAIM 0 STREAMS s >", "[[s [[2-0 [f 2] :7 :5]]]]"),
        ("XREADGROUP GROUP g b CLAIM -1 STREAMS s >", "-ERR min-idle-time must be a positive integer"),
    ]);
}

#[test]
fn ids_only_ever_rise() {
    let too_small = "-ERR The ID specified in XADD is equal or smaller than the target stream top item";
    Bench::new().check_all(&[
        ("XADD s 0-0 f v", "-ERR The ID specified in XADD must be greater than 0-0"),
        ("XADD s NOMKSTREAM * f v", "nil"),
        ("XADD s * f v g", "-ERR wrong number of arguments for 'xadd' command"),
        ("EXISTS s", ":0"),
        ("XADD s 0-* f v", "0-1"),
        ("XADD s * f v", "1000000-0"),
        ("XADD s MAXLEN 0 * f v", "1000000-1"),
        ("XADD s 1000000-1 f v", too_small),
        ("XSETID s 2000000-18446744073709551615", "+OK"),
        ("XADD s 2000000-* f v", too_small),
        ("XADD s * f v", "2000001-0"),
        ("XDEL s 2000001 7", ":1"),
        ("TYPE s", "+stream"),
    ]);
}

#[test]
fn intervals_are_read_from_either_end() {
    read_in_part().check_all(&[
        ("XRANGE s (1 3", "[[2-0 [f 2]] [3-0 [f 3]]]"),
        ("XREVRANGE s (5-0 - COUNT 1", "[[4-0 [f 4]]]"),
        ("XRANGE s 4 2", "[]"),
        ("XRANGE s - (0-0", "-ERR invalid end ID for the interval"),
        ("XREAD COUNT 1 STREAMS none s 0 3", "[[s [[4-0 [f 4]]]]]"),
        ("XREAD STREAMS s $", "nil"),
        ("XGROUP CREATE s streams 4", "+OK"),
        ("XREADGROUP COUNT 1 GROUP streams c STREAMS s >", "[[s [[5-0 [f 5]]]]]"),
    ]);
}

#[test]
fn rough_trimming_takes_whole_nodes() {
    let mut bench = Bench::new();
    (1..=450).for_each(|n| _ = bench.run(&format!("XADD s {n} f v")));
    bench.check_all(&[
        ("XTRIM s MAXLEN ~ 351", ":0"),
        ("XTRIM s MAXLEN ~ 0 LIMIT 199", ":100"),
        ("XTRIM s MINID ~ 300", ":100"),
        ("XTRIM s MINID 310", ":109"),
        ("XTRIM s MAXLEN 1", ":140"),
        ("XTRIM s MAXLEN 0 LIMIT 9", "-ERR syntax error, LIMIT cannot be used without the special ~ option"),
    ]);
    // What Redis tells its replicas.
    bench.sees_expired = true;
    bench.check("XTRIM s MAXLEN = 0 LIMIT 9", ":1");
}

#[test]
fn what_was_read_is_pending_until_it_is_acknowledged() {
    read_in_part().check_all(&[
        ("XREADGROUP GROUP g b COUNT 1 STREAMS s >", "[[s [[3-0 [f 3]]]]]"),
        ("XREADGROUP GROUP g b NOACK COUNT 1 STREAMS s >", "[[s [[4-0 [f 4]]]]]"),
        ("XINFO GROUPS s", "[[name g consumers :2 pending :3 last-delivered-id 4-0 entries-read :4 lag :1]]"),
        ("XPENDING s g", "[:3 1-0 3-0 [[a 2] [b 1]]]"),
        ("XDEL s 1", ":1"),
        ("XREADGROUP GROUP g a STREAMS s 0", "[[s [[1-0 nil] [2-0 [f 2]]]]]"),
        ("XPENDING s g - + 9 a", "[[1-0 a :100 :1] [2-0 a :0 :2]]"),
        ("XACK s g 1 4", ":1"),
        ("XGROUP DELCONSUMER s g b", ":1"),
        ("XINFO CONSUMERS s g", "[[name a pending :1 idle :0 inactive :100]]"),
        ("XPENDING s none", "-NOGROUP No such key 's' or consumer group 'none'"),
    ]);
}

#[test]
fn what_is_idle_is_claimed() {
    read_in_part().check_all(&[
        ("XCLAIM s g b 101 1 3", "[]"),
        ("XCLAIM s g b 100 1 3", "[[1-0 [f 1]]]"),
        ("XCLAIM s g b 0 3 FORCE JUSTID IDLE 70 RETRYCOUNT 7", "[3-0]"),
        ("XPENDING s g IDLE 1 - + 9", "[[2-0 a :100 :1] [3-0 b :70 :7]]"),
        ("XDEL s 2", ":1"),
        ("XAUTOCLAIM s g c 50 - COUNT 1", "[3-0 [] [2-0]]"),
        ("XAUTOCLAIM s g c 50 3 JUSTID", "[0-0 [3-0] []]"),
        ("XPENDING s g", "[:2 1-0 3-0 [[b 1] [c 1]]]"),
    ]);
}

#[test]
fn a_large_stream_is_freed_in_pieces() {
    let mut bench = read_in_part();
    (0..300).for_each(|_| _ = bench.run("XADD s * f v"));
    bench.run("XREADGROUP GROUP g a STREAMS s >");
    bench.check("DEL s", ":1");
    let steps = std::iter::repeat_with(|| bench.engine.reclaim(10)).take_while(|&freed| freed == 10).count();
    assert_eq!((steps, bench.engine.lazyfree().pending), (31, 0));
}

fn payload(bench: &mut Bench) -> Vec<u8> {
    let reply = bench.run_raw(&["DUMP", "s"]);
    let begin = reply.iter().position(|&byte| byte == b'\n').expect("a length") + 1;
    reply[begin..reply.len() - 2].to_vec()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_payload_has_all_of_a_stream(entries in prop::collection::vec(("[fg]", "-?[0-9]{1,19}|x{1,200}|y{4090,4100}"), 0..30)) {
        let mut bench = read_in_part();
        entries.iter().for_each(|(name, value)| _ = bench.run(&format!("XADD s * {name} {value}")));
        bench.check_all(&[("XDEL s 2", ":1"), ("XGROUP CREATECONSUMER s g idle", ":1"), ("XGROUP CREATE s h 3", "+OK")]);
        let digest = |bench: &Bench| bench.engine.digest_slot(Slot::of_key(b"s"), || ());
        let (before, payload) = (digest(&bench), payload(&mut bench));
        prop_assert_eq!(bench.run_words(&[&b"RESTORE"[..], b"s", b"0", &payload, b"REPLACE"]), "+OK");
        prop_assert_eq!(digest(&bench), before);
    }
}

#[test]
fn a_damaged_payload_is_refused_or_is_a_stream_that_can_be_copied() {
    let (limits, mut sound) = (Limits::default(), Vec::new());
    let Ok(rdb::Value::Object(stream)) = rdb::restore(&payload(&mut read_in_part()), &limits) else {
        panic!("it is sound")
    };
    rdb::append_object(&mut sound, &stream);
    for at in 1..sound.len() {
        assert!(rdb::read_object(&sound[..at], &limits).is_none());
        for byte in 0..=u8::MAX {
            let (mut damaged, mut copy) = (sound.clone(), Vec::new());
            damaged[at] = byte;
            if let Some(stream) = rdb::read_object(&damaged, &limits) {
                rdb::append_object(&mut copy, &stream);
                assert!(rdb::read_object(&copy, &limits).is_some(), "{byte} at {at}");
            }
        }
    }
}

/// The expected values are those of Redis 8.8.
#[test]
fn lag_accounts_for_trimmed_and_deleted_entries() {
    let (one, rest) = ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", "XREADGROUP GROUP g c STREAMS s >");
    for (commands, expected) in [
        (&["XTRIM s MAXLEN 2", one][..], "entries-read :5 lag :1"),
        (&["XTRIM s MAXLEN 2", rest], "entries-read :6 lag :0"),
        (&["XDEL s 2", one], "entries-read nil lag nil"),
        (&["XDEL s 2", rest], "entries-read :6 lag :0"),
        (&["XDEL s 1 2"], "entries-read :1 lag :4"),
        (&["XDEL s 1 2", one], "entries-read :3 lag :3"),
    ] {
        let mut bench = Bench::new();
        (1..=6).for_each(|id| _ = bench.run(&format!("XADD s {id} f v")));
        ["XGROUP CREATE s g 0", one].iter().chain(commands).for_each(|command| _ = bench.run(command));
        let groups = bench.run("XINFO GROUPS s");
        assert!(groups.ends_with(&format!("{expected}]]")), "{commands:?}: {groups}");
    }
}

#[test]
fn limits_on_a_whole_reply_leave_the_rest_undelivered() {
    let mut bench = Bench::new();
    for key in ["a", "b"] {
        bench.run(&format!("XADD {key} 1 f v"));
        bench.run(&format!("XADD {key} 2 f v"));
        bench.run(&format!("XGROUP CREATE {key} g 0"));
    }
    let (one, two) = ("[1-0 [f v]]", "[2-0 [f v]]");
    bench.check_all(&[
        ("XREAD MAXCOUNT 3 STREAMS a b 0 0", &format!("[[a [{one} {two}]] [b [{one}]]]")),
        ("XREADGROUP GROUP g c MAXSIZE 1 STREAMS a b > >", &format!("[[a [{one}]]]")),
        ("XREADGROUP GROUP g c MAXCOUNT 2 STREAMS a b > >", &format!("[[a [{two}]] [b [{one}]]]")),
        ("XREADGROUP GROUP g c MAXCOUNT 2 STREAMS b a 0 0", &format!("[[b [{one}]] [a [{one}]]]")),
        ("XREAD COUNT 2 MAXCOUNT 1 STREAMS a 0", "-ERR MAXCOUNT must be greater than or equal to COUNT"),
        ("XREAD MAXSIZE 0 STREAMS a 0", "-ERR MAXSIZE must be a positive integer"),
    ]);
}

#[test]
fn lag_is_never_negative_and_leaves_out_trimmed_entries() {
    let mut bench = Bench::new();
    for id in 1..=5 {
        bench.run(&format!("XADD s {id} f v"));
    }
    bench.check("XGROUP CREATE s g $ ENTRIESREAD 500", "+OK");
    assert!(bench.run("XINFO GROUPS s").ends_with("entries-read :5 lag :0]]"));
    bench.check_all(&[("XGROUP SETID s g 1 ENTRIESREAD 1", "+OK"), ("XTRIM s MAXLEN 2", ":3")]);
    assert!(bench.run("XINFO GROUPS s").ends_with("lag :2]]"));
}
