//! MIGRATE between two servers.

use super::start;

#[test]
fn a_key_that_is_refused_holds_no_other_back() {
    simulate!();
    let (from, to) = (start(&[]), start(&[]));
    let (mut here, mut there) = (from.connect(), to.connect());
    here.talk(&[("MSET k1 a k2 a k3 a", "+OK")]);
    there.talk(&[("SET k2 b", "+OK")]);
    let order = format!("MIGRATE 127.0.0.1 {} \"\" 0 60000 KEYS k1 k2 none k3", to.port);
    let refused = "-ERR Target instance replied with error: BUSYKEY Target key name already exists.";
    here.talk(&[(&order, refused), ("EXISTS k1 k3", ":0"), ("GET k2", "$1\r\na")]);
    there.talk(&[("MGET k1 k2 k3", "*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\na")]);
    here.talk(&[(&order, refused), (&order.replace("KEYS", "REPLACE KEYS"), "+OK"), ("DBSIZE", ":0")]);
}
