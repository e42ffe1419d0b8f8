//! Keyspace notices as messages: what happened to a key is published to the channel of the key, to that of the event,
//! or to both, as `notify-keyspace-events` says.
//!
//! They are told under the lock of the key's slot, so they are only appended to queues here, and only this node's
//! subscribers hear of them. Nothing is encoded while nobody is subscribed to anything.

use std::sync::atomic::Ordering;

use nuthatch_engine::{Classes, NoticeSink};

use super::{Kind, Pubsub, Reach};

impl Pubsub {
    /// The classes of notices that are wanted.
    #[inline]
    pub(crate) fn classes(&self) -> Classes {
        Classes::from_bits_truncate(self.classes.load(Ordering::Relaxed))
    }

    /// Whether keyspace events are on, and any client has subscribed to anything.
    pub(crate) fn may_hear_events(&self) -> bool {
        !self.classes().is_empty() && self.count(Kind::Channel) + self.count(Kind::Pattern) > 0
    }

    /// Changes which classes are wanted.
    pub(crate) fn set_classes(&self, classes: Classes) {
        self.classes.store(classes.bits(), Ordering::Relaxed);
    }
}

impl NoticeSink for Pubsub {
    fn notify(&self, db: usize, _: Classes, event: &str, key: &[u8]) {
        if self.count(Kind::Channel) + self.count(Kind::Pattern) == 0 {
            return;
        }
        let classes = self.classes();
        let reach = Reach::Database { db, forwards: !self.is_replica.load(Ordering::Relaxed) };
        if classes.contains(Classes::KEYSPACE) {
            let channel = [format!("__keyspace@{db}__:").as_bytes(), key].concat();
            self.publish_to(reach, &channel, event.as_bytes());
        }
        if classes.contains(Classes::KEYEVENT) {
            self.publish_to(reach, format!("__keyevent@{db}__:{event}").as_bytes(), key);
        }
    }

    fn notify_fields(&self, db: usize, event: &str, key: &[u8], fields: &[Box<[u8]>]) {
        if self.count(Kind::Channel) + self.count(Kind::Pattern) == 0 {
            return;
        }
        let classes = self.classes();
        let reach = Reach::Database { db, forwards: !self.is_replica.load(Ordering::Relaxed) };
        let publish = |kind: &str, name: &[&[u8]], message: &[&[u8]]| {
            let channel = [format!("__{kind}@{db}__:").into_bytes(), name.concat()].concat();
            self.publish_to(reach, &channel, &message.concat());
        };
        let event = event.as_bytes();
        let list = Vec::from_iter(fields.iter().map(|field| with_length(field))).join(&b',');
        if classes.contains(Classes::SUBKEYSPACE) {
            publish("subkeyspace", &[key], &[event, b"|", &list]);
        }
        if classes.contains(Classes::SUBKEYEVENT) {
            publish("subkeyevent", &[event], &[&with_length(key), b"|", &list]);
        }
        // A line break ends the key in this channel's name, so a key that has one would be ambiguous.
        if classes.contains(Classes::SUBKEYSPACE_ITEM) && !key.contains(&b'\n') {
            for field in fields {
                publish("subkeyspaceitem", &[key, b"\n", field], &[event]);
            }
        }
        if classes.contains(Classes::SUBKEYSPACE_EVENT) {
            publish("subkeyspaceevent", &[event, b"|", key], &[&list]);
        }
    }
}

/// `length:name`, so that a name may contain the separators.
fn with_length(name: &[u8]) -> Vec<u8> {
    [format!("{}:", name.len()).as_bytes(), name].concat()
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use nuthatch_proto::ids::Timestamp;

    use super::*;
    use crate::clients::Clients;

    #[track_caller]
    fn check(classes: Classes, expected: &[&str]) {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Clients::default().register(address, address, 1, Timestamp(1));
        let pubsub = Pubsub::default();
        pubsub.subscribe(&client, Kind::Pattern, b"__key*");
        pubsub.set_classes(classes);
        pubsub.notify(3, Classes::STRING, "set", b"a");
        let mut told = Vec::new();
        client.take_pushes(&mut told);
        let told = String::from_utf8(told).expect("text");
        let words: Vec<_> =
            told.split("\r\n").filter(|w| !w.is_empty() && !w.starts_with(['$', '*'])).skip(1).collect();
        assert_eq!(words, expected);
    }

    #[test]
    fn a_notice_goes_to_the_channels_that_are_switched_on() {
        check(
            Classes::all(),
            &["__key*", "__keyspace@3__:a", "set", "pmessage", "__key*", "__keyevent@3__:set", "a"],
        );
        check(Classes::KEYEVENT | Classes::STRING, &["__key*", "__keyevent@3__:set", "a"]);
        check(Classes::STRING, &[]);
    }
}
