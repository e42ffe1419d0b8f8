//! Raft's heartbeats and their responses, on links that the metadata threads read and write themselves.
//!
//! There they wait behind no call, topology or published message, and wake one thread instead of two. The leader dials,
//! with the handshake of a forwarding link. While there is no link, they go through the
//! outbox like other messages. Raft tolerates the reordering.

use std::collections::HashMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use nuthatch_cluster::forwarding::frame::{Frame, Hello};
use nuthatch_cluster::topology::RaftId;
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::rpc::{RaftMessage, RaftMessageKind};
use tokio::time::timeout;

use super::{Event, Shared};
use crate::sys::clock;
use crate::transport::direct::{self, Reader, Writer};
use crate::transport::peers::{PeerAddress, Peers};

/// Stands for the metadata thread in a handshake. A new frame format needs another number.
pub(crate) const METADATA_THREAD: u32 = u32::MAX;

pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A link that brings nothing for this long is closed.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Longer than an election: a leader whose other messages fail must step down before it has links again.
const REDIAL: Duration = Duration::from_secs(2);

/// How many frames are read from one link before other work gets its turn.
const FRAMES_MAX: usize = 32;

struct Link {
    reader: Reader,
    writer: Writer,
    heard: Instant,
}

/// At most one link per member.
#[derive(Default)]
pub(crate) struct Heartbeats {
    links: HashMap<RaftId, Link>,
    /// When a member was last dialled or sent to over its link.
    used: HashMap<RaftId, Instant>,
}

fn is_heartbeat(message: &RaftMessage) -> bool {
    matches!(message.kind(), RaftMessageKind::Heartbeat | RaftMessageKind::HeartbeatResponse)
}

impl Heartbeats {
    /// Takes a link over after its handshake.
    pub(super) fn insert(&mut self, member: RaftId, (reader, writer): (Reader, Writer)) {
        if let Ok((reader, writer)) = direct::adopt_small(reader, writer) {
            self.links.insert(member, Link { reader, writer, heard: clock::monotonic() });
        }
    }

    pub(super) fn close(&mut self, member: RaftId) {
        self.links.remove(&member);
    }

    /// Sends the message, or returns it for the outbox.
    pub(super) fn send(&mut self, shared: &Arc<Shared>, message: RaftMessage) -> Option<RaftMessage> {
        let (to, now) = (RaftId(message.to), clock::monotonic());
        if let Some(link) = self.links.get_mut(&to).filter(|_| is_heartbeat(&message)) {
            link.writer.say(message);
            self.used.insert(to, now);
            return None;
        }
        self.used.retain(|_, at| now < *at + REDIAL);
        if message.kind() == RaftMessageKind::Heartbeat && !self.used.contains_key(&to) {
            self.used.insert(to, now);
            shared.runtime.spawn(dial(Arc::clone(shared), to));
        }
        Some(message)
    }

    /// Appends what has arrived to `messages`, and closes broken and silent links.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, messages: &mut Vec<RaftMessage>) {
        let now = clock::monotonic();
        self.links.retain(|member, link| {
            for _ in 0..FRAMES_MAX {
                match pin!(link.reader.next::<RaftMessage>()).poll(cx) {
                    Poll::Ready(Ok(Some(message))) if is_heartbeat(&message) && message.from == member.0 => {
                        messages.push(message)
                    }
                    Poll::Ready(_) => return false,
                    Poll::Pending => break,
                }
                link.heard = now;
            }
            let is_broken =
                !link.writer.is_clear() && matches!(pin!(link.writer.flush()).poll(cx), Poll::Ready(Err(_)));
            !is_broken && now < link.heard + SILENCE_MAX
        });
    }
}

async fn dial(shared: Arc<Shared>, member: RaftId) -> Option<()> {
    let view = shared.view();
    let node = view.topology.node_by_raft_id(member)?;
    let address = shared.members.address_of(node);
    let (link, _) = open_link(&shared.peers, (view.me, METADATA_THREAD), node.id, &address).await.ok()?;
    shared.raft.tell(Event::HeartbeatLink(member, Box::new(link))).ok()
}

/// Opens a link from a thread of this node to a member, and waits until that has accepted it.
pub(crate) async fn open_link(
    peers: &Peers,
    (from, thread): (NodeId, u32),
    to: NodeId,
    address: &PeerAddress,
) -> io::Result<((Reader, Writer), Frame)> {
    let (mut reader, mut writer) = peers.call_owner(address).await?;
    let presented = peers.credentials.presented();
    writer.put(Hello {
        from: from.0.to_vec().into(),
        thread,
        to: to.0.to_vec().into(),
        secret: presented.secret,
        credentials: Some(presented.rest),
    });
    writer.flush().await?;
    let first = timeout(HANDSHAKE_TIMEOUT, reader.next()).await??.ok_or(io::ErrorKind::PermissionDenied)?;
    Ok(((reader, writer), first))
}
