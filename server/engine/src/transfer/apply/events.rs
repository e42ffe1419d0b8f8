//! Keyspace events at a replica.
//!
//! A primary logs its events while a replica wants any. For other records, such as those from before it heard of that, an event is
//! derived, and named after the simplest command with that effect: INCR is heard as `set`.

use nuthatch_proto::ids::Timestamp;

use crate::base::End;
use crate::base::notice::Classes;
use crate::format::record::{Change, Record};
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::value::module::ModuleKind;
use crate::value::stream::{Position, StreamChange, producers};

pub(super) type Event = (Classes, &'static str);

/// What a key was before a change, or is after it.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyState {
    pub(super) expiry: Option<Timestamp>,
}

/// Turns the records applied under one lock of a slot into events.
#[derive(Default)]
pub(super) struct Events {
    /// The last event and its key. A command has a record for each element but one event.
    last: Option<Event>,
    last_key: Vec<u8>,
}

impl Events {
    pub(super) fn publish(
        &mut self,
        record: &Record<'_>,
        (before, after): (Option<KeyState>, Option<KeyState>),
        cx: &Context<'_>,
        db: usize,
    ) {
        let publish = |(class, name): Event, key: &[u8]| cx.notify(db, class, name, key);
        let change = &record.change;
        let Some(key) = change.key() else { return };
        if let Change::Event(event) = change {
            return cx.notify(db, event.class, event.name, key);
        }
        if let Change::Effect(
            Effect::HashSet { field, .. }
            | Effect::HashDeadline { field, .. }
            | Effect::HashDelete { field, .. }
            | Effect::HashExpire { field, .. },
        ) = change
        {
            cx.note_field(field);
        }
        if record.is_announced {
            return;
        }
        if before.is_none() && after.is_some() {
            publish((Classes::NEW, "new"), key);
        }
        let Change::Effect(effect) = *change else {
            self.last = None;
            return publish((Classes::GENERIC, "restore"), key);
        };
        let Some(event @ (class, name)) = event(effect, db) else { return };
        let is_of_element = !class.intersects(Classes::STRING | Classes::GENERIC | Classes::EXPIRED);
        let is_repeat = self.last.replace(event) == Some(event) && self.last_key == key;
        if is_repeat && is_of_element && name != "xadd" {
            cx.notify_fields(db, name, key);
        } else {
            publish(event, key);
            key.clone_into(&mut self.last_key);
        }
        if let Effect::Rename { to, .. } = effect {
            publish((Classes::GENERIC, "rename_to"), to);
        } else if let Effect::Set { deadline: expiry @ Some(_), .. } = effect
            && expiry != before.and_then(|state| state.expiry)
        {
            publish((Classes::GENERIC, "expire"), key);
        } else if is_of_element && after.is_none() {
            publish((Classes::GENERIC, "del"), key);
        }
    }
}

fn event(effect: Effect<'_>, own_db: usize) -> Option<Event> {
    Some(match effect {
        Effect::Set { .. } => (Classes::STRING, "set"),
        Effect::SetRange { .. } => (Classes::STRING, "setrange"),
        Effect::ChangeModule { kind, bytes, .. } => {
            (Classes::MODULE, ModuleKind::numbered(kind)?.event(bytes)?)
        }
        Effect::SetObject { .. } | Effect::SetModule { .. } => (Classes::GENERIC, "restore"),
        Effect::Delete { .. } => (Classes::GENERIC, "del"),
        Effect::Expire { .. } => (Classes::EXPIRED, "expired"),
        Effect::Move { db, .. } if db != own_db => (Classes::GENERIC, "move_from"),
        Effect::Rename { .. } | Effect::Move { .. } => (Classes::GENERIC, "rename_from"),
        Effect::Deadline { deadline: Some(_), .. } => (Classes::GENERIC, "expire"),
        Effect::Deadline { deadline: None, .. } => (Classes::GENERIC, "persist"),
        Effect::HashSet { .. } => (Classes::HASH, "hset"),
        Effect::HashDeadline { deadline: Some(_), .. } => (Classes::HASH, "hexpire"),
        Effect::HashDeadline { deadline: None, .. } => (Classes::HASH, "hpersist"),
        Effect::HashDelete { .. } => (Classes::HASH, "hdel"),
        Effect::HashExpire { .. } => (Classes::HASH, "hexpired"),
        Effect::ListPush { end: End::Left, .. } => (Classes::LIST, "lpush"),
        Effect::ListPush { end: End::Right, .. } => (Classes::LIST, "rpush"),
        Effect::ListPop { end: End::Left, .. } => (Classes::LIST, "lpop"),
        Effect::ListPop { end: End::Right, .. } => (Classes::LIST, "rpop"),
        Effect::ListInsert { .. } => (Classes::LIST, "linsert"),
        Effect::ListSet { .. } => (Classes::LIST, "lset"),
        Effect::ListRemove { .. } => (Classes::LIST, "lrem"),
        Effect::SetAdd { .. } => (Classes::SET, "sadd"),
        Effect::SetRemove { .. } => (Classes::SET, "srem"),
        Effect::SortedSetAdd { .. } => (Classes::SORTED_SET, "zadd"),
        Effect::SortedSetRemove { .. } | Effect::SortedSetPop { .. } => (Classes::SORTED_SET, "zrem"),
        Effect::Stream { change, .. } => (Classes::STREAM, stream_event(change)?),
        Effect::Reserve { .. } | Effect::SwapSlot { .. } | Effect::FlushSlot => return None,
    })
}

fn stream_event(change: StreamChange<'_>) -> Option<&'static str> {
    Some(match change {
        _ if matches!(change.position(), Position::Group(producers::GROUP, _)) => return None,
        StreamChange::Add { .. } => "xadd",
        StreamChange::Delete { .. } => "xdel",
        StreamChange::Trim { .. } => "xtrim",
        StreamChange::Tally(_) => "xsetid",
        StreamChange::GroupCreate { .. } => "xgroup-create",
        StreamChange::GroupMove { .. } => "xgroup-setid",
        StreamChange::GroupDestroy { .. } => "xgroup-destroy",
        StreamChange::ConsumerCreate { activity, .. } if activity.is_never() => return None,
        StreamChange::ConsumerCreate { .. } => "xgroup-createconsumer",
        StreamChange::ConsumerDelete { .. } => "xgroup-delconsumer",
        StreamChange::ConsumerSeen { .. }
        | StreamChange::Deliver { .. }
        | StreamChange::Acknowledge { .. } => return None,
    })
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::slot::Slot;

    use crate::Classes;
    use crate::Gate;
    use crate::base::notice::FIELD_CHANNELS;
    use crate::testing::Bench;
    use crate::transfer::apply::tests::{Log, Node};

    fn replicate(primary: &mut Node, replica: &mut Bench, command: &str) -> Vec<String> {
        let (log, words) = (Log::default(), command.split(' ').map(Vec::from).collect::<Vec<_>>());
        primary.run(&log, replica.now, 0, &words);
        let (engine, mut cx) = replica.parts();
        assert_eq!(engine.apply(&mut cx, &log.from(0)), Ok(log.len()));
        replica.notices()
    }

    #[test]
    fn a_replica_publishes_the_events_of_its_primary() {
        let (mut primary, mut replica, mut reference) = (Node::new(1), Bench::new(), Bench::new());
        let classes = Classes::all() - FIELD_CHANNELS;
        (replica.classes, reference.classes) = (classes, classes);
        let commands = "SET a 1,SET a 2 EX 90,SET a 3 KEEPTTL,PERSIST a,EXPIRE a 9,SETRANGE a 1 x,DEL a,MSET {t}a 1 {t}b 2,\
            HSET h a 1 b 2,HEXPIRE h 90 FIELDS 1 a,HDEL h a b,RPUSH l a b c,LSET l 0 x,LREM l 0 b,LPOP l,RPOP l,SADD s a b,\
            SREM s a b,ZADD z 1 a 2 b,ZREM z a,XADD x 1 f v,XGROUP CREATE x g 0,XDEL x 1,SET e 1 PX 1,DEL e";
        for command in commands.split(',') {
            reference.run(command);
            assert_eq!(replicate(&mut primary, &mut replica, command), reference.notices(), "{command}");
            (replica.now, reference.now) = (replica.now + 1, reference.now + 1);
        }
        assert_eq!(replicate(&mut primary, &mut replica, "INCR {t}a"), ["set {t}a@0"]);

        // A record holds one field, so a replica names the fields one at a time.
        replica.classes = Classes::all();
        let events = replicate(&mut primary, &mut replica, "HSET h a 1 b 2");
        assert_eq!(events, ["new h@0", "hset h@0", "hset h@0 a", "hset h@0 b"]);
    }

    #[test]
    fn keys_that_arrive_with_a_slot_cause_no_events() {
        let mut replica = Bench::new();
        replica.classes = Classes::all();
        replica.engine.set_gate(Slot::of_key(b"a"), Gate::Shut);
        assert!(replicate(&mut Node::new(1), &mut replica, "SET a 1").is_empty());
    }
}
