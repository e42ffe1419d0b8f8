//! The target's end of the stream that the source of a migration opens.
//!
//! The greeting is taken here, and the rest is left to the thread that owns the shard's member ([`crate::cluster::shard`]): the
//! stream goes there as it is. The source may go by a newer topology than this node has, so that is waited for.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_proto::ids::LogIndex;
use nuthatch_proto::rpc::migration_frame::Frame;
use nuthatch_proto::rpc::{MigrationAnswer, MigrationFrame};
use nuthatch_storage::ClockReading;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Response, Status, Streaming};

use crate::cluster::metadata::shared::Shared;
use crate::cluster::replication::wire;
use crate::cluster::shard::Event;

/// How long a greeting may take to come, and the topology that it goes by.
const GREETING_DEADLINE: Duration = Duration::from_secs(2);

/// What the source is answered.
pub(super) type Answers = tokio_stream::adapters::Map<
    UnboundedReceiverStream<MigrationAnswer>,
    fn(MigrationAnswer) -> Result<MigrationAnswer, Status>,
>;

/// Takes the greeting, and lets the migration begin.
pub(super) async fn answer(
    shared: &Arc<Shared>,
    mut frames: Streaming<MigrationFrame>,
) -> Result<Response<Answers>, Status> {
    let first = timeout(GREETING_DEADLINE, frames.next()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("no handshake received"))?;
    let Some(MigrationFrame { frame: Some(Frame::Greeting(greeting)) }) = first.transpose()? else {
        return Err(Status::invalid_argument("a migration must start with a handshake"));
    };
    let group =
        wire::group(&greeting.group_id).map_err(|unsound| Status::invalid_argument(unsound.to_string()))?;
    if shared.view().topology.group() != group {
        return Err(Status::failed_precondition("this node is in another cluster"));
    }
    let applied = timeout(GREETING_DEADLINE, shared.views.await_applied(LogIndex(greeting.applied))).await;
    applied.map_err(|_| Status::unavailable("this node has not seen the migration yet"))?;
    let (out, answers) = mpsc::unbounded_channel();
    shared.replication.tell(Event::Arriving { greeting, frames, out }).await;
    let mut response = Response::<Answers>::new(UnboundedReceiverStream::new(answers).map(Ok));
    // The source converts expiry times to this shard's clock.
    if let Ok(clock) = shared.replication.clock.reading().to_string().parse() {
        response.metadata_mut().insert(ClockReading::FIELD, clock);
    }
    Ok(response)
}
