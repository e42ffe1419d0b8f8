//! Sets.

use super::*;

constructors! {
    /// Adds members; how many are new.
    fn sadd(key: impl ToArg, members: impl ArgList) -> i64 = "SADD" [key, Each(members)];
    /// All members.
    fn smembers(key: impl ToArg) -> Vec<Bytes> = "SMEMBERS" [key];
    /// The next cursor and some members.
    fn sscan(key: impl ToArg, cursor: u64, options: &ScanOptions) -> (u64, Vec<Bytes>)
        = "SSCAN" [key, cursor, options];
}

commands! {
    /// Removes members; how many existed.
    fn srem(key: impl ToArg, members: impl ArgList) -> i64 = "SREM" [key, Each(members)];
    /// The number of members.
    fn scard(key: impl ToArg) -> i64 = "SCARD" [key];
    /// Whether the set has that member.
    fn sismember(key: impl ToArg, member: impl ToArg) -> bool = "SISMEMBER" [key, member];
    /// For each member, whether the set has it.
    fn smismember(key: impl ToArg, members: impl ArgList) -> Vec<bool> = "SMISMEMBER" [key, Each(members)];
    /// Moves a member to another set; whether it existed.
    fn smove(source: impl ToArg, destination: impl ToArg, member: impl ToArg) -> bool
        = "SMOVE" [source, destination, member];
    /// Takes a random member.
    fn spop(key: impl ToArg) -> Option<Bytes> = "SPOP" [key];
    /// Takes up to `count` random members.
    fn spop_count(key: impl ToArg, count: usize) -> Vec<Bytes> = "SPOP" [key, count];
    /// Up to `count` random members. With a negative count they may repeat.
    fn srandmember(key: impl ToArg, count: i64) -> Vec<Bytes> = "SRANDMEMBER" [key, count];
    /// The members of the first set that no other has.
    fn sdiff(keys: impl ArgList) -> Vec<Bytes> = "SDIFF" [Each(keys)];
    /// The size of the difference, counted up to `limit` unless that is 0.
    fn sdiffcard(keys: impl ArgList, limit: usize) -> i64 = "SDIFFCARD" [counted(keys), "LIMIT", limit];
    /// Stores the result of `sdiff`; its size.
    fn sdiffstore(destination: impl ToArg, keys: impl ArgList) -> i64
        = "SDIFFSTORE" [destination, Each(keys)];
    /// The members that all of the sets have.
    fn sinter(keys: impl ArgList) -> Vec<Bytes> = "SINTER" [Each(keys)];
    /// The size of the intersection, counted up to `limit` unless that is 0.
    fn sintercard(keys: impl ArgList, limit: usize) -> i64 = "SINTERCARD" [counted(keys), "LIMIT", limit];
    /// Stores the result of `sinter`; its size.
    fn sinterstore(destination: impl ToArg, keys: impl ArgList) -> i64
        = "SINTERSTORE" [destination, Each(keys)];
    /// The members that any of the sets has.
    fn sunion(keys: impl ArgList) -> Vec<Bytes> = "SUNION" [Each(keys)];
    /// The size of the union, counted up to `limit` unless that is 0.
    fn sunioncard(keys: impl ArgList, limit: usize) -> i64 = "SUNIONCARD" [counted(keys), "LIMIT", limit];
    /// Stores the result of `sunion`; its size.
    fn sunionstore(destination: impl ToArg, keys: impl ArgList) -> i64
        = "SUNIONSTORE" [destination, Each(keys)];
}
