//! A connection that a standby cluster has turned into a link with `PSYNC STANDBY 1`.
//!
//! The next batch is made only when the socket has taken the last, so a slow standby costs one batch of memory.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use nuthatch_cluster::standby::frame::{Body, FRAME_MAX, Frame, Hello, Map, VERSION};
use nuthatch_cluster::standby::pair::{Pair, Role};
use nuthatch_cluster::standby::position::shard_key;
use nuthatch_cluster::standby::refusal::refusal_text;
use nuthatch_cluster::topology::Property;
use nuthatch_engine::record::LIBRARY_SLOT;
use nuthatch_proto::framing;
use nuthatch_proto::ids::{Epoch, LogIndex, ShardId};
use nuthatch_search::Definitions;
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{sleep_until, timeout};

use super::{Closed, Connection};
use crate::cluster::metadata::View;
use crate::cluster::replication::standby::source::Source;
use crate::cluster::replication::standby::{LocalPrimary, own_shard};
use crate::net::socket::OnEof;
use crate::ops::standby::{LINK_TIMEOUT, unix_ms};
use crate::state::{Node, search};
use crate::sys::memory::Exempt;
use crate::sys::{allocator, clock, timer};

/// How long writes gather into one batch. All links of a node wake together.
const GATHER: Duration = Duration::from_millis(32);

impl From<Closed> for io::Error {
    fn from(Closed: Closed) -> Self {
        Self::other("the connection was closed")
    }
}

/// What a primary sends on one link.
struct Link {
    node: Arc<Node>,
    hello: Hello,
    is_tls: bool,
    shard: (ShardId, Epoch),
    source: Source,
    /// The revisions that were sent last.
    map: Option<LogIndex>,
    libraries: Option<LogIndex>,
    /// The definitions that were sent last, and the last topology that had them.
    indexes: Option<(LogIndex, Definitions)>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.node.effects.standby.senders.fetch_sub(1, Ordering::Relaxed);
    }
}

fn encode(body: Body, payload: &[u8]) -> impl Iterator<Item = Vec<u8>> + use<> {
    Frame::split(body, payload).into_iter().map(|frame| {
        let mut head = BytesMut::new();
        let load = framing::encode(frame, &mut head);
        [&head[..], &load[..]].concat()
    })
}

fn check(hello: &Hello, pair: &Pair) -> io::Result<()> {
    Err(io::Error::other(if hello.version != VERSION {
        format!("the peer speaks standby protocol {VERSION}, not {}", hello.version)
    } else if pair.role == Role::None || pair.id != hello.pair {
        "the peer is not paired with this cluster: it was detached, rebuilt or given another standby"
            .to_owned()
    } else if !hello.fences && !pair.sends_to(hello.generation) {
        refusal_text(pair, hello.generation)
    } else {
        return Ok(());
    }))
}

impl Link {
    /// The frames that are due.
    fn next(&mut self, view: &View) -> io::Result<Vec<Vec<u8>>> {
        let (node, topology, mut frames) = (&*self.node, &view.topology, Vec::new());
        let _growth = allocator::exempt_growth();
        if self.map.replace(topology.changed()) != Some(topology.changed()) {
            frames.extend(encode(Body::Map(Map::new(topology, self.is_tls)), &[]));
        }
        let Some(primary) = LocalPrimary::new(&node.engine, &node.effects, view) else { return Ok(frames) };
        let rate = node.config.settings().replication.copy_max_rate;
        let Some((batch, records)) = self.source.next(&primary, rate)? else { return Ok(frames) };
        let revision = topology.libraries().revision;
        if !self.source.is_streaming(LIBRARY_SLOT) {
            self.libraries = None;
        } else if self.libraries.replace(revision) != Some(revision) {
            frames.extend(encode(Body::Libraries(revision.0), &node.libraries().dump()));
        }
        if !self.source.is_streaming(LIBRARY_SLOT) {
            self.indexes = None;
        } else if self.hello.wants_indexes
            && self.indexes.as_ref().is_none_or(|(seen, _)| *seen != topology.changed())
        {
            let definitions = search::of_topology(topology);
            if self.indexes.as_ref().is_none_or(|(_, sent)| *sent != definitions) {
                let body = Body::Indexes(definitions.iter().len() as u64);
                frames.extend(encode(body, definitions.encode().as_bytes()));
            }
            self.indexes = Some((topology.changed(), definitions));
        }
        frames.extend(encode(Body::Batch(Box::new(batch)), &records));
        node.effects.standby.count_bytes(records.len(), frames.iter().map(Vec::len).sum());
        Ok(frames)
    }
}

impl Connection<'_> {
    #[cold]
    pub(super) async fn serve_standby(&mut self) -> Closed {
        self.session.client.set_follower();
        if let Err(error) = self.run_link().await {
            tracing::debug!(standby = %self.session.client.addr, %error, "Standby link ended");
            let _ = timeout(
                LINK_TIMEOUT,
                self.send_frames(encode(Body::Error(error.to_string()), &[]).collect()),
            )
            .await;
        }
        Closed
    }

    async fn run_link(&mut self) -> io::Result<()> {
        let (node, is_tls, mut input) =
            (&self.thread.node, self.session.client.addr.is_tls(), BytesMut::new());
        let cluster = node.cluster.as_ref().ok_or(Closed)?;
        self.send_apart_raw(b"+STANDBY\r\n".to_vec()).await?;
        let hello = timeout(LINK_TIMEOUT, self.read_hello(&mut input)).await??;
        let (mut view, mut heard) = (cluster.view(), clock::monotonic());
        let pair = view.topology.pair();
        check(&hello, &pair)?;
        if let Some(fenced) = pair.fence(hello.generation, unix_ms()).filter(|_| hello.fences) {
            tracing::warn!("Refusing writes: the peer cluster was promoted by force");
            cluster.commit(vec![Property::Pair(fenced).into()]).await.map_err(io::Error::other)?;
        } else if pair.must_fence && !hello.fences {
            // The caller has committed this generation, perhaps at an address that this cluster does not know.
            cluster
                .commit(vec![Property::Pair(pair.peer_fenced()).into()])
                .await
                .map_err(io::Error::other)?;
        }
        if let Some(shard) =
            own_shard(&view).filter(|(id, _)| hello.shard == Some(shard_key(*id)) && !hello.fences)
        {
            node.effects.standby.senders.fetch_add(1, Ordering::Relaxed);
            let (source, map, libraries, indexes) = Default::default();
            let mut link = Box::new(Link {
                node: Arc::clone(node),
                hello,
                is_tls,
                shard,
                source,
                map,
                libraries,
                indexes,
            });
            while own_shard(&view) == Some(link.shard) {
                check(&link.hello, &view.topology.pair())?;
                if self.read_requests(&mut input, &mut link.source)? {
                    heard = clock::monotonic();
                } else if heard.elapsed() > LINK_TIMEOUT {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                link = self.send_batch(link, view).await?;
                view = cluster.view();
            }
        }
        // The map tells the standby where to go.
        self.send_frames(encode(Body::Map(Map::new(&view.topology, is_tls)), &[]).collect()).await
    }

    /// Sends what is due, and waits until more is.
    async fn send_batch(&mut self, mut link: Box<Link>, view: Arc<View>) -> io::Result<Box<Link>> {
        let frames;
        if link.map == Some(view.topology.changed()) && link.source.is_quick(&link.node.effects.log) {
            frames = link.next(&view);
        } else {
            let mut job = pin!(spawn_blocking(move || (link.next(&view), link)));
            (frames, link) = self.socket.wait(OnEof::Close, |cx| job.as_mut().poll(cx)).await??;
        }
        let frames = frames?;
        let is_busy = !frames.is_empty() && link.source.is_busy();
        let disk = &link.node.effects.disk;
        if disk.is_logging() && !frames.is_empty() {
            // Like a reply: a crash that loses no acknowledged write must not leave the standby ahead.
            let mut stored = pin!(disk.commit(disk.log.ticket(), true));
            self.socket.wait(OnEof::Close, |cx| stored.as_mut().poll(cx)).await?;
        }
        self.send_frames(frames).await?;
        if is_busy {
            yield_now().await;
        } else {
            let mut pause = pin!(sleep_until(timer::next(GATHER)));
            self.socket.wait(OnEof::Close, |cx| pause.as_mut().poll(cx)).await?;
        }
        Ok(link)
    }

    async fn send_frames(&mut self, frames: Vec<Vec<u8>>) -> io::Result<()> {
        let _exempt = Exempt::new(frames.iter().map(Vec::len).sum());
        for frame in frames {
            self.send_apart_raw(frame).await?;
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// The next message, if all of it has arrived.
    fn take_message(&mut self, input: &mut BytesMut) -> io::Result<Option<Body>> {
        loop {
            if let Some(frame) = framing::decode::<Frame>(input, FRAME_MAX).map_err(io::Error::other)? {
                return frame.body.map(Some).ok_or_else(unexpected);
            }
            let arrived = self.socket.input.offer();
            let len = arrived.len();
            if len == 0 {
                return Ok(None);
            }
            input.extend_from_slice(arrived);
            self.socket.input.consume(len, false);
            self.socket.note_input(input.len());
        }
    }

    async fn read_hello(&mut self, input: &mut BytesMut) -> io::Result<Hello> {
        loop {
            match self.take_message(input)? {
                Some(Body::Hello(hello)) => return Ok(hello),
                None if self.socket.read_more().await? => {}
                Some(_) | None => return Err(unexpected()),
            }
        }
    }

    /// Returns whether anything has arrived.
    fn read_requests(&mut self, input: &mut BytesMut, source: &mut Source) -> io::Result<bool> {
        let mut has_arrived = false;
        loop {
            match self.take_message(input)? {
                Some(Body::Request(request)) => source.request(request)?,
                Some(Body::Clock(time)) => source.set_peer_clock(time),
                Some(_) => return Err(unexpected()),
                None => return Ok(has_arrived),
            }
            has_arrived = true;
        }
    }
}

fn unexpected() -> io::Error {
    io::Error::other("unexpected message on a standby link")
}
