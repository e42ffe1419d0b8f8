//! What a node tells a forwarded client's entry node besides replies. Needs cluster version 5.
//!
//! An annotation is a RESP3 push whose first word is `PROXY`, which no command can produce. It precedes the reply or message that it
//! describes, and the entry node removes it. Numbers are eight bytes, big-endian.

use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::Client;
use crate::sys::memory::Exempt;

pub(crate) const NAME: &[u8] = b"PROXY";

/// The reply is the command's own result, although it reads like a refusal.
pub(crate) const RESULT: &[u8] = b"result";
/// `EPOCH CHANNEL MESSAGE`: a transaction or script has published this, and the entry node is to broadcast it.
pub(crate) const PUBLISHED: &[u8] = b"published";
/// `PUBLISHER NUMBER` of the next message.
pub(crate) const STAMP: &[u8] = b"stamp";
/// `RANK [ID...]`: the command was blocked. If it is refused now, it resumes elsewhere with these.
pub(crate) const SUSPENDED: &[u8] = b"suspended";
/// The resumed command is blocked again.
pub(crate) const RESUMED: &[u8] = b"resumed";

pub(crate) fn encode(out: &mut Vec<u8>, words: &[&[u8]]) {
    let mut writer = ReplyWriter::new(out, Protocol::Resp3);
    writer.push(1 + words.len());
    writer.bulk(NAME);
    words.iter().for_each(|word| writer.bulk(word));
}

pub(crate) fn number(word: &[u8]) -> Option<u64> {
    word.try_into().ok().map(u64::from_be_bytes)
}

/// The annotations of the running request.
#[derive(Debug, Default)]
pub(super) struct Pending {
    bytes: Vec<u8>,
    exempt: Exempt,
}

impl Client {
    /// Annotates the reply to the running request.
    pub(crate) fn annotate(&self, words: &[&[u8]]) {
        let Pending { bytes, exempt } = &mut *self.annotations.get_or_init(Box::default).lock();
        exempt.resize(2 * (bytes.len() + words.iter().map(|word| word.len() + 32).sum::<usize>()));
        encode(bytes, words);
    }

    pub(crate) fn annotated_bytes(&self) -> usize {
        self.annotations.get().map_or(0, |pending| pending.lock().bytes.len())
    }

    /// Moves the annotations before the reply that starts at `begin`.
    #[inline]
    pub(crate) fn insert_annotations(&self, replies: &mut Vec<u8>, begin: usize) {
        let Some(pending) = self.annotations.get() else { return };
        let Pending { bytes, exempt: _copy } = std::mem::take(&mut *pending.lock());
        replies.extend_from_slice(&bytes);
        replies[begin..].rotate_right(bytes.len());
    }
}
