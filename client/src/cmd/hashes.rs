//! Hashes, and the expiry times of their fields.

use super::*;

options! {
    /// Conditions and expiry of [`hsetex`].
    HSetOptions {
        /// Only if none of the fields exists.
        fn if_absent() = ["FNX"];
        /// Only if all of the fields exist.
        fn if_present() = ["FXX"];
        /// Only if the hash does not exist.
        fn if_key_absent() = ["NX"];
        /// Only if the hash exists.
        fn if_key_present() = ["XX"];
        /// Sets or keeps the fields' expiry time.
        fn expiry(expiry: Expiry) = [expiry.args(true)];
    }
}

constructors! {
    /// Sets fields; how many are new.
    fn hset(key: impl ToArg, fields: impl PairList) -> i64 = "HSET" [key, Pairs(fields)];
    /// The value of a field.
    fn hget(key: impl ToArg, field: impl ToArg) -> Option<Bytes> = "HGET" [key, field];
    /// All fields and their values.
    fn hgetall(key: impl ToArg) -> Vec<(Bytes, Bytes)> = "HGETALL" [key];
    /// The next cursor and some fields with their values.
    fn hscan(key: impl ToArg, cursor: u64, options: &ScanOptions) -> (u64, Vec<(Bytes, Bytes)>)
        = "HSCAN" [key, cursor, options];
}

commands! {
    /// The old form of `hset`.
    fn hmset(key: impl ToArg, fields: impl PairList) -> () = "HMSET" [key, Pairs(fields)];
    /// Sets a field if it does not exist; whether it was set.
    fn hsetnx(key: impl ToArg, field: impl ToArg, value: impl ToArg) -> bool = "HSETNX" [key, field, value];
    /// Sets fields under conditions or with an expiry time; whether they were set.
    fn hsetex(key: impl ToArg, fields: impl PairList, options: &HSetOptions) -> bool
        = "HSETEX" [key, options, "FIELDS", Counted(Pairs(fields), 2)];
    /// The values of fields, in their order.
    fn hmget(key: impl ToArg, fields: impl ArgList) -> Vec<Option<Bytes>> = "HMGET" [key, Each(fields)];
    /// Returns the values of fields and changes their expiry time.
    fn hgetex(key: impl ToArg, fields: impl ArgList, expiry: Expiry) -> Vec<Option<Bytes>>
        = "HGETEX" [key, expiry.args(false), "FIELDS", counted(fields)];
    /// Deletes fields and returns their values.
    fn hgetdel(key: impl ToArg, fields: impl ArgList) -> Vec<Option<Bytes>>
        = "HGETDEL" [key, "FIELDS", counted(fields)];
    /// Deletes fields; how many existed.
    fn hdel(key: impl ToArg, fields: impl ArgList) -> i64 = "HDEL" [key, Each(fields)];
    /// Whether a field exists.
    fn hexists(key: impl ToArg, field: impl ToArg) -> bool = "HEXISTS" [key, field];
    /// The number of fields.
    fn hlen(key: impl ToArg) -> i64 = "HLEN" [key];
    /// The length of a field's value.
    fn hstrlen(key: impl ToArg, field: impl ToArg) -> i64 = "HSTRLEN" [key, field];
    /// The names of all fields.
    fn hkeys(key: impl ToArg) -> Vec<Bytes> = "HKEYS" [key];
    /// The values of all fields.
    fn hvals(key: impl ToArg) -> Vec<Bytes> = "HVALS" [key];
    /// Adds to a field's number; the sum.
    fn hincr_by(key: impl ToArg, field: impl ToArg, increment: i64) -> i64
        = "HINCRBY" [key, field, increment];
    /// Adds to a field's floating-point number; the sum.
    fn hincr_by_float(key: impl ToArg, field: impl ToArg, increment: f64) -> f64
        = "HINCRBYFLOAT" [key, field, increment];
    /// Up to `count` random fields. With a negative count they may repeat.
    fn hrandfield(key: impl ToArg, count: i64) -> Vec<Bytes> = "HRANDFIELD" [key, count];
    /// Like `hrandfield`, with the values.
    fn hrandfield_with_values(key: impl ToArg, count: i64) -> Vec<(Bytes, Bytes)>
        = "HRANDFIELD" [key, count, "WITHVALUES"];

    /// Expires fields after that long. For each: 1 if set, 2 if deleted, 0 if the condition failed, -2 if missing.
    fn hpexpire(key: impl ToArg, fields: impl ArgList, ttl: Duration, condition: ExpireIf) -> Vec<i64>
        = "HPEXPIRE" [key, millis(ttl), condition, "FIELDS", counted(fields)];
    /// Like `hpexpire`, in seconds.
    fn hexpire(key: impl ToArg, fields: impl ArgList, seconds: i64, condition: ExpireIf) -> Vec<i64>
        = "HEXPIRE" [key, seconds, condition, "FIELDS", counted(fields)];
    /// Like `hpexpire`, at that time.
    fn hpexpireat(key: impl ToArg, fields: impl ArgList, time: SystemTime, condition: ExpireIf) -> Vec<i64>
        = "HPEXPIREAT" [key, unix_millis(time), condition, "FIELDS", counted(fields)];
    /// Like `hpexpire`, at that Unix time.
    fn hexpireat(key: impl ToArg, fields: impl ArgList, unix_seconds: i64, condition: ExpireIf) -> Vec<i64>
        = "HEXPIREAT" [key, unix_seconds, condition, "FIELDS", counted(fields)];
    /// For each field its time to live in milliseconds, -1 if it does not expire, or -2 if it is missing.
    fn hpttl(key: impl ToArg, fields: impl ArgList) -> Vec<i64> = "HPTTL" [key, "FIELDS", counted(fields)];
    /// Like `hpttl`, in seconds.
    fn httl(key: impl ToArg, fields: impl ArgList) -> Vec<i64> = "HTTL" [key, "FIELDS", counted(fields)];
    /// For each field its expiry time in Unix milliseconds, -1 if it does not expire, or -2 if it is missing.
    fn hpexpiretime(key: impl ToArg, fields: impl ArgList) -> Vec<i64>
        = "HPEXPIRETIME" [key, "FIELDS", counted(fields)];
    /// Like `hpexpiretime`, in seconds.
    fn hexpiretime(key: impl ToArg, fields: impl ArgList) -> Vec<i64>
        = "HEXPIRETIME" [key, "FIELDS", counted(fields)];
    /// Removes the expiry time of fields. For each: 1 if removed, -1 if it had none, -2 if it is missing.
    fn hpersist(key: impl ToArg, fields: impl ArgList) -> Vec<i64>
        = "HPERSIST" [key, "FIELDS", counted(fields)];
}
