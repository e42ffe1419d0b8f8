//! The change of a stream as the command of Redis that makes it.
//!
//! A delivery is a forced XCLAIM, as Redis tells it to its own replicas. No command says when a consumer was seen: a replica has its own times.

use super::Unit;
use crate::value::Item;
use crate::value::stream::{Cursor, Delivery, StreamChange, Tally, UNOWNED};

/// A count as Redis takes it, which has a sign.
fn text(number: u64) -> Vec<u8> {
    Item::Integer(i64::try_from(number).unwrap_or(i64::MAX)).to_vec()
}

impl Unit {
    pub(super) fn render_stream(&mut self, db: usize, key: &[u8], change: StreamChange<'_>) {
        use StreamChange as C;
        let mut push = |words: &[&[u8]]| self.push(db, words);
        let read = |cursor: Cursor| cursor.read.map_or_else(|| b"-1".to_vec(), text);
        match change {
            C::Add { id, fields } => {
                let (id, fields) = (id.text(), Vec::from_iter(fields.iter().map(Item::to_vec)));
                push(&Vec::from_iter(
                    [b"XADD", key, &id].into_iter().chain(fields.iter().map(Vec::as_slice)),
                ));
            }
            C::Delete { id } => push(&[b"XDEL", key, &id.text()]),
            C::Trim { through } => match through.next() {
                Some(first) => push(&[b"XTRIM", key, b"MINID", &first.text()]),
                None => push(&[b"XTRIM", key, b"MAXLEN", b"0"]),
            },
            C::Tally(Tally { last, max_deleted, added }) => {
                push(&[
                    b"XSETID",
                    key,
                    &last.text(),
                    b"ENTRIESADDED",
                    &text(added),
                    b"MAXDELETEDID",
                    &max_deleted.min(last).text(),
                ]);
            }
            C::GroupCreate { group, cursor } => push(&[
                b"XGROUP",
                b"CREATE",
                key,
                group,
                &cursor.last.text(),
                b"MKSTREAM",
                b"ENTRIESREAD",
                &read(cursor),
            ]),
            C::GroupMove { group, cursor } => {
                push(&[b"XGROUP", b"SETID", key, group, &cursor.last.text(), b"ENTRIESREAD", &read(cursor)])
            }
            C::GroupDestroy { group } => push(&[b"XGROUP", b"DESTROY", key, group]),
            C::ConsumerCreate { consumer: UNOWNED, activity, .. } if activity.is_never() => {}
            C::ConsumerCreate { group, consumer, .. } => {
                push(&[b"XGROUP", b"CREATECONSUMER", key, group, consumer])
            }
            C::ConsumerSeen { .. } => {}
            C::ConsumerDelete { group, consumer } => push(&[b"XGROUP", b"DELCONSUMER", key, group, consumer]),
            C::Deliver { group, consumer, id, delivery: Delivery { time, count } } => {
                let claim: [&[u8]; 6] = [b"XCLAIM", key, group, consumer, b"0", &id.text()];
                push(
                    &[claim, [b"TIME", &text(time.0), b"RETRYCOUNT", &text(count), b"FORCE", b"JUSTID"]]
                        .concat(),
                );
            }
            C::Acknowledge { group, id } => push(&[b"XACK", key, group, &id.text()]),
        }
    }
}
