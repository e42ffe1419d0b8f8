//! Delivers maintenance notifications to the clients that have sent `CLIENT MAINT_NOTIFICATIONS ON`.
//!
//! Clients count the starts and ends that they get, so each end must follow exactly one start. A client therefore has a state
//! per topic instead of a queue, which also bounds what is kept for one that does not read. Unlike other pushes, a notice
//! may overtake a reply, because it is about that reply's delay. `ops::maintenance` decides what to announce.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nuthatch_proto::resp::Protocol;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Client, Clients, ListenerKind};

/// An encoded push.
pub(crate) type Notice = Arc<[u8]>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topic {
    Failover,
    Migration,
    /// It has no end.
    Moving,
}

/// Whether a client expects an address in `MOVING`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Any,
    Wanted,
    Unwanted,
}

impl Topic {
    /// Libraries subscribe by default, so each gets only what helps it in `cluster-tests/clients/maintenance_comparison.py`.
    fn is_sent_to(self, lib_name: &str, endpoint: Endpoint) -> bool {
        // A framework appends its own name in parentheses.
        let library = lib_name.split_once('(').map_or(lib_name, |(library, _)| library);
        match library {
            "redis-py" => matches!(self, Self::Failover | Self::Moving),
            "ioredis" => self == Self::Failover,
            // A library that hides its name still sends an endpoint type. Without one, the application itself has subscribed.
            "" => endpoint == Endpoint::Any,
            // Includes node-redis 6.4, which every topic can harm: see docs/reference/MAINTENANCE.md.
            _ => false,
        }
    }
}

/// The clients of one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Audience {
    pub(crate) listener: ListenerKind,
    pub(crate) is_tls: bool,
}

/// What a client knows of one topic.
#[derive(Debug, Default)]
enum Delivery {
    #[default]
    Idle,
    StartDue(Notice),
    Started,
    EndDue(Notice),
}

impl Delivery {
    fn start(&mut self, notice: &Notice) {
        *self = match self {
            Self::Idle | Self::StartDue(_) => Self::StartDue(Arc::clone(notice)),
            Self::Started | Self::EndDue(_) => Self::Started,
        };
    }

    fn end(&mut self, notice: &Notice) {
        *self = match self {
            Self::Idle | Self::StartDue(_) => Self::Idle,
            Self::Started | Self::EndDue(_) => Self::EndDue(Arc::clone(notice)),
        };
    }

    fn take(&mut self, out: &mut Vec<u8>) {
        match self {
            Self::StartDue(notice) => {
                out.extend_from_slice(notice);
                *self = Self::Started;
            }
            Self::EndDue(notice) => {
                out.extend_from_slice(notice);
                *self = Self::Idle;
            }
            Self::Idle | Self::Started => {}
        }
    }
}

#[derive(Debug)]
pub(super) struct Subscription {
    endpoint: Endpoint,
    /// By [`Topic`].
    topics: [Delivery; 3],
}

/// The starts that have not ended, for clients that subscribe meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Maintenance(Mutex<Vec<(Audience, Topic, Notice)>>);

impl Maintenance {
    pub(crate) fn subscribe(&self, client: &Client, endpoint: Endpoint) {
        let new = || Box::new(Subscription { endpoint, topics: Default::default() });
        client.notices.lock().get_or_insert_with(new).endpoint = endpoint;
        self.catch_up(client);
    }

    /// Tells a subscribed client of the events that are running.
    pub(crate) fn catch_up(&self, client: &Client) {
        if client.moving_endpoint().is_none() {
            return;
        }
        for (audience, topic, notice) in &*self.0.lock() {
            if *audience == client.audience() {
                client.start_notice(*topic, notice);
            }
        }
    }
}

impl Clients {
    pub(crate) fn announce_start(&self, audience: Audience, topic: Topic, notice: &Notice) {
        let mut started = self.maintenance.0.lock();
        started.push((audience, topic, Arc::clone(notice)));
        for client in self.all().iter().filter(|client| client.audience() == audience) {
            client.start_notice(topic, notice);
        }
    }

    pub(crate) fn announce_end(&self, audience: Audience, topic: Topic, notice: &Notice) {
        let mut started = self.maintenance.0.lock();
        started.retain(|(to, about, _)| (*to, *about) != (audience, topic));
        for client in self.all().iter().filter(|client| client.audience() == audience) {
            client.change_delivery(topic, |delivery| delivery.end(notice));
        }
    }
}

impl Client {
    fn audience(&self) -> Audience {
        Audience { listener: self.listener, is_tls: self.addr.is_tls() }
    }

    pub(crate) fn start_notice(&self, topic: Topic, notice: &Notice) {
        if let Some(endpoint) = self.moving_endpoint()
            && topic.is_sent_to(&self.labels().lib_name, endpoint)
        {
            self.change_delivery(topic, |delivery| delivery.start(notice));
        }
    }

    fn change_delivery(&self, topic: Topic, change: impl FnOnce(&mut Delivery)) {
        match self.notices.lock().as_deref_mut() {
            Some(subscription) => change(&mut subscription.topics[topic as usize]),
            None => return,
        }
        self.has_notices.store(true, Ordering::Release);
        self.interrupt();
        // The task may be waiting for a reply with other pushes pending, and then `interrupt` does not wake it.
        self.wake();
    }

    /// `None` if the client has not subscribed.
    pub(crate) fn moving_endpoint(&self) -> Option<Endpoint> {
        self.notices.lock().as_ref().map(|subscription| subscription.endpoint)
    }

    /// Whether the client has got `MOVING`, or is about to.
    pub(crate) fn is_moving(&self) -> bool {
        let notices = self.notices.lock();
        notices.as_ref().is_some_and(|own| !matches!(own.topics[Topic::Moving as usize], Delivery::Idle))
    }

    pub(crate) fn stop_notices(&self) {
        *self.notices.lock() = None;
    }

    #[inline]
    pub(crate) fn has_notices(&self) -> bool {
        self.has_notices.load(Ordering::Acquire)
    }

    /// Appends the notices that are due. Only the client's task may call this, and only between two replies.
    pub(crate) fn take_notices(&self, out: &mut Vec<u8>) {
        if self.has_notices()
            && self.has_notices.swap(false, Ordering::AcqRel)
            && self.protocol() == Protocol::Resp3
            && let Some(subscription) = self.notices.lock().as_deref_mut()
        {
            for delivery in &mut subscription.topics {
                delivery.take(out);
            }
        }
    }
}

/// Where a failover holds requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Site {
    ThisNode,
    OtherNode,
}

/// Reports failovers to the task that announces them, including those that are over before it runs.
#[derive(Debug, Default)]
pub(crate) struct FailoverSignal {
    /// By [`Site`].
    raised: [AtomicBool; 2],
    changed: Notify,
}

impl FailoverSignal {
    pub(crate) fn raise(&self, site: Site) {
        if !self.raised[site as usize].swap(true, Ordering::AcqRel) {
            self.changed.notify_one();
        }
    }

    /// Whether it was raised since the last call.
    pub(crate) fn take(&self, site: Site) -> bool {
        self.raised[site as usize].swap(false, Ordering::AcqRel)
    }

    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_and_ends_alternate_however_seldom_the_client_reads() {
        let start = Notice::from(&b"("[..]);
        let end = Notice::from(&b")"[..]);
        for mut steps in 0..3_u32.pow(8) {
            let mut delivery = Delivery::default();
            let mut out = Vec::new();
            for _ in 0..8 {
                match steps % 3 {
                    0 => delivery.start(&start),
                    1 => delivery.end(&end),
                    _ => delivery.take(&mut out),
                }
                steps /= 3;
            }
            delivery.end(&end);
            delivery.take(&mut out);
            assert!(out.chunks(2).all(|pair| pair == b"()"), "{}", out.escape_ascii());
        }
    }
}
