//! Streams in the RDB format, which has no plain form for them: their entries are listpacks, laid out as Redis keeps them.
//!
//! ```text
//! stream    nodes: (first ID, listpack) | length | last ID | [first ID | highest deleted | added] | groups
//! listpack  live | deleted | names: count, each | 0 | entry ...
//! entry     flags | ID, as two offsets | values, or: count, names and values | how many items these were
//! group     name | last ID | [read] | pending: (ID, time, count) | consumers: (name, seen, {active}, pending: ID)
//! ```
//!
//! Redis 7.0 has added what is in brackets, 7.2 what is in braces. A stream is built by its own changes, so what does not fit
//! together is refused by those.
//!
//! Redis 8.6 appends the state of idempotent producers to the stream. Redis 8.8 appends to each group the
//! IDs that XNACK has released.

use std::collections::BTreeMap;
use std::iter::Peekable;

use nuthatch_proto::ids::Timestamp;

use super::kind;
use super::packed::{self, Listpack};
use super::parts::Flush;
use super::read::{Input, Malformed, Read, Reader};
use super::save::{length, number};
use crate::base::time_shift::TimeShift;
use crate::value::stream::producers::{self, Counts, Message, Window};
use crate::value::stream::{
    Activity, Cursor, Delivery, Fields, Group, Stream, StreamChange, StreamId, Tally, UNOWNED,
};
use crate::value::{Item, Limits};

const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;

/// Stands for a count or a time that there is not.
const NONE: u64 = u64::MAX;

/// The entries of a node, each with its names, are at most so many times as long as it was written. Nodes of the usual 100 entries are far below.
const EXPANSION: usize = 1024;

type WriteString = fn(&mut Vec<u8>, &[u8]);

/// Writes a stream as that type, which is 7.0's or 7.2's.
pub(super) fn save(out: &mut Vec<u8>, stream: &Stream, kind: u8, string: WriteString, shift: TimeShift) {
    let (mut entries, mut nodes, begin) = (stream.entries().up_from(StreamId::MIN).peekable(), 0, out.len());
    while save_node(out, &mut entries, string).is_some() {
        nodes += 1;
    }
    // How many there are stands before them.
    let written = out.len() - begin;
    length(out, nodes);
    out[begin..].rotate_left(written);
    save_state(out, stream, kind, string, shift, &|_| {});
}

/// Writes the next entries as one node; the last one's ID, and how many they are.
pub(super) fn save_node<'a>(
    out: &mut Vec<u8>,
    entries: &mut Peekable<impl Iterator<Item = (StreamId, Fields<'a>)>>,
    string: WriteString,
) -> Option<(StreamId, usize)> {
    let (mut node, mut bytes, usual) = (Vec::new(), 0, Limits::default());
    while let Some(entry) =
        entries.next_if(|_| node.len() < usual.stream_node_entries && bytes < usual.stream_node_bytes)
    {
        bytes += entry.1.weight();
        node.push(entry);
    }
    let (&(base, _), &(last, _)) = node.first().zip(node.last())?;
    string(out, &base.to_bytes());
    string(out, &listpack(&node));
    Some((last, node.len()))
}

/// Writes what follows the nodes.
pub(super) fn save_state(
    out: &mut Vec<u8>,
    stream: &Stream,
    kind: u8,
    string: WriteString,
    shift: TimeShift,
    flush: Flush<'_>,
) {
    let (entries, tally) = (stream.entries(), stream.tally());
    length(out, entries.len());
    [tally.last, entries.first_id(), tally.max_deleted].into_iter().for_each(|id| save_id(out, id));
    number(out, tally.added);
    length(out, stream.stored_groups().len());
    for (name, group) in stream.stored_groups() {
        string(out, name);
        save_group(out, group, kind, string, shift, flush);
    }
}

fn save_id(out: &mut Vec<u8>, id: StreamId) {
    number(out, id.ms);
    number(out, id.seq);
}

fn listpack(entries: &[(StreamId, Fields<'_>)]) -> Vec<u8> {
    let (mut pack, (base, first)) = (Listpack::new(), entries[0]);
    pack.extend([entries.len() as i64, 0, first.names().count() as i64].map(Item::Integer));
    pack.extend(first.names().chain([Item::Integer(0)]));
    for &(id, fields) in entries {
        let ([ms, seq], before) = (id.offset_from(base), pack.len());
        if fields.names().eq(first.names()) {
            pack.extend([SAME_NAMES, ms, seq].map(Item::Integer).into_iter().chain(fields.values()));
        } else {
            pack.extend(
                [0, ms, seq, fields.names().count() as i64]
                    .map(Item::Integer)
                    .into_iter()
                    .chain(fields.iter()),
            );
        }
        pack.extend([Item::Integer((pack.len() - before) as i64)]);
    }
    pack.finish()
}

fn save_group(
    out: &mut Vec<u8>,
    group: &Group,
    kind: u8,
    string: WriteString,
    shift: TimeShift,
    flush: Flush<'_>,
) {
    save_id(out, group.cursor.last);
    number(out, group.cursor.read.unwrap_or(NONE));
    length(out, group.pending.len());
    for (id, pending) in group.pending.iter() {
        out.extend(id.to_bytes());
        out.extend(shift.apply(pending.delivery.time).0.to_le_bytes());
        number(out, pending.delivery.count);
        flush(out);
    }
    length(out, group.consumers.len());
    for consumer in group.consumers.values() {
        string(out, &consumer.name);
        let activity = consumer.activity.shifted(shift);
        out.extend(activity.seen.0.to_le_bytes());
        if kind == kind::STREAM_3 {
            out.extend(activity.active.map_or(NONE, |time| time.0).to_le_bytes());
        }
        length(out, consumer.pending.len());
        flush(out);
        for id in consumer.pending.keys() {
            out.extend(id.to_bytes());
            flush(out);
        }
    }
}

/// The stream of that type that follows.
pub(super) fn load<'a>(reader: &mut impl Input<'a>, kind: u8, limits: &Limits) -> Read<Stream> {
    let mut loading = Loading { stream: Stream::default(), kind, limits };
    let mut discarded = 0;
    for _ in 0..reader.length()? {
        if reader.should_discard() {
            discarded += std::mem::take(&mut loading.stream).entries().len();
        }
        let base = StreamId::from_bytes(&reader.string()?).ok_or(Malformed)?;
        let (before, blob) = (reader.left(), reader.string()?);
        loading.node(reader, base, &blob, (before - reader.left()).saturating_mul(EXPANSION))?;
    }
    let len = (discarded + loading.stream.entries().len()) as u64;
    let mut tally = Tally { added: reader.length()?, last: id(reader)?, max_deleted: StreamId::MIN };
    require(tally.added == len)?;
    if kind != kind::STREAM {
        (_, tally.max_deleted, tally.added) = (id(reader)?, id(reader)?, reader.length()?);
    }
    require(tally.added >= len)?;
    loading.apply(StreamChange::Tally(tally))?;
    for _ in 0..reader.length()? {
        loading.group(reader)?;
    }
    if kind >= kind::STREAM_4 {
        loading.producers(reader)?;
    }
    Ok(loading.stream)
}

fn require(holds: bool) -> Read<()> {
    if holds { Ok(()) } else { Err(Malformed) }
}

fn id<'a>(reader: &mut impl Input<'a>) -> Read<StreamId> {
    Ok(StreamId { ms: reader.length()?, seq: reader.length()? })
}

fn raw_id<'a>(reader: &mut impl Input<'a>) -> Read<StreamId> {
    StreamId::from_bytes(&reader.array::<{ size_of::<StreamId>() }>()?).ok_or(Malformed)
}

fn time<'a>(reader: &mut impl Input<'a>) -> Read<Timestamp> {
    Ok(Timestamp(u64::from_le_bytes(reader.array()?)))
}

/// The next item of a listpack, which must have one.
fn item<'a>(items: &mut Reader<'a>) -> Read<Item<'a>> {
    packed::listpack_item(items)?.ok_or(Malformed)
}

fn integer(items: &mut Reader<'_>) -> Read<i64> {
    if let Item::Integer(number) = item(items)? { Ok(number) } else { Err(Malformed) }
}

/// A stream on the way.
struct Loading<'l> {
    stream: Stream,
    kind: u8,
    limits: &'l Limits,
}

impl Loading<'_> {
    fn apply(&mut self, change: StreamChange<'_>) -> Read<()> {
        require(self.stream.apply(change, self.limits))
    }

    fn node<'a>(
        &mut self,
        reader: &impl Input<'a>,
        base: StreamId,
        blob: &[u8],
        mut allowed: usize,
    ) -> Read<()> {
        let items = &mut packed::listpack_items(blob)?;
        let (count, shared) = (integer(items)?.saturating_add(integer(items)?), integer(items)?);
        let names = *items;
        (0..=shared).try_for_each(|_| item(items).map(drop))?;
        let mut record = Vec::new();
        for _ in 0..count {
            let (flags, id, mut names) =
                (integer(items)?, base.offset_by([integer(items)?, integer(items)?]), names);
            let is_same = flags & SAME_NAMES != 0;
            record.clear();
            for _ in 0..if is_same { shared } else { integer(items)? } {
                Fields::record(&mut record, item(if is_same { &mut names } else { items })?);
                Fields::record(&mut record, item(items)?);
            }
            integer(items)?;
            reader.expand(record.len())?;
            allowed = allowed.checked_sub(record.len()).ok_or(Malformed)?;
            if flags & DELETED == 0 {
                self.apply(StreamChange::Add { id, fields: Fields::of_record(&record).ok_or(Malformed)? })?;
            }
        }
        require(packed::listpack_item(items)?.is_none())
    }

    /// `seconds | messages | producers: (name, messages: (name, ID)) | added | duplicates`
    fn producers<'a>(&mut self, reader: &mut impl Input<'a>) -> Read<()> {
        let mut limit = |most: u32| reader.length().map(|value| value.clamp(1, most.into()) as u32);
        let window = Window { seconds: limit(Window::MAX.seconds)?, messages: limit(Window::MAX.messages)? };
        let mut names = Vec::from_iter((window != Window::DEFAULT).then(|| (window.name(), Timestamp(0))));
        for _ in 0..reader.length()? {
            let (before, mut bytes, producer) = (reader.left(), 0, &*reader.string()?);
            for _ in 0..reader.length()? {
                let (message, entry) = (reader.string()?, id(reader)?);
                // Every name repeats the producer.
                bytes += producer.len();
                require(bytes <= (before - reader.left()).saturating_mul(EXPANSION))?;
                reader.expand(producer.len() + message.len())?;
                names.push((Message { producer, id: &message }.name(entry), Timestamp(entry.ms)));
            }
        }
        let counts = Counts { added: reader.length()?, duplicates: reader.length()? };
        if names.is_empty() && counts == Counts::default() {
            return Ok(());
        }
        // A stream that went to Redis and back brings an outdated group.
        self.stream.apply(StreamChange::GroupDestroy { group: producers::GROUP }, self.limits);
        self.apply(StreamChange::GroupCreate { group: producers::GROUP, cursor: counts.cursor() })?;
        names.iter().try_for_each(|(name, time)| self.apply(producers::store(name, *time)))
    }

    fn group<'a>(&mut self, reader: &mut impl Input<'a>) -> Read<()> {
        let (group, last) = (&*reader.string()?, id(reader)?);
        let read = match self.kind {
            kind::STREAM => self.stream.added_through(last),
            _ => Some(reader.length()?).filter(|&read| read != NONE),
        };
        self.apply(StreamChange::GroupCreate { group, cursor: Cursor { last, read } })?;
        let mut pending = BTreeMap::new();
        let mut discarded = 0;
        for _ in 0..reader.length()? {
            if reader.should_discard() {
                discarded += std::mem::take(&mut pending).len();
            }
            require(
                pending
                    .insert(raw_id(reader)?, Delivery { time: time(reader)?, count: reader.length()? })
                    .is_none(),
            )?;
        }
        let mut claim = |id| {
            let entry = pending.remove_entry(&id);
            if entry.is_none() {
                discarded = discarded.checked_sub(1).ok_or(Malformed)?;
            }
            Ok(entry)
        };
        for _ in 0..reader.length()? {
            let (consumer, seen) = (&*reader.string()?, time(reader)?);
            let active = if self.kind >= kind::STREAM_3 { time(reader)? } else { seen };
            let activity = Activity { seen, active: Some(active).filter(|time| time.0 != NONE) };
            self.apply(StreamChange::ConsumerCreate { group, consumer, activity })?;
            for _ in 0..reader.length()? {
                let Some((id, delivery)) = claim(raw_id(reader)?)? else { continue };
                self.apply(StreamChange::Deliver { group, consumer, id, delivery })?;
            }
        }
        let released = if self.kind >= kind::STREAM_5 { reader.length()? } else { 0 };
        for _ in 0..released {
            let Some((id, delivery)) = claim(raw_id(reader)?)? else { continue };
            let (consumer, activity) = (UNOWNED, Activity::NEVER);
            self.stream.apply(StreamChange::ConsumerCreate { group, consumer, activity }, self.limits);
            self.apply(StreamChange::Deliver { group, consumer, id, delivery })?;
        }
        require(pending.is_empty() && discarded == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::rdb::save::string;

    /// Whether a stream is loaded that has so many entries with a name so long in one node, and says that so many were added.
    fn is_loaded(entries: u64, name: usize, added: u64) -> bool {
        let (mut record, mut out, id) = (Vec::new(), vec![1], |seq| StreamId { ms: 1, seq });
        [name, 1].into_iter().for_each(|len| Fields::record(&mut record, Item::Bytes(&vec![b'n'; len])));
        let fields = Fields::of_record(&record).expect("a pair");
        string(&mut out, &id(0).to_bytes());
        string(&mut out, &listpack(&Vec::from_iter((0..entries).map(|seq| (id(seq), fields)))));
        [entries, 2, 0, 1, 0, 0, 0, added, 0].into_iter().for_each(|part| number(&mut out, part));
        load(&mut Reader::new(&out), kind::STREAM_3, &Limits::default()).is_ok()
    }

    #[test]
    fn a_few_bytes_do_not_become_a_huge_stream() {
        assert!(is_loaded(100, 2_000, 100) && is_loaded(1, 100_000, 1));
        assert!(!is_loaded(900, 100_000, 900));
    }

    #[test]
    fn no_fewer_were_added_than_there_are() {
        assert!(is_loaded(2, 1, 2) && !is_loaded(2, 1, 1));
    }
}
