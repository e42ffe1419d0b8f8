//! A Memcached client of a proxy-only node that has not joined. Its reads are misses, and its writes fail.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use nuthatch_proto::resp::{Args, Decoded, Decoder, Limits};

use super::{Closed, Connection};
use crate::cluster::control::MetadataHandle;
use crate::ops::proxy_only::NOT_JOINED;
use crate::state::session::Session;
use crate::sys::clock;

impl Connection<'_> {
    /// Returns when a request arrives after the join, and leaves that request in the input.
    pub(super) async fn serve_misses(&mut self) -> Result<(), Closed> {
        let node = &self.thread.node;
        let client = Arc::clone(&self.session.client);
        client.set_waker(&poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
        self.session.log_out();
        let mut may_have_logged_in = None;
        loop {
            // Only a node that is stopping interrupts the read.
            if !self.socket.input.is_ready() && !self.socket.read_more().await? {
                return Err(Closed);
            }
            if !node.cluster.as_ref().is_some_and(MetadataHandle::will_join) {
                break;
            }
            client.set_active(clock::now());
            let input = self.socket.input.offer();
            let mut start = 0;
            let mut spans = Vec::new();
            let mut replies = Vec::new();
            while let Decoded::Request { end } =
                Decoder::default().decode(input, start, &Limits::default(), &mut spans).map_err(|_| Closed)?
            {
                // The users are unknown yet. A refusal would be an error for every read, and a success opens no data.
                let command = Args::new(input, &spans).at(0);
                let is_login = command == b"AUTH";
                replies.extend_from_slice(if is_login { b"+OK\r\n" } else { NOT_JOINED });
                // A first `set` may be the login of such a user.
                *may_have_logged_in.get_or_insert(command == b"MC.WRITE") |= is_login;
                spans.clear();
                start = end;
            }
            self.socket.input.consume(start, false);
            self.socket.note_input(0);
            self.socket.send(&mut replies)?;
            self.socket.flush().await?;
            self.socket.settle();
        }
        if may_have_logged_in == Some(true) {
            return Err(Closed);
        }
        // The cluster's default user may need a password.
        self.session = Session::new(client, &node.users);
        Ok(())
    }
}
