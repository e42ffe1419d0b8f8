//! Rows of the commands on the connection, with CLIENT and its subcommands.
//!
//! The node runs them all; none takes a key. Those with `NO_AUTH` are what a client may say before it is known.

use super::row::{ADMIN, ALLOW_BUSY, FAST, LOADING, NO_AUTH, NO_MULTI, NOSCRIPT, STALE, row};
use super::{Acl, CommandSpec, Group, Handler, Merge, NodeCommand, Routing, Targets};

const fn node(name: &'static str, command: NodeCommand, arity: i8) -> CommandSpec {
    row(name, Handler::Node(command), arity, Group::Connection).routing(Routing::Connection)
}

const fn container(name: &'static str) -> CommandSpec {
    row(name, Handler::Container, -2, Group::Connection)
}

pub(super) const ROWS: &[CommandSpec] = &[
    node("auth", NodeCommand::Auth, -2)
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, NO_AUTH, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("1.0.0")
        .history(&[("6.0.0", "Takes a user name before the password.")])
        .cost("O(N), N the number of the user's passwords")
        .syntax("[username] password")
        .about("Authenticates the connection."),
    container("client")
        .since("2.4.0")
        .cost("Depends on the subcommand.")
        .about("Inspects and controls client connections.")
        .subcommands(CLIENT_SUBCOMMANDS),
    node("echo", NodeCommand::Echo, 2)
        .flags(&[LOADING, STALE, FAST])
        .acl(Acl::CONNECTION)
        .routing(Routing::Keys)
        .since("1.0.0")
        .cost("O(1)")
        .syntax("message")
        .about("Returns the message."),
    node("hello", NodeCommand::Hello, -1)
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, NO_AUTH, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("6.0.0")
        .history(&[("6.2.0", "Without arguments, tells of the connection and changes nothing.")])
        .cost("O(1)")
        .syntax("[protover [AUTH username password] [SETNAME clientname]]")
        .about("Agrees on the protocol version; authenticates and names the connection on the way."),
    node("ping", NodeCommand::Ping, -1)
        .flags(&[FAST])
        .acl(Acl::CONNECTION)
        .routing(Routing::Keys)
        .since("1.0.0")
        .cost("O(1)")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .syntax("[message]")
        .about("Answers PONG, or the message."),
    node("quit", NodeCommand::Quit, -1)
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, NO_AUTH, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("1.0.0")
        .deprecated("7.2.0", "just closing the connection")
        .cost("O(1)")
        .about("Closes the connection."),
    node("reset", NodeCommand::Reset, 1)
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, NO_AUTH, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("6.2.0")
        .cost("O(1)")
        .about("Brings the connection back to its first state."),
    node("select", NodeCommand::Select, 2)
        .flags(&[LOADING, STALE, FAST, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("1.0.0")
        .cost("O(1)")
        .syntax("index")
        .about("Chooses the connection's database."),
];

const CLIENT_SUBCOMMANDS: &[CommandSpec] = &[
    node("after", NodeCommand::ClientAfter, -3)
        .flags(&[NOSCRIPT, LOADING, STALE, NO_MULTI, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("7.2.0")
        .cost("O(N), N the number of shards in the token")
        .syntax("<OFF | token [token ...]>")
        .about("Makes the connection's reads reflect the writes of tokens from CLIENT POSITION; not in Redis."),
    node("caching", NodeCommand::ClientCaching, 3)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("6.0.0")
        .cost("O(1)")
        .syntax("<YES | NO>")
        .about("Says whether the keys of the next command are tracked."),
    node("capa", NodeCommand::ClientCapa, -3)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("8.0.0")
        .cost("O(1)")
        .syntax("capability [capability ...]")
        .about("Declares what the client supports. With `redirect`, a standalone replica sends it to the primary."),
    node("durability", NodeCommand::ClientDurability, 3)
        .flags(&[NOSCRIPT, LOADING, STALE, NO_MULTI])
        .acl(Acl::CONNECTION)
        .since("7.2.0")
        .cost("O(1)")
        .syntax("<ASYNC | INSYNC>")
        .about("Says whether the connection's writes are answered when the primary has them, or when all replicas in sync have; not in Redis."),
    node("getname", NodeCommand::ClientGetName, 2)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("2.6.9")
        .cost("O(1)")
        .about("Returns the connection's name."),
    node("getredir", NodeCommand::ClientGetRedir, 2)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("6.0.0")
        .cost("O(1)")
        .about("Returns the id of the client that is told of tracked keys."),
    node("help", NodeCommand::ClientHelp, 2)
        .flags(&[LOADING, STALE])
        .acl(Acl::CONNECTION)
        .since("5.0.0")
        .cost("O(1)")
        .about("Returns help on the subcommands."),
    node("id", NodeCommand::ClientId, 2)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("5.0.0")
        .cost("O(1)")
        .about("Returns the connection's id."),
    node("info", NodeCommand::ClientInfo, 2)
        .flags(&[NOSCRIPT, LOADING, STALE])
        .acl(Acl::CONNECTION)
        .since("6.2.0")
        .cost("O(1)")
        .tips(&["nondeterministic_output"])
        .about("Describes the connection."),
    node("kill", NodeCommand::ClientKill, -3)
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .acl(Acl::CONNECTION)
        .since("2.4.0")
        .history(&[("2.8.12", "Takes filters, ID among them, besides an address."), ("3.2.0", "TYPE knows master."), ("5.0.0", "TYPE says replica; slave still works."), ("6.2.0", "Takes LADDR.")])
        .cost("O(N), N the number of connections")
        .syntax("<ip:port | [ID client-id [client-id ...]] [TYPE <NORMAL | MASTER | PRIMARY | SLAVE | REPLICA | PUBSUB>] [USER username] [ADDR ip:port] [LADDR ip:port] [SKIPME <YES | NO>] [MAXAGE maxage] [NAME name] [IDLE idle] [FLAGS flags] [LIB-NAME lib-name] [LIB-VER lib-ver] [DB db] [CAPA capa] [IP ip] [NOT-ID client-id [client-id ...]] [NOT-TYPE type] [NOT-USER username] [NOT-ADDR ip:port] [NOT-LADDR ip:port] [NOT-NAME name] [NOT-FLAGS flags] [NOT-LIB-NAME lib-name] [NOT-LIB-VER lib-ver] [NOT-DB db] [NOT-CAPA capa] [NOT-IP ip]>")
        .about("Closes connections, chosen by address or by filters."),
    node("list", NodeCommand::ClientList, -2)
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .acl(Acl::CONNECTION)
        .since("2.4.0")
        .history(&[("2.8.12", "Lines have an id."), ("5.0.0", "Takes TYPE."), ("6.0.0", "Lines have a user."), ("6.2.0", "Takes ID. Lines have argv-mem, tot-mem, laddr and redir."), ("7.0.0", "Lines have resp, multi-mem, rbs and rbp."), ("7.0.3", "Lines have ssub.")])
        .cost("O(N), N the number of connections")
        .tips(&["nondeterministic_output"])
        .syntax("[ID client-id [client-id ...]] [TYPE <NORMAL | MASTER | PRIMARY | SLAVE | REPLICA | PUBSUB>] [USER username] [ADDR ip:port] [LADDR ip:port] [SKIPME <YES | NO>] [MAXAGE maxage] [NAME name] [IDLE idle] [FLAGS flags] [LIB-NAME lib-name] [LIB-VER lib-ver] [DB db] [CAPA capa] [IP ip] [NOT-ID client-id [client-id ...]] [NOT-TYPE type] [NOT-USER username] [NOT-ADDR ip:port] [NOT-LADDR ip:port] [NOT-NAME name] [NOT-FLAGS flags] [NOT-LIB-NAME lib-name] [NOT-LIB-VER lib-ver] [NOT-DB db] [NOT-CAPA capa] [NOT-IP ip]")
        .about("Describes all connections, or those that pass the filters of CLIENT KILL."),
    node("maint_notifications", NodeCommand::ClientMaintNotifications, -3)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY, NO_MULTI])
        .acl(Acl::CONNECTION)
        .since("8.2.0")
        .cost("O(1)")
        .syntax("<ON | OFF> [MOVING-ENDPOINT-TYPE type]")
        .about("Turns pushes about restarts, failovers and migrations on or off."),
    node("no-evict", NodeCommand::ClientNoEvict, 3)
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("7.0.0")
        .cost("O(1)")
        .syntax("<ON | OFF>")
        .about("Spares the connection from eviction, or no longer."),
    node("no-touch", NodeCommand::ClientNoTouch, 3)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("7.2.0")
        .cost("O(1)")
        .syntax("<ON | OFF>")
        .about("Lets the connection use keys without a trace, or no longer."),
    node("pause", NodeCommand::ClientPause, -3)
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .acl(Acl::CONNECTION)
        .routing(Routing::FanOut(Targets::Primaries, Merge::First))
        .since("3.0.0")
        .history(&[("6.2.0", "Takes a mode: ALL or WRITE.")])
        .cost("O(1)")
        .syntax("timeout [WRITE | ALL]")
        .about("Holds the commands of all clients back for some time."),
    node("position", NodeCommand::ClientPosition, 2)
        .flags(&[NOSCRIPT, LOADING, STALE, NO_MULTI, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("7.2.0")
        .cost("O(N), N the number of shards in the token")
        .about("Returns a token for the connection's writes; not in Redis."),
    node("reply", NodeCommand::ClientReply, 3)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("3.2.0")
        .cost("O(1)")
        .syntax("<ON | OFF | SKIP>")
        .about("Says whether commands are replied to."),
    node("setinfo", NodeCommand::ClientSetInfo, 4)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("7.2.0")
        .cost("O(1)")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .syntax("<LIB-NAME libname | LIB-VER libver>")
        .about("Records the name or version of the client's library."),
    node("setname", NodeCommand::ClientSetName, 3)
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("2.6.9")
        .cost("O(1)")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .syntax("connection-name")
        .about("Names the connection."),
    node("staleness", NodeCommand::ClientStaleness, 3)
        .flags(&[NOSCRIPT, LOADING, STALE, NO_MULTI, ALLOW_BUSY])
        .acl(Acl::CONNECTION)
        .since("7.2.0")
        .cost("O(1)")
        .syntax("<OFF | milliseconds>")
        .about("Limits the age of the data that replicas serve the connection; not in Redis."),
    node("tracking", NodeCommand::ClientTracking, -3)
        .flags(&[NOSCRIPT, LOADING, STALE])
        .acl(Acl::CONNECTION)
        .since("6.0.0")
        .cost("O(1)")
        .syntax("<ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]")
        .about("Switches the tracking of keys for a client-side cache on or off."),
    node("trackinginfo", NodeCommand::ClientTrackingInfo, 2)
        .flags(&[NOSCRIPT, LOADING, STALE])
        .acl(Acl::CONNECTION)
        .since("6.2.0")
        .cost("O(1)")
        .about("Describes the connection's tracking of keys."),
    node("unblock", NodeCommand::ClientUnblock, -3)
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .acl(Acl::CONNECTION)
        .routing(Routing::FanOut(Targets::Primaries, Merge::Sum))
        .since("5.0.0")
        .cost("O(1)")
        .syntax("client-id [TIMEOUT | ERROR]")
        .about("Ends the waiting of a blocked client."),
    node("unpause", NodeCommand::ClientUnpause, 2)
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .acl(Acl::CONNECTION)
        .routing(Routing::FanOut(Targets::Primaries, Merge::First))
        .since("6.2.0")
        .cost("O(1)")
        .about("Lets the commands of all clients go on."),
];
