//! Collects the [annotations](nuthatch_cluster::forwarding::annotation) of a forwarded client's running request.

use nuthatch_cluster::forwarding::annotation::Annotation;

use super::Client;
use crate::sys::headroom;
use crate::sys::memory::Exempt;

/// The annotations of the running request.
#[derive(Debug, Default)]
pub(super) struct Pending {
    bytes: Vec<u8>,
    exempt: Exempt,
}

impl Client {
    /// Annotates the reply to the running request.
    pub(crate) fn annotate(&self, annotation: &Annotation<'_>) {
        let Pending { bytes, exempt } = &mut *self.annotations.get_or_init(Box::default).lock();
        if let Annotation::Published { channel, message, .. } = annotation {
            exempt.resize(2 * (bytes.len() + channel.len() + message.len() + 256));
        }
        annotation.encode(bytes);
    }

    pub(crate) fn with_annotations<R>(&self, read: impl FnOnce(&[u8]) -> R) -> R {
        match self.annotations.get() {
            Some(pending) => read(&pending.lock().bytes),
            None => read(&[]),
        }
    }

    /// Moves the annotations before the reply that starts at `begin`.
    #[inline]
    pub(crate) fn insert_annotations(&self, replies: &mut Vec<u8>, begin: usize) {
        let Some(pending) = self.annotations.get() else { return };
        let Pending { bytes, exempt: _copy } = std::mem::take(&mut *pending.lock());
        if bytes.len() >= headroom::LARGE {
            self.set_pending_output(replies.len() + bytes.len());
            replies.reserve_exact(bytes.len());
        }
        replies.extend_from_slice(&bytes);
        replies[begin..].rotate_right(bytes.len());
    }
}
