//! The thread that scripts run on.
//!
//! A script may take long, and while it does the threads of connections must not be deaf: they have to hear that it is to
//! be ended. So a connection hands its script over and waits for the reply as for any other that comes later, and the
//! script runs on a thread that has no connections. One is enough, for all others stand still for a script anyway. Only
//! the scripts of a transaction run where the transaction does.
//!
//! The queue holds no more than one script for each connection.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Args, Decoder};
use tokio::sync::oneshot;

use super::ledger::Held;
use super::script::tidy;
use super::thread::Thread;
use super::{Batch, Turn};
use crate::admin::{Deferral, Flow};
use crate::state::Node;
use crate::state::session::{Borrowed, Session};
use crate::sys::clock;
use crate::sys::memory::Exempt;

/// How long the end of a script is waited for when the node ends, and how often is looked.
const PATIENCE: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// A script that a connection hands over.
pub(crate) struct Job {
    args: OwnedArgs,
    /// What it may know of the connection's state.
    session: Borrowed,
    done: oneshot::Sender<Done>,
    /// Keeps the copies of the arguments and of the script text from evicting keys.
    _exempt: Exempt,
}

/// What became of a script.
struct Done {
    reply: Vec<u8>,
    flow: Flow,
    /// What the reply rests on.
    held: Option<Held>,
}

/// Starts the thread. It ends when nobody can hand scripts over any more.
pub(crate) fn start(node: Arc<Node>) -> io::Result<(Sender<Job>, JoinHandle<()>)> {
    let (queue, jobs) = mpsc::channel();
    let seed = clock::seed()?;
    let thread = thread::Builder::new().name("scripts".to_owned()).spawn(move || {
        serve(&jobs, &Thread::new(node, seed));
    })?;
    Ok((queue, thread))
}

fn serve(jobs: &Receiver<Job>, thread: &Thread) {
    while let Ok(Job { _exempt, args, session, done }) = jobs.recv() {
        // A client that is gone wants nothing any more.
        if done.is_closed() {
            continue;
        }
        let mut session = Session::lent(session);
        let (mut decoder, mut reply) = (Decoder::default(), Vec::new());
        let mut scratch = thread.scratch.borrow_mut();
        let turn =
            Batch::new(thread, &mut session, &mut decoder, &mut scratch.engine).run_again(&args, &mut reply);
        thread.counters.publish(&scratch.engine.stats);
        let flow = match turn {
            Turn::Done { .. } | Turn::Flush | Turn::Block(_) => Flow::Done,
            // It is not its turn yet: its connection has it wait.
            Turn::Wait(_) => Flow::Defer(Deferral::Paused),
            Turn::Close => Flow::Close,
        };
        let held = scratch.engine.ledger.take(thread.node.feed.log.end());
        // Who is gone is not told.
        let _ = done.send(Done { reply, flow, held });
        drop(scratch);
        tidy(thread);
    }
}

/// Waits for the thread to end, when all queues are closed and its script was told to end. `None` if it does not: the script
/// is within one call of Lua's own, which nothing interrupts, and the thread ends with the process.
pub(crate) fn ended(thread: JoinHandle<()>) -> Option<JoinHandle<()>> {
    let patience = Instant::now() + PATIENCE;
    while !thread.is_finished() {
        if Instant::now() >= patience {
            tracing::warn!("Shutting down while a script is still running");
            return None;
        }
        thread::sleep(LOOK_EVERY);
    }
    Some(thread)
}

/// Hands a script over and waits for its reply, and for what that rests on.
pub(crate) async fn wait(
    thread: &Thread,
    session: &mut Session,
    args: Args<'_>,
    replies: &mut Vec<u8>,
    held: &mut Option<Held>,
) -> Flow {
    let Some(queue) = &thread.scripts else { return Flow::Done };
    let (done, outcome) = oneshot::channel();
    let job = Job {
        _exempt: Exempt::new(2 * args.bytes() + 8 * args.len()),
        args: args.into(),
        session: session.lend(),
        done,
    };
    session.asking = false;
    if queue.send(job).is_err() {
        return Flow::Close;
    }
    match outcome.await {
        Ok(Done { mut reply, flow, held: rests_on }) => {
            // The reply may be too large to copy.
            reply.splice(..0, replies.drain(..));
            *replies = reply;
            *held = rests_on;
            flow
        }
        Err(_gone) => Flow::Close,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_does_not_end_is_left_behind() {
        let (go, wait) = mpsc::channel::<()>();
        let stuck = thread::spawn(move || {
            let _ = wait.recv();
        });
        assert!(ended(stuck).is_none());
        drop(go);
        assert!(ended(thread::spawn(|| {})).is_some_and(|thread| thread.join().is_ok()));
    }
}
