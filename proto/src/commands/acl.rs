//! Rows of ACL and its subcommands.

use super::row::{ADMIN, LOADING, NOSCRIPT, STALE, row};
use super::{CommandSpec, Group, Handler, NodeCommand, Routing};

const fn node(name: &'static str, command: NodeCommand, arity: i8) -> CommandSpec {
    row(name, Handler::Node(command), arity, Group::Server)
        .routing(Routing::Connection)
        .flags(&[LOADING, STALE])
        .since("6.0.0")
}

const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

pub(super) const ROWS: &[CommandSpec] = &[row("acl", Handler::Container, -2, Group::Server)
    .since("6.0.0")
    .cost("Depends on the subcommand.")
    .about("Manages users and their permissions.")
    .subcommands(SUBCOMMANDS)];

const SUBCOMMANDS: &[CommandSpec] = &[
    node("cat", NodeCommand::AclCat, -2)
        .flags(&[NOSCRIPT])
        .cost("O(N), N the number of commands")
        .syntax("[category]")
        .about("Lists the categories, or the commands of one."),
    node("deluser", NodeCommand::AclDelUser, -3)
        .flags(&[ADMIN, NOSCRIPT])
        .cost("O(N), N the number of users")
        .tips(ALL_NODES)
        .syntax("username [username ...]")
        .about("Deletes users and closes their connections; in a cluster on every node."),
    node("dryrun", NodeCommand::AclDryRun, -4)
        .flags(&[ADMIN, NOSCRIPT])
        .since("7.0.0")
        .cost("O(N), N the number of arguments")
        .syntax("username command [arg [arg ...]]")
        .about("Tells whether a user may run a command, without running it."),
    node("genpass", NodeCommand::AclGenPass, -2)
        .flags(&[NOSCRIPT])
        .cost("O(1)")
        .syntax("[bits]")
        .about("Returns a random password."),
    node("getuser", NodeCommand::AclGetUser, 3)
        .flags(&[ADMIN, NOSCRIPT])
        .cost("O(N), N the number of the user's rules")
        .syntax("username")
        .about("Returns a user's flags, password hashes and permissions."),
    node("help", NodeCommand::AclHelp, 2).cost("O(1)").about("Lists the subcommands."),
    node("list", NodeCommand::AclList, 2)
        .flags(&[ADMIN, NOSCRIPT])
        .cost("O(N), N the number of users")
        .about("Returns all users as lines of an ACL file."),
    node("load", NodeCommand::AclLoad, 2)
        .flags(&[ADMIN, NOSCRIPT])
        .cost("O(N), N the number of users")
        .about("Replaces the users with those of the ACL file; in a cluster on every node."),
    node("log", NodeCommand::AclLog, -2)
        .flags(&[ADMIN, NOSCRIPT])
        .cost("O(N), N the number of entries")
        .syntax("[count | RESET]")
        .about("Returns or clears the recent denials and failed logins."),
    node("save", NodeCommand::AclSave, 2)
        .flags(&[ADMIN, NOSCRIPT])
        .cost("O(N), N the number of users")
        .tips(ALL_NODES)
        .about("Writes all users to the ACL file."),
    node("setuser", NodeCommand::AclSetUser, -3)
        .flags(&[ADMIN, NOSCRIPT])
        .cost("O(N), N the number of rules")
        .tips(ALL_NODES)
        .syntax("username [rule [rule ...]]")
        .about("Creates or changes a user; in a cluster on every node."),
    node("users", NodeCommand::AclUsers, 2)
        .flags(&[ADMIN, NOSCRIPT])
        .cost("O(N), N the number of users")
        .about("Lists the user names."),
    node("whoami", NodeCommand::AclWhoAmI, 2)
        .flags(&[NOSCRIPT])
        .cost("O(1)")
        .about("Returns the connection's user name."),
];
