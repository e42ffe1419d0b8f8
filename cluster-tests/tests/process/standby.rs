//! A standby cluster under faults: failovers, restarts, resharding, a cut link, switchovers and a forced promotion.

mod load;
mod memory;
mod region;
mod rollback;
mod slow_link;

use std::fs;
use std::ops::Range;

use nuthatch_cluster::standby::pair::{Pair, Role, Step};
use nuthatch_harness::{Server, Shape, eventually};

use self::load::{Load, missing, unix_ms};
use self::region::Region;
use crate::search::show;
use crate::subcommands::nuthatch;

const RECOPIES: &str = "standby_recopied_slots";

fn one_node(options: &[&str]) -> Region {
    Region::start(1, 0, 0, options)
}

fn single(options: &[&str]) -> Region {
    Region::with_shape(Shape::Single(1), 0, options)
}

/// Sends the command once for each number, which replaces `#`. A `$` stands for a value of `size` bytes.
fn repeat(node: &Server, command: &str, numbers: Range<usize>, size: usize) {
    let command = command.replace('$', &"x".repeat(size));
    let mut connection = node.connect();
    for batch in Vec::from_iter(numbers).chunks(100) {
        batch.iter().for_each(|number| connection.send_line(&command.replace('#', &number.to_string())));
        for _ in batch {
            let reply = connection.reply();
            assert!(reply.starts_with(['+', ':']), "{reply}");
        }
    }
}

#[test]
fn three_shards_replicate_to_five_while_both_sides_reshard_and_fail_over() {
    simulate!();
    let [mut active, mut standby] = [3, 5].map(|shards| Region::start(shards, 1, 80, &[]));
    let load = Load::start(&[&active]);
    standby.run("follow", &active.address());
    for (is_cut, first) in [(false, 500), (true, 1500)] {
        // After two failovers, no node has the log from before the first one's resync.
        if is_cut {
            standby.await_every_slot();
        }
        active.link.cut(is_cut);
        for region in [&mut active, &mut standby] {
            region.migrate(first..=first + 999, region.owner(16383));
            region.settle();
            let primary = region.owner(0);
            region.nodes[primary].restart();
            eventually("the replica takes over", || region.owner(0) != primary);
            region.settle();
            load.advance();
        }
    }
    active.link.cut(false);
    load.advance();
    let acknowledged = load.stop();
    standby.await_equal(&active);
    assert_eq!(missing(&standby, acknowledged), []);
    assert!(standby.count(RECOPIES) <= 2000, "only a slot that has moved may lack its position");
    assert!(!standby.is_writable());
}

#[test]
fn a_standby_has_the_search_indexes_of_the_active_cluster() {
    simulate!();
    let [active, standby] = [1, 2].map(|shards| Region::start(shards, 0, 0, &[]));
    let (source, copy) = (&active.nodes[0], &standby.nodes[1]);
    copy.ok("FT.CREATE own SCHEMA n NUMERIC");
    source.run_all(&["FT.CREATE first SCHEMA n NUMERIC", "HSET a n 1", "HSET b n 2"]);
    standby.run("follow", &active.address());
    let answers =
        |line: &str, expected: &str| copy.connect().ask(line).is_ok_and(|reply| show(&reply) == expected);
    eventually("the standby has the index", || answers("FT.SEARCH first * NOCONTENT", "[2 a b]"));
    copy.refuses("FT.DROPINDEX first", "READONLY");
    source.run_all(&["FT.CREATE second SCHEMA t TAG", "FT.DROPINDEX first"]);
    eventually("the standby follows the changes", || answers("FT._LIST", "[second]"));
    source.run_all(&["FT.ALIASADD alias second", "FT.ALTER second SCHEMA ADD n NUMERIC"]);
    eventually("the standby follows the edits", || {
        answers("FT.SEARCH alias * NOCONTENT SORTBY n DESC", "[2 b a]")
    });
    standby.run("switchover", "");
    copy.ok("FT.DROPINDEX second");
    source.await_reply("FT._LIST", "Array([])");
}

#[test]
fn a_primary_killed_at_each_step_of_a_switchover_loses_nothing() {
    simulate!();
    let mut regions = [(); 2].map(|()| Region::start(1, 2, 0, &[]));
    regions[1].run("follow", &regions[0].address());
    let load = Load::start(&regions.each_ref());
    for (steps, side) in (1..=3).flat_map(|steps| [(steps, 0), (steps, 1)]) {
        let [old, new] = &regions;
        for step in 0..steps {
            if step == 1 {
                new.await_equal(old);
                await_demotion(new, old.pair().demotion);
            }
            match Pair::switchover(&old.pair(), &new.pair(), true, unix_ms()) {
                Some(Step::Old(pair)) => old.commit(pair),
                Some(Step::New(pair)) => new.commit(pair),
                other => panic!("step {step} is {other:?}"),
            }
        }
        let primary = regions[side].owner(0);
        regions[side].nodes[primary].kill();
        assert_ne!(regions[side].owner(0), primary);
        assert!(!regions[0].is_writable() && (steps == 3 || !regions[1].is_writable()), "after step {steps}");
        regions[1].run("switchover", "");
        regions[side].nodes[primary].restart();
        regions[side].settle();
        assert!(!regions[0].is_writable());
        load.advance();
        regions.reverse();
    }
    assert_eq!(missing(&regions[0], load.stop()), []);
    regions[1].await_equal(&regions[0]);
}

fn await_demotion(standby: &Region, demotion: u64) {
    eventually("the in-sync set has the last writes", || {
        let status = standby.nodes[standby.owner(0)].run("CLUSTER STANDBY STATUS");
        status.contains(&format!("demotion:{demotion}\r\ncaught_up:0-16383"))
    });
}

#[test]
fn a_forced_promotion_loses_no_more_than_it_says_and_the_old_side_fails_back() {
    simulate!();
    let [first, second] = [1, 2].map(|shards| Region::start(shards, 0, 20, &[]));
    first.nodes[0].ok("SET untouched value");
    second.run("follow", &first.address());
    let load = Load::start(&[&first]);
    first.link.cut(true);
    load.advance();
    let report: serde_json::Value =
        serde_json::from_str(&second.run("promote", "--force --yes --json")).unwrap();
    eventually("the standby takes writes", || second.is_writable());
    let lost = missing(&second, load.stop());
    assert!(lost[0].1 >= report["lost_after_ms"].as_u64().unwrap(), "{lost:?} {report}");

    first.link.cut(false);
    eventually("the old side is fenced", || first.pair().role == Role::Fenced && !first.is_writable());
    assert_eq!(missing(&first, lost), [], "it keeps the lost writes until an operator decides");
    assert_eq!(second.nodes[0].connect_proxy().say("SET newer value"), "+OK");
    assert_ne!(nuthatch(&format!("standby follow {} {}", first.address(), second.address())).0, 0);
    first.run("follow", &format!("{} --replace", second.address()));
    first.await_equal(&second);
    let recopies = first.count(RECOPIES);
    assert!((1..=48).contains(&recopies), "only the slots with lost writes are copied, not {recopies}");

    for (new, old) in [(&first, &second), (&second, &first), (&first, &second)] {
        new.run("switchover", "");
        Load::start(&[new]).stop();
        old.await_equal(new);
        assert_eq!(old.count(RECOPIES), if old.nodes.len() == 1 { recopies } else { 0 });
    }
}

#[test]
fn both_sides_resume_from_their_files_and_an_empty_source_erases_nothing() {
    simulate!();
    let mut active = one_node(&["--appendonly", "yes", "--cluster-restart-empty", "yes"]);
    let mut standby = one_node(&["--save", "3600 1"]);
    let load = Load::start(&[&active]);
    standby.run("follow", &active.address());
    standby.nodes[0].save();
    // From a snapshot, from the same into a new append log, and from that log.
    for options in [&[][..], &["--appendonly", "yes"], &[]] {
        load.advance();
        standby.nodes[0].add_options(options);
        standby.nodes[0].restart();
    }
    let acknowledged = load.stop();
    standby.await_equal(&active);
    active.nodes[0].stop();
    active.nodes[0].restart();
    active.nodes[0].await_reply("SET after restart", "OK");
    standby.await_equal(&active);
    assert_eq!((standby.count(RECOPIES), missing(&standby, acknowledged.clone())), (0, vec![]));

    standby.await_every_slot();
    active.nodes[0].kill();
    fs::remove_dir_all(active.nodes[0].dir().join("appendonlydir")).unwrap();
    active.nodes[0].restart();
    eventually("every slot stops following", || standby.count("standby_lost_slots") == 16384);
    assert_eq!(missing(&standby, acknowledged), []);
    active.nodes[0].ok("SET after loss");
    standby.run("follow", &format!("{} --replace", active.address()));
    standby.await_equal(&active);
}

#[test]
fn a_standby_that_stalls_or_fills_up_holds_up_no_write() {
    simulate!();
    let (active, standby) =
        (one_node(&["--repl-backlog-size", "1mb"]), one_node(&["--maxmemory-policy", "allkeys-lru"]));
    let (source, copy) = (&active.nodes[0], &standby.nodes[0]);
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    for (node, code) in [(source, library), (copy, &library.replace("one", "own"))] {
        assert_eq!(node.try_command(&["FUNCTION", "LOAD", code]).unwrap().as_text(), Some("lib"));
    }
    let refusal = nuthatch(&format!("standby follow {} {}", standby.address(), active.address())).1;
    assert!(refusal.contains("has function libraries"), "{refusal}");
    assert_eq!(source.run("SETRANGE {large}first 3000000 x"), "3000001");
    source.ok("SET small value");
    standby.run("follow", &format!("{} --replace", active.address()));
    assert!(copy.run("FUNCTION LIST").contains("one"));
    assert!(copy.error("FCALL one 0").starts_with("READONLY"));

    copy.signal("STOP");
    active.link.cut(true);
    for _ in 0..4 {
        assert_eq!(source.run("COPY {large}first {large}second REPLACE"), "1");
    }
    copy.signal("CONT");
    copy.ok("CONFIG SET maxmemory 1mb");
    active.link.cut(false);
    copy.await_text("INFO standby", "maxmemory");
    assert_eq!([copy.run("GET small"), copy.info("evicted_keys")], ["value", "0"]);
    copy.ok("CONFIG SET maxmemory 0");
    standby.await_equal(&active);
    assert_eq!(standby.count(RECOPIES), 1, "only the slot that was written has to be copied");
}

#[test]
fn a_standby_without_files_copies_again_after_a_restart() {
    simulate!();
    let (active, mut standby) = (one_node(&[]), one_node(&[]));
    active.nodes[0].ok("SET key value");
    standby.run("follow", &active.address());
    standby.nodes[0].restart();
    standby.await_equal(&active);
}

#[test]
fn a_half_copied_slot_is_never_read_and_a_promotion_empties_it() {
    simulate!();
    let (active, standby) = (single(&["--replica-copy-max-rate", "64kb"]), single(&[]));
    assert_eq!(active.nodes[0].run("RPUSH b large"), "1");
    assert_eq!(active.nodes[0].run("SETRANGE large 20000000 x"), "20000001");
    standby.run("follow", &format!("{} --no-wait", active.address()));
    let copy = &standby.nodes[0];
    eventually("a part arrives", || copy.find_info("db0").is_some_and(|keys| keys.starts_with("keys=2,")));
    copy.await_reply("LLEN b", "1");
    let script = "EVAL_RO return(redis.call('strlen','large')) 0";
    let reads = [
        "STRLEN large",
        "EXISTS b large",
        "MGET b large",
        "SORT_RO b BY nosort GET *",
        "KEYS *",
        "SCAN 0",
        "DBSIZE",
        "RANDOMKEY",
        script,
    ];
    for read in reads {
        assert!(copy.error(read).starts_with("LOADING"), "{read}");
    }
    assert!(copy.last_reply(&["REPLCONF rdb-only 1", "SYNC"]).starts_with("-LOADING"), "no backup is taken");
    standby.run("promote", "--force --yes");
    eventually("the standby takes writes", || standby.is_writable());
    assert_eq!([copy.run("DBSIZE"), copy.run("EXISTS large")], ["1", "0"]);
}
