//! Rows of the commands on Bloom filters.

use super::row::{DENYOOM, EXAMINES, FAST, INSERTS, READONLY, READS, UPDATES, WRITE, key, row};
use super::{Acl, CommandSpec, DataCommand, Group, Handler};

const fn bloom(name: &'static str, command: DataCommand, arity: i8) -> CommandSpec {
    row(name, Handler::Data(command), arity, Group::Bloom).acl(Acl::BLOOM).since("8.0.0")
}

pub(super) const ROWS: &[CommandSpec] = &[
    bloom("bf.add", DataCommand::BfAdd, 3)
        .flags(&[WRITE, DENYOOM, FAST])
        .keys(&[key(1, INSERTS)])
        .cost("O(K), K the number of hash functions")
        .syntax("key item")
        .about("Adds an item to a Bloom filter; creates it if absent."),
    bloom("bf.card", DataCommand::BfCard, 2)
        .flags(&[READONLY, FAST])
        .keys(&[key(1, EXAMINES)])
        .cost("O(1)")
        .syntax("key")
        .about("Returns how many different items a Bloom filter has counted."),
    bloom("bf.debug", DataCommand::BfDebug, 2)
        .flags(&[READONLY])
        .keys(&[key(1, EXAMINES)])
        .cost("O(N), N the number of sub-filters")
        .syntax("key")
        .about("Describes each sub-filter of a Bloom filter."),
    bloom("bf.exists", DataCommand::BfExists, 3)
        .flags(&[READONLY, FAST])
        .keys(&[key(1, READS)])
        .cost("O(K), K the number of hash functions")
        .syntax("key item")
        .about("Returns whether a Bloom filter may contain an item."),
    bloom("bf.info", DataCommand::BfInfo, -2)
        .flags(&[READONLY, FAST])
        .keys(&[key(1, EXAMINES)])
        .cost("O(1)")
        .syntax("key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]")
        .about("Returns the capacity, size and counts of a Bloom filter."),
    bloom("bf.insert", DataCommand::BfInsert, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, INSERTS)])
        .cost("O(K) per item")
        .syntax("key [CAPACITY capacity] [ERROR error-rate] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item [item ...]")
        .about("Adds items to a Bloom filter; creates it with these parameters if absent."),
    bloom("bf.loadchunk", DataCommand::BfLoadChunk, 4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, UPDATES)])
        .cost("O(N), N the size of the chunk")
        .syntax("key iterator data")
        .about("Restores a chunk from BF.SCANDUMP."),
    bloom("bf.madd", DataCommand::BfMAdd, -3)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, INSERTS)])
        .cost("O(K) per item")
        .syntax("key item [item ...]")
        .about("Adds items to a Bloom filter; creates it if absent."),
    bloom("bf.mexists", DataCommand::BfMExists, -3)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(K) per item")
        .syntax("key item [item ...]")
        .about("Returns whether a Bloom filter may contain each item."),
    bloom("bf.reserve", DataCommand::BfReserve, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, INSERTS)])
        .cost("O(1)")
        .syntax("key error-rate capacity [EXPANSION expansion] [NONSCALING]")
        .about("Creates an empty Bloom filter."),
    bloom("bf.scandump", DataCommand::BfScanDump, 3)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(N), N the size of the chunk")
        .syntax("key iterator")
        .about("Returns the next chunk of a Bloom filter."),
];
