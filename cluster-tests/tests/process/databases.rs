//! Several databases in a sharded cluster (`cluster-databases`).

use nuthatch_harness::{Server, eventually};

use crate::subcommands::succeed;
use crate::{SERVER, join};

fn with_databases(count: &str) -> Server {
    Server::start(SERVER, &["--cluster-databases", count])
}

#[test]
fn a_slot_is_counted_and_moved_with_all_its_databases() {
    simulate!();
    let [source, target, replica] = join(["4", "8", "4"].map(with_databases));
    replica.replicate(&target);
    let lines = [
        "SET a 1",
        "COPY a a DB 2",
        "MOVE a 3",
        "CLUSTER COUNTKEYSINSLOT 15495",
        "SELECT 3",
        "CLUSTER COUNTKEYSINSLOT 15495",
    ];
    assert_eq!(source.converse(&lines), ["+OK", ":1", ":1", ":0", "+OK", ":1"]);
    assert!(source.run("CLUSTER SLOT-STATS SLOTSRANGE 15495 15495").contains("Integer(2)"));
    source.refuses("SWAPDB 0 1", "not allowed in cluster mode");
    source.refuses("CLUSTER FLUSHSLOTS", "must be empty");

    // As redis-cli does it, which looks only at database 0.
    source.ok(&format!("CLUSTER SETSLOT 15495 MIGRATING {}", target.id()));
    source.run("CLUSTER GETKEYSINSLOT 15495 10");
    source.ok(&format!("CLUSTER SETSLOT 15495 NODE {}", target.id()));
    for node in [&target, &replica] {
        let lines = ["READONLY", "SELECT 2", "EXISTS a", "SELECT 3", "EXISTS a"];
        eventually("both keys arrive", || node.converse(&lines) == ["+OK", "+OK", ":1", "+OK", ":1"]);
    }
    assert_eq!(
        target.converse(&["SELECT 4", "MOVE a 4", "COPY a a DB 4"]),
        ["-ERR DB index is out of range"; 3]
    );
}

#[test]
fn imports_backups_and_restores_keep_the_databases() {
    simulate!();
    let nodes = join(["4", "4"].map(with_databases));
    nodes[0].ok(&format!("CLUSTER SETSLOT 15495 NODE {}", nodes[1].id()));
    nodes[1].await_reply("EXISTS a", "0");
    let source = Server::standalone(SERVER, &["--repl-diskless-sync-delay", "0"]);
    source.run_all(&["SELECT 1", "MSET a 1 b 2"]);
    for (node, key) in nodes.iter().zip(["b", "a"]) {
        node.ok(&format!("CLUSTER IMPORT FROM 127.0.0.1 {}", source.port));
        eventually("the import runs", || node.info("import_link_status") == "up");
        source.run_all(&["SELECT 1", &format!("MOVE {key} 3")]);
        eventually("the key moves", || node.find_info("db3").is_some());
    }
    nodes.iter().for_each(|node| node.ok("CLUSTER IMPORT STOP"));
    for subcommand in ["backup", "restore"] {
        succeed(&format!("{subcommand} {} {}/backup", nodes[0].address(), source.dir().display()));
        nodes.iter().for_each(|node| {
            assert_eq!(node.converse(&["SELECT 3", "DBSIZE", "FLUSHDB"]), ["+OK", ":1", "+OK"])
        });
    }
}

#[test]
fn the_number_rises_with_the_last_member_and_never_falls() {
    simulate!();
    let [mut first, mut second] = join(["1", "4"].map(with_databases));
    assert_eq!(second.error("SELECT 1"), "ERR SELECT is not allowed in cluster mode");
    first.set_options(&["--cluster-databases", "4"]);
    first.restart();
    for node in [&first, &second] {
        node.run_after(&["SELECT is not allowed"], "SELECT 3");
    }

    let refusal = with_databases("2").error(&format!("CLUSTER MEET 127.0.0.1 {}", first.port));
    assert!(refusal.contains("cluster-databases 4"), "{refusal}");
    second.set_options(&[]);
    assert!(!second.spawn().unwrap().wait().success());
    assert!(second.log().contains("cluster-databases 4"), "{}", second.log());
}
