//! Sorted sets.
//!
//! A bound by score is a number, or a string like `"(1.5"` to exclude it. A bound by name is `"[a"`, `"(a"`, `"-"` or `"+"`.

use super::*;

options! {
    /// Conditions of [`zadd_with`] and [`zadd_incr`].
    ZAddOptions {
        /// Only adds new members.
        fn if_absent() = ["NX"];
        /// Only updates existing members.
        fn if_present() = ["XX"];
        /// Only raises scores.
        fn if_greater() = ["GT"];
        /// Only lowers scores.
        fn if_less() = ["LT"];
        /// Counts changed members as well as new ones.
        fn count_changed() = ["CH"];
    }
}

options! {
    /// How [`zrange`] reads its bounds; as ranks by default.
    RangeOptions {
        /// The bounds are scores: numbers, or strings like `"(1.5"` to exclude one.
        fn by_score() = ["BYSCORE"];
        /// The bounds are names: `"[a"`, `"(a"`, `"-"` or `"+"`.
        fn by_lex() = ["BYLEX"];
        /// Starts with the highest member, and the upper bound.
        fn reverse() = ["REV"];
        /// Skips `offset` members and returns at most `count`. Not with ranks.
        fn limit(offset: i64, count: i64) = ["LIMIT", offset, count];
    }
}

options! {
    /// How a union or intersection computes scores; as their sum by default.
    CombineOptions {
        /// Multiplies each set's scores by its weight.
        fn weights(weights: impl IntoIterator<Item = f64>) = ["WEIGHTS", Each(weights)];
        /// Takes the lowest score.
        fn min() = ["AGGREGATE", "MIN"];
        /// Takes the highest score.
        fn max() = ["AGGREGATE", "MAX"];
        /// Counts the sets that have the member.
        fn count() = ["AGGREGATE", "COUNT"];
    }
}

keywords! {
    /// An end of a sorted set.
    Extreme {
        /// The lowest scores.
        Min = "MIN",
        /// The highest scores.
        Max = "MAX",
    }
}

/// Members with their scores.
pub type Scored = Vec<(Bytes, f64)>;

constructors! {
    /// The next cursor and some members with their scores.
    fn zscan(key: impl ToArg, cursor: u64, options: &ScanOptions) -> (u64, Scored)
        = "ZSCAN" [key, cursor, options];
}

commands! {
    /// Adds or updates members, given as `(score, member)`; how many are new.
    fn zadd(key: impl ToArg, members: impl IntoIterator<Item = (f64, impl ToArg)>) -> i64
        = "ZADD" [key, Pairs(members)];
    /// Like `zadd`, under conditions.
    fn zadd_with(key: impl ToArg, members: impl IntoIterator<Item = (f64, impl ToArg)>, options: &ZAddOptions) -> i64
        = "ZADD" [key, options, Pairs(members)];
    /// Adds to a member's score under conditions; the sum, if they hold.
    fn zadd_incr(key: impl ToArg, increment: f64, member: impl ToArg, options: &ZAddOptions) -> Option<f64>
        = "ZADD" [key, options, "INCR", increment, member];
    /// Adds to a member's score; the sum.
    fn zincr_by(key: impl ToArg, increment: f64, member: impl ToArg) -> f64
        = "ZINCRBY" [key, increment, member];
    /// The number of members.
    fn zcard(key: impl ToArg) -> i64 = "ZCARD" [key];
    /// The number of members between two scores.
    fn zcount(key: impl ToArg, min: impl ToArg, max: impl ToArg) -> i64 = "ZCOUNT" [key, min, max];
    /// The number of members between two names.
    fn zlexcount(key: impl ToArg, min: impl ToArg, max: impl ToArg) -> i64 = "ZLEXCOUNT" [key, min, max];
    /// A member's score.
    fn zscore(key: impl ToArg, member: impl ToArg) -> Option<f64> = "ZSCORE" [key, member];
    /// The scores of members, in their order.
    fn zmscore(key: impl ToArg, members: impl ArgList) -> Vec<Option<f64>> = "ZMSCORE" [key, Each(members)];
    /// A member's position, from the lowest score.
    fn zrank(key: impl ToArg, member: impl ToArg) -> Option<i64> = "ZRANK" [key, member];
    /// A member's position, from the highest score.
    fn zrevrank(key: impl ToArg, member: impl ToArg) -> Option<i64> = "ZREVRANK" [key, member];
    /// Up to `count` random members. With a negative count they may repeat.
    fn zrandmember(key: impl ToArg, count: i64) -> Vec<Bytes> = "ZRANDMEMBER" [key, count];
    /// Like `zrandmember`, with the scores.
    fn zrandmember_with_scores(key: impl ToArg, count: i64) -> Scored
        = "ZRANDMEMBER" [key, count, "WITHSCORES"];

    /// The members between two bounds.
    fn zrange(key: impl ToArg, start: impl ToArg, stop: impl ToArg, options: &RangeOptions) -> Vec<Bytes>
        = "ZRANGE" [key, start, stop, options];
    /// Like `zrange`, with the scores.
    fn zrange_with_scores(key: impl ToArg, start: impl ToArg, stop: impl ToArg, options: &RangeOptions) -> Scored
        = "ZRANGE" [key, start, stop, options, "WITHSCORES"];
    /// Stores the result of `zrange`; its size.
    fn zrangestore(destination: impl ToArg, key: impl ToArg, start: impl ToArg, stop: impl ToArg, options: &RangeOptions) -> i64
        = "ZRANGESTORE" [destination, key, start, stop, options];
    /// The old form of `zrange` by score.
    fn zrangebyscore(key: impl ToArg, min: impl ToArg, max: impl ToArg) -> Vec<Bytes>
        = "ZRANGEBYSCORE" [key, min, max];
    /// The old form of `zrange` by name.
    fn zrangebylex(key: impl ToArg, min: impl ToArg, max: impl ToArg) -> Vec<Bytes>
        = "ZRANGEBYLEX" [key, min, max];
    /// The old form of `zrange` in reverse.
    fn zrevrange(key: impl ToArg, first: i64, last: i64) -> Vec<Bytes> = "ZREVRANGE" [key, first, last];
    /// The old form of `zrange` by score, in reverse.
    fn zrevrangebyscore(key: impl ToArg, max: impl ToArg, min: impl ToArg) -> Vec<Bytes>
        = "ZREVRANGEBYSCORE" [key, max, min];
    /// The old form of `zrange` by name, in reverse.
    fn zrevrangebylex(key: impl ToArg, max: impl ToArg, min: impl ToArg) -> Vec<Bytes>
        = "ZREVRANGEBYLEX" [key, max, min];

    /// Removes members; how many existed.
    fn zrem(key: impl ToArg, members: impl ArgList) -> i64 = "ZREM" [key, Each(members)];
    /// Removes the members between two positions; how many.
    fn zremrangebyrank(key: impl ToArg, first: i64, last: i64) -> i64 = "ZREMRANGEBYRANK" [key, first, last];
    /// Removes the members between two scores; how many.
    fn zremrangebyscore(key: impl ToArg, min: impl ToArg, max: impl ToArg) -> i64
        = "ZREMRANGEBYSCORE" [key, min, max];
    /// Removes the members between two names; how many.
    fn zremrangebylex(key: impl ToArg, min: impl ToArg, max: impl ToArg) -> i64
        = "ZREMRANGEBYLEX" [key, min, max];
    /// Takes up to `count` members with the lowest scores.
    fn zpopmin(key: impl ToArg, count: usize) -> Scored = "ZPOPMIN" [key, count];
    /// Takes up to `count` members with the highest scores.
    fn zpopmax(key: impl ToArg, count: usize) -> Scored = "ZPOPMAX" [key, count];
    /// Takes up to `count` members of the first set that has any; its key and the members.
    fn zmpop(keys: impl ArgList, end: Extreme, count: usize) -> Option<(Bytes, Scored)>
        = "ZMPOP" [counted(keys), end, "COUNT", count];
    /// Waits for the lowest member of any of the sets; its key, the member and its score. A timeout of zero waits forever.
    fn bzpopmin(keys: impl ArgList, timeout: Duration) -> Option<(Bytes, Bytes, f64)>
        = "BZPOPMIN" [Each(keys), seconds(timeout)];
    /// Like `bzpopmin`, for the highest member.
    fn bzpopmax(keys: impl ArgList, timeout: Duration) -> Option<(Bytes, Bytes, f64)>
        = "BZPOPMAX" [Each(keys), seconds(timeout)];
    /// Like `zmpop`, and waits for a member. A timeout of zero waits forever.
    fn bzmpop(keys: impl ArgList, end: Extreme, count: usize, timeout: Duration) -> Option<(Bytes, Scored)>
        = "BZMPOP" [seconds(timeout), counted(keys), end, "COUNT", count];

    /// The members of the first set that no other has, with their scores.
    fn zdiff(keys: impl ArgList) -> Scored = "ZDIFF" [counted(keys), "WITHSCORES"];
    /// Stores the result of `zdiff`; its size.
    fn zdiffstore(destination: impl ToArg, keys: impl ArgList) -> i64
        = "ZDIFFSTORE" [destination, counted(keys)];
    /// The members that all of the sets have, with their combined scores.
    fn zinter(keys: impl ArgList, options: &CombineOptions) -> Scored
        = "ZINTER" [counted(keys), options, "WITHSCORES"];
    /// The size of the intersection, counted up to `limit` unless that is 0.
    fn zintercard(keys: impl ArgList, limit: usize) -> i64 = "ZINTERCARD" [counted(keys), "LIMIT", limit];
    /// Stores the result of `zinter`; its size.
    fn zinterstore(destination: impl ToArg, keys: impl ArgList, options: &CombineOptions) -> i64
        = "ZINTERSTORE" [destination, counted(keys), options];
    /// The members that any of the sets has, with their combined scores.
    fn zunion(keys: impl ArgList, options: &CombineOptions) -> Scored
        = "ZUNION" [counted(keys), options, "WITHSCORES"];
    /// Stores the result of `zunion`; its size.
    fn zunionstore(destination: impl ToArg, keys: impl ArgList, options: &CombineOptions) -> i64
        = "ZUNIONSTORE" [destination, counted(keys), options];
}
