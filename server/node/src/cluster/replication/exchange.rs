//! IO threads send the log and read the acknowledgements, so that a confirmed write wakes no other thread of the primary.
//!
//! The replication thread lends its [`Core`] whenever it sleeps. An IO thread that finds it there does an [exchange](Core::exchange),
//! which never waits. Otherwise it leaves the exchange to whoever has the core. So the core has one user at a time, and the
//! replication thread's tasks need no lock.
//!
//! Whoever waits, watches: a thread with held replies polls the sockets of the streaming links, until events come that it has no
//! use for. A link that no IO thread watches is watched by its own task. Ticks read the others, in case their watcher is busy.

use std::cell::{Ref, RefCell, RefMut};
use std::future::poll_fn;
use std::io;
use std::net::TcpStream;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::task::{Context, Poll};

use arc_swap::ArcSwap;
use nuthatch_cluster::replication::Input;
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio::task::yield_now;

use super::driver::{Core, now};
use super::serve::Conversation;
use crate::cluster::shard::Replication;
use crate::cluster::shard::waiting::{Demand, Waiting};
use crate::sys::tasks::let_others_read;

/// How many exchanges an IO thread does in a row for other threads. Its own clients wait meanwhile.
const ROUNDS_MAX: usize = 4;

/// A thread stops watching after so many events in a row at which none of its replies waited.
const IDLE_EVENTS_MAX: u32 = 4;

/// How often a thread looks for further requests before it sends the log.
const GATHER_POLLS_MAX: usize = 8;

/// It looks only while so many connections wait. A lone client sends no more, and a larger group gains little.
const GATHER_WHILE_WAITING: Range<usize> = 2..64;

thread_local! {
    /// The replication thread's core, for its runtime's hooks, which must be `Send`.
    static OWN: RefCell<Weak<RefCell<Option<Box<Core>>>>> = const { RefCell::new(Weak::new()) };
}

/// How the replication thread's tasks reach the core. It is borrowed between two awaits and never across one.
#[derive(Clone)]
pub(super) struct Shares(Rc<RefCell<Option<Box<Core>>>>);

const AWAKE: &str = "the core is lent only while the thread sleeps";

impl Shares {
    pub(super) fn new(core: Core) -> Self {
        let shares = Rc::new(RefCell::new(Some(Box::new(core))));
        OWN.set(Rc::downgrade(&shares));
        Self(shares)
    }

    pub(super) fn borrow(&self) -> Ref<'_, Core> {
        Ref::map(self.0.borrow(), |core| core.as_deref().expect(AWAKE))
    }

    pub(super) fn borrow_mut(&self) -> RefMut<'_, Core> {
        RefMut::map(self.0.borrow_mut(), |core| core.as_deref_mut().expect(AWAKE))
    }
}

/// The socket of a link, for those who watch it.
#[derive(Debug)]
pub(super) struct Endpoint {
    socket: Arc<TcpStream>,
    /// The next exchange is to read it.
    is_readable: AtomicBool,
    /// How many IO threads watch it.
    watchers: AtomicUsize,
    /// The last of them has stopped.
    pub(super) unwatched: Notify,
}

impl Endpoint {
    pub(super) fn new(socket: Arc<TcpStream>) -> Self {
        // More than the handshake may have been read.
        let is_readable = AtomicBool::new(true);
        Self { socket, is_readable, watchers: AtomicUsize::new(0), unwatched: Notify::new() }
    }

    /// Has the current runtime poll the socket.
    pub(super) fn register(&self, interest: Interest) -> io::Result<AsyncFd<Arc<TcpStream>>> {
        crate::sys::polling::register(Arc::clone(&self.socket), interest)
    }

    pub(super) fn set_readable(&self) {
        self.is_readable.store(true, Ordering::SeqCst);
    }

    pub(super) fn take_readable(&self) -> bool {
        self.is_readable.swap(false, Ordering::SeqCst)
    }

    pub(super) fn is_watched(&self) -> bool {
        self.watchers.load(Ordering::SeqCst) > 0
    }
}

/// The links that stream.
pub(super) type Endpoints = ArcSwap<Vec<Arc<Endpoint>>>;

/// An IO thread's watch over one link.
struct Watch {
    endpoint: Arc<Endpoint>,
    socket: AsyncFd<Arc<TcpStream>>,
}

impl Watch {
    fn new(endpoint: &Arc<Endpoint>) -> io::Result<Self> {
        let socket = endpoint.register(Interest::READABLE)?;
        endpoint.watchers.fetch_add(1, Ordering::SeqCst);
        Ok(Self { endpoint: Arc::clone(endpoint), socket })
    }

    fn is_only_one(&self) -> bool {
        self.endpoint.watchers.load(Ordering::SeqCst) == 1
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if self.endpoint.watchers.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.endpoint.unwatched.notify_one();
        }
    }
}

/// Marks the links on which something has arrived, and forgets those that have ended. Returns whether there was an event.
fn poll_watches(watches: &mut Vec<Watch>, cx: &mut Context<'_>) -> bool {
    let mut has_event = false;
    watches.retain(|watch| {
        let Poll::Ready(ready) = watch.socket.poll_read_ready(cx) else { return true };
        has_event = true;
        watch.endpoint.set_readable();
        ready.is_ok_and(|mut ready| {
            let is_open = !ready.ready().is_read_closed();
            ready.clear_ready();
            is_open
        })
    });
    has_event
}

/// What has happened since an IO thread last looked.
#[derive(Debug, Clone, Copy)]
struct News {
    /// Something has arrived on a link.
    has_event: bool,
    demand: Demand,
}

impl News {
    fn poll(waiting: &Waiting, watches: &mut Vec<Watch>, cx: &mut Context<'_>) -> Self {
        Self { has_event: poll_watches(watches, cx), demand: waiting.take_demand(cx.waker()) }
    }

    fn is_empty(self) -> bool {
        !self.has_event && self.demand == Demand::None
    }
}

/// Where the threads meet.
pub(crate) struct Exchange {
    replication: Arc<Replication>,
    /// Present while the replication thread sleeps.
    core: Mutex<Option<Box<Core>>>,
    /// A thread has found the lock taken. Every holder looks after it has unlocked.
    is_due: AtomicBool,
    pub(super) endpoints: Arc<Endpoints>,
}

impl Exchange {
    pub(crate) fn new(replication: Arc<Replication>) -> Self {
        Self {
            replication,
            core: Mutex::new(None),
            is_due: AtomicBool::new(false),
            endpoints: Arc::default(),
        }
    }

    /// Lends the core, or takes it back. The replication thread calls it before and after each sleep.
    pub(super) fn pass_core(&self) {
        let Some(own) = OWN.with_borrow(Weak::upgrade) else { return };
        std::mem::swap(&mut *self.core.lock(), &mut *own.borrow_mut());
        fence(Ordering::SeqCst);
        if self.is_due.swap(false, Ordering::SeqCst) {
            self.replication.reign.wake_sender();
        }
    }

    /// Serves the links for an IO thread's connections. It comes behind the tasks that were ready when the first began to wait, so
    /// it speaks for them too.
    pub(crate) async fn serve(&self, waiting: &Waiting) {
        let mut watches = Vec::new();
        let mut idle_events = 0;
        loop {
            let news = poll_fn(|cx| {
                let news = News::poll(waiting, &mut watches, cx);
                if news.is_empty() { Poll::Pending } else { Poll::Ready(news) }
            })
            .await;
            let has_demand = self.gather(waiting, &mut watches, news).await != Demand::None;
            if has_demand {
                self.watch_all(&mut watches);
                self.replication.reign.note_hurry();
            }
            idle_events = if has_demand || waiting.len() > 0 { 0 } else { idle_events + 1 };
            self.exchange(Core::exchange);
            if idle_events >= IDLE_EVENTS_MAX {
                watches.clear();
            }
        }
    }

    /// The group commit: releases what is confirmed and runs what has arrived, for as long as that brings more writes. It never
    /// sleeps. Returns the highest demand.
    async fn gather(&self, waiting: &Waiting, watches: &mut Vec<Watch>, mut news: News) -> Demand {
        let mut demand = news.demand;
        for _ in 0..GATHER_POLLS_MAX {
            let may_grow = !news.is_empty() && GATHER_WHILE_WAITING.contains(&waiting.len());
            if !may_grow || demand == Demand::Now {
                break;
            }
            if news.has_event {
                // Another thread's records must not wait for this one, which may be about to run a long command.
                let is_alone = || watches.iter().all(Watch::is_only_one);
                self.exchange(|core| if is_alone() { core.take_acks() } else { core.exchange() });
            }
            // The first has the runtime poll the sockets. Requests that were read then run behind the others.
            yield_now().await;
            let_others_read().await;
            news = poll_fn(|cx| Poll::Ready(News::poll(waiting, watches, cx))).await;
            demand = demand.max(news.demand);
        }
        demand
    }

    fn watch_all(&self, watches: &mut Vec<Watch>) {
        for endpoint in self.endpoints.load().iter() {
            if !watches.iter().any(|watch| Arc::ptr_eq(&watch.endpoint, endpoint)) {
                // If that fails, the link's own task goes on watching.
                watches.extend(Watch::new(endpoint));
            }
        }
    }

    fn exchange(&self, step: impl Fn(&mut Core) -> bool) {
        self.is_due.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        for _ in 0..ROUNDS_MAX {
            let Some(mut lent) = self.core.try_lock() else { return };
            self.is_due.store(false, Ordering::SeqCst);
            if !lent.as_mut().is_some_and(|core| step(core)) {
                break;
            }
            drop(lent);
            fence(Ordering::SeqCst);
            if !self.is_due.load(Ordering::SeqCst) {
                return;
            }
        }
        self.replication.reign.wake_sender();
    }
}

impl Core {
    /// Reads acknowledgements, sends what is waited for, and publishes the result. It runs on any thread, takes no slot's lock and
    /// never waits. Returns false if it has stopped for outputs.
    pub(super) fn exchange(&mut self) -> bool {
        let mut has_news = self.read_links();
        let reign = &self.shared.replication.reign;
        if !self.has_outputs() && reign.take_hurry() {
            let awaits_sending = reign.take_awaits_sending();
            let (backlog_start, end) = self.effects.log.span();
            self.step_with(|member, out| member.step(now(), Input::Log { end, backlog_start }, out));
            if awaits_sending {
                self.send_at_once(end);
            }
            self.ticks.was_hurried = true;
            has_news = true;
        }
        let has_listeners =
            !self.migrations.is_idle() || !self.conversations.values().all(Conversation::is_streaming);
        if has_news && has_listeners {
            self.stirred.send_replace(());
        }
        if self.has_outputs() {
            return false;
        }
        self.send_streams();
        self.publish();
        true
    }

    /// The same without sending, so that further records can join those that wait.
    fn take_acks(&mut self) -> bool {
        self.read_links();
        if self.has_outputs() {
            return false;
        }
        self.publish();
        true
    }
}
