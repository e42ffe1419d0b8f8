//! A client never becomes another user unnoticed.

use std::io::{Read, Write};

use nuthatch_harness::{Kind, eventually};

use super::{cluster, connect, set, sidecar, socket, start};

const USER: [&str; 2] = ["ACL SETUSER cache on >secret ~* +@all db=1", "RPUSH jobs a"];

#[test]
fn a_set_is_a_write_on_a_port_that_needs_no_login() {
    simulate!();
    let server = start(Kind::Standalone, "");
    server.run_all(&USER);
    for (key, value) in [("auth", "default profile"), ("right", "cache secret"), ("wrong", "cache hit")] {
        assert_eq!(set(&mut connect(&server), key, value), "STORED");
        assert_eq!(server.run(&format!("EXISTS {key}")), "1");
    }
    assert_eq!(server.number("acl_access_denied_auth"), 0);

    // A client whose binary login fails does not go on as the default user.
    let sasl = [&[0x80, 0x21, 0, 5][..], &[0; 7], &[13], &[0; 12], b"PLAIN\0cache\0x"].concat();
    let flush = [&[0x80, 0x08][..], &[0; 22]].concat();
    let mut binary = socket(&server, "memcached-port");
    binary.write_all(&[sasl, flush].concat()).unwrap();
    binary.read_to_end(&mut Vec::new()).unwrap();
    assert_eq!(server.run("DBSIZE"), "4");
}

#[test]
fn a_server_without_passwords_goes_on_after_a_binary_login() {
    simulate!();
    let server = start(Kind::Standalone, "");
    let sasl = [&[0x80, 0x21, 0, 5][..], &[0; 7], &[13], &[0; 12], b"PLAIN\0cache\0x"].concat();
    let [flush, quit] = [0x08, 0x07].map(|opcode| [&[0x80, opcode][..], &[0; 22]].concat());
    assert_eq!(set(&mut connect(&server), "k", "v"), "STORED");
    let mut binary = socket(&server, "memcached-port");
    binary.write_all(&[sasl, flush, quit].concat()).unwrap();
    let mut replies = Vec::new();
    binary.read_to_end(&mut replies).unwrap();
    assert_eq!((&replies[6..8], &*server.run("DBSIZE")), (&[0, 0][..], "0"));
}

#[test]
fn a_node_without_memcached_user_takes_that_of_the_members() {
    simulate!();
    let nodes = cluster(1, 0, "--memcached-user app");
    nodes[0].ok("ACL SETUSER app on >secret ~app:* +@all");
    nodes[0].ok("ACL SETUSER own on >secret ~own:* +@all");
    for (options, allowed, denied) in [("", "app:k", "own:k"), ("--memcached-user own", "own:k", "app:k")] {
        let entry = sidecar(&nodes[0], options);
        eventually("the client has its user", || {
            let mut socket = socket(&entry, "memcached-port");
            let mut replies = String::new();
            let _ = socket.write_all(format!("mg {allowed}\r\nmg {denied}\r\nquit\r\n").as_bytes());
            let _ = socket.read_to_string(&mut replies);
            replies.starts_with("EN\r\nCLIENT_ERROR No permissions")
        });
    }
}
