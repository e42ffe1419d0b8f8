//! Rows of the commands on search indexes.

use super::row::{DENYOOM, LOADING, NOSCRIPT, READONLY, STALE, WRITE, row};
use super::{Acl, CommandSpec, Group, Handler, KeyspaceCommand, Merge, NodeCommand, Routing, Targets};

const ALL_SHARDS: Routing = Routing::FanOut(Targets::Slots, Merge::First);

const fn search(name: &'static str, command: KeyspaceCommand, arity: i8) -> CommandSpec {
    row(name, Handler::Keyspace(command), arity, Group::Search).acl(Acl::SEARCH).since("8.0.0")
}

pub(super) const ROWS: &[CommandSpec] = &[
    search("ft._list", KeyspaceCommand::FtList, 1)
        .acl(Acl::SEARCH.union(Acl::ADMIN))
        .cost("O(N), N the number of indexes")
        .about("Returns the names of the database's indexes."),
    search("ft.aggregate", KeyspaceCommand::FtAggregate, -3)
        .flags(&[READONLY])
        .routing(ALL_SHARDS)
        .cost("O(N), N the number of documents")
        .syntax("index query [option [option ...]]")
        .about("Groups, transforms and sorts the documents that match a query."),
    search("ft.aliasadd", KeyspaceCommand::FtAliasAdd, 3)
        .flags(&[WRITE, NOSCRIPT])
        .routing(Routing::Connection)
        .cost("O(1)")
        .syntax("alias index")
        .about("Gives an index a further name."),
    search("ft.aliasdel", KeyspaceCommand::FtAliasDel, 2)
        .flags(&[WRITE, NOSCRIPT])
        .routing(Routing::Connection)
        .cost("O(1)")
        .syntax("alias")
        .about("Deletes an alias, and keeps its index."),
    search("ft.aliasupdate", KeyspaceCommand::FtAliasUpdate, 3)
        .flags(&[WRITE, NOSCRIPT])
        .routing(Routing::Connection)
        .cost("O(1)")
        .syntax("alias index")
        .about("Adds an alias, or moves it to another index."),
    search("ft.alter", KeyspaceCommand::FtAlter, -5)
        .flags(&[WRITE, DENYOOM, NOSCRIPT])
        .routing(Routing::Connection)
        .cost("O(1), and O(N) in the background, N the number of keys in the database")
        .syntax("index SCHEMA ADD field [field ...]")
        .about("Adds fields to an index, and rebuilds it."),
    search("ft.create", KeyspaceCommand::FtCreate, -4)
        .flags(&[WRITE, DENYOOM, NOSCRIPT])
        .routing(Routing::Connection)
        .cost("O(1), and O(N) in the background, N the number of keys in the database")
        .syntax("index [option [option ...]] SCHEMA field [field ...]")
        .about("Creates an index over hashes or JSON documents."),
    row("ft.cursor", Handler::Container, -2, Group::Search)
        .since("8.0.0")
        .cost("Depends on the subcommand.")
        .about("Continues an aggregation.")
        .subcommands(CURSOR_SUBCOMMANDS),
    search("ft.dropindex", KeyspaceCommand::FtDropIndex, -2)
        .flags(&[WRITE, NOSCRIPT])
        .acl(Acl::SEARCH.union(Acl::DANGEROUS))
        .routing(Routing::Connection)
        .cost("O(1), or with DD O(N), N the number of keys in the database")
        .syntax("index [DD]")
        .about("Deletes an index, and with DD its documents."),
    search("ft.info", KeyspaceCommand::FtInfo, 2)
        .routing(ALL_SHARDS)
        .cost("O(N), N the number of documents")
        .syntax("index")
        .about("Returns the definition and the counts of an index."),
    search("ft.search", KeyspaceCommand::FtSearch, -3)
        .flags(&[READONLY])
        .routing(ALL_SHARDS)
        .cost("O(N), N the number of documents that have the query's rarest tag or word, or else of all documents")
        .syntax("index query [option [option ...]]")
        .about("Returns the documents that match a query."),
];

const CURSOR_SUBCOMMANDS: &[CommandSpec] = &[
    search("del", KeyspaceCommand::FtCursorDel, 4)
        .flags(&[READONLY])
        .cost("O(N), N the number of rows that are left")
        .syntax("index cursor")
        .about("Deletes a cursor."),
    row("help", Handler::Node(NodeCommand::FtCursorHelp), 2, Group::Search)
        .flags(&[LOADING, STALE])
        .acl(Acl::SEARCH)
        .since("8.0.0")
        .cost("O(1)")
        .about("Returns help on the subcommands."),
    search("read", KeyspaceCommand::FtCursorRead, -4)
        .flags(&[READONLY])
        .cost("O(N), N the number of rows that it returns")
        .syntax("index cursor [COUNT count]")
        .about("Returns the next rows of an aggregation."),
];
