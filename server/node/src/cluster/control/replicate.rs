//! Replicas that call: their greetings, each on a connection of its own.
//!
//! Whoever greets in due form, and is admitted, is handed to the thread that owns the member
//! ([`crate::cluster::shard`]), with the connection. Others hear nothing: theirs is closed.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_proto::rpc::ReplicaFrame;
use nuthatch_proto::rpc::replica_frame::Frame;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::admission::Admission;
use crate::cluster::metadata::shared::Shared;
use crate::cluster::replication::wire;
use crate::cluster::shard::Event;
use crate::transport::credentials::Presented;
use crate::transport::direct::Line;
use crate::transport::incoming::{Connections, Incoming};

/// How long a greeting may take to come.
const GREETING_DEADLINE: Duration = Duration::from_secs(2);

/// Hears whoever calls, for as long as somebody may.
pub(super) async fn serve(connections: Connections, admission: Admission, shared: Arc<Shared>) {
    let mut accepted = connections.served();
    while let Some(incoming) = accepted.next().await {
        match incoming {
            Ok(incoming) => _ = tokio::spawn(hear(incoming, admission.clone(), Arc::clone(&shared))),
            Err(error) => tracing::warn!(%error, "Lost a replica's connection"),
        }
    }
}

async fn hear(incoming: Incoming, admission: Admission, shared: Arc<Shared>) {
    let mut line = Line::accepted(incoming);
    let first = timeout(GREETING_DEADLINE, line.reader.next()).await;
    let Ok(Ok(Some(ReplicaFrame { frame: Some(Frame::Hello(hello)), .. }))) = first else { return };
    let presented =
        Presented::from_handshake(hello.secret.clone(), hello.credentials.clone().unwrap_or_default());
    if admission.check(&presented, Some(line.caller())).is_err() {
        return;
    }
    if let Ok((group, shard, hello)) = wire::hello(hello) {
        shared.replication.tell(Event::Greeted { group, shard, hello, line }).await;
    }
}
