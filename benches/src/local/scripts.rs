//! Runs a rate limiter in Lua for each request's key, with the interpreter and the reservations that a node's thread uses.

use std::ops::Range;
use std::sync::Arc;

use nuthatch_engine::{Context, Engine, NoEffects, Reservation};
use nuthatch_lua::{Control, Digest, Host, Invocation, NotRun, Retention, Scripts, Source, Vm};
use nuthatch_proto::command_table::{Handler, lookup};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::{Requests, Thread};

const LIMITER: &[u8] = b"local n = redis.call('INCR', KEYS[1]) \
    if n == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end \
    return {n <= 100 and 1 or 0, redis.call('PTTL', KEYS[1])}";

/// What one thread needs to run scripts.
pub struct ScriptThread<'a> {
    engine: &'a Engine,
    scripts: &'a Scripts,
    vm: Vm,
    reservation: Reservation,
    thread: Thread,
}

impl<'a> ScriptThread<'a> {
    /// # Panics
    /// If the interpreter cannot start.
    pub fn new(engine: &'a Engine, scripts: &'a Scripts) -> Self {
        let mut vm = Vm::new().expect("an interpreter");
        let source = Source::new(Digest::of(LIMITER), LIMITER).expect("it has no shebang");
        vm.compile(Arc::new(source), scripts, Retention::Pinned).expect("it compiles");
        Self { engine, scripts, vm, reservation: engine.reservation(), thread: Thread::default() }
    }

    /// Runs the script once for each of some requests; how many bytes the replies have.
    ///
    /// # Panics
    /// If the script cache was flushed.
    pub fn run(&mut self, requests: &Requests, batch: Range<usize>) -> usize {
        let Self { engine, scripts, vm, reservation, thread: Thread { stats, rng, replies } } = self;
        replies.clear();
        for request in &requests.list[batch] {
            let keys = Args::new(&requests.buffer, &requests.spans[request.spans.clone()]).skip(1).take(1);
            while engine.reserve_keys(reservation, 0, keys).is_err() {}
            let mut cx = Context::new(Timestamp(1_000), &NoEffects, stats, rng);
            cx.hold_back(Some(reservation.held()));
            let script = vm.find_text(LIMITER, scripts).expect("it is pinned");
            let invocation = Invocation { script, keys, args: keys.skip(1) };
            let mut reply = ReplyWriter::new(replies, Protocol::Resp2);
            let _done = vm.run(invocation, &mut Commands { engine, cx }, &mut reply);
            engine.end_reservation(&mut Context::new(Timestamp(1_000), &NoEffects, stats, rng), reservation);
        }
        replies.len()
    }
}

struct Commands<'a> {
    engine: &'a Engine,
    cx: Context<'a>,
}

impl Host for Commands<'_> {
    fn call(&mut self, args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Result<(), NotRun> {
        let Some(Handler::Data(command)) = lookup(args.at(0)).map(|spec| spec.handler) else { return Ok(()) };
        let mut reply = ReplyWriter::new(reply, protocol);
        // The slot is reserved and its gate is open, so nothing is refused.
        let _ = self.engine.execute(&mut self.cx, 0, command, args, Slot::of_key(args.at(1)), &mut reply);
        Ok(())
    }

    fn is_permitted(&self, _: Args<'_>) -> Option<bool> {
        Some(true)
    }

    fn poll(&mut self) -> Control {
        Control::Continue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limiter_runs() {
        let (engine, scripts, mut requests) =
            (crate::local::engine(), Scripts::default(), Requests::default());
        requests.push(&[b"GET", b"k"]);
        assert_eq!(
            ScriptThread::new(&engine, &scripts).run(&requests, 0..1),
            b"*2\r\n:1\r\n:60000\r\n".len()
        );
    }
}
