//! Rows of the hash commands.
//!
//! All take one key, their first argument, and fields after it.

use super::row::{
    DELETES, DENYOOM, EXAMINES, FAST, INSERTS, READONLY, READS, READS_AND_UPDATES, TAKES, UPDATES, WRITE,
    key, row,
};
use super::{Acl, CommandSpec, DataCommand, Group, Handler};

const fn data(name: &'static str, command: DataCommand, arity: i8) -> CommandSpec {
    row(name, Handler::Data(command), arity, Group::Hash)
}

pub(super) const ROWS: &[CommandSpec] = &[
    data("hdel", DataCommand::HDel, -3)
        .flags(&[WRITE, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, DELETES)])
        .since("2.0.0")
        .history(&[("2.4.0", "Takes several fields.")])
        .cost("O(N), N the number of fields")
        .syntax("key field [field ...]")
        .about("Deletes fields of a hash; deletes the hash with its last field."),
    data("hexists", DataCommand::HExists, 3)
        .flags(&[READONLY, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, EXAMINES)])
        .since("2.0.0")
        .cost("O(1)")
        .syntax("key field")
        .about("Says whether a hash has a field."),
    data("hexpire", DataCommand::HExpire, -6)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, UPDATES)])
        .since("7.4.0")
        .cost("O(N), N the number of fields asked for")
        .syntax("key seconds [NX | XX | GT | LT] <FIELDS numfields field [field ...]>")
        .about("Sets fields of a hash to expire so many seconds from now."),
    data("hexpireat", DataCommand::HExpireAt, -6)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, UPDATES)])
        .since("7.4.0")
        .cost("O(N), N the number of fields asked for")
        .syntax("key unix-time-seconds [NX | XX | GT | LT] <FIELDS numfields field [field ...]>")
        .about("Sets fields of a hash to expire at a Unix time in seconds."),
    data("hexpiretime", DataCommand::HExpireTime, -5)
        .flags(&[READONLY, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("7.4.0")
        .cost("O(N), N the number of fields asked for")
        .syntax("key <FIELDS numfields field [field ...]>")
        .about("Returns the Unix times in seconds at which fields of a hash expire."),
    data("hget", DataCommand::HGet, 3)
        .flags(&[READONLY, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("2.0.0")
        .cost("O(1)")
        .syntax("key field")
        .about("Returns the value of a hash's field."),
    data("hgetall", DataCommand::HGetAll, 2)
        .flags(&[READONLY])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("2.0.0")
        .cost("O(N), N the number of fields")
        .tips(&["nondeterministic_output_order"])
        .syntax("key")
        .about("Returns all fields and values of a hash."),
    data("hgetdel", DataCommand::HGetDel, -5)
        .flags(&[WRITE, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, TAKES)])
        .since("8.0.0")
        .cost("O(N), N the number of fields asked for")
        .syntax("key <FIELDS numfields field [field ...]>")
        .about("Returns the values of fields and deletes them."),
    data("hgetex", DataCommand::HGetEx, -5)
        .flags(&[WRITE, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("8.0.0")
        .cost("O(N), N the number of fields asked for")
        .syntax(
            "key \
             [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] \
             <FIELDS numfields field [field ...]>",
        )
        .about("Returns the values of fields and sets or removes their expiry."),
    data("hincrby", DataCommand::HIncrBy, 4)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("2.0.0")
        .cost("O(1)")
        .syntax("key field increment")
        .about("Adds a number to the integer a field holds; an absent field counts as 0."),
    data("hincrbyfloat", DataCommand::HIncrByFloat, 4)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("2.6.0")
        .cost("O(1)")
        .syntax("key field increment")
        .about("Adds a number to the floating-point number a field holds; an absent field counts as 0."),
    data("hkeys", DataCommand::HKeys, 2)
        .flags(&[READONLY])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("2.0.0")
        .cost("O(N), N the number of fields")
        .tips(&["nondeterministic_output_order"])
        .syntax("key")
        .about("Returns all fields of a hash."),
    data("hlen", DataCommand::HLen, 2)
        .flags(&[READONLY, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, EXAMINES)])
        .since("2.0.0")
        .cost("O(1)")
        .syntax("key")
        .about("Counts the fields of a hash."),
    data("hmget", DataCommand::HMGet, -3)
        .flags(&[READONLY, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("2.0.0")
        .cost("O(N), N the number of fields asked for")
        .syntax("key field [field ...]")
        .about("Returns the values of several fields of a hash."),
    data("hmset", DataCommand::HMSet, -4)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, UPDATES)])
        .since("2.0.0")
        .deprecated("4.0.0", "`HSET` with multiple field-value pairs")
        .cost("O(N), N the number of fields")
        .syntax("key field value [field value ...]")
        .about("Sets fields of a hash; the old form of HSET."),
    data("hpersist", DataCommand::HPersist, -5)
        .flags(&[WRITE, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, UPDATES)])
        .since("7.4.0")
        .cost("O(N), N the number of fields asked for")
        .syntax("key <FIELDS numfields field [field ...]>")
        .about("Removes the expiry of fields of a hash."),
    data("hpexpire", DataCommand::HPExpire, -6)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, UPDATES)])
        .since("7.4.0")
        .cost("O(N), N the number of fields asked for")
        .syntax("key milliseconds [NX | XX | GT | LT] <FIELDS numfields field [field ...]>")
        .about("Sets fields of a hash to expire so many milliseconds from now."),
    data("hpexpireat", DataCommand::HPExpireAt, -6)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, UPDATES)])
        .since("7.4.0")
        .cost("O(N), N the number of fields asked for")
        .syntax("key unix-time-milliseconds [NX | XX | GT | LT] <FIELDS numfields field [field ...]>")
        .about("Sets fields of a hash to expire at a Unix time in milliseconds."),
    data("hpexpiretime", DataCommand::HPExpireTime, -5)
        .flags(&[READONLY, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("7.4.0")
        .cost("O(N), N the number of fields asked for")
        .syntax("key <FIELDS numfields field [field ...]>")
        .about("Returns the Unix times in milliseconds at which fields of a hash expire."),
    data("hpttl", DataCommand::HPTtl, -5)
        .flags(&[READONLY, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("7.4.0")
        .cost("O(N), N the number of fields asked for")
        .tips(&["nondeterministic_output"])
        .syntax("key <FIELDS numfields field [field ...]>")
        .about("Returns how many milliseconds fields of a hash have left."),
    data("hrandfield", DataCommand::HRandField, -2)
        .flags(&[READONLY])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("6.2.0")
        .cost("O(N), N the number of fields returned")
        .tips(&["nondeterministic_output"])
        .syntax("key [count [WITHVALUES]]")
        .about("Returns fields of a hash by chance."),
    data("hscan", DataCommand::HScan, -3)
        .flags(&[READONLY])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("2.8.0")
        .cost("O(1) for every call, O(N) for a whole walk, N the number of fields")
        .tips(&["nondeterministic_output"])
        .syntax("key cursor [MATCH pattern] [COUNT count] [NOVALUES]")
        .about("Walks the fields and values of a hash, a few per call."),
    data("hset", DataCommand::HSet, -4)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, UPDATES)])
        .since("2.0.0")
        .history(&[("4.0.0", "Takes several fields with their values.")])
        .cost("O(N), N the number of fields")
        .syntax("key field value [field value ...]")
        .about("Sets fields of a hash and counts those that are new."),
    data("hsetex", DataCommand::HSetEx, -6)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, UPDATES.union(INSERTS))])
        .since("8.0.0")
        .cost("O(N), N the number of fields set")
        .syntax(
            "key [NX | XX] [FNX | FXX] \
             [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] \
             <FIELDS numfields field value [field value ...]>",
        )
        .about("Sets fields and their expiry, all or none."),
    data("hsetnx", DataCommand::HSetNx, 4)
        .flags(&[WRITE, DENYOOM, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, INSERTS)])
        .since("2.0.0")
        .cost("O(1)")
        .syntax("key field value")
        .about("Sets a field of a hash, but only if the field is absent."),
    data("hstrlen", DataCommand::HStrLen, 3)
        .flags(&[READONLY, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, EXAMINES)])
        .since("3.2.0")
        .cost("O(1)")
        .syntax("key field")
        .about("Returns the length of a field's value."),
    data("httl", DataCommand::HTtl, -5)
        .flags(&[READONLY, FAST])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("7.4.0")
        .cost("O(N), N the number of fields asked for")
        .tips(&["nondeterministic_output"])
        .syntax("key <FIELDS numfields field [field ...]>")
        .about("Returns how many seconds fields of a hash have left."),
    data("hvals", DataCommand::HVals, 2)
        .flags(&[READONLY])
        .acl(Acl::HASH)
        .keys(&[key(1, READS)])
        .since("2.0.0")
        .cost("O(N), N the number of fields")
        .tips(&["nondeterministic_output_order"])
        .syntax("key")
        .about("Returns all values of a hash."),
];
