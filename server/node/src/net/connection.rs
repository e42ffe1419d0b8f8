//! One connection's life: read what is there, run it as one batch, write the replies once.
//!
//! Reading and writing go through buffers of the thread ([`Scratch`]), which only one connection uses at a time: they
//! are borrowed between two awaits and never across one. A connection has buffers of its own ([`Socket`]) only while
//! requests or replies wait; an idle one has none.
//!
//! Order: a batch whose replies pass [`REPLIES_MAX`] is interrupted, written, and gone on with. Requests are answered in the order they came, also when
//! one of them has to wait for something ([`Turn::Wait`]). What others push to the client is written between two replies:
//! after each command, and whenever the connection waits for something.
//!
//! Neighbours: `dispatch` runs the requests, `socket` reads and writes, `clients` ends connections from outside.

mod blocked;
mod follow;
mod hold;
mod moving;
mod proxy;
mod standby;
mod unjoined;
mod wait;

use std::future::poll_fn;
use std::io;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use nuthatch_proto::resp::Decoder;
use tokio::task::{spawn_local, yield_now};

pub(super) use self::moving::Moving;
use self::wait::Resume;
use super::proxy::{DetachedForwarder, Links};
use super::socket::{Closed, Socket};
use crate::clients::users::Credential;
use crate::clients::users::{LoginError, MEMCACHED_USER};
use crate::clients::{Client, Limit};
use crate::dispatch::gather::LastRound;
use crate::dispatch::shedding::Load;
use crate::dispatch::thread::{READ_LEN, REPLIES_MAX, Scratch, Thread};
use crate::dispatch::{Batch, Deferred, Turn};
use crate::ops::proxy_only;
use crate::state::deferral::Deferral;
use crate::state::outwait_scripts;
use crate::state::session::Session;
use crate::sys::clock;
use crate::sys::memory::Exempt;
use crate::sys::tasks::let_others_read;
use crate::telemetry::totals::Total;
use crate::transport::pipe::Pipe;
use crate::transport::stream::{Accepted, Stream};

const PIECES_PER_TURN: usize = 16;

struct Connection<'a> {
    thread: &'a Thread,
    /// Absent outside a cluster, and for a forwarded client.
    links: Option<&'a Rc<Links>>,
    socket: Socket<'a>,
    session: Session,
    decoder: Decoder,
    last_round: LastRound,
    load: Load,
}

/// Why this thread stops serving a connection that is still open.
enum Exit {
    Close,
    Move(Option<Box<DetachedForwarder>>),
}

/// Serves the connection until either side closes it, or it moves to another thread.
pub(super) async fn run(stream: Accepted, thread: &Thread, links: Option<&Rc<Links>>) -> Option<Box<Moving>> {
    let stream = Stream::open(stream, &thread.node.tls).await.ok()?;
    let names = stream.certificate_users(thread.node.config.settings().tls.user_field);
    let mut has_joined = proxy_only::await_first_join(&thread.node, &stream).await;
    let mut connection = Connection::new(stream, thread, links).ok()?;
    if !has_joined && connection.session.client.listener.is_memcached() {
        if Box::pin(connection.serve_misses()).await.is_err() {
            end(&mut connection).await;
            return None;
        }
        has_joined = true;
    }
    let _ = match connection.log_in_at_start(names) {
        Ok(()) if !has_joined => {
            let sent = connection.socket.send(&mut proxy_only::NOT_JOINED.to_vec());
            Box::pin(connection.socket.linger()).await;
            sent
        }
        Ok(()) => match connection.serve(None).await {
            Ok(Exit::Move(forwarder)) => return Some(connection.detach(forwarder)),
            Ok(Exit::Close) | Err(Closed) => Ok(()),
        },
        Err(error) => connection.socket.send(&mut format!("-{error}\r\n").into_bytes()),
    };
    end(&mut connection).await;
    None
}

/// Serves the channel of a proxy port's client.
pub(super) fn spawn_forwarded(thread: Rc<Thread>, client: Arc<Client>, pipe: Pipe) {
    spawn_local(async move {
        let mut session = Session::internal(client);
        // It runs nothing until the entry node has named its user.
        session.forwarded.is_fenced = true;
        let mut connection = Connection::with_session(Stream::Forwarded(pipe), &thread, session);
        let _ = connection.serve(None).await;
        end(&mut connection).await;
    });
}

async fn end(connection: &mut Connection<'_>) {
    let (thread, client) = (connection.thread, Arc::clone(&connection.session.client));
    client.close();
    client.settle();
    // Its charges fall before the memory behind them is freed.
    let _exempt = Exempt::new(client.memory());
    connection.session.end(&thread.node.engine);
    connection.session.stop_tracking(&thread.node.effects.tracking);
    thread.node.pubsub_of(&client).forget(&client);
    thread.node.monitors.remove(&client);
    thread.node.clients.remove(client.id);
    outwait_scripts(|| thread.node.effects.feed.leave(&thread.node.engine, &client)).await;
}

impl<'a> Connection<'a> {
    fn new(stream: Stream, thread: &'a Thread, links: Option<&'a Rc<Links>>) -> io::Result<Self> {
        let (addr, laddr) = stream.addresses()?;
        let client = thread.node.clients.register(addr, laddr, stream.as_raw_fd(), clock::now());
        Ok(Self { links, ..Self::with_session(stream, thread, Session::new(client, &thread.node.users)) })
    }

    fn with_session(stream: Stream, thread: &'a Thread, session: Session) -> Self {
        Self::with_socket(Socket::new(thread, Arc::clone(&session.client), stream), thread, session)
    }

    fn with_socket(socket: Socket<'a>, thread: &'a Thread, session: Session) -> Self {
        Self {
            thread,
            links: None,
            socket,
            session,
            decoder: Decoder::default(),
            last_round: LastRound::default(),
            load: Load::default(),
        }
    }

    /// Logs in by the certificate, and a Memcached client otherwise as `memcached-user`.
    fn log_in_at_start(&mut self, names: Vec<String>) -> Result<(), LoginError> {
        let node = &self.thread.node;
        if self.log_in_by_certificate(names)? || !self.session.client.listener.is_memcached() {
            return Ok(());
        }
        if let Some(user) = node.users.memcached_user() {
            // If the user is missing or disabled, the client must not get the default user's permissions.
            self.session.log_out();
            // The listener may have admitted a remote client before the node learned of this user.
            let is_inherited = node.config.configured_value(MEMCACHED_USER).is_none();
            let is_local = self.session.client.addr.ip().to_canonical().is_loopback();
            if !is_inherited || is_local || !node.config.settings().protected_mode {
                match self.session.log_in(&node.users, user.as_bytes(), Credential::Configured) {
                    Ok(()) | Err(LoginError::WrongPassword) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        if !self.session.auth.authenticated() {
            self.socket.require_login();
        }
        Ok(())
    }

    /// Logs in as the first name that is an enabled user; `false` if none is. A user at its limit must not fall back to the default user.
    fn log_in_by_certificate(&mut self, names: Vec<String>) -> Result<bool, LoginError> {
        let users = &self.thread.node.users;
        let mut attempts =
            names.iter().map(|name| self.session.log_in(users, name.as_bytes(), Credential::Certificate));
        let outcome = attempts.find(|attempt| *attempt != Err(LoginError::WrongPassword));
        if outcome.is_none() && !names.is_empty() {
            Total::UnknownCertificates.add(1);
        }
        outcome.transpose().map(|login| login.is_some())
    }

    async fn serve(&mut self, forwarder: Option<Box<DetachedForwarder>>) -> Result<Exit, Closed> {
        poll_fn(|cx| {
            self.session.client.set_waker(cx.waker());
            Poll::Ready(())
        })
        .await;
        if let Some(links) = self.links.filter(|_| self.session.client.is_proxied()) {
            return Box::pin(self.serve_proxy(links, forwarder)).await;
        }
        loop {
            if self.session.client.is_subscribed() && self.may_get_multicasts() {
                self.socket.await_work().await;
            }
            let turn = self.next_turn().await?;
            if !self.may_send() {
                self.hold().await?;
            }
            if self.has_unsaved_flush() {
                Box::pin(self.hold_for_flush()).await?;
            }
            let is_corked = self.socket.input.len() > 0 && self.cork();
            self.send()?;
            if self.session.client.is_pushed() {
                self.send_more_pushes()?;
            }
            if !self.socket.is_flushed() && !is_corked {
                if !self.session.auth.authenticated() {
                    return Err(self.socket.disconnect(Limit::OutputBuffer));
                }
                Box::pin(self.socket.flush_or_run_ahead()).await?;
            }
            self.session.release_invalidations();
            self.thread.node.clients.enforce_memory_limit();
            if self.thread.shedding.is_on() && self.must_move(matches!(turn, Turn::Done { .. } | Turn::Flush))
            {
                return Ok(Exit::Move(None));
            }
            let waits = matches!(turn, Turn::Wait(_));
            self.after(turn).await?;
            // Some clients end every batch with a long script, WAIT or a blocking command.
            if waits && self.thread.shedding.is_on() && self.must_move(true) {
                return Ok(Exit::Move(None));
            }
        }
    }

    /// See [`Socket::cork`].
    #[cold]
    fn cork(&mut self) -> bool {
        let Scratch { replies, engine, .. } = &*self.thread.scratch.borrow();
        // A connection moves only after its replies are sent.
        let may_cork = self.session.auth.authenticated() && !self.thread.shedding.is_on();
        may_cork && self.socket.cork(replies.len() + engine.attachments.bytes())
    }

    #[cold]
    fn may_get_multicasts(&self) -> bool {
        self.session.client.forwarded.is_some() && self.socket.input.len() == 0
    }

    /// Waits for requests or pushes, and runs one batch.
    #[inline]
    async fn next_turn(&mut self) -> Result<Turn, Closed> {
        self.socket.settle();
        if self.socket.input.is_ready() {
            self.socket.check_open()?;
        } else if self.socket.input.len() == 0 {
            return self.turn_of_fresh_input().await;
        } else if !self.socket.read_more().await? {
            return Ok(Turn::Done { drained: false });
        }
        if self.thread.scheduler.is_shared() {
            self.thread.scheduler.admit(self.session.auth.login(), true).await;
            self.socket.check_open()?;
        }
        Ok(self.turn_of_kept_input())
    }

    /// Sees to what the turn has left, until that is nothing.
    async fn after(&mut self, mut turn: Turn) -> Result<(), Closed> {
        loop {
            turn = match turn {
                Turn::Done { drained: true } => return Ok(()),
                // It queues next. Away from the queue, it would lose its user's share.
                Turn::Flush
                    if self.thread.scheduler.is_shared()
                        && self.socket.input.is_ready()
                        && self.session.auth.login().is_some() =>
                {
                    return Ok(());
                }
                // More is waiting, here or in the socket: first the others.
                Turn::Done { drained: false } | Turn::Flush => {
                    yield_now().await;
                    return Ok(());
                }
                Turn::Wait(request) => match Box::pin(self.wait(*request)).await? {
                    Resume::Retry(request) => Box::pin(self.run_again(request)).await?,
                    Resume::Turn(turn) => turn,
                },
                Turn::Close => return Box::pin(self.socket.flush()).await.and(Err(Closed)),
            };
        }
    }

    /// Waits for bytes and runs the requests among them, straight from the thread's buffer; or for pushes.
    async fn turn_of_fresh_input(&mut self) -> Result<Turn, Closed> {
        let is_shared = self.thread.scheduler.is_shared();
        if is_shared {
            // The requests stay in the socket while the connection is queued.
            self.socket.readable().await?;
            self.thread.scheduler.admit(self.session.auth.login(), false).await;
        }
        let Some(len) = self.socket.read_fresh(!is_shared).await? else {
            return Ok(Turn::Done { drained: false });
        };
        let mut place = None;
        // The intake decodes a request twice, which pays only if its key is here and other connections are read meanwhile.
        if self.thread.gather.count_read() && self.session.proxy.is_none() {
            let Scratch { input: buffer, window, intake, .. } = &mut *self.thread.scratch.borrow_mut();
            place = intake.put(&self.thread.node.engine, self.session.db, window, &mut buffer[..len]);
        }
        // Resting for one user's many connections would delay the other users.
        if !is_shared {
            self.thread.gather.note(&mut self.last_round);
        }
        if place.is_some() {
            let_others_read().await;
        }
        let Self { thread, session, decoder, socket, .. } = self;
        let Scratch { input: buffer, window, intake, replies, engine } = &mut *thread.scratch.borrow_mut();
        let bytes = match place {
            Some(place) => intake.take(&thread.node.engine, place),
            None => &mut buffer[..len],
        };
        let mut start = 0;
        let turn =
            Batch::new(thread, session, engine).attaching().run(decoder, bytes, &mut start, window, replies);
        if start < len {
            socket.input.keep(&bytes[start..], turn.is_interrupted(), decoder.pending_argument());
            socket.note_rest(decoder);
        }
        intake.settle();
        let drained = len < READ_LEN;
        Ok(if let Turn::Done { .. } = turn { Turn::Done { drained } } else { turn })
    }

    /// Runs the requests among the connection's own bytes.
    #[cold]
    fn turn_of_kept_input(&mut self) -> Turn {
        let Self { thread, session, decoder, socket, .. } = self;
        let mut scratch = thread.scratch.borrow_mut();
        scratch.economize();
        let Scratch { replies, window, engine, .. } = &mut *scratch;
        if std::mem::take(&mut socket.input.is_replaced) {
            decoder.reset();
        }
        let mut batch = Batch::new(thread, session, engine).attaching();
        let buffered = socket.input.len();
        let large =
            socket.input.offer_large().and_then(|buffer| batch.run_large(decoder, buffer, window, replies));
        let turn = if let Some((turn, rest)) = large {
            socket.input.keep(&rest, !rest.is_empty(), None);
            turn
        } else {
            let mut start = 0;
            let turn = batch.run(decoder, socket.input.offer(), &mut start, window, replies);
            socket.input.consume(start, turn.is_interrupted());
            turn
        };
        drop(batch);
        socket.note_requests(buffered - socket.input.len());
        socket.input.expect(decoder.pending_argument());
        socket.note_rest(decoder);
        if let Turn::Done { .. } = turn { Turn::Done { drained: !socket.input.is_ready() } } else { turn }
    }

    fn turn_of_request(&mut self, request: Deferred) -> Turn {
        let Self { thread, session, .. } = self;
        let Scratch { replies, engine, .. } = &mut *thread.scratch.borrow_mut();
        Batch::new(thread, session, engine).attaching().run_again(request, replies)
    }

    /// Sends the replies of the turn, and what was pushed meanwhile.
    fn send(&mut self) -> Result<(), Closed> {
        let mut scratch = self.thread.scratch.borrow_mut();
        let Scratch { replies, engine, .. } = &mut *scratch;
        // What a suspended script has published follows its reply.
        let is_suspended = || self.session.wait.has_deferral(Deferral::holds_pushes);
        if self.session.client.is_pushed() && !is_suspended() {
            self.session.client.attach_pushes(replies, &mut engine.attachments);
            if !engine.settings.notice_classes.is_empty() && !self.session.client.is_follower() {
                // The client's next write may depend on the one that a keyspace notification tells of.
                self.thread.node.effects.log_all_writes();
            }
        }
        let was_charged = replies.len() > REPLIES_MAX;
        let has_grown = replies.capacity() > REPLIES_MAX * 2;
        let sent = match engine.attachments.is_empty() {
            true => self.socket.send(replies),
            false => self.socket.send_with(replies, std::mem::take(&mut engine.attachments)),
        };
        // One huge reply must not stay with the thread for good.
        if has_grown {
            replies.shrink_to(REPLIES_MAX * 2);
            Total::OversizedReplyBuffers.add(1);
        }
        if was_charged && self.socket.is_flushed() {
            self.session.client.set_pending_output(0);
        }
        sent
    }

    /// Pushes are taken in short pieces, because what the socket refuses is a copy. A reader that keeps up gets several in a turn.
    #[cold]
    fn send_more_pushes(&mut self) -> Result<(), Closed> {
        for _ in 0..PIECES_PER_TURN {
            if !self.socket.is_flushed() || !self.session.client.is_pushed() {
                break;
            }
            self.send()?;
        }
        Ok(())
    }

    /// Sends replies that are no turn's, and what was pushed meanwhile.
    async fn send_apart(&mut self, replies: &mut Vec<u8>) -> Result<(), Closed> {
        self.session.client.take_pushes(replies);
        self.socket.send(replies)?;
        self.socket.flush_or_run_ahead().await
    }

    /// Runs a command that was held back, or that has to be routed again; it may have to wait once more.
    async fn run_again(&mut self, request: Deferred) -> Result<Turn, Closed> {
        let turn = self.turn_of_request(request);
        if !self.may_send() {
            self.hold().await?;
        }
        if self.has_unsaved_flush() {
            self.hold_for_flush().await?;
        }
        self.send()?;
        self.socket.flush_or_run_ahead().await?;
        self.session.release_invalidations();
        self.note_written();
        Ok(turn)
    }
}
