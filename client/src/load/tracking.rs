//! Notices any write to a key during its load, by `CLIENT TRACKING`. A script cannot see one that has left the key as it was.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_proto::slot::Slot;
use tokio::time::timeout;

use super::cache::Cache;
use crate::changes::Watcher;
use crate::client::call::conclude;
use crate::connection::{Connection, Payload};
use crate::node::{Node, Profile};
use crate::{Error, ErrorKind, cmd};

/// How often tracking starts again, because the invalidation of an earlier write has arrived.
const STARTS_MAX: usize = 3;

pub(super) struct Tracking<'a> {
    cache: &'a Cache<'a>,
    key: Bytes,
    watcher: Watcher<'a>,
    writes_before: u64,
    /// None if the server refuses to track.
    source: Option<(Arc<Node>, Arc<Connection>)>,
}

impl<'a> Tracking<'a> {
    /// Returns `None` if a write could go unnoticed because of a failure.
    pub(super) async fn start(cache: &'a Cache<'a>, key: &Bytes) -> Option<Self> {
        let cluster = &cache.client.cluster;
        let node = cluster.target(Some(Slot::of_key(key)));
        let connection = node.shared(Profile::Tracking);
        // A load does not wait long for a handshake. If that goes on, it serves later loads.
        let limit = if connection.is_established() { Duration::MAX } else { node.growth_timeout() };
        let watcher = cluster.environment.changes.watch(key);
        let mut tracking =
            Self { cache, key: key.clone(), watcher, writes_before: 0, source: Some((node, connection)) };
        for _ in 0..STARTS_MAX {
            tracking.writes_before = tracking.watcher.writes();
            match timeout(limit, tracking.check()).await.ok()? {
                Ok(true) => return Some(tracking),
                Ok(false) => {}
                Err(error) if matches!(error.kind(), ErrorKind::Handshake(_)) => tracking.source = None,
                Err(_) => return None,
            }
        }
        None
    }

    pub(super) fn connection(&self) -> Option<Arc<Connection>> {
        self.source.as_ref().map(|(_, connection)| Arc::clone(connection))
    }

    /// Whether the key is unchanged. The read has the server track it, and its reply follows the invalidations of all earlier writes.
    pub(super) async fn check(&self) -> Result<bool, Error> {
        if let Some((node, connection)) = &self.source {
            let (client, request) = (self.cache.client, cmd::ttl(&self.key).request?);
            let read = || async {
                let payload = Payload::new(request.bytes.clone(), 1);
                conclude(
                    &request,
                    node,
                    client.cluster.call(connection, payload, client.deadline()).await.last,
                )
            };
            self.cache.ask(&self.key, read).await?;
        }
        Ok(self.watcher.writes() == self.writes_before)
    }
}
