//! The proxy port when its node stops, and when a client closes its connection.

use std::net::{Shutdown, TcpStream};
use std::thread;

use nuthatch_harness::{Connection, eventually};

use super::{await_blocked, next, run, run_all, trio};

/// Repeats a command until the connection ends, and counts the replies.
fn repeat(mut client: Connection, command: &str) -> usize {
    let replies = std::iter::from_fn(|| client.ask(command).ok());
    replies.inspect(|reply| assert_eq!(reply.as_error(), None)).count()
}

#[test]
fn a_stopping_node_answers_every_request_that_has_run() {
    simulate!();
    let mut nodes = trio(&[]);
    let observer = &mut nodes[2].connect_proxy();
    for stopped in [1, 0] {
        run_all(observer, "FLUSHALL");
        let mut idle = nodes[stopped].connect_proxy();
        idle.send_line("BLPOP nothing 0");
        await_blocked(&nodes[0], 1);
        let clients =
            ["BLMOVE jobs done LEFT LEFT 0", "RPUSH done job"].repeat(3).into_iter().map(|command| {
                let client = nodes[stopped].connect_proxy();
                thread::spawn(move || repeat(client, command))
            });
        let clients = Vec::from_iter(clients);
        eventually("the clients work", || run(observer, "LLEN done").len() > 2);
        nodes[stopped].signal("TERM");
        while !clients.iter().all(|client| client.is_finished()) {
            run_all(observer, "RPUSH jobs job job");
        }
        idle.expect_closed();
        nodes[stopped].wait();
        let answered: usize = clients.into_iter().map(|client| client.join().unwrap()).sum();
        assert_eq!(run(observer, "LLEN done"), answered.to_string());
        nodes[stopped].restart();
        nodes.settle();
    }
}

#[test]
fn a_draining_node_refuses_connections_and_lets_a_transaction_end() {
    simulate!();
    let mut nodes = trio(&[]);
    let [mut client, mut idle, mut stuck] = [(); 3].map(|()| nodes[1].connect_proxy());
    run_all(&mut client, "WATCH a; MULTI; INCR a");
    run_all(&mut stuck, "MULTI");
    nodes[1].signal("TERM");
    idle.expect_closed();
    assert!(TcpStream::connect(nodes[1].proxy_address()).is_err());
    assert_eq!(run(&mut client, "EXEC"), "1");
    client.expect_closed();
    stuck.expect_closed();
    assert!(nodes[1].process().wait().success());
}

#[test]
fn a_node_serves_during_the_drain_delay_until_a_second_signal() {
    simulate!();
    let mut nodes = trio(&["--proxy-drain-delay", "3600000"]);
    nodes[1].signal("TERM");
    eventually("it has the signal", || nodes[1].log().contains("Received SIGTERM"));
    assert_eq!(run(&mut nodes[1].connect_proxy(), "INCR a"), "1");
    nodes[1].stop();
}

#[test]
fn the_requests_of_a_client_that_leaves_run_as_on_one_server() {
    simulate!();
    let nodes = trio(&[]);
    let mut sent = 0;
    thread::scope(|scope| {
        let failovers = scope.spawn(|| [1, 0, 2, 0].into_iter().for_each(|to| nodes.fail_over(to)));
        while !failovers.is_finished() {
            nodes[2].connect_proxy().send("SELECT 1\r\nINCR a\r\nSELECT 0\r\nINCR a\r\nDBSIZE\r\nINCR b\r\n");
            sent += 1;
            let mut worker = nodes[2].connect_proxy();
            worker.send("RPUSH jobs job\r\nBLPOP jobs 0\r\nBLPOP jobs 0\r\n");
            worker.stream().shutdown(Shutdown::Write).unwrap();
            assert_eq!([next(&mut worker), next(&mut worker)], ["1", "jobs job"]);
            worker.expect_closed();
        }
    });
    let observer = &mut nodes[2].connect_proxy();
    eventually("every write has run", || run(observer, "GET b") == sent.to_string());
}

#[test]
fn the_requests_of_a_client_that_leaves_during_an_outage_do_not_run_later() {
    simulate!();
    let mut nodes = trio(&[]);
    nodes[0].kill();
    for request in ["SET a old", "BLPOP jobs 0"] {
        nodes[1].connect_proxy().send_line(request);
    }
    let client = &mut nodes[1].connect_proxy();
    assert_eq!(run(client, "GET a; RPUSH jobs job"), "nil; 1");
    eventually("the others are gone", || nodes[1].number("proxy_port_clients") == 1);
    assert_eq!(run(client, "GET a; LLEN jobs"), "nil; 1");
}
