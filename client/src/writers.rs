//! The connections that have carried writes. A raw `WAIT` covers only the writes of the connection that it is sent on.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use nuthatch_proto::resp::{Frame, encode_request};
use tokio::time::Instant;

use crate::connection::{Connection, Payload};
use crate::lock;
use crate::node::Node;

/// The count of `WAIT`, and the two of `WAITAOF`.
type Counts = [i64; 3];

pub(crate) struct Writer {
    pub(crate) node: Weak<Node>,
    pub(crate) connection: Arc<Connection>,
    /// The last successful wait: how many writes it covered, and its counts.
    pub(crate) confirmed: Mutex<(u64, Vec<i64>)>,
}

impl Writer {
    fn has_new_writes(&self) -> bool {
        lock(&self.confirmed).0 < self.connection.writes.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
struct Known {
    writers: Vec<Arc<Writer>>,
    /// The lowest counts of the connections that have ended with new writes since the last wait.
    ended: Option<Counts>,
}

impl Known {
    fn remove(&mut self, counts: Counts, has_ended: impl Fn(&Writer) -> bool) {
        for writer in self.writers.extract_if(.., |writer| has_ended(writer)) {
            if writer.has_new_writes() {
                let lowest = self.ended.unwrap_or(counts);
                self.ended = Some(std::array::from_fn(|at| lowest[at].min(counts[at])));
            }
        }
    }

    fn prune(&mut self) {
        self.remove([0; 3], |writer| !writer.connection.is_open() || writer.node.strong_count() == 0);
    }
}

#[derive(Default)]
pub(crate) struct Writers(Mutex<Known>);

impl Writers {
    pub(crate) fn note(&self, node: &Arc<Node>, connection: &Arc<Connection>) {
        if connection.writes.load(Ordering::Acquire) > 0 {
            connection.writes.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let mut known = lock(&self.0);
        if connection.writes.fetch_add(1, Ordering::Release) == 0 {
            known.prune();
            let (node, connection) = (Arc::downgrade(node), Arc::clone(connection));
            known.writers.push(Arc::new(Writer { node, connection, confirmed: Mutex::default() }));
        }
    }

    /// The open connections, and the counts of those that have ended since the last call.
    pub(crate) fn take(&self) -> (Vec<Arc<Writer>>, Counts) {
        let mut known = lock(&self.0);
        known.prune();
        (known.writers.clone(), known.ended.take().unwrap_or([i64::MAX; 3]))
    }

    /// Forgets a connection that will carry no more writes, but keeps its counts for the next wait.
    pub(crate) async fn retire(&self, connection: Arc<Connection>, deadline: Instant) {
        if connection.writes.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut bytes = Vec::new();
        encode_request(&mut bytes, &["WAIT", "0", "0"]);
        encode_request(&mut bytes, &["WAITAOF", "0", "0", "0"]);
        let exchange = connection.call(Payload::new(Bytes::from(bytes), 2), deadline).await;
        let synced = exchange.last.as_ref().ok().and_then(Frame::as_elements).unwrap_or_default();
        let counts = [exchange.earlier.first(), synced.first(), synced.get(1)];
        let counts = counts.map(|count| count.and_then(Frame::as_integer).unwrap_or(0));
        lock(&self.0).remove(counts, |writer| Arc::ptr_eq(&writer.connection, &connection));
    }
}
