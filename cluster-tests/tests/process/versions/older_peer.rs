//! A node that meets a release below the oldest cluster version.

use std::convert::Infallible;
use std::fs;
use std::future::ready;
use std::path::Path;

use nuthatch_cluster::topology::ClusterVersion;
use nuthatch_harness::{Kind, Server, eventually};
use nuthatch_node::RaftLog;
use nuthatch_proto::rpc::{ProbeRequest, ProbeResponse};
use tokio::runtime::Runtime;
use tonic::server::Grpc;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::released::{PORTS, RELEASES, lock_ports};
use crate::{SERVER, copy_directory};

const PEER_PORT: u16 = PORTS[1];

/// A stopped node with files of that release, and the group that they name.
fn old_node(release: &str) -> (Server, Vec<u8>) {
    let fixture = Path::new(RELEASES).join(release).join("cluster").join(PORTS[0].to_string());
    let scratch = tempfile::tempdir().expect("a temporary directory");
    copy_directory(&fixture, scratch.path());
    let stored = RaftLog::open(scratch.path()).and_then(|log| log.load());
    let group = stored.expect("the fixture opens").expect("it is not blank").machine.group();
    let mut node = Server::stopped(Kind::Node, SERVER, &[]);
    node.port = PORTS[0];
    copy_directory(&fixture, node.dir());
    (node, group.0.to_vec())
}

/// Answers until it is dropped.
fn start_peer(group: &[u8], max_version: Option<u32>) -> Runtime {
    let answer =
        ProbeResponse { group_id: group.to_vec().into(), known_nodes: 3, max_version, ..Default::default() };
    let probe =
        service_fn(move |_: Request<ProbeRequest>| ready(Ok::<_, Status>(Response::new(answer.clone()))));
    let service = service_fn(move |request: hyper::Request<tonic::body::Body>| {
        let probe = probe.clone();
        async move {
            if !request.uri().path().ends_with("/Probe") {
                return Ok::<_, Infallible>(Status::unimplemented("a mock").into_http());
            }
            Ok(Grpc::new(ProstCodec::<ProbeResponse, ProbeRequest>::default()).unary(probe, request).await)
        }
    });
    let runtime = Runtime::new().expect("a runtime");
    let listener = runtime
        .block_on(tokio::net::TcpListener::bind(("127.0.0.1", PEER_PORT + 10_000)))
        .expect("the port is locked");
    runtime
        .spawn(tonic::transport::Server::builder().serve_with_incoming(service, TcpIncoming::from(listener)));
    runtime
}

#[track_caller]
fn assert_names_the_release(text: &str) {
    assert!(
        text.contains(&format!("Upgrade all nodes to release {} first", ClusterVersion::OLDEST_RELEASE)),
        "{text}"
    );
}

#[test]
fn a_node_changes_no_file_beside_an_older_member() {
    // Real time: the mock runs its own threads in the test.
    let _lock = lock_ports();
    for (release, max_version) in [("c55d0b4", None), ("b08a6498", Some(7))] {
        let (node, group) = old_node(release);
        let contents =
            || Vec::from_iter(node.files().iter().map(|name| fs::read(node.dir().join(name)).unwrap()));
        let before = contents();
        let _peer = start_peer(&group, max_version);
        let (status, said) = node.start_another_here();
        assert_eq!(status.code(), Some(1), "{said}");
        assert_names_the_release(&said);
        assert!(contents() == before, "{release}");
    }
}

#[test]
fn a_waiting_node_exits_when_an_older_member_starts() {
    // Real time: the mock runs its own threads in the test.
    let _lock = lock_ports();
    let (mut node, group) = old_node("b08a6498");
    node.restart();
    assert_eq!(node.cluster_info("cluster_version"), "7");
    assert_eq!(node.cluster_info("cluster_state"), "fail");
    let _peer = start_peer(&group, Some(7));
    eventually("it exits", || node.has_ended());
    assert_names_the_release(&node.log());
}

#[test]
fn a_node_does_not_join_an_older_cluster() {
    // Real time: the mock runs its own threads in the test.
    let _lock = lock_ports();
    let _peer = start_peer(&[7; 16], Some(7));
    let node = Server::start(SERVER, &[]);
    assert_names_the_release(&node.error(&format!("CLUSTER MEET 127.0.0.1 {PEER_PORT}")));
    node.ok("CLUSTER ADDSLOTS 0");
}
