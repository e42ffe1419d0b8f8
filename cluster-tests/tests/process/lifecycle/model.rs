//! What the keys should hold, and its comparison with what a server has.
//!
//! Times are milliseconds on the test's monotonic clock. Each is known only as the interval between a request and its reply,
//! so a slow machine makes a check less exact but never fails it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;
use std::time::Instant;

use nuthatch_harness::{Connection, Server, first_error};
use nuthatch_proto::resp::Frame;

use super::filters;
use super::workload::unpadded;

/// Hash tags. Each stands for one slot.
pub(super) const TAGS: [char; 4] = ['a', 'b', 'c', 'd'];
pub(super) const TYPES: [Type; 11] = {
    use Type::*;
    [Lock, String, Counter, List, Set, SortedSet, Hash, Field, Stream, Json, Bloom]
};

/// How far a TTL may be off after it has passed between the clocks of several nodes.
const TOLERANCE_MS: i64 = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Type {
    /// A string that expires during the run. No write depends on whether it still exists.
    Lock,
    String,
    Counter,
    List,
    Set,
    SortedSet,
    Hash,
    /// A hash whose only field has the expiry time.
    Field,
    Stream,
    Json,
    Bloom,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) tag: char,
    pub(super) kind: Type,
}

impl Key {
    /// Its database. Every slot has keys in both.
    pub(super) fn db(self) -> usize {
        usize::from(matches!(self.kind, Type::Counter | Type::List | Type::Field | Type::Stream))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{}}}{:?}", self.tag, self.kind)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Interval {
    earliest: i64,
    latest: i64,
}

impl Interval {
    /// Runs `work`, and returns when that was.
    pub(super) fn of<T>(work: impl FnOnce() -> T) -> (Self, T) {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        let now = || START.elapsed().as_millis() as i64;
        let (earliest, result) = (now(), work());
        (Self { earliest, latest: now() }, result)
    }

    pub(super) fn plus(self, millis: i64) -> Self {
        Self { earliest: self.earliest + millis, latest: self.latest + millis }
    }

    pub(super) fn is_before(self, other: Self) -> bool {
        self.latest + TOLERANCE_MS < other.earliest
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Value {
    pub(super) elements: Vec<u64>,
    pub(super) expiry: Option<Interval>,
}

pub(super) type Data = BTreeMap<Key, Value>;

/// What a server had in the slots of some tags.
pub(super) struct Observation {
    tags: Vec<char>,
    data: Data,
    time: Interval,
}

impl Observation {
    /// Fails with the first error reply.
    pub(super) fn read(server: &Server, tags: &[char]) -> Result<Self, String> {
        Self::read_on(server.connect(), tags)
    }

    pub(super) fn read_on(mut connection: Connection, tags: &[char]) -> Result<Self, String> {
        let keys: Vec<_> = tags.iter().flat_map(|&tag| TYPES.map(|kind| Key { tag, kind })).collect();
        let lines: Vec<_> = keys
            .iter()
            .flat_map(|&key| [format!("SELECT {}", key.db())].into_iter().chain(read_commands(key)))
            .collect();
        let requests: Vec<Vec<_>> = lines.iter().map(|line| line.split(' ').collect()).collect();
        connection
            .ask_all(&[vec!["CLIENT", "CAPA", "cluster"], vec!["READONLY"]])
            .expect("the server answers");
        let (time, replies) = Interval::of(|| connection.ask_all(&requests).expect("the server answers"));
        if let Some(error) = replies.iter().find_map(Frame::as_error) {
            return Err(error.to_owned());
        }
        let mut data = Data::new();
        for (key, replies) in keys.into_iter().zip(replies.chunks(3)) {
            let mut elements: Vec<_> = numbers(&replies[1]).into_iter().map(i64::unsigned_abs).collect();
            if matches!(key.kind, Type::Set | Type::Hash) {
                elements.sort_unstable();
            } else if key.kind == Type::Bloom {
                elements = filters::present_items(&elements);
            }
            if let [ttl @ (-1..)] = numbers(&replies[2])[..] {
                data.insert(key, Value { elements, expiry: (ttl >= 0).then(|| time.plus(ttl)) });
            }
        }
        Ok(Self { tags: tags.to_vec(), data, time })
    }

    /// Fails with the first difference.
    pub(super) fn compare(&self, model: &Data) -> Result<(), String> {
        for key in model.keys().filter(|key| self.tags.contains(&key.tag)).chain(self.data.keys()) {
            let (expected, found) = (model.get(key), self.data.get(key));
            let agrees = match (expected, found) {
                (None, _) => false,
                (Some(expected), None) => expected.expiry.is_some_and(|expiry| !self.time.is_before(expiry)),
                (Some(expected), Some(found)) => {
                    expected.elements == found.elements
                        && match (expected.expiry, found.expiry) {
                            (Some(one), Some(other)) => !one.is_before(other) && !other.is_before(one),
                            (one, other) => one.is_none() && other.is_none(),
                        }
                }
            };
            if !agrees {
                return Err(format!("{key} should be {expected:?}, and is {found:?}"));
            }
        }
        Ok(())
    }
}

/// Compares all keys, also those outside the model. Fails with the first difference or error reply.
pub(super) fn compare_copies(sources: &[&Server], copy: &Server) -> Result<(), String> {
    let expected = digests(sources)?;
    let found = digests(&[copy])?;
    match expected.keys().chain(found.keys()).find(|key| expected.get(key) != found.get(key)) {
        Some(key) => Err(format!("{key:?} is {:?}, and its copy {:?}", expected.get(key), found.get(key))),
        None => Ok(()),
    }
}

/// By database and key. The cache's values never change, so its keys are enough.
fn digests(servers: &[&Server]) -> Result<BTreeMap<(&'static str, String), String>, String> {
    let mut digests = BTreeMap::new();
    for mut connection in servers.iter().map(|server| server.connect()) {
        for db in ["0", "1", "2", "3"] {
            let mut ask = |words: Vec<&str>| {
                let replies = connection.ask_all(&[vec!["SELECT", db], words]).expect("the server answers");
                let texts = replies[1].as_elements().into_iter().flatten().filter_map(Frame::as_text);
                first_error(&replies)
                    .map_or(Ok(Vec::from_iter(texts.map(str::to_owned))), |error| Err(error.to_owned()))
            };
            let keys = ask(vec!["KEYS", "*"])?;
            let request = ["DEBUG", "DIGEST-VALUE"].into_iter().chain(keys.iter().map(String::as_str));
            let values = if db == "2" { keys.clone() } else { ask(request.collect())? };
            digests.extend(keys.iter().map(|key| (db, key.clone())).zip(values));
        }
    }
    Ok(digests)
}

/// The commands that read a key's elements and its TTL.
fn read_commands(key: Key) -> [String; 2] {
    let elements = match key.kind {
        Type::Lock | Type::String | Type::Counter => format!("GET {key}"),
        Type::List => format!("LRANGE {key} 0 -1"),
        Type::Set => format!("SMEMBERS {key}"),
        Type::SortedSet => format!("ZRANGE {key} 0 -1"),
        Type::Hash => format!("HVALS {key}"),
        Type::Field => return [format!("HVALS {key}"), format!("HPTTL {key} FIELDS 1 f")],
        Type::Json => format!("JSON.RESP {key}"),
        Type::Bloom => filters::read_filter(key),
        Type::Stream => format!("XRANGE {key} - +"),
    };
    [elements, format!("PTTL {key}")]
}

/// Every number in a reply, at any depth.
pub(super) fn numbers(reply: &Frame) -> Vec<i64> {
    match reply.as_elements() {
        Some(items) => items.iter().flat_map(numbers).collect(),
        None => reply.as_integer().or_else(|| unpadded(reply.as_text()?)).into_iter().collect(),
    }
}
