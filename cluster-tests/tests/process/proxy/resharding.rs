//! A slot stays with its shard while a replica lacks the receipt of a write to it.

use nuthatch_proto::slot::Slot;

use super::{next, run, start};
use crate::form;

#[test]
fn a_slot_moves_only_when_its_receipts_are_committed() {
    simulate!();
    let options = ["--cluster-durability", "insync", "--cluster-failover-timeout", "30000"];
    let [source, replica, target] = form([(); 3].map(|()| start(&options)), 1, 1);
    let slot = Slot::of_key(b"jobs").number();
    let give = format!("CLUSTER SETSLOT {slot} NODE {}", target.id());
    let client = &mut target.connect_proxy();
    assert_eq!(run(client, "RPUSH jobs last"), "1");
    replica.signal("STOP");
    client.send_line("LPOP jobs");
    source.await_text("INFO commandstats", "cmdstat_lpop");

    // An empty slot would change owner without a migration.
    source.refuses(&give, "I still hold keys");
    source.start_migration(slot..=slot, &target);
    source.await_text("CLUSTER GETSLOTMIGRATIONS", "failed");

    replica.signal("CONT");
    assert_eq!(next(client), "last");
    // The planner retries it.
    source.await_text("CLUSTER GETSLOTMIGRATIONS", "success");
}
