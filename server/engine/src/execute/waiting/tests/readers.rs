//! Those who wait for entries of streams.

use super::*;
use crate::transfer::apply::tests::{Log, Node};

#[test]
fn each_reader_is_given_what_is_new_to_it_and_each_group_once() {
    let mut bench = Bench::new();
    bench.check_all(&[("XADD s 1 f v", "1-0"), ("XGROUP CREATE s g $", "+OK")]);
    let clients = [
        "XREAD BLOCK 0 STREAMS s 2",
        "XREAD BLOCK 0 STREAMS none s 0 $",
        "XREADGROUP GROUP g first BLOCK 0 STREAMS s >",
        "XREADGROUP GROUP g second BLOCK 0 STREAMS s >",
    ]
    .map(|command| wait(&mut bench, command));
    assert_eq!(bench.engine.awaited_keys(), (2, 1));
    let (two, three) = ("[[s [[2-0 [f v]]]]]", "[[s [[3-0 [f v]]]]]");
    bench.run("XADD s 2 f v");
    assert_eq!(clients.each_ref().map(Client::heard), ["nothing", two, two, "nothing"]);
    bench.run("XADD s 3 f v");
    assert_eq!(clients.each_ref().map(Client::heard), [three, "nothing", "nothing", three]);
    assert!(forgotten(&bench, &["s"]));
}

#[test]
fn a_consumer_waits_as_long_as_its_group_is_there_and_a_reader_longer() {
    for (change, heard) in [
        ("XGROUP DESTROY s other", "nothing"),
        ("XADD s MAXLEN 0 * f v", "nothing"),
        ("XGROUP DESTROY s g", "-NOGROUP"),
        ("DEL s", "Moved"),
        ("FLUSHALL", "Moved"),
        ("PEXPIRE s 1", "Moved"),
        ("SET s v", "-WRONGTYPE"),
        ("SWAPDB 0 1", "-NOGROUP"),
    ] {
        let mut bench = Bench::new();
        bench.check_all(&[("XGROUP CREATE s g $ MKSTREAM", "+OK"), ("XGROUP CREATE s other $", "+OK")]);
        let consumer = wait(&mut bench, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
        let reader = wait(&mut bench, "XREAD BLOCK 0 STREAMS s $");
        bench.run(change);
        bench.now += 5_000;
        bench.expire(9);
        assert!(consumer.heard().starts_with(heard), "{change}");
        assert_eq!(reader.heard(), "nothing", "{change}");
    }
}

#[test]
fn a_reader_is_served_where_nothing_may_be_written() {
    let (log, mut copy) = (Log::default(), Bench::new());
    copy.engine.set_passive(true);
    let reader = wait(&mut copy, "XREAD BLOCK 0 STREAMS s $");
    reader.letterbox.refused.store(true, Ordering::Relaxed);
    Node::new(1).run(&log, 7, 0, &["XADD", "s", "*", "f", "v"].map(Vec::from));
    let (engine, mut cx) = copy.parts();
    assert_eq!(engine.apply(&mut cx, &log.from(0)), Ok(log.len()));
    assert_eq!(reader.heard(), "[[s [[7-0 [f v]]]]]");
}

#[test]
fn so_it_is_when_its_slot_is_copied_anew() {
    let (mut primary, mut copy, slot) = (Bench::new(), Bench::new(), Slot::of_key(b"s"));
    let reader = wait(&mut copy, "XREAD BLOCK 0 STREAMS s $");
    primary.run("XADD s 7 f v");
    let records = crate::testing::slot_records(&primary.engine, slot);
    let (engine, mut cx) = copy.parts();
    assert_eq!(engine.apply(&mut cx, &records), Ok(records.len()));
    assert_eq!(reader.heard(), "[[s [[7-0 [f v]]]]]");
}
