//! Streams and their consumer groups.
//!
//! Where a command takes an ID, it takes a [`StreamId`] or one of the server's special strings, such as `"-"` or `"$"`.

use std::collections::HashMap;
use std::fmt;

use super::*;
use crate::reply::elements;

/// The ID of a stream entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// Usually the Unix time at which the entry was added.
    pub millis: u64,
    /// Orders the entries of one millisecond.
    pub sequence: u64,
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis, self.sequence)
    }
}

impl ToArg for StreamId {
    fn write(&self, args: &mut Args) {
        self.to_string().write(args);
    }
}

impl FromReply for StreamId {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        let parse = |(millis, sequence): (&str, &str)| {
            Some(Self { millis: millis.parse().ok()?, sequence: sequence.parse().ok()? })
        };
        reply
            .as_text()
            .and_then(|text| text.split_once('-'))
            .and_then(parse)
            .ok_or_else(|| Error::unexpected("a stream ID"))
    }
}

/// An entry of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamEntry {
    /// Its ID.
    pub id: StreamId,
    /// Its fields and their values.
    pub fields: Vec<(Bytes, Bytes)>,
}

impl StreamEntry {
    /// The value of a field, converted to `T`.
    ///
    /// # Errors
    /// The value cannot be converted.
    pub fn get<T: FromReply>(&self, field: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        let found = self.fields.iter().find(|(name, _)| name == field.as_ref());
        found.map(|(_, value)| T::from_reply(Frame::Bulk(value.clone()))).transpose()
    }
}

impl FromReply for StreamEntry {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        FromReply::from_reply(reply).map(|(id, fields)| Self { id, fields })
    }
}

/// An entry that was delivered to a consumer and not yet acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingEntry {
    /// Its ID.
    pub id: StreamId,
    /// The consumer that has it.
    pub consumer: Bytes,
    /// The time since it was last delivered.
    pub idle: Duration,
    /// How often it was delivered.
    pub deliveries: i64,
}

impl FromReply for PendingEntry {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        let (id, consumer, idle, deliveries): (_, _, i64, _) = FromReply::from_reply(reply)?;
        Ok(Self { id, consumer, idle: Duration::from_millis(idle.try_into().unwrap_or(0)), deliveries })
    }
}

/// Entries by the key of their stream.
pub type StreamEntries = Vec<(Bytes, Vec<StreamEntry>)>;

/// Properties by name. Which ones there are depends on the server's version.
pub type Properties = HashMap<String, Frame>;

options! {
    /// Which entries [`xtrim`] and [`xadd_with`] remove.
    Trim {
        /// Keeps the newest `entries`.
        fn max_len(entries: usize) = ["MAXLEN", entries];
        /// Keeps at least the newest `entries`, which is faster.
        fn about_max_len(entries: usize) = ["MAXLEN", "~", entries];
        /// Keeps the entries from this ID on.
        fn min_id(id: impl ToArg) = ["MINID", id];
        /// Keeps at least the entries from this ID on, which is faster.
        fn about_min_id(id: impl ToArg) = ["MINID", "~", id];
        /// Removes at most that many entries. Follows one of the `about_` options.
        fn limit(entries: usize) = ["LIMIT", entries];
        /// How to treat entries that are pending in consumer groups.
        fn references(references: References) = [references];
    }
}

options! {
    /// How [`xread`] and [`xreadgroup`] read.
    ReadOptions {
        /// At most that many entries of each stream.
        fn count(entries: usize) = ["COUNT", entries];
        /// Waits for an entry. A timeout of zero waits forever.
        fn block(timeout: Duration) = ["BLOCK", millis(timeout)];
        /// Acknowledges the entries on delivery. Only for groups.
        fn no_ack() = ["NOACK"];
    }
}

options! {
    /// What [`xclaim`] records about the entries.
    ClaimOptions {
        /// Sets their idle time.
        fn idle(idle: Duration) = ["IDLE", millis(idle)];
        /// Sets their delivery count.
        fn deliveries(count: u64) = ["RETRYCOUNT", count];
        /// Also claims entries that are not pending.
        fn force() = ["FORCE"];
    }
}

keywords! {
    /// How deleting an entry treats the consumer groups in which it is pending.
    References {
        /// It stays pending.
        Keep = "KEEPREF",
        /// It is removed from the pending lists too.
        Delete = "DELREF",
        /// It is deleted only if all groups have acknowledged it.
        Acknowledged = "ACKED",
    }
}

keywords! {
    /// What [`xnack`] does to an entry's delivery count.
    Nack {
        /// Takes back this delivery.
        Silent = "SILENT",
        /// Leaves the count as it is.
        Fail = "FAIL",
        /// Sets it to the maximum.
        Fatal = "FATAL",
    }
}

fn keys_then_ids(streams: impl IntoIterator<Item = (impl ToArg, impl ToArg)>) -> Args {
    let add = |(keys, ids): (Args, Args), (key, id)| (keys.arg(key), ids.arg(id));
    let (keys, ids) = streams.into_iter().fold((Args::new("STREAMS"), Args::default()), add);
    keys.arg(ids)
}

/// Since Redis 7.0, the IDs of deleted entries follow.
fn claimed(reply: Frame) -> Result<(StreamId, Vec<StreamEntry>), Error> {
    let mut parts = elements(reply)?;
    parts.truncate(2);
    let (cursor, entries): (_, Vec<Option<_>>) = FromReply::from_reply(Frame::Array(parts))?;
    Ok((cursor, entries.into_iter().flatten().collect()))
}

/// The summary also has the lowest and the highest ID.
fn pending_by_consumer(reply: Frame) -> Result<Vec<(Bytes, i64)>, Error> {
    <((), (), (), _)>::from_reply(reply).map(|summary| summary.3)
}

commands! {
    /// Appends an entry; its ID.
    fn xadd(key: impl ToArg, fields: impl PairList) -> StreamId = "XADD" [key, "*", Pairs(fields)];
    /// Appends an entry with that ID, or a new one for `"*"`, and trims the stream; the entry's ID.
    fn xadd_with(key: impl ToArg, id: impl ToArg, fields: impl PairList, trim: &Trim) -> StreamId
        = "XADD" [key, trim, id, Pairs(fields)];
    /// Appends an entry to a stream that exists; its ID.
    fn xadd_if_exists(key: impl ToArg, fields: impl PairList, trim: &Trim) -> Option<StreamId>
        = "XADD" [key, "NOMKSTREAM", trim, "*", Pairs(fields)];
    /// Appends an entry unless the producer has recently sent that message; the ID of its entry.
    fn xadd_once(key: impl ToArg, producer: impl ToArg, message: impl ToArg, fields: impl PairList) -> StreamId
        = "XADD" [key, "IDMP", producer, message, "*", Pairs(fields)];
    /// Sets for how long `xadd_once` remembers messages, and how many of each producer. A change forgets all.
    fn xcfgset(key: impl ToArg, seconds: u64, messages: usize) -> ()
        = "XCFGSET" [key, "IDMP-DURATION", seconds, "IDMP-MAXSIZE", messages];
    /// Marks an entry as if `xadd_once` had added it.
    fn xidmprecord(key: impl ToArg, producer: impl ToArg, message: impl ToArg, id: impl ToArg) -> ()
        = "XIDMPRECORD" [key, producer, message, id];
    /// The number of entries.
    fn xlen(key: impl ToArg) -> i64 = "XLEN" [key];
    /// Up to `count` entries between two IDs, which may be `"-"` and `"+"`.
    fn xrange(key: impl ToArg, first: impl ToArg, last: impl ToArg, count: usize) -> Vec<StreamEntry>
        = "XRANGE" [key, first, last, "COUNT", count];
    /// Like `xrange`, from the newest entry.
    fn xrevrange(key: impl ToArg, last: impl ToArg, first: impl ToArg, count: usize) -> Vec<StreamEntry>
        = "XREVRANGE" [key, last, first, "COUNT", count];
    /// The entries after an ID in each stream, given as `(key, id)`.
    fn xread(streams: impl IntoIterator<Item = (impl ToArg, impl ToArg)>, options: &ReadOptions) -> StreamEntries
        = "XREAD" [options, keys_then_ids(streams)];
    /// Deletes entries; how many existed.
    fn xdel(key: impl ToArg, ids: impl ArgList) -> i64 = "XDEL" [key, Each(ids)];
    /// Deletes entries. For each: 1 if deleted, 2 if kept for a group, -1 if missing.
    fn xdelex(key: impl ToArg, ids: impl ArgList, references: References) -> Vec<i64>
        = "XDELEX" [key, references, "IDS", counted(ids)];
    /// Removes old entries; how many.
    fn xtrim(key: impl ToArg, trim: &Trim) -> i64 = "XTRIM" [key, trim];
    /// Sets the ID that new entries must exceed.
    fn xsetid(key: impl ToArg, id: impl ToArg) -> () = "XSETID" [key, id];

    /// Creates a group that reads after that ID, or `"$"` for the end, and the stream if it is missing.
    fn xgroup_create(key: impl ToArg, group: impl ToArg, id: impl ToArg) -> ()
        = "XGROUP CREATE" [key, group, id, "MKSTREAM"];
    /// Sets the ID after which a group reads.
    fn xgroup_setid(key: impl ToArg, group: impl ToArg, id: impl ToArg) -> ()
        = "XGROUP SETID" [key, group, id];
    /// Deletes a group; whether it existed.
    fn xgroup_destroy(key: impl ToArg, group: impl ToArg) -> bool = "XGROUP DESTROY" [key, group];
    /// Adds a consumer; whether it is new.
    fn xgroup_createconsumer(key: impl ToArg, group: impl ToArg, consumer: impl ToArg) -> bool
        = "XGROUP CREATECONSUMER" [key, group, consumer];
    /// Removes a consumer; how many entries it had pending.
    fn xgroup_delconsumer(key: impl ToArg, group: impl ToArg, consumer: impl ToArg) -> i64
        = "XGROUP DELCONSUMER" [key, group, consumer];
    /// A consumer's new entries for the ID `">"`, or its pending ones after any other. Streams are `(key, id)`.
    fn xreadgroup(group: impl ToArg, consumer: impl ToArg, streams: impl IntoIterator<Item = (impl ToArg, impl ToArg)>, options: &ReadOptions) -> StreamEntries
        = "XREADGROUP" ["GROUP", group, consumer, options, keys_then_ids(streams)];
    /// Acknowledges entries; how many were pending.
    fn xack(key: impl ToArg, group: impl ToArg, ids: impl ArgList) -> i64 = "XACK" [key, group, Each(ids)];
    /// Acknowledges and deletes entries, with the results of `xdelex`.
    fn xackdel(key: impl ToArg, group: impl ToArg, ids: impl ArgList, references: References) -> Vec<i64>
        = "XACKDEL" [key, group, references, "IDS", counted(ids)];
    /// Releases pending entries for other consumers to claim; how many.
    fn xnack(key: impl ToArg, group: impl ToArg, ids: impl ArgList, mode: Nack) -> i64
        = "XNACK" [key, group, mode, "IDS", counted(ids)];
    /// How many entries each consumer has pending.
    fn xpending(key: impl ToArg, group: impl ToArg) -> Vec<(Bytes, i64)>
        = "XPENDING" [key, group] => pending_by_consumer;
    /// Up to `count` pending entries between two IDs that have been idle for at least that long.
    fn xpending_range(key: impl ToArg, group: impl ToArg, idle: Duration, first: impl ToArg, last: impl ToArg, count: usize) -> Vec<PendingEntry>
        = "XPENDING" [key, group, "IDLE", millis(idle), first, last, count];
    /// Takes over those of the pending entries that have been idle for at least that long.
    fn xclaim(key: impl ToArg, group: impl ToArg, consumer: impl ToArg, idle: Duration, ids: impl ArgList, options: &ClaimOptions) -> Vec<StreamEntry>
        = "XCLAIM" [key, group, consumer, millis(idle), Each(ids), options];
    /// Takes over up to `count` idle entries from `start` on; where to continue, which is 0-0 at the end, and the entries.
    fn xautoclaim(key: impl ToArg, group: impl ToArg, consumer: impl ToArg, idle: Duration, start: impl ToArg, count: usize) -> (StreamId, Vec<StreamEntry>)
        = "XAUTOCLAIM" [key, group, consumer, millis(idle), start, "COUNT", count] => claimed;
    /// A stream's properties.
    fn xinfo_stream(key: impl ToArg) -> Properties = "XINFO STREAM" [key];
    /// The properties of a stream's groups.
    fn xinfo_groups(key: impl ToArg) -> Vec<Properties> = "XINFO GROUPS" [key];
    /// The properties of a group's consumers.
    fn xinfo_consumers(key: impl ToArg, group: impl ToArg) -> Vec<Properties>
        = "XINFO CONSUMERS" [key, group];
}
