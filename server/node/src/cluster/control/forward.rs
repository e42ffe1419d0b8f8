//! The handshake of forwarding and heartbeat links.
//!
//! A link names its clients' users without their passwords, so only a member may open one.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::forwarding::frame::{Frame, Hello};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::rpc::AnnounceFailoverRequest;
use subtle::ConstantTimeEq;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::MetadataHandle;
use super::admission::Admission;
use crate::cluster::metadata::heartbeats::{HANDSHAKE_TIMEOUT, METADATA_THREAD, open_link};
use crate::cluster::metadata::{Event, Shared};
use crate::transport::credentials::Presented;
use crate::transport::direct::{Line, LinkId, Reader, Writer};
use crate::transport::incoming::Connections;

pub(super) async fn serve(connections: Connections, admission: Admission, shared: Arc<Shared>) {
    let mut accepted = connections.served().filter_map(Result::ok);
    while let Some(incoming) = accepted.next().await {
        let handshake = accept(Line::accepted(incoming), admission.clone(), Arc::clone(&shared));
        tokio::spawn(timeout(HANDSHAKE_TIMEOUT, handshake));
    }
}

async fn accept(mut line: Line, admission: Admission, shared: Arc<Shared>) -> Option<()> {
    let hello: Hello = line.reader.next().await.ok()??;
    let presented = Presented::from_handshake(hello.secret, hello.credentials?);
    admission.check(&presented, Some(line.caller())).ok()?;
    let view = shared.view();
    let entry = view.topology.node(NodeId(hello.from[..].try_into().ok()?))?.id;
    if hello.to[..] != view.me.0 || presented.rest.member_key.ct_ne(&view.topology.origin().0).into() {
        return None;
    }
    if hello.thread == METADATA_THREAD {
        line.writer.put(Frame::default());
        line.writer.flush().await.ok()?;
        let member = view.topology.node(entry)?.raft_id;
        return shared.raft.tell(Event::HeartbeatLink(member, Box::new((line.reader, line.writer)))).ok();
    }
    let link = LinkId { entry, thread: hello.thread.try_into().ok()? };
    shared.forwarding.assign(link, line).await
}

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

impl MetadataHandle {
    /// Tells the other nodes with a proxy port that this one holds requests for a failover. Nothing waits for their answers.
    pub(crate) fn announce_failover(&self) {
        let view = self.view();
        for node in view.topology.all_nodes().filter(|node| node.id != view.me) {
            let ports = view.topology.ports(node.id);
            if ports.proxy.or(ports.tls_proxy).is_none() && !view.topology.is_proxy_node(node.id) {
                continue;
            }
            let shared = Arc::clone(&self.shared);
            let address = shared.members.address_of(node);
            let request = AnnounceFailoverRequest { group_id: view.topology.group().0.to_vec().into() };
            self.shared.runtime.spawn(async move {
                let call = shared.peers.call(&address, ANNOUNCE_TIMEOUT, |mut client| async move {
                    client.announce_failover(request).await
                });
                let _ = call.await;
            });
        }
    }

    /// Opens a link. When this returns, the owner runs nothing more from the thread's previous one.
    pub(crate) async fn open_link(&self, link: LinkId, to: NodeId) -> io::Result<((Reader, Writer), Frame)> {
        let address = (&self.topology().node(to).ok_or(io::ErrorKind::NotFound)?.address).into();
        open_link(&self.shared.peers, (link.entry, link.thread.into()), to, &address).await
    }
}
