//! One connection of a subscription: subscribes, delivers messages, and notices when its node no longer serves them.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::{Assignment, Buffer, Event, Kind, Message, Report};
use crate::connection::wire::{Wire, stalled};
use crate::node::Node;
use crate::router::{Course, Step, resolve};
use crate::topology::Cluster;
use crate::{Effect, Error, ErrorKind};

const HEARTBEAT: Duration = Duration::from_secs(1);

pub(super) struct Listener {
    cluster: Arc<Cluster>,
    node: Arc<Node>,
    kind: Kind,
    buffer: Buffer,
    reports: mpsc::UnboundedSender<Report>,
    active: HashSet<Bytes>,
    /// The commands that await their replies: subscriptions, and `None` for a `PING`.
    sent: VecDeque<Option<Assignment>>,
    heard: Instant,
}

impl Listener {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        node: Arc<Node>,
        kind: Kind,
        buffer: Buffer,
        reports: mpsc::UnboundedSender<Report>,
    ) -> Self {
        Self {
            cluster,
            node,
            kind,
            buffer,
            reports,
            active: HashSet::new(),
            sent: VecDeque::new(),
            heard: Instant::now(),
        }
    }

    /// Listens until the connection fails or has no more use, then hands back its channels.
    pub(super) async fn run(mut self, mut assignments: mpsc::UnboundedReceiver<Assignment>) {
        let denies = |text: &str| ["WRONGPASS", "NOAUTH", "NOPERM"].iter().any(|code| text.starts_with(code));
        match self.listen(&mut assignments).await {
            Err(ErrorKind::Handshake(text)) if denies(&text) => self.refuse(ErrorKind::Handshake(text)),
            Ok(()) | Err(_) => {}
        }
        assignments.close();
        let active = self.active.drain().map(|channel| Assignment { channel, resumed: true });
        for assignment in active.chain(self.sent.drain(..).flatten()) {
            let _ = self.reports.send(Report::Lost(assignment));
        }
        while let Some(assignment) = assignments.recv().await {
            self.report(Report::Lost(assignment));
        }
    }

    fn report(&self, report: Report) {
        // Without a supervisor, this task is about to be aborted.
        let _ = self.reports.send(report);
    }

    fn refuse(&self, kind: ErrorKind) {
        self.report(Report::Refused(Error::new(kind, Effect::Rejected).at(self.node.address(), None)));
    }

    async fn listen(
        &mut self,
        assignments: &mut mpsc::UnboundedReceiver<Assignment>,
    ) -> Result<(), ErrorKind> {
        let cluster = Arc::clone(&self.cluster);
        let stall_timeout = cluster.options().stall_timeout;
        let mut wire = Wire::open(self.node.address(), cluster.options(), &[]).await?;
        let mut ticks = interval_at(Instant::now() + HEARTBEAT, HEARTBEAT);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let subscribe: &[u8] = match self.kind {
            Kind::Plain => b"SUBSCRIBE",
            Kind::Pattern => b"PSUBSCRIBE",
            Kind::Sharded => b"SSUBSCRIBE",
        };
        loop {
            let command = tokio::select! {
                frame = wire.frame() => {
                    self.receive(frame?).await;
                    self.heard = Instant::now();
                    continue;
                }
                Some(assignment) = assignments.recv() => {
                    let command = vec![Bytes::from_static(subscribe), assignment.channel.clone()];
                    self.sent.push_back(Some(assignment));
                    command
                }
                _ = ticks.tick() => {
                    if self.sent.is_empty() && self.is_needed() {
                        self.sent.push_back(None);
                        vec![Bytes::from_static(b"PING")]
                    } else if self.is_needed() && self.heard.elapsed() < stall_timeout.saturating_add(HEARTBEAT) {
                        cluster.suspect();
                        continue;
                    } else {
                        return Ok(());
                    }
                }
            };
            timeout(stall_timeout, wire.send(&command)).await.map_err(|_| stalled())??;
        }
    }

    /// Whether it has channels, and the slot map agrees that this node serves them.
    fn is_needed(&self) -> bool {
        let owns = |channel: &Bytes| {
            self.cluster.owner(Slot::of_key(channel)).is_none_or(|owner| owner == **self.node.address())
        };
        (!self.active.is_empty() || self.sent.iter().any(Option::is_some))
            && self.cluster.has(&self.node)
            && (self.kind != Kind::Sharded || self.active.iter().all(owns))
    }

    /// Pushes are arrays in RESP2.
    async fn receive(&mut self, frame: Frame) {
        let parts = frame.as_elements().unwrap_or_default();
        let message = |pattern: Option<&Bytes>, channel: &Bytes, payload: &Bytes| {
            Event::Message(Message {
                channel: channel.clone(),
                pattern: pattern.cloned(),
                payload: payload.clone(),
            })
        };
        match (parts.first().and_then(Frame::as_text), parts) {
            (Some("message" | "smessage"), [_, Frame::Bulk(channel), Frame::Bulk(payload)]) => {
                self.buffer.send(message(None, channel, payload)).await;
            }
            (Some("pmessage"), [_, Frame::Bulk(pattern), Frame::Bulk(channel), Frame::Bulk(payload)]) => {
                self.buffer.send(message(Some(pattern), channel, payload)).await;
            }
            (Some("subscribe" | "psubscribe" | "ssubscribe"), _) => {
                if let Some(Some(Assignment { channel, resumed })) = self.sent.pop_front() {
                    self.active.insert(channel.clone());
                    self.report(Report::Confirmed(channel.clone()));
                    if resumed {
                        self.buffer.send(Event::Gap(channel)).await;
                    }
                }
            }
            // The slot has left this node.
            (Some("sunsubscribe"), [_, Frame::Bulk(channel), ..]) => {
                if let Some(channel) = self.active.take(channel) {
                    self.report(Report::Lost(Assignment { channel, resumed: true }));
                }
            }
            _ if matches!(frame, Frame::Push(_)) => {}
            _ => {
                if let Some(Some(assignment)) = self.sent.pop_front() {
                    self.refused(assignment, &frame);
                }
            }
        }
    }

    fn refused(&self, assignment: Assignment, reply: &Frame) {
        let text = reply.as_error().unwrap_or("ERR the subscription was not confirmed");
        if Course::default().after_reply(reply) == Step::Done && !text.starts_with("BUSY ") {
            return self.refuse(ErrorKind::Server(text.to_owned()));
        }
        if let Some(Redirect::Moved { slot, endpoint }) = Redirect::parse(text)
            && !endpoint.starts_with("?:")
        {
            self.cluster.moved(slot, &resolve(&endpoint, self.node.address()));
        }
        self.report(Report::Lost(assignment));
    }
}
