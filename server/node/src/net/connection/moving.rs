//! Moves a connection to another IO thread, between two batches and after all its replies are sent.
//!
//! The client stays in the registry, with its limits and counters. A kill or a push on the way is a flag that the new task finds.

use std::rc::Rc;
use std::sync::Arc;

use nuthatch_proto::resp::Decoder;
use tokio::task::yield_now;

use super::{Connection, Exit, end};
use crate::dispatch::thread::Thread;
use crate::net::proxy::{DetachedForwarder, Links};
use crate::net::socket::DetachedSocket;
use crate::state::session::Session;
use crate::sys::clock;
use crate::telemetry::totals::Total;

/// A connection that belongs to no thread.
pub(in crate::net) struct Moving {
    socket: DetachedSocket,
    session: Session,
    decoder: Decoder,
    forwarder: Option<Box<DetachedForwarder>>,
}

impl Connection<'_> {
    /// Follows each batch while the thread sheds connections. `can_detach` is false if a request is unfinished, or channels must stay.
    #[cold]
    pub(super) fn must_move(&mut self, can_detach: bool) -> bool {
        let client = &self.session.client;
        // Its time counts for the client that it serves, which takes that work along.
        if client.is_loopback() {
            return false;
        }
        // A channel stays with its link, which must be able to end it before a successor runs any request.
        let is_movable = can_detach
            && client.forwarded.is_none()
            && self.session.auth.authenticated()
            && self.socket.is_flushed()
            && !self.socket.has_eof()
            && self.thread.node.draining_since.get().is_none();
        self.thread.shedding.end_batch(&mut self.load, is_movable, clock::since_epoch())
    }

    #[cold]
    pub(super) fn detach(self, forwarder: Option<Box<DetachedForwarder>>) -> Box<Moving> {
        Box::new(Moving {
            socket: self.socket.detach(),
            session: self.session,
            decoder: self.decoder,
            forwarder,
        })
    }
}

impl Moving {
    /// Serves the connection on this thread until it closes, or moves again.
    pub(in crate::net) async fn resume(
        self: Box<Self>,
        thread: &Thread,
        links: Option<&Rc<Links>>,
    ) -> Option<Box<Self>> {
        let (mut connection, forwarder) = self.attach(thread, links);
        Total::MovedConnections.add(1);
        // The runtime first learns that the socket is writable.
        yield_now().await;
        if let Ok(Exit::Move(forwarder)) = connection.serve(forwarder).await {
            return Some(connection.detach(forwarder));
        }
        end(&mut connection).await;
        None
    }

    fn attach<'a>(
        self: Box<Self>,
        thread: &'a Thread,
        links: Option<&'a Rc<Links>>,
    ) -> (Connection<'a>, Option<Box<DetachedForwarder>>) {
        let Self { socket, session, decoder, forwarder } = *self;
        let socket = socket.attach(thread, Arc::clone(&session.client));
        (Connection { links, decoder, ..Connection::with_socket(socket, thread, session) }, forwarder)
    }
}
