//! Commands on keys, whatever their values' types.
//!
//! Deleting, counting, renaming, copying. They never look into a value. Those with two keys find both slots locked already,
//! in order, so that nobody sees a key under both names or under none. Deadlines travel with the key and are emitted as
//! absolute times.

use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::allocation::{admit, announce};
use super::args::{int, is};
use super::{CommandError, Handled};
use crate::base::notice::Classes;
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::store::entry::Entry;

pub(super) fn del(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let mut deleted = 0;
    for key in args.skip(1).iter() {
        if slots.delete(cx, key) {
            slots.notify(cx, Classes::GENERIC, "del", key);
            deleted += 1;
        }
    }
    reply.count(deleted);
    Ok(())
}

/// A key named twice counts twice.
pub(super) fn exists(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    reply.count(args.iter().skip(1).filter(|key| slots.unused_entry(cx, key).is_some()).count());
    Ok(())
}

/// Like EXISTS, but the keys count as used, also for a client whose commands leave no trace otherwise: it is asked for.
pub(super) fn touch(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let no_touch = std::mem::take(&mut cx.no_touch);
    reply.count(args.iter().skip(1).filter(|key| slots.read_entry(cx, key).is_some()).count());
    cx.no_touch = no_touch;
    Ok(())
}

pub(super) fn type_of(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    reply.simple(slots.unused_entry(cx, args.at(1)).map_or("none", |entry| entry.type_name()));
    Ok(())
}

pub(super) fn rename(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (from, to) = (args.at(1), args.at(2));
    let bytes = slots.entry(cx, from).ok_or(CommandError::NoSuchKey)?.plain_bytes();
    announce_move(cx, bytes, || Slot::of_key(from) != Slot::of_key(to))?;
    if from != to {
        rename_key(cx, slots, from, to);
    }
    reply.ok();
    Ok(())
}

/// A value that leaves its slot may have to be logged whole.
fn announce_move(cx: &Context<'_>, bytes: usize, leaves_slot: impl Fn() -> bool) -> Handled {
    let is_logged_whole = || cx.sink.reads_values() && !cx.sink.takes_moves() && leaves_slot();
    announce(cx, 2 * bytes, || if is_logged_whole() { 2 * bytes } else { 0 })
}

/// Gives a key that is there another name.
fn rename_key(cx: &mut Context<'_>, slots: &mut LockedSlots<'_>, from: &[u8], to: &[u8]) {
    slots.move_key(cx, from, slots.db(), to);
    slots.notify(cx, Classes::GENERIC, "rename_from", from);
    slots.notify(cx, Classes::GENERIC, "rename_to", to);
}

pub(super) fn renamenx(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (from, to) = (args.at(1), args.at(2));
    let bytes = slots.entry(cx, from).ok_or(CommandError::NoSuchKey)?.plain_bytes();
    announce_move(cx, bytes, || Slot::of_key(from) != Slot::of_key(to))?;
    let free = from != to && slots.entry(cx, to).is_none();
    if free {
        rename_key(cx, slots, from, to);
    }
    reply.integer(i64::from(free));
    Ok(())
}

/// COPY's options, read before its slots are locked and again when it runs.
struct CopyOptions {
    db: Option<usize>,
    replace: bool,
}

impl CopyOptions {
    /// `check` says which database a number names: of several, each must be one.
    fn parse(
        args: Args<'_>,
        check: impl Fn(usize) -> Result<(), CommandError>,
    ) -> Result<Self, CommandError> {
        let mut options = Self { db: None, replace: false };
        let mut words = args.iter().skip(3);
        while let Some(word) = words.next() {
            if is(word, "REPLACE") {
                options.replace = true;
            } else if is(word, "DB") {
                let db = int(words.next().ok_or(CommandError::Syntax)?)?;
                let db = usize::try_from(db).map_err(|_negative| CommandError::DbIndex)?;
                check(db)?;
                options.db = Some(db);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

/// The database that COPY's DB option names, if it has one and the database is there.
pub(crate) fn copy_database(args: Args<'_>, databases: usize) -> Option<usize> {
    let is_there = |db| if db < databases { Ok(()) } else { Err(CommandError::DbIndex) };
    CopyOptions::parse(args, is_there).ok()?.db
}

/// The database that MOVE names, if it is there.
pub(crate) fn move_database(args: Args<'_>, databases: usize) -> Option<usize> {
    let db = int(args.get(2)?).ok()?;
    usize::try_from(db).ok().filter(|&db| db < databases)
}

pub(super) fn move_to(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    if slots.in_cluster() && slots.databases() == 1 {
        return Err(CommandError::MoveInCluster);
    }
    let key = args.at(1);
    int(args.at(2))?;
    let db = move_database(args, slots.databases()).ok_or(CommandError::DbIndex)?;
    if db == slots.db() {
        return Err(CommandError::SameObject);
    }
    let bytes = slots.entry(cx, key).map(|entry| entry.plain_bytes());
    let moves = bytes.is_some() && slots.entry_in(cx, db, key).is_none();
    if moves {
        announce_move(cx, bytes.unwrap_or(0), || true)?;
        slots.move_key(cx, key, db, key);
        slots.notify(cx, Classes::GENERIC, "move_from", key);
        cx.notify(db, Classes::GENERIC, "move_to", key);
    }
    reply.integer(i64::from(moves));
    Ok(())
}

pub(super) fn copy(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let options = CopyOptions::parse(args, |db| match db < slots.databases() {
        true => Ok(()),
        false if slots.in_cluster() && slots.databases() == 1 && db < slots.tuned().named_databases() => {
            Err(CommandError::CopyInCluster)
        }
        false => Err(CommandError::DbIndex),
    })?;
    let db = options.db.unwrap_or(slots.db());
    let (from, to) = (args.at(1), args.at(2));
    if db == slots.db() && from == to {
        return Err(CommandError::SameObject);
    }
    let size = slots.read_entry(cx, from).map(Entry::plain_bytes);
    let copied = size.is_some() && (options.replace || slots.entry_in(cx, db, to).is_none());
    if copied {
        admit(cx, size.unwrap_or(0))?;
        slots.copy_key(cx, from, db, to);
        cx.notify(db, Classes::GENERIC, "copy_to", to);
    }
    reply.integer(i64::from(copied));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;
    use crate::{Classes, Engine, EngineOptions};

    #[test]
    fn deletion_and_existence() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("MSET a 1 b 2 c 3", "+OK"),
            ("EXISTS a b none a", ":3"),
            ("TOUCH a none", ":1"),
            ("DEL a none a", ":1"),
            ("UNLINK b c", ":2"),
            ("EXISTS a b c", ":0"),
            ("TYPE a", "+none"),
            ("SET a 1", "+OK"),
            ("TYPE a", "+string"),
        ]);
        assert_eq!(bench.effects()[3..6], ["delete a", "delete b", "delete c"]);
    }

    #[test]
    fn a_client_that_leaves_no_trace_can_touch_a_key_all_the_same() {
        let mut bench = Bench::new();
        bench.check("SET a 1", "+OK");
        bench.now += 10_240;
        bench.no_touch = true;
        bench.check_all(&[("GET a", "1"), ("OBJECT IDLETIME a", ":10")]);
        bench.for_script = true;
        bench.check_all(&[("TOUCH a", ":1"), ("OBJECT IDLETIME a", ":0")]);
        bench.for_script = false;
        bench.now += 10_240;
        bench.check_all(&[("TOUCH a", ":1"), ("OBJECT IDLETIME a", ":0")]);
    }

    #[test]
    fn renaming_takes_value_and_deadline_along() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("RENAME a b", "-ERR no such key"),
            ("RENAMENX a a", "-ERR no such key"),
            ("SET a 1 PX 5000", "+OK"),
            ("RENAME a a", "+OK"),
            ("RENAMENX a a", ":0"),
            ("SET b 2", "+OK"),
            ("RENAMENX a b", ":0"),
            ("RENAME a b", "+OK"),
            ("GET b", "1"),
            ("PTTL b", ":5000"),
            ("EXISTS a", ":0"),
            ("RENAMENX b c", ":1"),
            ("GET c", "1"),
        ]);
        let effects = bench.effects();
        assert_eq!(effects[2..4], ["delete a", "set b 1 @1005000"]);
        assert_eq!(effects[4..], ["delete b", "set c 1 @1005000"]);
    }

    #[test]
    fn moving_to_another_database() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("MOVE a 1", ":0"),
            ("SET a 1 PX 5000", "+OK"),
            ("MOVE a 0", "-ERR source and destination objects are the same"),
            ("MOVE a 99", "-ERR DB index is out of range"),
            ("MOVE a -1", "-ERR DB index is out of range"),
            ("MOVE a x", "-ERR value is not an integer or out of range"),
            (
                "MOVE a 4294967296",
                "-ERR value is out of range, value must between -2147483648 and 2147483647",
            ),
            ("MOVE a 1", ":1"),
            ("EXISTS a", ":0"),
            ("SET a 2", "+OK"),
            ("MOVE a 1", ":0"),
        ]);
        assert_eq!(bench.effects()[1..3], ["delete a", "set a 1 @1005000"]);
        bench.db = 1;
        bench.check_all(&[("GET a", "1"), ("PTTL a", ":5000")]);
    }

    #[test]
    fn copying() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("COPY a b", ":0"),
            ("SET a 1 PX 5000", "+OK"),
            ("COPY a a", "-ERR source and destination objects are the same"),
            ("COPY a b", ":1"),
            ("PTTL b", ":5000"),
            ("COPY a b", ":0"),
            ("SET a 2", "+OK"),
            ("COPY a b REPLACE", ":1"),
            ("GET b", "2"),
            ("PTTL b", ":-1"),
            ("COPY a a DB 3", ":1"),
            ("COPY a a DB 3", ":0"),
            ("COPY a a DB 3 REPLACE", ":1"),
            ("COPY a a DB 99", "-ERR DB index is out of range"),
            ("COPY a a DB -1", "-ERR DB index is out of range"),
            ("COPY a b DB 99 DB 1", "-ERR DB index is out of range"),
            ("COPY a a DB x", "-ERR value is not an integer or out of range"),
            ("COPY a a DB", "-ERR syntax error"),
            ("COPY a b FOO", "-ERR syntax error"),
        ]);
        bench.db = 3;
        bench.check("GET a", "2");
    }

    #[test]
    fn a_cluster_has_one_database_to_copy_to_though_others_have_names() {
        let mut bench = Bench::new();
        bench.engine = Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 });
        bench.check_all(&[
            ("SET {a}1 x", "+OK"),
            ("COPY {a}1 {a}2 DB 0", ":1"),
            ("COPY {a}1 {a}2 DB 15", "-ERR Copying to another database is not allowed in cluster mode"),
            ("COPY {a}1 {a}2 DB 16", "-ERR DB index is out of range"),
            ("COPY {a}1 {a}2 DB -1", "-ERR DB index is out of range"),
        ]);
    }

    #[test]
    fn what_subscribers_hear_of_keys() {
        #[track_caller]
        fn check(command: &str, notices: &[&str]) {
            let mut bench = Bench::new();
            bench.check_all(&[("SET a 1", "+OK"), ("SADD s 2 1", ":2")]);
            bench.classes = Classes::all() - Classes::NEW - Classes::KEY_MISS;
            bench.run(command);
            assert_eq!(bench.notices(), notices, "{command}");
        }
        check("RENAME a b", &["rename_from a@0", "rename_to b@0"]);
        check("RENAME a a", &[]);
        check("RENAMENX a b", &["rename_from a@0", "rename_to b@0"]);
        check("RENAMENX a s", &[]);
        check("COPY a b DB 2", &["copy_to b@2"]);
        check("MOVE a 2", &["move_from a@0", "move_to a@2"]);
        check("EXPIRE a 5", &["expire a@0"]);
        check("EXPIRE a 5 XX", &[]);
        check("EXPIRE a 0", &["del a@0"]);
        check("PERSIST a", &[]);
        check("UNLINK a s", &["del a@0", "del s@0"]);
        check("SORT s STORE b", &["sortstore b@0"]);
        check("SORT none STORE a", &["del a@0"]);
    }
}
