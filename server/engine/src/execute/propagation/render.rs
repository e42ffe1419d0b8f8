//! One effect as the command of Redis that has it.
//!
//! Every command here says what is there afterwards, or takes away a number of what is there now: it means the same
//! whenever a replica that has all before it runs it. Deadlines are absolute. An object is restored from its payload.
//!
//! Where Redis itself writes one of several equal commands to its replicas (SET with PXAT for SETEX, ZPOPMIN for ZMPOP), it is
//! written here too: tools that read the stream know those.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::double::DoubleText;

use super::Unit;
use crate::base::End;
use crate::base::time_shift::TimeShift;
use crate::format::rdb::{self, Version};
use crate::store::effect::Effect;
use crate::store::entry::ValueRef;
use crate::value::module::ModuleKind;
use crate::value::{Extreme, Hash, IntegerText, Object};

/// The command for a change to a module type's value, unless the client's command covers it.
pub(super) fn module_command(effect: Effect<'_>) -> Option<Vec<&[u8]>> {
    let Effect::ChangeModule { key, kind, bytes } = effect else { return None };
    ModuleKind::numbered(kind)?.command(key, bytes)
}

impl Unit {
    /// Adds the command that has that effect.
    pub(super) fn render(&mut self, db: usize, effect: Effect<'_>) {
        let mut number = itoa::Buffer::new();
        match effect {
            Effect::Set { key, value, deadline } => self.set(db, key, value, deadline),
            Effect::SetObject { key, object: Object::Hash(hash), deadline } if hash.has_deadlines() => {
                self.expiring_hash(db, key, hash, deadline);
            }
            Effect::SetObject { key, object, deadline } => {
                let ttl = number.format(deadline.map_or(0, |deadline| deadline.0));
                let words: [&[u8]; 6] = [
                    b"RESTORE",
                    key,
                    ttl.as_bytes(),
                    &payload(object, self.wall_offset),
                    b"REPLACE",
                    b"ABSTTL",
                ];
                self.push(db, &words);
            }
            Effect::SetRange { key, offset, bytes } => {
                self.push(db, &[b"SETRANGE", key, number.format(offset).as_bytes(), bytes]);
            }
            Effect::Reserve { .. } => {}
            Effect::Delete { key } if self.manner.unlink => self.say(db, "UNLINK", None, &[key]),
            Effect::Delete { key } | Effect::Expire { key } => self.say(db, "DEL", None, &[key]),
            Effect::Move { key, db: other, .. } if other != db => {
                self.push(db, &[b"MOVE", key, number.format(other).as_bytes()]);
            }
            Effect::Rename { key, to } | Effect::Move { key, to, .. } => self.push(db, &[b"RENAME", key, to]),
            Effect::Deadline { key, deadline: None } => self.push(db, &[b"PERSIST", key]),
            Effect::Deadline { key, deadline: Some(at) } => {
                self.push(db, &[b"PEXPIREAT", key, number.format(at.0).as_bytes()]);
            }
            Effect::HashSet { key, field, value } => self.say(db, "HSET", Some(key), &[field, value]),
            Effect::HashDeadline { key, field, deadline: None } => {
                self.push(db, &[b"HPERSIST", key, b"FIELDS", b"1", field]);
            }
            Effect::HashDeadline { key, field, deadline: Some(at) } => {
                self.push(db, &[b"HPEXPIREAT", key, number.format(at.0).as_bytes(), b"FIELDS", b"1", field]);
            }
            Effect::HashDelete { key, field } | Effect::HashExpire { key, field } => {
                self.say(db, "HDEL", Some(key), &[field]);
            }
            Effect::ListPush { key, end, element } => {
                self.say(db, by_end(end, "LPUSH", "RPUSH"), Some(key), &[element])
            }
            Effect::ListPop { key, end, count } => {
                self.push(
                    db,
                    &[by_end(end, "LPOP", "RPOP").as_bytes(), key, number.format(count).as_bytes()],
                );
            }
            Effect::ListSet { key, index, element } => {
                self.push(db, &[b"LSET", key, number.format(index).as_bytes(), element]);
            }
            Effect::ListRemove { key, from, indexes, element } => {
                let count = format!("{}{}", by_end(from, "", "-"), indexes.count());
                self.push(db, &[b"LREM", key, count.as_bytes(), element]);
            }
            Effect::SetAdd { key, member } => self.say(db, "SADD", Some(key), &[member]),
            Effect::SetRemove { key, member } => self.say(db, "SREM", Some(key), &[member]),
            Effect::SortedSetAdd { key, member, score } => {
                let mut text = DoubleText::default();
                self.say(db, "ZADD", Some(key), &[text.format(score).as_bytes(), member]);
            }
            Effect::SortedSetRemove { key, member } => self.say(db, "ZREM", Some(key), &[member]),
            // The others went with the first.
            Effect::SortedSetPop { count: 0, .. } => {}
            Effect::SortedSetPop { key, from, count, .. } => {
                let verb: &[u8] = match from {
                    Extreme::Lowest => b"ZPOPMIN",
                    Extreme::Highest => b"ZPOPMAX",
                };
                self.push(db, &[verb, key, number.format(count).as_bytes()]);
            }
            Effect::Stream { key, change } => self.render_stream(db, key, change),
            Effect::SetModule { key, bytes } => {
                self.push(db, &[b"RESTORE", key, b"0", &rdb::module::payload(bytes), b"REPLACE"]);
            }
            Effect::ChangeModule { .. } => {
                if let Some(words) = module_command(effect) {
                    self.push(db, &words);
                }
            }
            // They are told by the commands that have them, which are written as they came.
            Effect::ListInsert { .. } | Effect::SwapSlot { .. } | Effect::FlushSlot => {}
        }
    }

    /// Redis and Valkey cannot read each other's payloads of such a hash, but they share these commands.
    fn expiring_hash(&mut self, db: usize, key: &[u8], hash: &Hash, expiry: Option<Timestamp>) {
        let (mut name, mut text) = (IntegerText::new(), IntegerText::new());
        self.render(db, Effect::Delete { key });
        for (field, value) in hash.iter_all() {
            self.say(db, "HSET", Some(key), &[field.bytes(&mut name), value.bytes(&mut text)]);
        }
        for (field, _) in hash.iter_all() {
            let field = field.bytes(&mut name);
            if let deadline @ Some(_) = hash.deadline(field) {
                self.render(db, Effect::HashDeadline { key, field, deadline }.shifted(self.wall_offset));
            }
        }
        if expiry.is_some() {
            self.render(db, Effect::Deadline { key, deadline: expiry });
        }
    }

    fn set(&mut self, db: usize, key: &[u8], value: &[u8], deadline: Option<Timestamp>) {
        let mut number = itoa::Buffer::new();
        if self.manner.keep_ttl {
            return self.push(db, &[b"SET", key, value, b"KEEPTTL"]);
        }
        match deadline {
            None => self.push(db, &[b"SET", key, value]),
            Some(at) => {
                self.push(db, &[b"SET", key, value, b"PXAT", number.format(at.0).as_bytes()]);
            }
        }
    }
}

fn by_end(end: End, left: &'static str, right: &'static str) -> &'static str {
    match end {
        End::Left => left,
        End::Right => right,
    }
}

/// An object's payload, for servers as old as Redis 5 unless it needs a newer one.
fn payload(object: &Object, shift: TimeShift) -> Vec<u8> {
    rdb::dump(ValueRef::Object(object), Version::Oldest, shift)
}
