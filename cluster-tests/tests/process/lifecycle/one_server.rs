//! Checks around each step that the proxy ports of a cluster still act as one server.

use nuthatch_harness::{Server, eventually};

use super::deployment::{Deployment, Node};
use crate::proxy::run;

/// What a proxy port has acknowledged before the step.
pub(super) struct Shared {
    step: usize,
    script: String,
}

impl Shared {
    pub(super) fn change(deployment: &Deployment, step: usize) -> Self {
        let mut client = deployment.nodes[step % deployment.nodes.len()].server.connect_proxy();
        client.run(&format!("CONFIG SET acllog-max-len {} proxy-split-transactions yes", 200 + step));
        client.run("ACL SETUSER finder on >secret +sentinel|get-master-addr-by-name");
        Self { step, script: run(&mut client, &format!("SCRIPT LOAD 'return {step}'")) }
    }

    pub(super) fn check(&self, deployment: &Deployment, sidecar: Option<&Node>) {
        let members: Vec<&Server> = deployment.nodes.iter().chain(sidecar).map(|node| &node.server).collect();
        let mut clients = Vec::from_iter(members.iter().map(|member| member.connect_proxy()));
        for (member, client) in members.iter().zip(&mut clients) {
            member.await_text("CONFIG GET acllog-max-len", &(200 + self.step).to_string());
            member.await_text(&format!("SCRIPT EXISTS {}", self.script), "1");
            client.run(&format!("CLIENT SETNAME step{}", self.step));
            let mut finder = member.connect_sentinel();
            finder.run("AUTH finder secret");
            finder.run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
            assert!(finder.say("SENTINEL FAILOVER mymaster").starts_with("-NOPERM"));
        }
        let client = &mut clients[self.step % members.len()];
        assert_eq!(run(client, "MULTI; MGET {a}none {b}none; EXEC"), "OK; QUEUED; nil nil");
        // The list leaves out a member that was silent a moment ago, unless it answers quickly.
        eventually("one port lists the clients of all", || {
            run(client, "CLIENT LIST").matches(&format!(" name=step{} ", self.step)).count() == members.len()
        });
    }
}
