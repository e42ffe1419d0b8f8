//! The commands that change users: ACL SETUSER, DELUSER and LOAD, and `requirepass` for a cluster-wide default user.
//!
//! A standalone node applies an edit at once. A cluster node proposes its result, and computes it again if another node
//! has changed the same user first.
//!
//! The result replaces the user on every node. So the first edit of a user starts from the members' `definitions` of it
//! (`net/proxy/users`), and is refused if its result depends on which of them it starts from.

use std::collections::BTreeSet;
use std::sync::Arc;

use nuthatch_acl::{self as acl, DEFAULT_USER, Dialect, Options, User, user_name};
use nuthatch_cluster::topology::{Topology, TopologyChange};
use nuthatch_config::{option, read_acl_file};
use nuthatch_proto::resp::{Args, ReplyWriter};

use crate::admin::{Call, NO_CLUSTER, config, text};
use crate::clients::Client;
use crate::clients::users::files::Update;
use crate::clients::users::{Definition, Edits, Table};
use crate::cluster::control::MetadataHandle;
use crate::state::Node;
use crate::state::deferral::{Deferral, Flow, Rules, Task};
use crate::state::session::Session;

/// A command that changes users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    SetUser,
    DelUser,
    Load,
    RequirePass,
}

enum Edit<'a> {
    Set { name: &'a str, rules: Args<'a>, options: Options },
    Delete { names: BTreeSet<&'a str>, existed: usize },
    Replace(acl::Users),
    DefaultPassword(String),
}

impl<'a> Edit<'a> {
    fn parse(command: Command, node: &Node, args: Args<'a>) -> Result<Self, String> {
        let options = node.config.settings().acl.options;
        Ok(match command {
            Command::SetUser => Self::Set {
                name: user_name(args.at(2)).map_err(|error| format!("ERR {error}"))?,
                rules: args.skip(3),
                options: Options { idempotent: node.in_cluster(), ..options },
            },
            Command::DelUser => {
                let names: BTreeSet<_> =
                    args.skip(2).iter().filter_map(|name| user_name(name).ok()).collect();
                if names.contains(DEFAULT_USER) {
                    return Err("ERR The 'default' user cannot be removed".to_owned());
                }
                Self::Delete { names, existed: 0 }
            }
            Command::Load => {
                let users = read_acl_file(&super::acl_file(&node.config)?, options)
                    .map_err(|error| format!("ERR {error}. No user was changed"))?;
                node.users.note_in_file(Update::AclFile, &users, &node.config);
                Self::Replace(users)
            }
            Command::RequirePass if args.len() == 4 => Self::DefaultPassword(text(args.at(3))),
            Command::RequirePass => {
                return Err(
                    "ERR The default user is cluster-wide; set requirepass in a separate command".to_owned()
                );
            }
        })
    }

    fn plan(&mut self, node: &Node, table: &Table, definitions: &[Definition]) -> Result<Edits, String> {
        Ok(match self {
            Self::Set { name, rules, options } => {
                let mut present = present_users(node, table, name, definitions)?;
                if present.is_empty() {
                    present.push(User::new(*options));
                }
                let edited: Result<Vec<_>, _> =
                    present.iter().map(|user| user.apply(rules.iter(), *options)).collect();
                let edited = edited.map_err(|error| format!("ERR {error}"))?;
                let asks_for_nopass = rules.iter().any(|rule| rule.eq_ignore_ascii_case(b"nopass"));
                if !asks_for_nopass && edited.iter().any(User::is_nopass) {
                    check_no_password_is_lost(table, name, definitions)?;
                }
                common_result(name, edited)?
            }
            Self::Delete { names, existed } => {
                *existed = names.iter().filter(|name| table.get(name.as_bytes()).is_some()).count();
                // Unknown names too: another node's configuration may define them.
                names.iter().map(|&name| (name.to_owned(), None)).collect()
            }
            Self::Replace(users) => {
                // A file without the default user leaves it alone, and so never opens the server.
                let old = table.all().into_keys().filter(|name| name != DEFAULT_USER);
                old.chain(users.keys().cloned())
                    .map(|name| (name.clone(), users.get(&name).cloned()))
                    .collect()
            }
            Self::DefaultPassword(password) => {
                let password = Some(password.as_str()).filter(|password| !password.is_empty());
                let present = present_users(node, table, DEFAULT_USER, definitions)?;
                common_result(
                    DEFAULT_USER,
                    present.iter().map(|user| user.with_password(password)).collect(),
                )?
            }
        })
    }

    async fn propose(&mut self, node: &Node, definitions: &[Definition]) -> Result<(), String> {
        let cluster = node.cluster.as_ref().ok_or(NO_CLUSTER)?;
        let plan = async |_: &Topology| {
            let updates = node.users.updates(|table| self.plan(node, table, definitions))?;
            Ok([vec![TopologyChange::SetUsers { updates }]])
        };
        cluster.update(plan).await.map(drop)
    }
}

/// What an edit of a user starts from: the shared user, or else that of each member that configures it.
fn present_users(
    node: &Node,
    table: &Table,
    name: &str,
    definitions: &[Definition],
) -> Result<Vec<User>, String> {
    let own = table.get(name.as_bytes()).map(Arc::unwrap_or_clone);
    if table.is_agreed(name) {
        return Ok(Vec::from_iter(own));
    }
    let is_member = !node.cluster.as_ref().is_some_and(MetadataHandle::is_proxy_only);
    if !is_member && definitions.iter().all(|definition| matches!(definition, Definition::Unknown)) {
        return Err(format!("TRYAGAIN No member has reported its rules for user '{name}'"));
    }
    // The built-in default user means that a node's configuration says nothing, so it never replaces a password.
    let is_configured = |user: &User| {
        !(name == DEFAULT_USER && user.is_enabled() && user.is_nopass() && user.is_unrestricted())
    };
    let mut users = Vec::new();
    for definition in definitions {
        if let Definition::Present(user) = definition
            && is_configured(user)
        {
            users.push(User::clone(user));
        }
    }
    // A proxy-only node need not have the members' configuration, so its own counts only for a user that they lack.
    if users.is_empty() || (is_member && own.as_ref().is_some_and(is_configured)) {
        users.extend(own);
    }
    Ok(users)
}

/// Refuses a first edit that leaves a user without a password, if a node whose rules were not counted may have one.
fn check_no_password_is_lost(table: &Table, name: &str, definitions: &[Definition]) -> Result<(), String> {
    if table.is_agreed(name) {
        return Ok(());
    }
    let remedy = "Give a password or the rule nopass";
    if table.get(name.as_bytes()).is_some_and(|own| !own.is_nopass()) {
        return Err(format!(
            "ERR User '{name}' has a password on this node but not on all members. {remedy}"
        ));
    }
    if definitions.iter().any(|definition| matches!(definition, Definition::Unknown)) {
        return Err(format!(
            "TRYAGAIN A member has not reported whether user '{name}' has a password. {remedy}, or try later"
        ));
    }
    Ok(())
}

/// The edit that sets a user to these results, provided that they are all the same.
fn common_result(name: &str, mut results: Vec<User>) -> Result<Edits, String> {
    let Some(user) = results.pop() else { return Ok(Edits::new()) };
    // Members may list the same user in different dialects.
    let canonical = |user: &User| {
        User::parse(user.to_string().as_bytes(), Options::default()).ok().map(|user| user.to_string())
    };
    if results.iter().any(|other| canonical(other) != canonical(&user)) {
        return Err(format!(
            "ERR The members' configurations define user '{name}' differently. \
             Give all its rules with ACL SETUSER {name} reset ..."
        ));
    }
    Ok(Edits::from([(name.to_owned(), Some(Arc::new(user)))]))
}

pub(in crate::admin) fn run(command: Command, call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    if call.node.in_cluster() {
        return defer(command, call.session);
    }
    call.session.client.begin_changing_users();
    let applied = Edit::parse(command, call.node, call.args).and_then(|mut edit| {
        call.node.users.edit(|table| edit.plan(call.node, table, &[]))?;
        Ok(edit)
    });
    finish(applied, call.node, &call.session.client, reply)
}

pub(in crate::admin) fn defer(command: Command, session: &Session) -> Flow {
    if command == Command::SetUser {
        return session.defer(Deferral::Finish(Task::SetUser, Rules::Work));
    }
    session.finish(Rules::Work, async move |call| {
        run_in_cluster(command, call.node, &call.session.client, call.args, &[], call.reply).await
    })
}

pub(crate) async fn run_in_cluster(
    command: Command,
    node: &Node,
    client: &Client,
    args: Args<'_>,
    definitions: &[Definition],
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    client.begin_changing_users();
    let applied = match Edit::parse(command, node, args) {
        Ok(mut edit) => edit.propose(node, definitions).await.map(|()| edit),
        Err(error) => Err(error),
    };
    // The client's next connection may reach any member.
    if let Some(cluster) = node.cluster.as_ref().filter(|_| applied.is_ok() && client.is_proxied()) {
        cluster.await_members().await;
    }
    finish(applied, node, client, reply)
}

/// Fails if [`share_password`] would refuse.
pub(in crate::admin) fn check_password(
    node: &Node,
    password: &str,
    definitions: &[Definition],
) -> Result<(), String> {
    let mut edit = Edit::DefaultPassword(password.to_owned());
    node.users.updates(|table| edit.plan(node, table, definitions)).map(drop)
}

/// Gives the cluster's default user this password. Returns whether that was a change.
pub(in crate::admin) async fn share_password(
    node: &Node,
    password: &str,
    definitions: &[Definition],
    is_current: bool,
) -> Result<bool, String> {
    let has_it =
        |user: Arc<User>| user.with_password(Some(password).filter(|text| !text.is_empty())) == *user;
    if is_current
        && node.users.is_agreed(DEFAULT_USER)
        && node.users.get(DEFAULT_USER.as_bytes()).is_some_and(has_it)
    {
        return Ok(false);
    }
    Edit::DefaultPassword(password.to_owned()).propose(node, definitions).await.map(|()| true)
}

fn finish(
    applied: Result<Edit<'_>, String>,
    node: &Node,
    client: &Client,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    match applied {
        Err(error) => reply.error(&error),
        Ok(Edit::Delete { existed, .. }) => reply.count(existed),
        Ok(Edit::DefaultPassword(password)) => {
            node.config.note(option!("requirepass"), &password);
            config::apply(node);
            reply.ok();
        }
        Ok(Edit::Replace(_)) if node.config.settings().acl.options.dialect == Dialect::Redis70 => {
            node.users
                .states()
                .iter()
                .filter(|user| user.name != DEFAULT_USER)
                .for_each(|user| user.disconnect());
            reply.ok();
        }
        Ok(Edit::Replace(_) | Edit::Set { .. }) => reply.ok(),
    }
    if client.end_changing_users() { Flow::Close } else { Flow::Done }
}
