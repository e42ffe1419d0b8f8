//! One key's data, and the commands that store, read and measure it.

use std::borrow::Cow;

use super::{Command, command, text};

/// Lua unpacks at most 8,000 arguments.
const ELEMENTS_PER_COMMAND: usize = 1000;
/// The length of a field's name, and of the shortest element. Shorter ones could repeat.
const NAME: usize = 16;

/// What a key holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataType {
    /// A string.
    String,
    /// A hash.
    Hash,
    /// A hash whose fields expire in a day.
    ExpiringHash,
    /// A list.
    List,
    /// A set.
    Set,
    /// A sorted set.
    SortedSet,
    /// A stream with a consumer group and a pending entry.
    Stream,
    /// A JSON array of objects.
    Json,
    /// The same as a string, for servers without the JSON type.
    JsonText,
    /// A Bloom filter.
    Bloom,
    /// A HyperLogLog. Its size follows from its elements.
    HyperLogLog,
    /// A sparse bitmap.
    Bitmap,
}

impl DataType {
    /// Every type.
    pub const ALL: [Self; 12] = [
        Self::String,
        Self::Hash,
        Self::ExpiringHash,
        Self::List,
        Self::Set,
        Self::SortedSet,
        Self::Stream,
        Self::Json,
        Self::JsonText,
        Self::Bloom,
        Self::HyperLogLog,
        Self::Bitmap,
    ];
}

/// A key and the description of its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// Without spaces.
    pub key: String,
    /// Its type.
    pub data_type: DataType,
    /// The bytes of all elements together.
    pub size: usize,
    /// The number of elements, if its type has any. At least 1.
    pub elements: usize,
    /// Chooses its [`text`].
    pub offset: usize,
}

impl Item {
    /// About how many bytes of data it stores.
    pub fn payload(&self) -> usize {
        self.key.len() + if self.data_type == DataType::HyperLogLog { 2 * self.elements } else { self.size }
    }

    /// The commands that create it, if its key does not exist. Several need an atomic [`Form`](super::Form) in a full cache.
    pub fn writes(&self) -> Vec<Command> {
        match self.data_type {
            DataType::String => vec![self.command("SET", [text(self.offset, self.size)])],
            DataType::JsonText => vec![self.command("SET", [self.json().into()])],
            DataType::Json => vec![self.command("JSON.SET", ["$".into(), self.json().into()])],
            DataType::Hash => self.add("HSET", |index| [self.name(index), self.element(index)]),
            DataType::ExpiringHash => {
                let mut writes = self.add("HSETEX", |index| [self.name(index), self.element(index)]);
                for write in &mut writes {
                    let options = command(&format!("EX 86400 FIELDS {}", write.len() / 2 - 1));
                    write.splice(2..2, options);
                }
                writes
            }
            DataType::List => self.add("RPUSH", |index| [self.element(index)]),
            DataType::Set => self.add("SADD", |index| [self.element(index)]),
            DataType::SortedSet => self.add("ZADD", |index| [index.to_string().into(), self.element(index)]),
            DataType::Stream => {
                let entry = |index| self.command("XADD", ["*".into(), "event".into(), self.element(index)]);
                let mut writes = Vec::from_iter((0..self.elements).map(entry));
                writes.push(command(&format!("XGROUP CREATE {} workers 0", self.key)));
                writes
                    .push(command(&format!("XREADGROUP GROUP workers first COUNT 1 STREAMS {} >", self.key)));
                writes
            }
            DataType::Bloom => {
                // At the default error rate, an element takes about 11 bits.
                let capacity = (self.size * 8 / 11).max(self.elements);
                let mut write = command(&format!("BF.INSERT {} CAPACITY {capacity} ITEMS", self.key));
                write.extend((0..self.elements).map(|index| self.name(index)));
                vec![write]
            }
            DataType::HyperLogLog => self.add("PFADD", |index| [self.name(index)]),
            DataType::Bitmap => {
                vec![self.command("SETBIT", [(self.size * 8 - 1).to_string().into(), "1".into()])]
            }
        }
    }

    /// The request that stores as many bytes through a Memcached port, with flags.
    pub fn memcached_write(&self) -> String {
        format!("set {} {} 0 {}\r\n{}\r\n", self.key, self.elements, self.size, text(self.offset, self.size))
    }

    /// A command that reads it. The reply is null, empty or 0 if the key is missing.
    pub fn read(&self) -> Command {
        match self.data_type {
            DataType::String | DataType::JsonText | DataType::Bitmap => self.command("GET", []),
            DataType::Hash | DataType::ExpiringHash => self.command("HGETALL", []),
            DataType::List => self.command("LRANGE", ["0".into(), "-1".into()]),
            DataType::Set => self.command("SMEMBERS", []),
            DataType::SortedSet => self.command("ZRANGE", ["0".into(), "-1".into()]),
            DataType::Stream => self.command("XRANGE", ["-".into(), "+".into()]),
            DataType::Json => self.command("JSON.GET", []),
            DataType::Bloom => self.command("BF.EXISTS", [self.name(0)]),
            DataType::HyperLogLog => self.command("PFCOUNT", []),
        }
    }

    /// A command, and the number that it returns after all [`writes`](Self::writes).
    pub fn probe(&self) -> (Command, usize) {
        let (name, expected) = match self.data_type {
            DataType::String | DataType::Bitmap => ("STRLEN", self.size),
            DataType::Hash | DataType::ExpiringHash => ("HLEN", self.elements),
            DataType::List => ("LLEN", self.elements),
            DataType::Set => ("SCARD", self.elements),
            DataType::SortedSet => ("ZCARD", self.elements),
            DataType::Stream => ("XLEN", self.elements),
            DataType::Json => ("JSON.ARRLEN", self.elements),
            DataType::JsonText | DataType::Bloom | DataType::HyperLogLog => ("EXISTS", 1),
        };
        (self.command(name, []), expected)
    }

    fn name(&self, index: usize) -> Cow<'static, str> {
        text(self.offset + index * (NAME + 1), NAME)
    }

    fn element(&self, index: usize) -> Cow<'static, str> {
        let len = (self.size / self.elements).max(NAME);
        // An odd step meets every offset before it repeats one.
        text(self.offset + index * (len | 1), len)
    }

    fn json(&self) -> String {
        let object = |index| format!(r#"{{"id":{index},"text":"{}"}}"#, self.element(index));
        format!("[{}]", Vec::from_iter((0..self.elements).map(object)).join(","))
    }

    fn command<const N: usize>(&self, name: &'static str, arguments: [Cow<'static, str>; N]) -> Command {
        let mut words = vec![name.into(), self.key.clone().into()];
        words.extend(arguments);
        words
    }

    fn add<const N: usize>(
        &self,
        name: &'static str,
        words: impl Fn(usize) -> [Cow<'static, str>; N],
    ) -> Vec<Command> {
        let mut writes = Vec::new();
        for first in (0..self.elements).step_by(ELEMENTS_PER_COMMAND) {
            let mut write = self.command(name, []);
            for index in first..self.elements.min(first + ELEMENTS_PER_COMMAND) {
                write.extend(words(index));
            }
            writes.push(write);
        }
        writes
    }
}
