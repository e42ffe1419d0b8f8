//! Rows of the string commands.
//!
//! Not here: the commands on keys of any type, which are in the generic family. MSETNX and MSETEX carry no tips, for a client
//! that followed them would split these over shards and lose their all or nothing.

use super::row::{
    CREATES, DELETES, DENYOOM, EXAMINES, FAST, INSERTS, MOVABLEKEYS, OVERWRITES, READONLY, READS,
    READS_AND_UPDATES, REMOVES, SETS, TAKES, UPDATES, WRITE, counted_pairs, every_second_from, key,
    keys_between, keys_from, row,
};
use super::{Acl, CommandSpec, DataCommand, Group, Handler, KeyFlags, Merge, Routing};

const fn data(name: &'static str, command: DataCommand, arity: i8) -> CommandSpec {
    row(name, Handler::Data(command), arity, Group::String)
}

pub(super) const ROWS: &[CommandSpec] = &[
    data("append", DataCommand::Append, 3)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, INSERTS)])
        .since("2.0.0")
        .cost("O(1) amortized")
        .syntax("key value")
        .about("Appends to a string; creates it if absent."),
    data("decr", DataCommand::Decr, 2)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("1.0.0")
        .cost("O(1)")
        .syntax("key")
        .about("Subtracts one from the integer a string holds; an absent key counts as 0."),
    data("decrby", DataCommand::DecrBy, 3)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("1.0.0")
        .cost("O(1)")
        .syntax("key decrement")
        .about("Subtracts a number from the integer a string holds; an absent key counts as 0."),
    data("delex", DataCommand::DelEx, -2)
        .flags(&[WRITE, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, DELETES.union(KeyFlags::VARIABLE_FLAGS))])
        .since("8.4.0")
        .cost("O(N), N the length of the string")
        .syntax("key [IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest]")
        .about("Deletes a key if its string or digest meets a condition."),
    data("delifeq", DataCommand::DelIfEq, 3)
        .flags(&[WRITE, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, REMOVES)])
        .since("9.0.0")
        .cost("O(N), N the length of the string")
        .syntax("key value")
        .about("Deletes a key if it holds the given string."),
    data("digest", DataCommand::Digest, 2)
        .flags(&[READONLY, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, READS)])
        .since("8.4.0")
        .cost("O(N), N the length of the string")
        .syntax("key")
        .about("Returns the XXH3 hash of a string."),
    data("get", DataCommand::Get, 2)
        .flags(&[READONLY, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, READS)])
        .since("1.0.0")
        .cost("O(1)")
        .syntax("key")
        .about("Returns a key's string."),
    data("getdel", DataCommand::GetDel, 2)
        .flags(&[WRITE, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, TAKES)])
        .since("6.2.0")
        .cost("O(1)")
        .syntax("key")
        .about("Returns a key's string and deletes the key."),
    data("getex", DataCommand::GetEx, -2)
        .flags(&[WRITE, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, READS_AND_UPDATES).noted("It changes the expiry.")])
        .since("6.2.0")
        .cost("O(1)")
        .syntax("key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]")
        .about("Returns a key's string after setting or removing its expiry."),
    data("getrange", DataCommand::GetRange, 4)
        .flags(&[READONLY])
        .acl(Acl::STRING)
        .keys(&[key(1, READS)])
        .since("2.4.0")
        .cost("O(N), N the length of the part returned")
        .syntax("key start end")
        .about("Returns part of a string, named by its first and last byte."),
    data("getset", DataCommand::GetSet, 3)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("1.0.0")
        .deprecated("6.2.0", "`SET` with the `GET` argument")
        .cost("O(1)")
        .syntax("key value")
        .about("Sets a key's string and returns the one it had."),
    data("incr", DataCommand::Incr, 2)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("1.0.0")
        .cost("O(1)")
        .syntax("key")
        .about("Adds one to the integer a string holds; an absent key counts as 0."),
    data("incrby", DataCommand::IncrBy, 3)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("1.0.0")
        .cost("O(1)")
        .syntax("key increment")
        .about("Adds a number to the integer a string holds; an absent key counts as 0."),
    data("incrbyfloat", DataCommand::IncrByFloat, 3)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("2.6.0")
        .cost("O(1)")
        .syntax("key increment")
        .about("Adds a number to the floating-point number a string holds; an absent key counts as 0."),
    data("increx", DataCommand::IncrEx, -2)
        .acl(Acl::STRING)
        .flags(&[WRITE, DENYOOM, FAST])
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("8.8.0")
        .cost("O(1)")
        .syntax(
            "key [BYFLOAT float | BYINT integer] [SATURATE] [LBOUND lower] [UBOUND upper] \
             [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
        )
        .about("Adds to a number within bounds, and sets its expiry time."),
    data("lcs", DataCommand::Lcs, -3)
        .flags(&[READONLY])
        .acl(Acl::STRING)
        .keys(&[keys_between(1, 2, READS)])
        .since("7.0.0")
        .cost("O(N*M), N and M the lengths of the two strings")
        .syntax("key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]")
        .about("Finds the longest common subsequence of two strings."),
    data("mget", DataCommand::MGet, -2)
        .flags(&[READONLY, FAST])
        .acl(Acl::STRING)
        .keys(&[keys_from(1, READS)])
        .routing(Routing::Split(Merge::Interleave))
        .since("1.0.0")
        .cost("O(N), N the number of keys")
        .tips(&["request_policy:multi_shard"])
        .syntax("key [key ...]")
        .about("Returns the strings of several keys in one step."),
    data("mset", DataCommand::MSet, -3)
        .flags(&[WRITE, DENYOOM])
        .acl(Acl::STRING)
        .keys(&[every_second_from(1, OVERWRITES)])
        .routing(Routing::Split(Merge::First))
        .since("1.0.1")
        .cost("O(N), N the number of keys")
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .syntax("key value [key value ...]")
        .about("Sets the strings of several keys in one step."),
    data("msetex", DataCommand::MSetEx, -4)
        .flags(&[WRITE, DENYOOM, MOVABLEKEYS])
        .acl(Acl::STRING)
        .keys(&[counted_pairs(1, OVERWRITES)])
        .routing(Routing::SplitOnReplay)
        .since("8.4.0")
        .cost("O(N), N the number of keys")
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .syntax(
            "numkeys key value [key value ...] [NX | XX] \
             [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        )
        .about("Sets several strings with one expiry, all or none."),
    data("msetnx", DataCommand::MSetNx, -3)
        .flags(&[WRITE, DENYOOM])
        .acl(Acl::STRING)
        .keys(&[every_second_from(1, CREATES)])
        .routing(Routing::SplitOnReplay)
        .since("1.0.1")
        .cost("O(N), N the number of keys")
        .syntax("key value [key value ...]")
        .about("Sets the strings of several keys, but only if none of them exists."),
    data("psetex", DataCommand::PSetEx, 4)
        .flags(&[WRITE, DENYOOM])
        .acl(Acl::STRING)
        .keys(&[key(1, OVERWRITES)])
        .since("2.6.0")
        .deprecated("2.6.12", "`SET` with the `PX` argument")
        .cost("O(1)")
        .syntax("key milliseconds value")
        .about("Sets a key's string and an expiry in milliseconds."),
    data("set", DataCommand::Set, -3)
        .flags(&[WRITE, DENYOOM])
        .acl(Acl::STRING)
        .keys(&[key(1, SETS).noted("It reads only if told to GET.")])
        .since("1.0.0")
        .history(&[("2.6.12", "Takes EX, PX, NX and XX."), ("6.0.0", "Takes KEEPTTL."), ("6.2.0", "Takes GET, EXAT and PXAT."), ("7.0.0", "NX and GET go together."), ("8.4.0", "Takes IFEQ, IFNE, IFDEQ and IFDNE.")])
        .cost("O(1)")
        .syntax("key value [NX | XX | IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]")
        .about("Sets a key's string, whatever type it had; conditions and expiry are options."),
    data("setex", DataCommand::SetEx, 4)
        .flags(&[WRITE, DENYOOM])
        .acl(Acl::STRING)
        .keys(&[key(1, OVERWRITES)])
        .since("2.0.0")
        .deprecated("2.6.12", "`SET` with the `EX` argument")
        .cost("O(1)")
        .syntax("key seconds value")
        .about("Sets a key's string and an expiry in seconds."),
    data("setnx", DataCommand::SetNx, 3)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, CREATES)])
        .since("1.0.0")
        .deprecated("2.6.12", "`SET` with the `NX` argument")
        .cost("O(1)")
        .syntax("key value")
        .about("Sets a key's string, but only if the key is absent."),
    data("setrange", DataCommand::SetRange, 4)
        .flags(&[WRITE, DENYOOM])
        .acl(Acl::STRING)
        .keys(&[key(1, UPDATES)])
        .since("2.2.0")
        .cost("O(N), N the length of the value")
        .syntax("key offset value")
        .about("Overwrites part of a string from an offset on; gaps become zero bytes."),
    data("strlen", DataCommand::StrLen, 2)
        .flags(&[READONLY, FAST])
        .acl(Acl::STRING)
        .keys(&[key(1, EXAMINES)])
        .since("2.2.0")
        .cost("O(1)")
        .syntax("key")
        .about("Returns the length of a string in bytes."),
    data("substr", DataCommand::SubStr, 4)
        .flags(&[READONLY])
        .acl(Acl::STRING)
        .keys(&[key(1, READS)])
        .since("1.0.0")
        .deprecated("2.0.0", "`GETRANGE`")
        .cost("O(N), N the length of the part returned")
        .syntax("key start end")
        .about("Returns part of a string; the old name of GETRANGE."),
];
