//! `cluster-preferred-endpoint-type`, as raw connections and the client crate see it.

use nuthatch_client::Client;
use nuthatch_harness::{Server, TIMEOUT, eventually};

use crate::{SERVER, join};

#[tokio::test]
async fn redirections_and_the_slot_map_use_the_preferred_endpoint() {
    let [owner, other] = join([(); 2].map(|()| Server::start(SERVER, &[])));
    for (hostname, preferred, shown, dialled) in [
        ("", "hostname", "?", "127.0.0.1"),
        ("localhost", "hostname", "localhost", "localhost"),
        ("localhost", "unknown-endpoint", "", "127.0.0.1"),
        ("localhost", "ip", "127.0.0.1", "127.0.0.1"),
    ] {
        owner.try_command(&["CONFIG", "SET", "cluster-announce-hostname", hostname]).unwrap();
        eventually("the name is known", || other.command("CLUSTER NODES").contains(hostname));
        other.ok(&format!("CONFIG SET cluster-preferred-endpoint-type {preferred}"));

        let moved = format!("-MOVED 12182 {shown}:{}", owner.port);
        let replies = other.converse(&["GET foo", "EVAL return 1 foo", "SPUBLISH foo x", "MULTI", "GET foo"]);
        assert_eq!(replies, [&moved, &moved, &moved, "+OK", &moved]);

        let builder =
            Client::builder([other.address().to_string()]).deadline(TIMEOUT).connect_timeout(TIMEOUT);
        let client = builder.connect().await.unwrap();
        assert_eq!(client.nodes(), [format!("{dialled}:{}", owner.port)]);
        client.set("foo", preferred).await.unwrap();
        assert_eq!(owner.command("GET foo"), preferred);
    }
}
