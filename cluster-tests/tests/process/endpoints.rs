//! `cluster-preferred-endpoint-type`, as raw connections and the client crate see it.

use nuthatch_client::Client;

use crate::client::deployment::patient;
use crate::{blank, join};

#[tokio::test]
async fn redirections_and_the_slot_map_use_the_preferred_endpoint() {
    simulate!();
    let [owner, other] = join(blank(&[]));
    for (hostname, preferred, shown, dialled) in [
        ("", "hostname", "?", "127.0.0.1"),
        ("localhost", "hostname", "localhost", "localhost"),
        ("localhost", "unknown-endpoint", "", "127.0.0.1"),
        ("localhost", "ip", "127.0.0.1", "127.0.0.1"),
    ] {
        owner.connect().run_words(&["CONFIG", "SET", "cluster-announce-hostname", hostname]);
        other.await_text("CLUSTER NODES", hostname);
        other.ok(&format!("CONFIG SET cluster-preferred-endpoint-type {preferred}"));

        let moved = format!("-MOVED 12182 {shown}:{}", owner.port);
        let replies = other.converse(&["GET foo", "EVAL return 1 foo", "SPUBLISH foo x", "MULTI", "GET foo"]);
        assert_eq!(replies, [&moved, &moved, &moved, "+OK", &moved]);

        let client = patient(Client::builder([other.address().to_string()])).connect().await.unwrap();
        assert_eq!(client.nodes(), [format!("{dialled}:{}", owner.port)]);
        client.set("foo", preferred).await.unwrap();
        assert_eq!(owner.run("GET foo"), preferred);
    }
}
