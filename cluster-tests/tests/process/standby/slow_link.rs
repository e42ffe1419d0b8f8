//! A standby whose link slows down.

use std::time::Duration;

use nuthatch_harness::data::text;
use nuthatch_harness::{Server, eventually};

use super::RECOPIES;
use crate::subcommands::succeed;
use crate::{blank, form};

/// Writes 10 MB, under other keys in each round.
fn write(node: &Server, round: usize) {
    let mut connection = node.connect();
    for key in round * 100..(round + 1) * 100 {
        connection.run_words(&["SET", &key.to_string(), &text(key * 100_000, 100_000)]);
    }
}

#[test]
fn a_link_that_slows_down_stays_up_and_copies_nothing_again() {
    simulate!();
    let [[active], [standby]] = [(); 2].map(|()| form(blank::<1>(&[]), 1, 0));
    let link = active.link_to(&standby);
    let shape = |rate| link.shape(Duration::from_millis(20), Some(rate));
    // The first drop meets the initial copy, and the others meet the log.
    write(&active, 0);
    shape(25_000_000);
    succeed(&format!("standby follow {} {}", standby.address(), active.address()));
    for (round, rate) in [(1, 400_000), (2, 2_500_000), (3, 200_000)] {
        write(&active, round);
        shape(rate);
        standby.await_reply("DBSIZE", &(100 * (round + 1)).to_string());
        shape(25_000_000);
    }
    eventually("the link is up", || standby.info("standby_links_up") == "1");
    assert_eq!(standby.number(RECOPIES), 0);
    assert!(!standby.log().contains("Cannot follow"), "{}", standby.log());
}
