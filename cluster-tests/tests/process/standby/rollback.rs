//! Sources that go back in time or die during a copy, and the standbys, replicas and imports that have a better copy.

use std::fs;

use nuthatch_harness::{Server, eventually};

use super::region::Region;
use super::{RECOPIES, one_node, repeat};
use crate::SERVER;
use crate::subcommands::nuthatch;

const LOST: &str = "standby_lost_slots";
const SAVES: &[&str] = &["--save", "3600 1"];

fn restart(region: &mut Region) {
    region.nodes[0].restart();
    region.nodes[0].await_reply("DEL {b}missing", "0");
}

#[test]
fn a_source_that_returns_from_a_snapshot_waits_for_the_operator_even_if_its_slots_move() {
    simulate!();
    let mut active = Region::start(2, 0, 0, SAVES);
    let standby = one_node(&[]);
    standby.run("follow", &active.address());
    active.nodes[0].ok("MSET {b}old 1 {b}counter 1");
    active.nodes[0].ok("SET c deleted");
    active.nodes[0].save();
    active.nodes[0].ok("MSET {b}new 2 {b}counter 2");
    assert_eq!(active.nodes[0].run("DEL c"), "1");
    standby.await_equal(&active);
    standby.await_every_slot();
    let better = standby.digests().unwrap();

    active.link.cut(true);
    restart(&mut active);
    active.migrate(3300..=3300, 1);
    active.link.cut(false);
    eventually("the shard's slots stop following", || standby.count(LOST) == 8192);
    assert_eq!(standby.digests().unwrap(), better);
    assert_eq!(nuthatch(&format!("standby status {}", standby.address())).0, 3);
    standby.run("follow", &format!("{} --replace", active.address()));
    standby.await_equal(&active);
}

#[test]
#[cfg(target_os = "linux")]
fn a_replacement_does_not_depend_on_the_clock_of_the_standby() {
    simulate!();
    use nuthatch_harness::{Kind, Machine};

    let mut active = one_node(&["--cluster-restart-empty", "yes"]);
    let mut machine = Machine::new(0);
    let standby = machine.start(Kind::Node, SERVER, &[]);
    standby.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    standby.await_reply("EXISTS key", "0");
    let follow = format!("standby follow {} {} --replace --timeout 60", standby.address(), active.address());
    crate::subcommands::succeed(&follow);
    // The second loss comes at a time before the first replacement.
    for clock_error in [-3600, -7200] {
        active.nodes[0].ok("SET key lost");
        standby.await_reply("GET key", "lost");
        restart(&mut active);
        eventually("the standby keeps its key", || standby.number(LOST) == 16384);
        machine.set_clock_error(clock_error);
        eventually("the clock is set back", || machine.is_followed_by(&standby));
        crate::subcommands::succeed(&follow);
        assert_eq!(standby.run("EXISTS key"), "0");
        machine.set_clock_error(clock_error - 1800);
    }
}

#[test]
fn orderly_restarts_need_no_operator_but_a_restored_disk_image_does() {
    simulate!();
    let mut active = one_node(SAVES);
    let standby = one_node(&[]);
    standby.run("follow", &active.address());
    active.nodes[0].ok("SET key first");
    standby.await_equal(&active);
    active.link.cut(true);
    let mut image = Vec::new();
    for round in 0..3 {
        active.nodes[0].ok(&format!("SET key {round}"));
        active.nodes[0].stop();
        let paths = ["dump.rdb", "metadata.redb"].map(|name| active.nodes[0].dir().join(name));
        image = Vec::from(paths.map(|path| (fs::read(&path).unwrap(), path)));
        restart(&mut active);
    }
    active.nodes[0].ok("SET key newest");
    active.link.cut(false);
    standby.await_equal(&active);
    standby.await_every_slot();

    // The restored node gets the same epoch again, and its log grows beyond the standby's position.
    active.link.cut(true);
    active.nodes[0].kill();
    image.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    restart(&mut active);
    repeat(&active.nodes[0], "SET key $", 0..100, 6);
    active.link.cut(false);
    eventually("the link stops", || standby.count(LOST) == 16384);
    standby.run("promote", "--force --yes");
    assert_eq!(standby.nodes[0].run("GET key"), "newest");
}

#[test]
fn a_slot_keeps_its_old_keys_until_its_replacement_is_complete() {
    simulate!();
    let mut active = one_node(&["--repl-backlog-size", "1mb"]);
    let standby = Region::start(1, 1, 0, &[]);
    let lengths = || [0, 1].map(|node| standby.nodes[node].last_reply(&["READONLY", "LLEN queue"]));
    let overrun = |active: &Region| {
        active.link.cut(true);
        repeat(&active.nodes[0], "RPUSH queue $#", 0..1000, 5000);
        active.link.cut(false);
    };
    standby.run("follow", &active.address());
    overrun(&active);
    standby.await_equal(&active);
    eventually("the replica has the replacement", || lengths() == [":1000"; 2]);
    assert_eq!(standby.count(RECOPIES), 1);

    let received = standby.count("standby_uncompressed_bytes");
    active.nodes[0].ok("CONFIG SET replica-copy-max-rate 200kb");
    overrun(&active);
    eventually("a part arrives", || standby.count("standby_uncompressed_bytes") > received + 400_000);
    active.nodes[0].kill();
    standby.run("promote", "--force --yes");
    eventually("the standby takes writes", || standby.is_writable());
    assert_eq!(standby.nodes[0].run("LLEN queue"), "1000");
}

#[test]
fn a_replica_saves_the_writes_that_its_primary_has_lost() {
    simulate!();
    let mut cluster = Region::start(2, 1, 0, SAVES);
    cluster.nodes[0].save();
    assert_eq!(cluster.nodes[0].converse(&["SET b acknowledged", "WAIT 1 0"]), ["+OK", ":1"]);
    cluster.nodes[2].stop();
    // An insync write is answered once the replica has left the in-sync set.
    cluster.nodes[0].ok("SET c later");
    restart(&mut cluster);
    assert_eq!(cluster.nodes[0].run("EXISTS b"), "0");
    cluster.nodes[2].restart();
    cluster.settle();

    let replica = &cluster.nodes[2];
    assert!(nuthatch(&format!("doctor {}", cluster.address())).1.contains("rollback file"));
    let name = replica.files().into_iter().find(|name| name.starts_with("dump.rdb.rollback-"));
    let file = replica.dir().join(name.expect("a rollback file"));
    let (status, text) = nuthatch(&format!("restore {} {} --merge", cluster.address(), file.display()));
    assert_eq!((status, &*cluster.nodes[0].run("GET b")), (0, "acknowledged"), "{text}");
    fs::remove_file(file).unwrap();
    assert_eq!(replica.info("rollback_file_present"), "0");
}

#[test]
fn an_import_keeps_its_keys_when_the_source_restarts_empty() {
    simulate!();
    let mut source = Server::standalone(SERVER, &["--repl-diskless-sync-delay", "0"]);
    let mut node = one_node(&["--appendonly", "yes"]).nodes.remove(0);
    let import = format!("CLUSTER IMPORT FROM 127.0.0.1 {}", source.port);
    source.ok("SET key value");
    node.ok(&import);
    eventually("the import follows", || node.info("import_link_status") == "up");
    assert!(node.run(&import).starts_with("OK Already"));
    source.restart();
    let is_halted = |node: &Server| {
        node.find_info("import_halted").as_deref() == Some("1") && node.answers("GET key", "value")
    };
    eventually("the import halts", || is_halted(&node));
    node.stop();
    node.restart();
    eventually("it halts again after a restart", || is_halted(&node));
    node.ok(&import);
    node.await_reply("EXISTS key", "0");

    source.restart();
    source.ok("SET key value");
    eventually("an empty shard resyncs by itself", || {
        node.answers("EXISTS key", "1") && node.info("import_link_status") == "up"
    });
    source.restart();
    eventually("the new keys are protected", || is_halted(&node));
}
