//! One OS thread with one single-threaded runtime: it owns its connections until they close, or move to an idle thread.
//!
//! The listener hands a connection over through a queue; from then on nothing of it is touched by another thread but
//! the few atomics in the client registry. The buffers that requests are read into and replies are written into belong
//! to the thread, not to the connection: an idle connection owns neither.
//!
//! The thread ends when its queue is closed: its runtime is dropped, and with it every connection.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nuthatch_lua::Running;
use tokio::runtime::{Builder, LocalOptions, LocalRuntime, RuntimeMetrics};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, WeakUnboundedSender, unbounded_channel};
use tokio::task::spawn_local;

use super::connection::{self, Moving};
use super::proxy::Links;
use crate::cluster::control::MetadataHandle;
use crate::cluster::shard::waiting::Waiting;
use crate::dispatch::expiry;
use crate::dispatch::gather::Gather;
use crate::dispatch::resume;
use crate::dispatch::shedding::Goal;
use crate::dispatch::thread::Thread;
use crate::state::Node;
use crate::sys::{clock, timer};
use crate::transport::stream::Accepted;

/// How long the end of the node waits for a script that was told to end.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long it waits for the replies of commands that have run.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

enum Message {
    Accepted(Accepted),
    Moved(Box<Moving>),
    Shed(Destination, Goal),
}

/// The thread to which another sheds connections.
struct Destination {
    /// Weak, so that the threads do not keep each other from ending.
    queue: WeakUnboundedSender<Message>,
    connections: Arc<AtomicUsize>,
}

/// What the tasks of a thread's connections share.
struct Connections {
    thread: Rc<Thread>,
    links: Option<Rc<Links>>,
    count: Arc<AtomicUsize>,
    destination: RefCell<Option<Destination>>,
}

impl Connections {
    /// A connection has closed, or is moving. Its destination is gone only if the node is stopping.
    fn remove(&self, moving: Option<Box<Moving>>) {
        self.count.fetch_sub(1, Ordering::Relaxed);
        if let Some(moving) = moving
            && let Some(destination) = &*self.destination.borrow()
            && let Some(queue) = destination.queue.upgrade()
        {
            destination.connections.fetch_add(1, Ordering::Relaxed);
            let _ = queue.send(Message::Moved(moving));
        }
    }
}

/// The main thread's end of an IO thread.
pub(crate) struct IoThread {
    /// Bounded by the listener, which counts the connections. The balancer adds at most one message a second.
    queue: UnboundedSender<Message>,
    metrics: Arc<OnceLock<RuntimeMetrics>>,
    connections: Arc<AtomicUsize>,
}

impl IoThread {
    /// Starts the thread. It ends when the handle is dropped.
    pub(crate) fn start(index: usize, node: Arc<Node>) -> io::Result<(Self, JoinHandle<()>)> {
        let (queue, incoming) = unbounded_channel();
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        let metrics = Arc::new(OnceLock::new());
        let own_metrics = Arc::clone(&metrics);
        let seed = clock::seed()?;
        let thread = thread::Builder::new().name(format!("io-{index}")).spawn(move || {
            let waiting = Waiting::new(node.cluster.as_ref().map(MetadataHandle::replication));
            let mut thread = Thread::new(node, seed);
            thread.waiting = waiting;
            let thread = Rc::new(thread);
            thread.scratch.borrow_mut().window.renames = thread.node.users.renames.load_full();
            let shown = (Arc::clone(&thread.counters), Arc::clone(&count));
            thread.node.telemetry.io_threads.lock().insert(index, shown);
            let runtime = runtime(Arc::clone(&thread.gather));
            match runtime {
                Ok(runtime) => {
                    thread.node.telemetry.watch(own_metrics.get_or_init(|| runtime.metrics()).clone());
                    runtime.block_on(serve(index, incoming, thread, count));
                }
                // Without this thread connections would hang: better no node than such a one.
                Err(error) => {
                    tracing::error!(%error, "Cannot start an IO thread");
                    thread.node.stop();
                }
            }
        })?;
        Ok((Self { queue, metrics, connections }, thread))
    }

    /// How many connections the thread has.
    pub(crate) fn load(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// None until its runtime has started.
    pub(super) fn metrics(&self) -> Option<&RuntimeMetrics> {
        self.metrics.get()
    }

    /// Asks the thread to move connections to another.
    pub(super) fn shed(&self, to: &Self, goal: Goal) {
        let destination =
            Destination { queue: to.queue.downgrade(), connections: Arc::clone(&to.connections) };
        let _ = self.queue.send(Message::Shed(destination, goal));
    }

    /// Hands a connection over.
    pub(crate) fn adopt(&self, stream: Accepted) {
        self.connections.fetch_add(1, Ordering::Relaxed);
        if self.queue.send(Message::Accepted(stream)).is_err() {
            self.connections.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

fn runtime(gather: Arc<Gather>) -> io::Result<LocalRuntime> {
    Gather::be_punctual();
    timer::align();
    let mut builder = Builder::new_current_thread();
    builder.enable_all().on_thread_park(move || gather.rest()).build_local(LocalOptions::default())
}

async fn serve(
    index: usize,
    mut incoming: UnboundedReceiver<Message>,
    thread: Rc<Thread>,
    count: Arc<AtomicUsize>,
) {
    spawn_local(expiry::expire(Rc::clone(&thread)));
    spawn_local(crate::dispatch::memory::serve_demand(Rc::clone(&thread)));
    spawn_local(resume::run(Rc::clone(&thread)));
    let own = Rc::clone(&thread);
    spawn_local(async move { own.scheduler.run().await });
    if let Some(cluster) = &thread.node.cluster {
        let (own, handle) = (Rc::clone(&thread), cluster.clone());
        spawn_local(async move { own.waiting.attend(&handle.replication().reign).await });
        if let Some(exchange) = cluster.exchange.clone() {
            let own = Rc::clone(&thread);
            spawn_local(async move { exchange.serve(&own.waiting).await });
        }
    }
    let links = Links::start(&thread, index, connection::spawn_forwarded);
    if index == 0 {
        spawn_local(super::temporary_indexes::expire(Rc::clone(&thread), links.clone()));
    }
    let connections =
        Rc::new(Connections { thread: Rc::clone(&thread), links, count, destination: RefCell::default() });
    while let Some(message) = incoming.recv().await {
        let all = Rc::clone(&connections);
        match message {
            Message::Accepted(stream) => {
                spawn_local(async move {
                    all.remove(connection::run(stream, &all.thread, all.links.as_ref()).await);
                });
            }
            Message::Moved(moving) => {
                spawn_local(async move {
                    all.remove(moving.resume(&all.thread, all.links.as_ref()).await);
                });
            }
            Message::Shed(destination, goal) => {
                all.destination.replace(Some(destination));
                thread.shedding.begin(goal, clock::since_epoch());
            }
        }
    }
    resume::abort_all(&thread);
    // An element that was popped is lost unless its reply goes out.
    let timeout = clock::monotonic() + REPLY_TIMEOUT;
    while clock::monotonic() < timeout
        && thread.node.clients.all().iter().any(|client| client.has_unsent_reply())
    {
        tokio::time::sleep(Duration::from_millis(1)).await;
        resume::abort_all(&thread);
    }
}

/// Waits for threads that were told to end. `false` if a script is within one call of Lua's own, which nothing interrupts: its thread
/// ends with the process.
pub(crate) fn join_all(threads: Vec<JoinHandle<()>>, running: &Running) -> bool {
    let timeout = clock::monotonic() + SCRIPT_TIMEOUT;
    while !threads.iter().all(JoinHandle::is_finished) {
        if clock::monotonic() >= timeout && running.has_run_for(clock::now(), 0) {
            tracing::warn!("Shutting down while a script is still running");
            return false;
        }
        thread::sleep(Duration::from_millis(1));
    }
    if threads.into_iter().filter_map(|thread| thread.join().err()).count() > 0 {
        tracing::error!("An IO thread panicked");
    }
    true
}
