//! Asks the other members how they define a user that the cluster does not share yet, before an edit shares it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_acl::{User, user_name};
use nuthatch_cluster::forwarding::entry::Channel;
use nuthatch_cluster::forwarding::replies::{elements, string};
use nuthatch_cluster::topology::NodeState;
use nuthatch_proto::ids::NodeId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::host::Entry;
use super::{Links, query};
use crate::clients::Client;
use crate::clients::users::Definition;
use crate::state::session::Session;
use crate::transport::pipe::Buffer;

/// How long a member has to answer. A member that hangs must not prevent a change of users.
const TIMEOUT: Duration = Duration::from_secs(2);

const ACL_LIST: &[u8] = b"*2\r\n$3\r\nacl\r\n$4\r\nlist\r\n";

impl Links {
    /// How each other member defines the user of that name. Empty for a shared user.
    pub(in crate::net) async fn user_definitions(
        self: &Rc<Self>,
        session: &Session,
        name: &[u8],
    ) -> Vec<Definition> {
        let node = &self.thread.node;
        let view = self.cluster.view();
        let Ok(name) = user_name(name) else { return Vec::new() };
        if node.users.is_agreed(name) {
            return Vec::new();
        }
        let mut requests = JoinSet::new();
        let mut definitions = Vec::new();
        for member in view.topology.nodes().filter(|member| member.id != view.me) {
            if member.state == NodeState::Failed {
                definitions.push(Definition::Unknown);
            } else {
                let list = list_users(Rc::clone(self), member.id, Arc::clone(&session.client));
                requests.spawn_local(timeout(TIMEOUT, list));
            }
        }
        let options = node.config.settings().acl.options;
        let prefix = format!("user {name} ");
        while let Some(answer) = requests.join_next().await {
            let Ok(Ok(Some(list))) = answer else {
                definitions.push(Definition::Unknown);
                continue;
            };
            let rules = elements(&list).find_map(|line| string(line).strip_prefix(prefix.as_bytes()));
            definitions.push(match rules.map(|rules| User::parse(rules, options)) {
                Some(Ok(user)) => Definition::Present(Box::new(user)),
                Some(Err(_)) => Definition::Unknown,
                None => Definition::Absent,
            });
        }
        // A concurrent edit may have shared the user, and reached only some of the members when they answered.
        if !definitions.is_empty() {
            self.cluster.catch_up().await;
        }
        definitions
    }
}

/// The member's reply to ACL LIST.
async fn list_users(links: Rc<Links>, member: NodeId, client: Arc<Client>) -> Option<Buffer> {
    let mut host = Entry::new(links, client).await;
    let mut channel = Channel::for_queries(&mut host, member);
    let reply = query::ask(&mut channel, &mut host, ACL_LIST, 1).await?;
    reply.starts_with(b"*").then_some(reply)
}
