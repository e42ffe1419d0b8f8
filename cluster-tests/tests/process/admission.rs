//! Who may use the cluster port, and changing its credentials in a running cluster.

use nuthatch_harness::{Server, eventually};

use crate::{SERVER, blank, shard};

fn try_meet(node: &Server, member: &Server) -> String {
    node.error(&format!("CLUSTER MEET 127.0.0.1 {}", member.port))
}

#[test]
fn joining_needs_the_password() {
    simulate!();
    let (member, stranger) = (Server::start(SERVER, &["--requirepass", "pw"]), Server::start(SERVER, &[]));
    assert!(try_meet(&stranger, &member).contains("joining needs a password"));
    stranger.ok("CONFIG SET masterauth wrong");
    assert!(try_meet(&stranger, &member).contains("joining needs a password"));
    stranger.ok("CONFIG SET masterauth pw");
    stranger.meet(&member);

    let invited = Server::start(SERVER, &["--requirepass", "pw"]);
    let invite = format!("CLUSTER MEET 127.0.0.1 {}", invited.port);
    assert_eq!(member.converse(&["AUTH pw", &invite]), ["+OK"; 2]);
}

#[test]
fn a_refused_peer_is_audited() {
    simulate!();
    let file = tempfile::NamedTempFile::new().unwrap();
    let member =
        Server::start(SERVER, &["--requirepass", "pw", "--audit-logfile", file.path().to_str().unwrap()]);
    assert!(try_meet(&Server::start(SERVER, &[]), &member).contains("joining needs a password"));
    let record = r#""outcome":"auth-failed","command":"cluster-port""#;
    eventually("the record is written", || std::fs::read_to_string(&file).unwrap().contains(record));
    eventually("it warns", || member.log().contains("Refusing a peer"));
}

#[test]
fn a_node_with_the_password_joins_and_leaves_without_a_warning() {
    simulate!();
    let nodes: [Server; 2] = blank(&["--requirepass", "pw"]);
    let meet = format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].port);
    for _ in 0..3 {
        assert_eq!(nodes[1].converse(&["AUTH pw", &meet, "CLUSTER RESET"]), ["+OK"; 3]);
    }
    for node in &nodes {
        assert!(!node.log().contains("Refusing a peer"), "{}", node.log());
    }
}

#[test]
fn with_users_joining_needs_one_that_may_run_meet() {
    simulate!();
    let [member, joiner] = blank(&[]);
    member.ok("ACL SETUSER app on >pw ~* +@all -@admin");
    member.ok("ACL SETUSER node on >pw +cluster|meet");
    member.ok("ACL SETUSER default -@admin");
    assert!(try_meet(&joiner, &member).contains("joining needs a password"));
    joiner.ok("CONFIG SET masteruser app masterauth pw");
    assert!(try_meet(&joiner, &member).contains("joining needs a password"));
    joiner.ok("CONFIG SET masteruser node");
    joiner.meet(&member);
}

#[test]
fn members_stay_together_while_their_passwords_differ() {
    simulate!();
    let [primary, mut replica] = shard(&[]);
    primary.ok("CONFIG SET requirepass old");
    replica.set_options(&["--requirepass", "new"]);
    replica.restart();
    let write = || primary.converse(&["AUTH old", "SET key value", "WAIT 1 100"]);
    eventually("the replica is back", || write() == ["+OK", "+OK", ":1"]);
}

#[test]
fn a_secret_is_introduced_and_replaced_node_by_node() {
    simulate!();
    let nodes: [Server; 2] = shard(&[]);
    for secret in ["first", "second"] {
        for (option, alternate) in [(None, secret), (Some(secret), "")] {
            for node in &nodes {
                let mut words = vec!["CONFIG", "SET", "cluster-secret-alternate", alternate];
                words.extend(option.into_iter().flat_map(|secret| ["cluster-secret", secret]));
                assert_eq!(node.try_command(&words).unwrap().as_text(), Some("OK"));
                // Between members, MEET is one authenticated call.
                nodes[0].meet(&nodes[1]);
                nodes[1].meet(&nodes[0]);
            }
        }
    }
    assert!(nodes.iter().all(|node| !node.log().contains("Refusing a peer")));
    let outdated = Server::start(SERVER, &["--cluster-secret", "first"]);
    assert!(try_meet(&outdated, &nodes[0]).contains("different cluster-secret"));
}
