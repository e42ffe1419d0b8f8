//! A message or reply that many clients get, and that they therefore share.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock, Weak};

use dashmap::DashMap;
use nuthatch_budget::Account;
use nuthatch_proto::resp::{Attachment, Attachments, Loan};

use crate::sys::memory::{BUDGET, Exempt};

/// A shorter one is copied for each client.
pub(crate) const SHARED_FROM: usize = 256;

/// A longer one is sent from the shared buffer.
const ATTACHED_FROM: usize = 16 * 1024;

/// What one takes beside its bytes.
const OVERHEAD: usize = 128;

/// Messages of equal length that agree in so many bytes at each end have the same key.
const HASHED_ENDS: usize = 256;

/// The messages that some client has yet to take. A link or a stream delivers its copies one by one.
static UNSENT: LazyLock<(RandomState, DashMap<u64, Weak<Message>>)> = LazyLock::new(Default::default);

#[derive(Debug)]
pub(crate) struct Message {
    bytes: Vec<u8>,
    key: u64,
    _exempt: Exempt,
}

impl Message {
    /// The one with these bytes, which is made if no client has it.
    pub(crate) fn share(bytes: impl AsRef<[u8]> + Into<Vec<u8>>) -> Arc<Self> {
        let (hasher, unsent) = &*UNSENT;
        let all = bytes.as_ref();
        let end = HASHED_ENDS.min(all.len());
        let key = hasher.hash_one((all.len(), &all[..end], &all[all.len() - end..]));
        let known = unsent.get(&key).and_then(|message| message.upgrade());
        if let Some(message) = known.filter(|message| message.bytes == all) {
            return message;
        }
        let size = all.len() + OVERHEAD;
        let _exempt = Exempt::new(size);
        BUDGET.replace(Account::Pushes, 0, size as u64);
        let mut bytes = bytes.into();
        bytes.shrink_to_fit();
        let message = Arc::new(Self { bytes, key, _exempt });
        unsent.insert(key, Arc::downgrade(&message));
        message
    }

    /// Appends it to replies, or attaches it if it is long and they can have attachments.
    pub(crate) fn append_to(self: &Arc<Self>, out: &mut Vec<u8>, attachments: Option<&mut Attachments>) {
        if let Some(attachments) = attachments.filter(|_| self.bytes.len() >= ATTACHED_FROM)
            && let [first, middle @ .., last] = self.bytes.as_slice()
            && let Some(bytes) = Loan::within(self, middle)
        {
            out.push(*first);
            attachments.push(Attachment { at: out.len(), bytes });
            out.push(*last);
        } else {
            out.extend_from_slice(&self.bytes);
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        UNSENT.1.remove_if(&self.key, |_, message| message.strong_count() == 0);
        BUDGET.replace(Account::Pushes, (self.bytes.len() + OVERHEAD) as u64, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_bytes_are_shared() {
        let text = |middle: &str| format!("{0}{middle}{0}", "shared".repeat(100)).into_bytes();
        let [first, equal, other] = ["a", "a", "b"].map(|middle| Message::share(text(middle)));
        assert!(Arc::ptr_eq(&first, &equal));
        assert_eq!(other.bytes(), text("b"));
        let key = first.key;
        drop((first, equal, other));
        assert!(!UNSENT.1.contains_key(&key));
    }
}
