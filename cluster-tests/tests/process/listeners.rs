//! What the Sentinel port and the proxy port share with the data port: options, users, limits and counts.

use nuthatch_harness::{Kind, Server, eventually};

use crate::SERVER;

#[test]
fn conflicting_options_are_named_at_startup() {
    simulate!();
    for (kind, options, expected) in [
        (Kind::Standalone, "--sentinel-port 1", "'sentinel-port': requires cluster-enabled yes"),
        (Kind::Standalone, "--proxy-port 1", "'proxy-port': requires cluster-enabled yes"),
        (Kind::Node, "--tls-proxy-port 1", "'tls-proxy-port': requires tls-port"),
        (Kind::Node, "--sentinel-port 1 --proxy-port 1", "port 1 is already used by 'sentinel-port'"),
        (Kind::Node, "--cluster-port 1 --proxy-port 1", "port 1 is already used by 'cluster-port'"),
        (Kind::Node, "--sentinel-master-name a,b", "'sentinel-master-name': expected a name"),
    ] {
        let mut server = Server::stopped(kind, SERVER, &options.split(' ').collect::<Vec<_>>());
        let error = server.try_restart().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn every_port_asks_for_the_password_and_counts_towards_maxclients() {
    simulate!();
    let node = Server::start_with_listeners(SERVER, &["--requirepass", "secret"]);
    let mut clients = [node.connect(), node.connect_sentinel(), node.connect_proxy(), node.connect_proxy()];
    for client in &mut clients {
        assert!(client.say("PING").starts_with("-NOAUTH"));
        assert_eq!(client.say("AUTH secret"), "+OK");
    }
    let counts = "data_port_clients:1\r\nsentinel_port_clients:1\r\nproxy_port_clients:2\r\n";
    eventually(counts, || clients[0].ask("INFO clients").unwrap().as_text().unwrap().contains(counts));
    assert_eq!(clients[0].say("CONFIG SET maxclients 4 proxy-timeout 9 proxy-order strict"), "+OK");
    for mut refused in [node.connect_sentinel(), node.connect_proxy()] {
        assert_eq!(refused.hear(), "-ERR max number of clients reached");
    }
    assert!(clients[0].say("CONFIG SET proxy-port 1").contains("requires a restart"));
}
