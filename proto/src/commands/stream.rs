//! Rows of the commands on streams and their consumer groups.
//!
//! XREAD and XREADGROUP wait only if they are told to; inside a transaction and in a script they do not.

use super::row::{
    BLOCKING, DELETES, DENYOOM, EXAMINES, FAST, INSERTS, LOADING, MOVABLEKEYS, READONLY, READS, STALE,
    UPDATES, WRITE, half_after, key, row,
};
use super::{Acl, CommandSpec, DataCommand, Group, Handler, NodeCommand};

const VARIES: &[&str] = &["nondeterministic_output"];

const fn data(name: &'static str, command: DataCommand, arity: i8) -> CommandSpec {
    row(name, Handler::Data(command), arity, Group::Stream).acl(Acl::STREAM).since("5.0.0")
}

const fn help(command: NodeCommand) -> CommandSpec {
    row("help", Handler::Node(command), 2, Group::Stream)
        .flags(&[LOADING, STALE])
        .acl(Acl::STREAM)
        .since("5.0.0")
        .cost("O(1)")
        .about("Returns help on the subcommands.")
}

pub(super) const ROWS: &[CommandSpec] = &[
    data("xack", DataCommand::XAck, -4)
        .flags(&[WRITE, FAST])
        .keys(&[key(1, UPDATES)])
        .cost("O(N), N the number of IDs")
        .syntax("key group id [id ...]")
        .about("Has entries be pending in a group no more."),
    data("xackdel", DataCommand::XAckDel, -6)
        .flags(&[WRITE, FAST])
        .keys(&[key(1, UPDATES.union(DELETES))])
        .since("8.2.0")
        .cost("O(N*G), N the number of IDs and G that of groups")
        .syntax("key group [KEEPREF | DELREF | ACKED] <IDS numids id [id ...]>")
        .about("Acknowledges entries in a group and deletes them."),
    data("xadd", DataCommand::XAdd, -5)
        .flags(&[WRITE, DENYOOM, FAST])
        .keys(&[key(1, UPDATES).noted("It may trim as well as add.")])
        .cost("O(1), and O(N) for N entries trimmed")
        .tips(VARIES)
        .syntax(
            "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid] \
             [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]",
        )
        .about("Adds an entry to a stream, and returns its ID."),
    data("xautoclaim", DataCommand::XAutoClaim, -6)
        .large_reply()
        .flags(&[WRITE, FAST])
        .keys(&[key(1, DELETES)])
        .since("6.2.0")
        .cost("O(N), N the count")
        .tips(VARIES)
        .syntax("key group consumer min-idle-time start [COUNT count] [JUSTID]")
        .about("Gives a consumer the next entries that have been pending for long."),
    data("xcfgset", DataCommand::XCfgSet, -2)
        .flags(&[WRITE, FAST])
        .keys(&[key(1, UPDATES)])
        .since("8.6.0")
        .cost("O(N), N the number of messages forgotten")
        .syntax("key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]")
        .about("Sets how long a stream remembers idempotent messages, and how many."),
    data("xidmprecord", DataCommand::XIdmpRecord, 5)
        .flags(&[WRITE, DENYOOM, FAST])
        .keys(&[key(1, UPDATES)])
        .since("8.6.2")
        .cost("O(1)")
        .syntax("key pid iid id")
        .about("Marks an entry as a producer's idempotent message."),
    data("xclaim", DataCommand::XClaim, -6)
        .large_reply()
        .flags(&[WRITE, FAST])
        .keys(&[key(1, UPDATES)])
        .cost("O(N), N the number of IDs")
        .tips(VARIES)
        .syntax(
            "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] \
             [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
        )
        .about("Gives a consumer entries that are pending with others."),
    data("xdel", DataCommand::XDel, -3)
        .flags(&[WRITE, FAST])
        .keys(&[key(1, DELETES)])
        .cost("O(N), N the number of IDs")
        .syntax("key id [id ...]")
        .about("Removes entries from a stream."),
    row("xgroup", Handler::Container, -2, Group::Stream)
        .since("5.0.0")
        .cost("Depends on the subcommand.")
        .about("Makes and removes the groups of a stream, and their consumers.")
        .subcommands(XGROUP),
    row("xinfo", Handler::Container, -2, Group::Stream)
        .since("5.0.0")
        .cost("Depends on the subcommand.")
        .about("Describes a stream, its groups and their consumers.")
        .subcommands(XINFO),
    data("xdelex", DataCommand::XDelEx, -5)
        .flags(&[WRITE, FAST])
        .keys(&[key(1, DELETES)])
        .since("8.2.0")
        .cost("O(N*G), N the number of IDs and G that of groups")
        .syntax("key [KEEPREF | DELREF | ACKED] <IDS numids id [id ...]>")
        .about("Deletes entries, with a policy for those that groups still refer to."),
    data("xlen", DataCommand::XLen, 2)
        .flags(&[READONLY, FAST])
        .keys(&[key(1, EXAMINES)])
        .cost("O(1)")
        .syntax("key")
        .about("Returns how many entries a stream has."),
    data("xnack", DataCommand::XNack, -7)
        .flags(&[WRITE, FAST])
        .keys(&[key(1, UPDATES)])
        .since("8.8.0")
        .cost("O(N), N the number of IDs")
        .syntax("key group <SILENT | FAIL | FATAL> <IDS numids id [id ...]> [RETRYCOUNT count] [FORCE]")
        .about("Releases pending entries for other consumers to claim."),
    data("xpending", DataCommand::XPending, -3)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(N), N the number of entries or consumers looked at")
        .tips(VARIES)
        .syntax("key group [[IDLE min-idle-time] start end count [consumer]]")
        .about("Returns what a group has read and not acknowledged."),
    data("xrange", DataCommand::XRange, -4)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(N), N the number of entries returned")
        .syntax("key start end [COUNT count]")
        .about("Returns the entries between two IDs."),
    data("xread", DataCommand::XRead, -4)
        .flags(&[READONLY, BLOCKING, MOVABLEKEYS])
        .keys(&[half_after("STREAMS", 1, READS)])
        .cost("O(N), N the number of entries returned")
        .syntax("[COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds] <STREAMS key [key ...] id [id ...]>")
        .about("Returns the entries of streams behind some IDs, or waits for one."),
    data("xreadgroup", DataCommand::XReadGroup, -7)
        .large_reply()
        .flags(&[WRITE, BLOCKING, MOVABLEKEYS])
        .keys(&[half_after("STREAMS", 4, READS)])
        .cost("O(N), N the number of entries returned")
        .syntax(
            "<GROUP group consumer> [COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds] \
             [CLAIM min-idle-time] [NOACK] <STREAMS key [key ...] id [id ...]>",
        )
        .about("Gives a consumer entries that are new to its group or pending with it, or waits for one."),
    data("xrevrange", DataCommand::XRevRange, -4)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(N), N the number of entries returned")
        .syntax("key end start [COUNT count]")
        .about("Returns the entries between two IDs, the last first."),
    data("xsetid", DataCommand::XSetId, -3)
        .flags(&[WRITE, DENYOOM, FAST])
        .keys(&[key(1, UPDATES)])
        .cost("O(1)")
        .syntax("key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]")
        .about("Sets the ID that new entries of a stream must be above."),
    data("xtrim", DataCommand::XTrim, -4)
        .flags(&[WRITE])
        .keys(&[key(1, DELETES)])
        .cost("O(N), N the number of entries removed")
        .tips(VARIES)
        .syntax("key <<MAXLEN | MINID> [= | ~] threshold [LIMIT count]> [KEEPREF | DELREF | ACKED]")
        .about("Removes the oldest entries of a stream."),
];

const XGROUP: &[CommandSpec] = &[
    data("create", DataCommand::XGroupCreate, -5)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(2, INSERTS)])
        .cost("O(1)")
        .syntax("key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read]")
        .about("Makes a group that has read up to an ID."),
    data("createconsumer", DataCommand::XGroupCreateConsumer, 5)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(2, INSERTS)])
        .since("6.2.0")
        .cost("O(1)")
        .syntax("key group consumer")
        .about("Adds a consumer to a group."),
    data("delconsumer", DataCommand::XGroupDelConsumer, 5)
        .flags(&[WRITE])
        .keys(&[key(2, DELETES)])
        .cost("O(N), N the number of entries pending with it")
        .syntax("key group consumer")
        .about("Removes a consumer, and forgets what is pending with it."),
    data("destroy", DataCommand::XGroupDestroy, 4)
        .flags(&[WRITE])
        .keys(&[key(2, DELETES)])
        .cost("O(N), N the number of entries pending in it")
        .syntax("key group")
        .about("Removes a group."),
    help(NodeCommand::XGroupHelp),
    data("setid", DataCommand::XGroupSetId, -5)
        .flags(&[WRITE])
        .keys(&[key(2, UPDATES)])
        .cost("O(1)")
        .syntax("key group <id | $> [ENTRIESREAD entries-read]")
        .about("Sets up to which ID a group has read."),
];

const XINFO: &[CommandSpec] = &[
    data("consumers", DataCommand::XInfoConsumers, 4)
        .flags(&[READONLY])
        .keys(&[key(2, READS)])
        .cost("O(N), N the number of consumers")
        .tips(VARIES)
        .syntax("key group")
        .about("Describes the consumers of a group."),
    data("groups", DataCommand::XInfoGroups, 3)
        .flags(&[READONLY])
        .keys(&[key(2, READS)])
        .cost("O(N), N the number of groups")
        .syntax("key")
        .about("Describes the groups of a stream."),
    help(NodeCommand::XInfoHelp),
    data("stream", DataCommand::XInfoStream, -3)
        .flags(&[READONLY])
        .keys(&[key(2, READS)])
        .cost("O(1), and O(N) for N things shown by FULL")
        .syntax("key [FULL [COUNT count]]")
        .about("Describes a stream."),
];
