//! Commands about the connection, the server and the cluster: everything that is not about keys.
//!
//! Most are answered at once ([`run`]). One that waits for something, such as a commit of the metadata group,
//! leaves a task in its session ([`Session::finish`]).

pub(crate) mod acl;
pub(crate) mod audit;
pub(crate) mod client;
mod client_filter;
mod cluster;
mod config;
mod connection;
mod consistency;
pub(crate) mod debug;
pub(crate) mod failover;
pub(crate) mod flush;
mod function;
mod hotkeys;
mod import;
pub(crate) mod info;
pub(crate) mod kill;
mod latency;
mod memory;
pub(crate) mod pause;
mod persistence;
pub(crate) mod pubsub;
pub(crate) mod queries;
mod replication;
pub(crate) mod resolve;
pub(crate) mod script;
pub(crate) mod search;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod shared;
mod slowlog;
pub(crate) mod tracking;
pub(crate) mod wait;

use nuthatch_engine::{OnBusy, Report};
use nuthatch_proto::command_table::{NodeCommand, lookup, reply as table};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use self::acl::edit;
use self::cluster::{Change, Query};
use crate::clients::pubsub::Kind;
use crate::state::Node;
use crate::state::deferral::{Deferral, Flow, Rules, Task, TaskCall};
use crate::state::session::Session;

/// Redis's error for options that make no sense.
pub(crate) const SYNTAX_ERROR: &str = "ERR syntax error";

/// What is said of a subcommand that does not exist, or not with so many arguments.
pub(crate) fn wrong_subcommand(container: &str, args: Args<'_>) -> Vec<u8> {
    let name = args.get(1).unwrap_or_default();
    let help = format!("'. Try {container} HELP.");
    [b"ERR unknown subcommand or wrong number of arguments for '", name, help.as_bytes()].concat()
}

/// Redis's error for what is no number.
pub(crate) const NOT_INTEGER: &str = "ERR value is not an integer or out of range";

/// Redis's error for what only a node of a cluster can do.
pub(crate) const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

/// What a command is called with.
pub(crate) struct Call<'a> {
    pub(crate) node: &'a Node,
    pub(crate) session: &'a mut Session,
    pub(crate) now: Timestamp,
    pub(crate) args: Args<'a>,
    /// For the figures of many slots.
    pub(crate) report: &'a Report<'a>,
}

/// Runs a command, or says that it has to wait.
pub(crate) fn run(command: NodeCommand, call: Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    use NodeCommand as C;
    if call.session.client.is_sentinel()
        && let Some(flow) = sentinel::run(command, &call, reply)
    {
        return flow;
    }
    let args = call.args;
    match command {
        C::Auth => connection::auth(call, reply),
        C::Echo => reply.bulk(args.at(1)),
        C::Hello => connection::hello(call, reply),
        C::Ping if args.len() <= 2 && pubsub::in_subscribe_mode(&call) => pubsub::ping(args, reply),
        C::Ping => connection::ping(args, reply),
        C::Quit => {
            reply.ok();
            return Flow::Close;
        }
        C::Reset => connection::reset(call, reply),
        C::Select => connection::select(call, reply),
        C::Asking | C::ReadOnly | C::ReadWrite => connection::cluster_mode(command, call, reply),

        C::AclCat => acl::cat(args, reply),
        C::AclDelUser => return edit::run(edit::Command::DelUser, &call, reply),
        C::AclDryRun => acl::dry_run(&call, reply),
        C::AclGenPass => acl::gen_pass(args, reply),
        C::AclGetUser => acl::get_user(&call, reply),
        C::AclList => acl::list(&call, reply),
        C::AclLoad => return edit::run(edit::Command::Load, &call, reply),
        C::AclLog => acl::log(&call, reply),
        C::AclSave => acl::save(&call, reply),
        C::AclSetUser => return edit::run(edit::Command::SetUser, &call, reply),
        C::AclUsers => acl::users(&call, reply),
        C::AclWhoAmI => reply.bulk(call.session.auth.user_name().as_bytes()),

        C::Subscribe => pubsub::subscribe(Kind::Channel, call, reply),
        C::PSubscribe => pubsub::subscribe(Kind::Pattern, call, reply),
        C::SSubscribe => pubsub::subscribe(Kind::ShardChannel, call, reply),
        C::Unsubscribe => pubsub::unsubscribe(Kind::Channel, call, reply),
        C::PUnsubscribe => pubsub::unsubscribe(Kind::Pattern, call, reply),
        C::SUnsubscribe => pubsub::unsubscribe(Kind::ShardChannel, call, reply),
        C::Publish => pubsub::publish(call, reply),
        C::SPublish => pubsub::publish_in_shard(call, reply),
        C::PubsubChannels => pubsub::channels(Kind::Channel, call, reply),
        C::PubsubShardChannels => pubsub::channels(Kind::ShardChannel, call, reply),
        C::PubsubNumSub => pubsub::subscribers(Kind::Channel, call, reply),
        C::PubsubShardNumSub => pubsub::subscribers(Kind::ShardChannel, call, reply),
        C::PubsubNumPat => reply.count(call.node.pubsub.count(Kind::Pattern)),

        C::ClientCaching => tracking::caching(call, reply),
        C::ClientCapa => client::capa(call, reply),
        C::ClientDurability => client::durability(call, reply),
        C::ClientAfter => consistency::after(call, reply),
        C::ClientPosition => consistency::position(call, reply),
        C::ClientStaleness => consistency::staleness(call, reply),
        C::ClientGetRedir => reply.integer(tracking::redirect(call.session.tracker.as_deref())),
        C::ClientTracking => tracking::switch(call, reply),
        C::ClientTrackingInfo => tracking::info(&call, reply),
        C::ClientMaintNotifications => client::maint_notifications(call, reply),
        C::ClientNoTouch => client::no_touch(call, reply),
        C::ClientPause => pause::pause(call, reply),
        C::ClientUnpause => pause::unpause(call, reply),
        C::ClientReply => client::reply_mode(call, reply),
        C::ClientUnblock => client::unblock(call, reply),
        C::ClientGetName => client::get_name(call, reply),
        C::ClientId => reply.integer(i64::try_from(call.session.client.id).unwrap_or(i64::MAX)),
        C::ClientInfo => client::info(call, reply),
        C::ClientKill => return kill::kill(call, reply),
        C::ClientList => client::list(call, reply),
        C::ClientNoEvict => client::no_evict(call, reply),
        C::ClientSetInfo => client::set_info(call, reply),
        C::ClientSetName => client::set_name(call, reply),

        C::Command => table::all(reply),
        C::CommandCount => table::count(reply),
        C::CommandDocs => table::docs(args, reply),
        C::CommandGetKeys => table::get_keys(args, reply),
        C::CommandGetKeysAndFlags => table::get_keys_and_flags(args, reply),
        C::CommandInfo => table::info(args, reply),
        C::CommandList => table::list(args, reply),

        C::ConfigGet => config::get(call, reply),
        C::ConfigSet => return config::set(call, reply),
        C::ConfigResetStat => {
            call.node.telemetry.reset();
            call.node.acl_log.reset_stats();
            call.node.users.states().iter().for_each(|user| user.reset_stats());
            call.node.clients.budget.reset_stats();
            call.node.engine.reset_freed();
            call.node.engine.reset_database_usage();
            call.node.freeing.control.defrag.reset_stats();
            call.node.cluster.iter().for_each(|cluster| cluster.replication().usage.reset(Slot::all()));
            reply.ok();
        }
        C::ConfigRewrite => config::rewrite(call, reply),

        C::AclHelp
        | C::ClientHelp
        | C::CommandHelp
        | C::CommandlogHelp
        | C::ConfigHelp
        | C::HotKeysHelp
        | C::LatencyHelp
        | C::MemoryHelp
        | C::ModuleHelp
        | C::SlowlogHelp
        | C::ClusterHelp
        | C::JsonDebugHelp
        | C::ObjectHelp
        | C::XGroupHelp
        | C::XInfoHelp
        | C::FtCursorHelp
        | C::FunctionHelp
        | C::ScriptHelp
        | C::PubsubHelp => help(args, reply),

        C::Sync | C::PSync => return replication::sync(&call, reply),
        C::ReplConf => replication::replconf(call, reply),
        C::Save => return persistence::save(&call, reply),
        C::BgRewriteAof => persistence::bgrewriteaof(&call, reply),
        C::BgSave => persistence::bgsave(&call, reply),
        C::LastSave => persistence::lastsave(&call, reply),
        C::Failover => failover::failover(&call, reply),
        C::Role => replication::role(call, reply),
        C::ReplicaOf | C::SlaveOf => return replication::replicaof(call, reply),

        C::Info => info::info(call, reply),
        C::FunctionDelete | C::FunctionFlush | C::FunctionLoad | C::FunctionRestore => {
            return function::edit(&call, reply);
        }
        C::FunctionDump => reply.bulk(&call.node.libraries().dump()),
        C::FunctionList => function::list(&call, reply),
        C::FunctionStats => function::stats(&call, reply),
        C::ModuleList => server::module_list(reply),
        C::ScriptDebug => script::debug(args, reply),
        C::ScriptExists => script::exists(&call, reply),
        C::ScriptFlush => script::flush(&call, reply),
        C::ScriptKill | C::FunctionKill => script::kill(&call, command == C::FunctionKill, reply),
        C::ScriptShow => script::show(&call, reply),
        C::Migrate => return call.session.defer(Deferral::Finish(Task::Migrate, Rules::Write)),
        C::Monitor => server::monitor(&call, reply),
        C::PfSelfTest => server::pfselftest(&call, reply),
        C::Lolwut => server::lolwut(args, reply),
        C::Shutdown => return server::shutdown(call, reply),
        C::Time => server::current_time(call.node, reply),
        C::Wait => return wait::begin(&call, reply),
        C::WaitAof => return wait::begin_aof(&call, reply),
        C::Debug => return debug::run(call, reply),
        C::SlowlogGet
        | C::SlowlogLen
        | C::SlowlogReset
        | C::CommandlogGet
        | C::CommandlogLen
        | C::CommandlogReset => slowlog::run(command, &call, reply),
        C::HotKeysGet => hotkeys::get(&call, reply),
        C::HotKeysReset => hotkeys::reset(&call, reply),
        C::HotKeysStart => hotkeys::start(&call, reply),
        C::HotKeysStop => hotkeys::stop(&call, reply),
        C::LatencyDoctor => latency::doctor(call, reply),
        C::LatencyGraph => latency::graph(call, reply),
        C::LatencyHistogram => latency::histogram(call, reply),
        C::LatencyHistory => latency::history(call, reply),
        C::LatencyLatest => latency::latest(call, reply),
        C::LatencyReset => latency::reset(call, reply),
        C::MemoryDoctor => memory::doctor(reply),
        C::MemoryInsight => return memory::insight(&call),
        C::MemoryMallocStats => {
            reply.verbatim("txt", b"mimalloc keeps no statistics of its allocations here.\n")
        }
        C::MemoryPurge => return memory::purge(&call, reply),
        C::MemoryStats => memory::stats(call, reply),

        C::ClusterCountFailureReports => return read(Query::CountFailureReports, &call, reply),
        C::ClusterCountKeysInSlot => return read(Query::CountKeysInSlot, &call, reply),
        C::ClusterGetKeysInSlot if is_leaving(&call) => return change(Change::GetKeysInSlot, &call, reply),
        C::ClusterGetKeysInSlot => return read(Query::GetKeysInSlot, &call, reply),
        C::ClusterGetSlotMigrations => return read(Query::GetSlotMigrations, &call, reply),
        C::ClusterImport if call.node.looks_standalone_to(&call.session.client) => reply.error(NO_CLUSTER),
        C::ClusterImport => return import::begin_task(call.session),
        C::ClusterInfo => return read(Query::Info, &call, reply),
        C::ClusterKeySlot => return read(Query::KeySlot, &call, reply),
        C::ClusterLinks => return read(Query::Links, &call, reply),
        C::ClusterMyId => return read(Query::MyId, &call, reply),
        C::ClusterMyShardId => return read(Query::MyShardId, &call, reply),
        C::ClusterNodes => return read(Query::Nodes, &call, reply),
        C::ClusterReplicas | C::ClusterSlaves => return read(Query::Replicas, &call, reply),
        C::ClusterShards => return read(Query::Shards, &call, reply),
        C::ClusterSlotStats => return read(Query::SlotStats, &call, reply),
        C::ClusterSlots => return read(Query::Slots, &call, reply),
        C::ClusterBumpEpoch => return read(Query::BumpEpoch, &call, reply),
        C::ClusterSaveConfig => return read(Query::SaveConfig, &call, reply),
        C::ClusterSetConfigEpoch => return read(Query::SetConfigEpoch, &call, reply),

        C::ClusterAddSlots => return change(Change::AddSlots, &call, reply),
        C::ClusterAddSlotsRange => return change(Change::AddSlotsRange, &call, reply),
        C::ClusterCancelSlotMigrations => return change(Change::CancelSlotMigrations, &call, reply),
        C::ClusterDelSlots => return change(Change::DelSlots, &call, reply),
        C::ClusterDelSlotsRange => return change(Change::DelSlotsRange, &call, reply),
        C::ClusterFlushSlots => return change(Change::FlushSlots, &call, reply),
        C::ClusterAcceptCopy => return change(Change::AcceptCopy, &call, reply),
        C::ClusterFailover => return change(Change::Failover, &call, reply),
        C::ClusterForceEmpty => return change(Change::ForceEmpty, &call, reply),
        C::ClusterForget => return change(Change::Forget, &call, reply),
        C::ClusterMeet => return change(Change::Meet, &call, reply),
        C::ClusterMigrateSlots => return change(Change::MigrateSlots, &call, reply),
        C::ClusterNode => return change(Change::Node, &call, reply),
        C::ClusterRecover => return change(Change::Recover, &call, reply),
        C::ClusterRebalance => return change(Change::Rebalance, &call, reply),
        C::ClusterReplicate => return change(Change::Replicate, &call, reply),
        C::ClusterReset => return change(Change::Reset, &call, reply),
        C::ClusterSetSlot => return change(Change::SetSlot, &call, reply),
        C::ClusterStandby => return change(Change::Standby, &call, reply),
        C::ClusterUnset => return change(Change::Unset, &call, reply),
    }
    Flow::Done
}

/// CLUSTER's readings are answered at once.
fn read(query: Query, call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    match call.node.cluster.as_ref().filter(|_| !call.node.looks_standalone_to(&call.session.client)) {
        Some(handle) => {
            let is_tls = call.session.client.addr.is_tls();
            let call = cluster::Call {
                handle,
                node: call.node,
                args: call.args,
                db: call.session.db,
                report: call.report,
            };
            cluster::read(query, call, is_tls, reply);
        }
        None => reply.error(NO_CLUSTER),
    }
    Flow::Done
}

/// Whether the keys of a slot are on their way to another node.
fn is_leaving(call: &Call<'_>) -> bool {
    let Some(handle) = &call.node.cluster else { return false };
    cluster::is_leaving(cluster::Call {
        handle,
        node: call.node,
        args: call.args,
        db: call.session.db,
        report: call.report,
    })
}

/// CLUSTER's changes wait for the metadata group.
fn change(change: Change, call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    if !call.node.looks_standalone_to(&call.session.client) {
        return defer_change(change, call.session);
    }
    reply.error(NO_CLUSTER);
    Flow::Done
}

fn defer_change(change: Change, session: &Session) -> Flow {
    session.finish(Rules::Work, async move |TaskCall { node, session, args, reply, .. }| {
        let Some(handle) = &node.cluster else {
            reply.error(NO_CLUSTER);
            return Flow::Done;
        };
        let may_be_repeat = change == Change::ConfigSet && session.client.forwarded.is_some();
        if may_be_repeat && cluster::settings::is_repeat(handle, args).await {
            reply.ok();
        } else {
            let report = &node.engine.report(OnBusy::Wait);
            cluster::change(change, cluster::Call { handle, node, args, db: session.db, report }, reply)
                .await;
        }
        Flow::Done
    })
}

/// EXEC of commands that are all about the cluster.
pub(crate) fn defer_cluster_transaction(session: &Session) -> Flow {
    session.finish(Rules::Untimed, async |call| {
        cluster::exec(call.node, call.session, call.reply).await;
        Flow::Done
    })
}

fn help(args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    if let Some(container) = args.get(0).and_then(lookup) {
        table::help(container, reply);
    }
}

/// Text that came from a client, for messages and for keeping.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
