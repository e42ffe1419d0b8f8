//! One pub/sub connection: sends the hub's commands, checks that the node is alive, and reports what arrives.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_proto::resp::Frame;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::{Kind, Message, Topic};
use crate::connection::wire::{Wire, stalled};
use crate::credentials::Credentials;
use crate::error::ErrorKind;
use crate::node::{Node, Profile};
use crate::topology::Cluster;

const HEARTBEAT: Duration = Duration::from_secs(1);

pub(super) enum Request {
    /// The number tells its reply from that of an earlier request for the same topic.
    Subscribe(Topic, u64),
    Unsubscribe(Topic),
    Ping,
    LogIn(Credentials),
}

impl Request {
    /// The command. Its confirmation begins with the same words.
    fn words(&self) -> Vec<&[u8]> {
        let (names, (kind, channel)) = match self {
            Self::Subscribe(topic, _) => (["subscribe", "psubscribe", "ssubscribe"], topic),
            Self::Unsubscribe(topic) => (["unsubscribe", "punsubscribe", "sunsubscribe"], topic),
            Self::Ping => return vec![b"ping"],
            Self::LogIn(login) => return login.auth_command().into_iter().map(str::as_bytes).collect(),
        };
        vec![names[*kind as usize].as_bytes(), channel]
    }
}

pub(super) enum Report {
    Message(Topic, Message),
    /// The reply to a [`Request::Subscribe`].
    Answered(Topic, u64, Frame),
    /// The slot of a shard channel has left the node.
    Moved(Topic),
    Closed(ErrorKind),
}

pub(super) struct Listener {
    pub(super) id: u64,
    pub(super) cluster: Arc<Cluster>,
    pub(super) requests: mpsc::UnboundedReceiver<Request>,
    pub(super) reports: mpsc::Sender<(u64, Report)>,
}

impl Listener {
    pub(super) async fn run(mut self, node: Arc<Node>) {
        let reason = match node.connect(Profile::Default).await {
            Ok(mut wire) => {
                let Err(reason) = self.listen(&mut wire).await;
                wire.report_end(&reason);
                reason
            }
            Err(reason) => reason,
        };
        self.report(Report::Closed(reason)).await;
    }

    async fn report(&self, report: Report) {
        // Without a hub, this task is about to be aborted.
        let _ = self.reports.send((self.id, report)).await;
    }

    /// In RESP2, a subscriber cannot log in again.
    fn heartbeat(&self, wire: &Wire) -> Request {
        match self.cluster.environment.latest_login() {
            Some(login) if wire.resp3 && wire.login.as_ref() != Some(&login) => Request::LogIn(login),
            Some(_) | None => Request::Ping,
        }
    }

    async fn listen(&mut self, wire: &mut Wire) -> Result<Infallible, ErrorKind> {
        let stall_timeout = self.cluster.options().stall_timeout;
        let (mut sent, mut heard) = (VecDeque::new(), Instant::now());
        let mut ticks = interval_at(heard + HEARTBEAT, HEARTBEAT);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let request = tokio::select! {
                frame = wire.frame() => {
                    let frame = frame?;
                    if let Some(Request::LogIn(login)) = sent.front()
                        && !matches!(frame, Frame::Push(_))
                    {
                        if frame.as_error().is_none() {
                            wire.login = Some(login.clone());
                        }
                        sent.pop_front();
                    } else if let Some(report) = interpret(frame, &mut sent)? {
                        self.report(report).await;
                    }
                    heard = Instant::now();
                    continue;
                }
                Some(request) = self.requests.recv() => request,
                _ = ticks.tick() => {
                    if sent.is_empty() {
                        self.heartbeat(wire)
                    } else if heard.elapsed() < stall_timeout.saturating_add(HEARTBEAT) {
                        self.cluster.suspect();
                        continue;
                    } else {
                        return Err(stalled());
                    }
                }
            };
            timeout(stall_timeout, wire.send(&request.words())).await.map_err(|_| stalled())??;
            sent.push_back(request);
        }
    }
}

/// Pushes are arrays in RESP2. A server's own `sunsubscribe` looks like a reply, so replies can get out of step with requests.
/// That ends the connection.
fn interpret(frame: Frame, sent: &mut VecDeque<Request>) -> Result<Option<Report>, ErrorKind> {
    let parts = frame.as_elements().unwrap_or_default();
    let message = |kind, topic: &Bytes, channel: &Bytes, payload: &Bytes| {
        let pattern = (kind == Kind::Pattern).then(|| topic.clone());
        let message = Message { channel: channel.clone(), pattern, payload: payload.clone() };
        Some(Report::Message((kind, topic.clone()), message))
    };
    let is_answered = |request: &Request| {
        frame.as_error().is_some() || parts.iter().take(2).filter_map(Frame::as_bytes).eq(request.words())
    };
    Ok(match (parts.first().and_then(Frame::as_text).unwrap_or_default(), parts) {
        ("message", [_, Frame::Bulk(channel), Frame::Bulk(payload)]) => {
            message(Kind::Plain, channel, channel, payload)
        }
        ("smessage", [_, Frame::Bulk(channel), Frame::Bulk(payload)]) => {
            message(Kind::Sharded, channel, channel, payload)
        }
        ("pmessage", [_, Frame::Bulk(pattern), Frame::Bulk(channel), Frame::Bulk(payload)]) => {
            message(Kind::Pattern, pattern, channel, payload)
        }
        _ if sent.front().is_some_and(is_answered) => match sent.pop_front() {
            Some(Request::Subscribe(topic, number)) => Some(Report::Answered(topic, number, frame)),
            Some(Request::Unsubscribe(_) | Request::Ping | Request::LogIn(_)) | None => None,
        },
        ("sunsubscribe", [_, Frame::Bulk(channel), ..]) => {
            Some(Report::Moved((Kind::Sharded, channel.clone())))
        }
        (name, _) if name.ends_with("subscribe") => return Err(ErrorKind::Unsolicited),
        _ if matches!(frame, Frame::Push(_)) || matches!(sent.pop_front(), Some(Request::Ping)) => None,
        _ => return Err(ErrorKind::Unsolicited),
    })
}
