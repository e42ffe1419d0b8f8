//! A key on its way to another server: copied, and deleted here only if nobody changed it since.
//!
//! MIGRATE waits for the other server between the two, without holding a lock. What keeps a write in that time from
//! being lost is that the key is watched, as a transaction's keys are: the copy is then out of date, the key stays, and
//! the caller sends it again.

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::memory::Purpose;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use crate::engine::{Engine, Refused};
use crate::execute::transaction::Places;
use crate::execute::watch::Watching;
use crate::format::rdb::Version;
use crate::store::context::Context;
use crate::store::slot::Place;

/// A copy of a key. To be ended with [`Engine::deliver`] or [`Engine::keep`].
#[derive(Debug)]
pub struct Parcel {
    db: usize,
    slot: Slot,
    key: Vec<u8>,
    /// The value as RESTORE reads it, on servers as old as Redis 5 too.
    pub payload: Vec<u8>,
    /// When it expires, if it does.
    pub deadline: Option<Timestamp>,
    /// The option of RESTORE that keeps its eviction history, with the argument.
    pub restore_option: Option<(&'static str, u64)>,
    watching: Watching,
}

impl Engine {
    /// Whether there is memory to [`pack`](Self::pack) a key and to build a request from it.
    pub fn can_pack(&self, cx: &mut Context<'_>, db: usize, slot: Slot, key: &[u8]) -> bool {
        let args: OwnedArgs = [b"GET".as_slice(), key].iter().collect();
        let mut places = Places::default();
        self.add_places(&mut places, db, DataCommand::Get, args.as_args(), slot);
        // Packing reports a slot that is not served.
        let Ok(Some(mut transaction)) = self.begin(cx, &places, None) else { return true };
        let bytes = transaction.memory_bytes(cx, db, key);
        transaction.end(cx);
        cx.memory.reserve(bytes.saturating_mul(3), Purpose::Result).is_ok()
    }

    /// Copies a key that is in that slot; `None` if it is not there.
    pub fn pack(
        &self,
        cx: &mut Context<'_>,
        db: usize,
        slot: Slot,
        key: &[u8],
    ) -> Result<Option<Parcel>, Refused> {
        let mut watching = self.watching();
        self.watch(cx, &mut watching, db, slot, key)?;
        let copied = match self.begin(cx, &Places::default(), Some(&watching)) {
            Ok(Some(mut transaction)) => transaction.copy(cx, db, key, Version::Oldest),
            Ok(None) => None,
            Err(refused) => {
                self.unwatch(watching);
                return Err(refused);
            }
        };
        let Some((payload, deadline)) = copied else {
            self.unwatch(watching);
            return Ok(None);
        };
        let hashed = self.shared().hashed(key);
        let option = |entry: &_| self.shared().history(db, entry, self.history_time()).restore_option();
        let restore_option = self.slot(Place { db, slot }).force_lock().get(hashed).and_then(option);
        Ok(Some(Parcel { db, slot, key: key.to_vec(), payload, deadline, restore_option, watching }))
    }

    /// The other server has it: deletes the key here, unless it has changed since. Whether it is gone.
    pub fn deliver(&self, cx: &mut Context<'_>, parcel: Parcel) -> bool {
        let args: OwnedArgs = [b"DEL".as_slice(), &parcel.key].iter().collect();
        let mut places = Places::default();
        self.add_places(&mut places, parcel.db, DataCommand::Del, args.as_args(), parcel.slot);
        let mut answer = Vec::new();
        let begun = self.begin(cx, &places, Some(&parcel.watching));
        let gone = match begun {
            Ok(Some(mut transaction)) => {
                let mut reply = ReplyWriter::new(&mut answer, Protocol::Resp2);
                transaction.run(cx, parcel.db, DataCommand::Del, args.as_args(), &mut reply);
                transaction.end(cx);
                true
            }
            Ok(None) | Err(Refused { .. }) => false,
        };
        self.unwatch(parcel.watching);
        gone
    }

    /// The key stays here.
    pub fn keep(&self, parcel: Parcel) {
        self.unwatch(parcel.watching);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Bench;

    fn pack(bench: &mut Bench, key: &str) -> Option<Parcel> {
        let (engine, mut cx) = bench.parts();
        engine.pack(&mut cx, 0, Slot::of_key(key.as_bytes()), key.as_bytes()).expect("gates are open")
    }

    fn deliver(bench: &mut Bench, parcel: Parcel) -> bool {
        let (engine, mut cx) = bench.parts();
        engine.deliver(&mut cx, parcel)
    }

    #[test]
    fn a_key_goes_only_as_it_was_copied() {
        let mut bench = Bench::new();
        bench.check_all(&[("SET a 1 PX 100", "+OK"), ("SET b 1", "+OK")]);
        let (a, b) =
            (pack(&mut bench, "a").expect("it is there"), pack(&mut bench, "b").expect("it is there"));
        assert_eq!((a.deadline.is_some(), b.deadline), (true, None));
        assert!(pack(&mut bench, "none").is_none());
        bench.check("INCR b", ":2");
        assert!(deliver(&mut bench, a));
        assert!(!deliver(&mut bench, b));
        bench.check_all(&[("EXISTS a", ":0"), ("GET b", "2")]);
        let again = pack(&mut bench, "b").expect("it stayed");
        assert!(deliver(&mut bench, again));
        bench.check("DBSIZE", ":0");
    }

    #[test]
    fn fields_take_their_deadlines_along() {
        let mut bench = Bench::new();
        bench.check_all(&[("HSET h a 1 b 2", ":2"), ("HPEXPIRE h 500 FIELDS 1 a", "[:1]")]);
        let parcel = pack(&mut bench, "h").expect("it is there");
        let words: [&[u8]; 4] = [b"RESTORE", b"again", b"0", &parcel.payload];
        assert_eq!(bench.run_words(&words), "+OK");
        bench.check("HPTTL again FIELDS 2 a b", "[:500 :-1]");
        assert!(deliver(&mut bench, parcel));
    }
}
