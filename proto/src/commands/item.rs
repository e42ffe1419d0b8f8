//! Rows of the commands that the Memcached port translates to. [`crate::item`] has their formats.

use super::row::{DENYOOM, FAST, MAY_REPLICATE, READONLY, READS_AND_UPDATES, WRITE, key, row};
use super::{Acl, CommandSpec, DataCommand, Group, Handler, KeyFlags};

const fn item(name: &'static str, command: DataCommand) -> CommandSpec {
    row(name, Handler::Data(command), 4, Group::String)
        .acl(Acl::STRING)
        .since("7.2.0")
        .cost("O(N), N the length of the item")
        .syntax("key operation item")
}

pub(super) const ROWS: &[CommandSpec] = &[
    item("mc.read", DataCommand::McRead)
        .flags(&[READONLY, MAY_REPLICATE, FAST])
        .keys(&[key(1, KeyFlags::RW.union(KeyFlags::ACCESS)).noted("The reader may win the item's lease.")])
        .about("Internal to Nuthatch's Memcached port: reads an item."),
    item("mc.update", DataCommand::McUpdate)
        .flags(&[WRITE, FAST])
        .keys(&[key(1, READS_AND_UPDATES)])
        .about("Internal to Nuthatch's Memcached port: touches, counts or deletes an item."),
    item("mc.write", DataCommand::McWrite)
        .flags(&[WRITE, DENYOOM, FAST])
        .keys(&[key(1, READS_AND_UPDATES)])
        .about("Internal to Nuthatch's Memcached port: stores or creates an item."),
];
