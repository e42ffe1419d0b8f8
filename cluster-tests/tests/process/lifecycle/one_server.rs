//! Checks around each step that the proxy ports of a cluster still act as one server.

use std::collections::BTreeSet;

use nuthatch_harness::{Connection, Server, eventually};

use super::deployment::{Deployment, Node};
use crate::proxy::{flatten, run, run_all};

/// What a proxy port has acknowledged before the step.
pub(super) struct Shared {
    step: usize,
    script: String,
    /// Subscribed to maintenance notifications.
    listener: Connection,
}

impl Shared {
    pub(super) fn change(deployment: &Deployment, step: usize) -> Self {
        let mut client = deployment.nodes[step % deployment.nodes.len()].server.connect_proxy();
        client.run(&format!("CONFIG SET acllog-max-len {} proxy-split-transactions yes", 200 + step));
        client.run("ACL SETUSER finder on >secret +sentinel|get-master-addr-by-name");
        client.run("CONFIG SET notify-keyspace-events hS");
        let script = run(&mut client, &format!("SCRIPT LOAD 'return {step}'"));
        client.run("HELLO 3");
        client.send_line("CLIENT MAINT_NOTIFICATIONS ON");
        Self { step, script, listener: client }
    }

    /// Each end follows its start. The step may have closed the connection, and the last event may still be running.
    fn check_notices(&mut self) {
        let mut started = BTreeSet::new();
        let mut frame = self.listener.ask("PING");
        while let Ok(words) = frame.as_ref().map(flatten) {
            let is_in_order = match &*words[0] {
                "PONG" => return,
                "OK" => true,
                "FAILED_OVER" => started.remove("FAILING_OVER"),
                "MIGRATED" => started.remove("MIGRATING"),
                start @ ("FAILING_OVER" | "MIGRATING" | "MOVING") => started.insert(start.to_owned()),
                _ => false,
            };
            assert!(is_in_order, "{words:?} after {started:?}");
            frame = self.listener.frame();
        }
    }

    pub(super) fn check(&mut self, deployment: &Deployment, sidecar: Option<&Node>) {
        self.check_notices();
        let members: Vec<&Server> = deployment.nodes.iter().chain(sidecar).map(|node| &node.server).collect();
        let mut clients = Vec::from_iter(members.iter().map(|member| member.connect_proxy()));
        for (member, client) in members.iter().zip(&mut clients) {
            member.await_text("CONFIG GET acllog-max-len", &(200 + self.step).to_string());
            member.await_text("CONFIG GET notify-keyspace-events", "hS");
            member.await_text(&format!("SCRIPT EXISTS {}", self.script), "1");
            client.run(&format!("CLIENT SETNAME step{}", self.step));
            let mut finder = member.connect_sentinel();
            finder.run("AUTH finder secret");
            finder.run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
            assert!(finder.say("SENTINEL FAILOVER mymaster").starts_with("-NOPERM"));
        }
        let client = &mut clients[self.step % members.len()];
        assert_eq!(run(client, "MULTI; MGET {a}none {b}none; EXEC"), "OK; QUEUED; nil nil");
        let mut subscriber = members[(self.step + 1) % members.len()].connect_proxy();
        subscriber.run("SUBSCRIBE __subkeyspace@0__:{a}none");
        run_all(client, "MULTI; HSET {a}none f 1; DEL {a}none; EXEC");
        assert_eq!(flatten(&subscriber.frame().expect("a message"))[2], "hset|1:f");
        // The list leaves out a member that was silent a moment ago, unless it answers quickly.
        eventually("one port lists the clients of all", || {
            run(client, "CLIENT LIST").matches(&format!(" name=step{} ", self.step)).count() == members.len()
        });
    }
}
