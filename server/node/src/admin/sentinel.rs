//! The commands whose answer is special to the Sentinel port: SENTINEL, ROLE, INFO, HELLO and PING.
//!
//! A node that names no primary must make each client ask the next Sentinel. Most do so after a null, but Lettuce and Redisson
//! only if their handshake fails.

mod commands;

use nuthatch_cluster::standby::pair::Role as PairRole;
use nuthatch_cluster::topology::{Layout, Role};
use nuthatch_cluster::views::sentinel::{NoPrimary, Service};
use nuthatch_proto::command_table::NodeCommand;
use nuthatch_proto::resp::{Args, ReplyWriter};

use self::commands::Subcommand;
pub(crate) use self::commands::{is_for_discovery, resolve, waives_login};
use super::{Call, NO_CLUSTER, audit};
use crate::clients::ListenerKind;
use crate::cluster::control::MetadataHandle;
use crate::ops::sentinel::{describe, describe_in_any_role, master_name};
use crate::state::Node;
use crate::state::deferral::{Flow, Rules};
use crate::state::session::Session;

/// Keeps a client without a login from filling the node's memory.
const ANONYMOUS_SUBSCRIPTIONS_MAX: usize = 64;

const NO_REPLICA: &str = "NOGOODSLAVE No suitable replica to promote";

/// Not `LOADING`, after which Redisson repeats its handshake at the same node.
const NO_PRIMARY: &str =
    "ERR This node names no primary; ask another Sentinel. SENTINEL MASTERS gives the reason";

const UNSUPPORTED: &str = "ERR This port reports on its own cluster, which elects the primary itself. Use CONFIG SET on a \
                           data port to change options, and --join or nuthatch remove to change members";

const HELP: [&str; 9] = [
    "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
    "CKQUORUM <name>: check that enough voters are reachable for a failover.",
    "FAILOVER <name> [COORDINATED]: promote a replica without losing a write.",
    "GET-MASTER-ADDR-BY-NAME <name>: the primary's host and port.",
    "MASTER <name>: the primary's state.",
    "MASTERS: the same, in a list.",
    "MYID: this node's id.",
    "REPLICAS <name>: the state of each replica.",
    "SENTINELS <name>: the other nodes' Sentinel ports.",
];

/// `None` if the command runs as on any port.
#[cold]
pub(super) fn run(command: NodeCommand, call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Option<Flow> {
    let subscriptions =
        || call.session.client.subscription_counts().iter().sum::<usize>() + call.args.len() - 1;
    if matches!(command, NodeCommand::ClusterShards | NodeCommand::ClusterFailover) {
        match sentinel(call, reply) {
            Ok(flow) => return Some(flow),
            Err(error) => reply.error_bytes(&error),
        }
    } else if command == NodeCommand::Hello && fails_handshake(call) {
        // Clients take an error here for a wrong password or an old server.
        return Some(Flow::Close);
    } else if command == NodeCommand::Ping && fails_handshake(call) {
        reply.error(NO_PRIMARY);
    } else if command == NodeCommand::Info {
        info(call, reply);
    } else if command == NodeCommand::Role {
        reply.array(2);
        reply.bulk(b"sentinel");
        reply.array(1);
        reply.bulk(master_name(call.node).as_bytes());
    } else if matches!(command, NodeCommand::Subscribe | NodeCommand::PSubscribe)
        && !call.session.auth.authenticated()
        && subscriptions() > ANONYMOUS_SUBSCRIPTIONS_MAX
    {
        reply.error(&format!("NOAUTH More than {ANONYMOUS_SUBSCRIPTIONS_MAX} subscriptions need a login"));
    } else {
        return None;
    }
    Some(Flow::Done)
}

fn others_may_know(described: &Result<Service, NoPrimary>) -> bool {
    matches!(described, Err(NoPrimary::Starting | NoPrimary::Isolated | NoPrimary::NotActive))
}

fn fails_handshake(call: &Call<'_>) -> bool {
    // A script that forms a cluster by hand may first wait for PONG.
    let awaits_setup = call.node.cluster.as_ref().is_some_and(|cluster| {
        let view = cluster.view();
        view.is_registered() && view.topology.assigned() == 0 && !cluster.will_join()
    });
    let client = &call.session.client;
    !awaits_setup && !client.is_subscribed() && others_may_know(&describe(call.node, client.addr.is_tls()))
}

fn sentinel(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<Flow, Vec<u8>> {
    let (node, args) = (call.node, call.args);
    let cluster = node.cluster.as_ref().ok_or(NO_CLUSTER)?;
    let is_known = args.get(2).is_none_or(|name| name == master_name(node).as_bytes());
    let subcommand = Subcommand::parse(args)?;
    let tls = call.session.client.addr.is_tls();
    // A standby's replicas serve reads.
    let is_for_readers = matches!(subcommand, Subcommand::Replicas | Subcommand::Sentinels)
        && node.effects.standby.pair().role == PairRole::Standby;
    let described = if is_for_readers { describe_in_any_role(node, tls) } else { describe(node, tls) };
    let service = described.as_ref().map_err(NoPrimary::to_string);
    match subcommand {
        Subcommand::Unsupported => return Err(UNSUPPORTED.into()),
        // redis-rb 4 asks no other Sentinel after an error.
        Subcommand::Address if !is_known || others_may_know(&described) => reply.null_array(),
        _ if !is_known => return Err("ERR No such master with that name".into()),
        Subcommand::Address => service?.address(reply),
        Subcommand::Primary => service?.primary(reply),
        Subcommand::Primaries => {
            let service = service?;
            reply.array(1);
            service.primary(reply);
        }
        Subcommand::Replicas => service?.replicas(reply),
        Subcommand::Sentinels => service?.sentinels(reply),
        Subcommand::CheckQuorum => check_quorum(cluster, reply),
        Subcommand::MyId => reply.bulk(cluster.view().me.to_string().as_bytes()),
        Subcommand::Help => {
            reply.array(HELP.len());
            HELP.iter().for_each(|line| reply.simple(line));
        }
        Subcommand::Failover
            if args.get(3).is_some_and(|word| !word.eq_ignore_ascii_case(b"coordinated")) =>
        {
            return Err("ERR Unknown failover option specified".into());
        }
        Subcommand::Failover => {
            return Ok(call.session.finish(Rules::Work, async |call| {
                failover(call.node, call.session, call.args, call.reply).await;
                Flow::Done
            }));
        }
    }
    Ok(Flow::Done)
}

fn check_quorum(cluster: &MetadataHandle, reply: &mut ReplyWriter<'_>) {
    let view = cluster.view();
    let (peers, voters) = (cluster.observed(&view).peers, view.topology.nodes_in_role(Role::Voter));
    let quorum = voters.clone().count() / 2 + 1;
    let usable = voters.filter(|voter| peers.get(&voter.id).is_none_or(|peer| peer.connected)).count();
    if usable >= quorum {
        reply.simple(&format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        ));
    } else {
        reply.error(&format!("NOQUORUM {usable} usable Sentinels. A failover needs {quorum} voters"));
    }
}

/// SENTINEL FAILOVER. It is answered once the new primary is committed.
async fn failover(node: &Node, session: &Session, args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    let begin = reply.mark();
    match promote(node).await {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(&error),
    }
    if let Ok(spec) = resolve(None, args) {
        audit::command(node, session, spec, args, Flow::Done, reply.outcome(begin));
    }
}

async fn promote(node: &Node) -> Result<(), String> {
    let cluster = node.cluster.as_ref().ok_or(NO_CLUSTER)?;
    let topology = cluster.topology();
    if topology.layout() != Layout::Single {
        return Err(
            "ERR In a sharded cluster, send CLUSTER FAILOVER to the replica that should take over".into()
        );
    }
    let successor = describe_in_any_role(node, false)
        .map_err(|error| error.to_string())?
        .successor()
        .ok_or(NO_REPLICA)?;
    let shard = topology.shard_of(successor).ok_or(NO_REPLICA)?;
    let replica = shard.isr.iter().find(|member| member.node == successor).ok_or(NO_REPLICA)?;
    cluster.promote(shard, *replica).await.map_err(|error| error.to_string())
}

/// Says nothing about the data or the machine, because it may need no login.
fn info(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let (node, tls) = (call.node, call.session.client.addr.is_tls());
    let settings = node.config.settings();
    let service = describe(node, tls).ok();
    let server = vec![
        ("redis_version", settings.redis_version.to_owned()),
        ("nuthatch_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("redis_mode", "sentinel".to_owned()),
        ("run_id", node.run_id.clone()),
        ("tcp_port", if tls { settings.sentinel.tls_port } else { settings.sentinel.port }.to_string()),
        ("uptime_in_seconds", (call.now.0.saturating_sub(node.started.0) / 1000).to_string()),
    ];
    let clients = vec![("connected_clients", node.clients.count_at(ListenerKind::Sentinel).to_string())];
    let mut sentinel = vec![("sentinel_masters", u8::from(service.is_some()).to_string())];
    sentinel.extend(service.as_ref().map(Service::summary).map(|summary| ("master0", summary)));
    let is_named =
        |name: &str| call.args.skip(1).iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = call.args.len() == 1 || ["all", "default", "everything"].into_iter().any(is_named);
    let mut sections = Vec::new();
    for (title, fields) in [("Server", server), ("Clients", clients), ("Sentinel", sentinel)] {
        if wants_all || is_named(title) {
            let lines: String = fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect();
            sections.push(format!("# {title}\r\n{lines}"));
        }
    }
    reply.bulk(sections.join("\r\n").as_bytes());
}
