//! One tracking client: its options, and the way of its messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) use nuthatch_cluster::forwarding::control::TrackingMode as Mode;
use nuthatch_cluster::forwarding::replies::{elements, string};
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use parking_lot::Mutex;

use crate::clients::Client;

/// Beyond so many bytes of keys, the messages that are held become one that invalidates everything.
const HELD_MAX: usize = 1 << 20;

/// The arguments of `CLIENT TRACKING ON`.
#[derive(Debug, Default)]
pub(crate) struct Options {
    pub(crate) mode: Mode,
    pub(crate) redirect: Option<Arc<Client>>,
    pub(crate) no_loop: bool,
    pub(crate) prefixes: Vec<Arc<[u8]>>,
}

#[derive(Debug)]
pub(crate) struct Tracker {
    pub(crate) client: Arc<Client>,
    pub(crate) options: Options,
    /// A message found the client of REDIRECT gone.
    is_broken: AtomicBool,
    /// Present while the client has replies that are not sent.
    held: Mutex<Option<Held>>,
}

/// Redirected messages that must not overtake a reply.
#[derive(Debug, Default)]
struct Held {
    /// `None` stands for all keys.
    messages: Vec<Option<Vec<Box<[u8]>>>>,
    bytes: usize,
}

impl Tracker {
    pub(super) fn new(client: Arc<Client>, options: Options) -> Self {
        Self { client, options, is_broken: AtomicBool::new(false), held: Mutex::new(None) }
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }

    /// The client is about to run a command: redirected messages wait for [`Self::release`].
    pub(crate) fn hold(&self) {
        if self.options.redirect.is_some() {
            self.held.lock().get_or_insert_default();
        }
    }

    /// The client's replies are sent.
    pub(crate) fn release(&self) {
        let mut held = self.held.lock();
        for keys in held.take().into_iter().flat_map(|held| held.messages) {
            self.deliver(keys.as_deref());
        }
    }

    /// Sends those of the keys that the client's user may read, each once.
    pub(super) fn send_readable<'k>(&self, keys: impl Iterator<Item = (usize, &'k [u8])>) {
        let Some(user) = self.client.user().map(|state| state.user()) else { return };
        let mut keys: Vec<&[u8]> =
            keys.filter_map(|(db, key)| user.may_read_key_in(db, key).then_some(key)).collect();
        keys.sort_unstable();
        keys.dedup();
        if !keys.is_empty() {
            self.send(Some(&keys));
        }
    }

    /// Invalidates keys; `None` is all of them.
    pub(crate) fn send(&self, keys: Option<&[&[u8]]>) {
        let mut held = self.held.lock();
        let Some(held) = &mut *held else { return self.deliver(keys) };
        held.bytes += keys.into_iter().flatten().map(|key| key.len()).sum::<usize>() + size_of::<Held>();
        if held.bytes > HELD_MAX {
            held.messages = vec![None];
        } else {
            held.messages.push(keys.map(|keys| keys.iter().copied().map(Box::from).collect()));
        }
    }

    fn deliver(&self, keys: Option<&[impl AsRef<[u8]>]>) {
        let target = self.options.redirect.as_ref().unwrap_or(&self.client);
        if target.is_killed() {
            return self.report_broken(target.id);
        }
        target.push_invalidation(keys, self.options.redirect.is_some());
    }

    /// The member that has the client of REDIRECT can be reached again.
    pub(crate) fn clear_broken(&self) {
        self.is_broken.store(false, Ordering::Relaxed);
    }

    pub(crate) fn report_broken(&self, target: u64) {
        self.is_broken.store(true, Ordering::Relaxed);
        self.client.push_with(|out, protocol| {
            if protocol == Protocol::Resp3 {
                let mut message = ReplyWriter::new(out, protocol);
                message.push(2);
                message.bulk(b"tracking-redir-broken");
                message.integer(target.cast_signed());
            }
        });
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        // The task that relays to another member ends with the tracker.
        self.options.redirect.iter().for_each(|target| target.wake());
    }
}

impl Client {
    /// `None` stands for all keys.
    pub(crate) fn push_invalidation(&self, keys: Option<&[impl AsRef<[u8]>]>, is_redirected: bool) {
        let is_subscriber = is_redirected && self.is_subscribed();
        self.push_with(|out, protocol| {
            // The entry node may have to redirect it, whatever its client speaks.
            let protocol = if self.forwarded.is_some() { Protocol::Resp3 } else { protocol };
            let mut message = ReplyWriter::new(out, protocol);
            match protocol {
                Protocol::Resp3 => {
                    message.push(2);
                    message.bulk(b"invalidate");
                }
                Protocol::Resp2 if is_subscriber => {
                    message.array(3);
                    message.bulk(b"message");
                    message.bulk(b"__redis__:invalidate");
                }
                // It would take the message for a reply.
                Protocol::Resp2 => return,
            }
            let Some(keys) = keys else { return message.null() };
            message.array(keys.len());
            keys.iter().for_each(|key| message.bulk(key.as_ref()));
        });
    }
}

/// The keys of an invalidation in RESP3; `None` is all of them.
pub(crate) fn invalidated_keys(push: &[u8]) -> Option<Vec<&[u8]>> {
    let keys = elements(push).nth(1).filter(|keys| keys.starts_with(b"*"))?;
    Some(elements(keys).map(string).collect())
}
