//! What other tasks and threads have to say to a client, until its own task writes it.
//!
//! Messages of channels, the lines of MONITOR, replies to commands that were blocked: all of them are appended here,
//! already encoded, by whoever has them, and that never waits. The connection's task is woken and takes the whole queue
//! between two replies, so that a push never stands within a reply, and pushes keep the order they came in.
//!
//! The queue is a chain of chunks, so that one that grows long neither moves what it holds nor keeps twice the room; and who
//! takes from it takes a piece at a time. A [message](super::message) for many clients is one chunk in all their queues.
//!
//! A client that does not read is ended before its queue is a danger: what is queued here and what its socket has not
//! taken are limited together, as Redis limits them (`client-output-buffer-limit`), by the class of the client. Where the
//! configuration sets no limit, [`BYTES_MAX`] is one. Who is over the limit loses the queue at once.
//!
//! Neighbours: `clients` has one queue per connection, `connection` empties it, `output` writes.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use nuthatch_budget::{SHORT_REPLY, Share};
use nuthatch_config::OutputLimit;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Attachments;
use parking_lot::Mutex;

use super::message::Message;
use crate::sys::memory::BUDGET;

/// No client may hold more than this, whatever the configuration says.
pub(crate) const BYTES_MAX: u64 = 1 << 30;

/// The classes of clients that have limits of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// An ordinary client, and one in MONITOR mode.
    Normal,
    /// A replica.
    Replica,
    /// A client that is subscribed to something.
    Pubsub,
}

/// What clients may hold, by class: shared by all of them, and changed by CONFIG SET.
#[derive(Debug, Default)]
pub(crate) struct OutputLimits(ArcSwap<[OutputLimit; 3]>);

impl OutputLimits {
    /// The limits from now on, in the order of [`Class`].
    pub(crate) fn set(&self, limits: [OutputLimit; 3]) {
        self.0.store(limits.into());
    }

    pub(super) fn lowest(&self, class: Class) -> usize {
        let OutputLimit { hard, soft, .. } = self.of(class);
        [hard, soft].into_iter().filter(|&limit| limit > 0).fold(BYTES_MAX, u64::min) as usize
    }

    fn of(&self, class: Class) -> OutputLimit {
        self.0.load()[class as usize]
    }
}

/// How many bytes no client of that class may hold: a longer reply need not be finished.
pub(crate) fn most(limits: &[OutputLimit; 3], class: Class) -> usize {
    let hard = match limits[class as usize].hard {
        0 => BYTES_MAX,
        hard => hard.min(BYTES_MAX),
    };
    usize::try_from(hard).unwrap_or(usize::MAX).max(SHORT_REPLY)
}

/// A chunk of the queue is closed when it has this length. It is short, because subscribers that are behind all grow their chunks
/// for the same message, before its publisher can be made to wait.
const CHUNK_LEN: usize = 4 * 1024;

/// So much, and the rest of a chunk, is taken at once. What the socket does not take is a copy, so a small node takes less.
const PIECE_LEN: usize = 256 * 1024;

/// How much of a queue a connection takes.
#[derive(Debug)]
pub(crate) enum Take<'a> {
    /// A piece that is worth a write. Long shared messages go into the attachments, if there are any.
    Piece(Option<&'a mut Attachments>),
    /// Everything.
    All,
}

#[derive(Debug)]
enum Chunk {
    Own(Vec<u8>),
    /// Such bytes, compressed, and their length.
    Packed(Box<[u8]>, usize),
    /// With the first byte that it has in this client's protocol.
    Shared(Arc<Message>, u8),
}

/// The length of a queue.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Len {
    pub(crate) own: usize,
    pub(crate) shared: usize,
}

/// Bytes in the order in which they came.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    closed: VecDeque<Chunk>,
    open: Vec<u8>,
    len: Len,
}

/// The part of a shared message that counts as each client's own: its place in a queue that may be half empty.
const PLACE: usize = 2 * size_of::<Chunk>();

impl Chain {
    pub(crate) fn len(&self) -> usize {
        self.len.own + self.len.shared
    }

    pub(crate) fn into_chunks(mut self) -> impl Iterator<Item = Vec<u8>> {
        std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            self.take_chunk(&mut chunk, None).map(|_| chunk)
        })
    }

    pub(crate) fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.open.len();
        write(&mut self.open);
        self.len.own += self.open.len() - before;
        if self.open.len() >= CHUNK_LEN {
            self.close();
        }
    }

    pub(super) fn append_shared(&mut self, message: &Arc<Message>, first: u8) {
        if !self.open.is_empty() {
            self.close();
        }
        self.len.own += PLACE;
        self.len.shared += message.bytes().len().saturating_sub(PLACE);
        self.closed.push_back(Chunk::Shared(Arc::clone(message), first));
    }

    fn close(&mut self) {
        let mut chunk = mem::take(&mut self.open);
        // A chunk that has just been doubled for its last message is half empty.
        chunk.shrink_to_fit();
        self.closed.push_back(Chunk::Own(chunk));
    }

    /// Compresses the chunk that was closed last. Keyspace events shrink to a small part, and would otherwise take nearly as much
    /// memory as the evictions that they tell of have freed.
    pub(super) fn pack(&mut self) {
        if self.open.is_empty()
            && let Some(last) = self.closed.back_mut()
            && let Chunk::Own(bytes) = last
            && bytes.len() < 2 * CHUNK_LEN
        {
            let packed = Box::<[u8]>::from(&*lz4_flex::block::compress(bytes));
            self.len.own = self.len.own - bytes.len() + packed.len();
            *last = Chunk::Packed(packed, bytes.len());
        }
    }

    /// Moves bytes to the end of `out`.
    fn take(&mut self, out: &mut Vec<u8>, take: Take<'_>) {
        let (most, mut attachments) = match take {
            Take::Piece(attachments) => (BUDGET.share(Share::Socket).min(PIECE_LEN), attachments),
            Take::All => (usize::MAX, None),
        };
        let mut taken = 0;
        while taken < most
            && let Some(len) = self.take_chunk(out, attachments.as_deref_mut())
        {
            taken += len;
        }
        if self.closed.is_empty() {
            self.closed.shrink_to(4);
        }
    }

    /// Returns its length.
    fn take_chunk(&mut self, out: &mut Vec<u8>, attachments: Option<&mut Attachments>) -> Option<usize> {
        match self.closed.pop_front().unwrap_or_else(|| Chunk::Own(mem::take(&mut self.open))) {
            Chunk::Own(chunk) if chunk.is_empty() => None,
            Chunk::Own(mut chunk) => {
                let len = chunk.len();
                self.len.own -= len;
                if len > out.capacity() {
                    // A large message is not held twice.
                    chunk.reserve_exact(out.len());
                    chunk.splice(..0, out.iter().copied());
                    *out = chunk;
                } else {
                    out.extend_from_slice(&chunk);
                }
                Some(len)
            }
            Chunk::Packed(packed, len) => {
                self.len.own -= packed.len();
                let begin = out.len();
                out.resize(begin + len, 0);
                lz4_flex::block::decompress_into(&packed, &mut out[begin..])
                    .expect("this queue has packed it");
                Some(len)
            }
            Chunk::Shared(message, first) => {
                let (begin, len) = (out.len(), message.bytes().len());
                self.len.own -= PLACE;
                self.len.shared -= len.saturating_sub(PLACE);
                message.append_to(out, attachments);
                out[begin] = first;
                Some(len)
            }
        }
    }
}

/// One client's queue.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    queue: Mutex<Chain>,
    /// Since when more is held than the soft limit allows, in milliseconds; 0 if it is not.
    soft_since: AtomicU64,
}

impl Pushes {
    /// Whatever `change` reads of the client is read under the queue's lock, under which `resized` also gets the new length.
    pub(super) fn change(&self, change: impl FnOnce(&mut Chain), resized: impl FnOnce(Len)) {
        let mut queue = self.queue.lock();
        change(&mut queue);
        resized(queue.len);
    }

    /// Moves bytes to the end of `out`.
    pub(super) fn take(&self, out: &mut Vec<u8>, take: Take<'_>, resized: impl FnOnce(Len)) {
        self.change(|queue| queue.take(out, take), resized);
    }

    /// Gives the memory back: nobody will read it.
    pub(crate) fn discard(&self) {
        *self.queue.lock() = Chain::default();
    }

    /// Whether a client of that class that holds so many bytes has held too much, or for too long.
    pub(crate) fn is_over(&self, held: usize, class: Class, limits: &OutputLimits, now: Timestamp) -> bool {
        let limit = limits.of(class);
        let held = held as u64;
        if held > BYTES_MAX || (limit.hard != 0 && held > limit.hard) {
            return true;
        }
        if limit.soft == 0 || held <= limit.soft {
            self.soft_since.store(0, Ordering::Relaxed);
            return false;
        }
        // Whoever finds the limit passed first starts the time; the others find it running.
        let begun = self.soft_since.compare_exchange(0, now.0.max(1), Ordering::Relaxed, Ordering::Relaxed);
        begun.is_err_and(|since| now.0.saturating_sub(since) > limit.soft_seconds.saturating_mul(1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> OutputLimits {
        let limits = OutputLimits::default();
        let pubsub = OutputLimit { hard: 100, soft: 10, soft_seconds: 2 };
        limits.set([OutputLimit::default(), OutputLimit::default(), pubsub]);
        limits
    }

    #[test]
    fn what_was_queued_is_taken_whole_and_in_order() {
        let pushes = Pushes::default();
        pushes.change(|queue| queue.append(|out| out.extend_from_slice(b"one")), drop);
        pushes.change(|queue| queue.append(|out| out.extend_from_slice(b"two")), drop);
        let mut out = b"reply".to_vec();
        pushes.take(&mut out, Take::All, drop);
        assert_eq!((out.as_slice(), pushes.queue.lock().len()), (&b"replyonetwo"[..], 0));
    }

    #[test]
    fn a_long_queue_is_taken_piece_by_piece_and_settled_at_its_end() {
        let pushes = Pushes::default();
        let message = |number: u32| number.to_be_bytes().repeat(700);
        (0..1000).for_each(|number| {
            pushes.change(|queue| queue.append(|out| out.extend_from_slice(&message(number))), drop)
        });
        let all: Vec<u8> = (0..1000).flat_map(message).collect();
        assert_eq!(pushes.queue.lock().len(), all.len());
        let (mut taken, mut settled, mut pieces) = (Vec::new(), false, 0);
        while !settled {
            let mut piece = Vec::new();
            pushes.take(&mut piece, Take::Piece(None), |left| settled = left.own == 0);
            assert!(piece.len() < PIECE_LEN + 2 * CHUNK_LEN);
            taken.extend(piece);
            pieces += 1;
        }
        assert_eq!((pieces, taken == all, pushes.queue.lock().len()), (11, true, 0));
    }

    #[test]
    fn packed_events_take_little_and_read_the_same() {
        let mut chain = Chain::default();
        let event =
            |number| format!("*3\r\n$7\r\nmessage\r\n$22\r\n__keyevent@0__:evicted\r\n$8\r\n{number:08}\r\n");
        for number in 0..10_000 {
            chain.append(|out| out.extend(event(number).bytes()));
            chain.pack();
        }
        let all = String::from_iter((0..10_000).map(event));
        assert!(chain.len() < all.len() / 5, "{}", chain.len());
        let mut out = Vec::new();
        chain.take(&mut out, Take::All);
        assert!(out == all.as_bytes() && chain.len() == 0);
    }

    #[test]
    fn a_chunk_is_not_kept_half_empty() {
        let mut chain = Chain::default();
        for _ in 0..100 {
            chain.append(|out| out.extend_from_slice(&[0; 10_000]));
        }
        let capacity = |chunk: &Chunk| if let Chunk::Own(bytes) = chunk { bytes.capacity() } else { 0 };
        let room = chain.closed.iter().map(capacity).sum::<usize>() + chain.open.capacity();
        assert!(room < chain.len() + chain.len() / 3, "{room} for {}", chain.len());
    }

    #[test]
    fn the_hard_limit_is_of_the_moment() {
        let (pushes, limits) = (Pushes::default(), limits());
        assert!(!pushes.is_over(100, Class::Pubsub, &limits, Timestamp(1)));
        assert!(pushes.is_over(101, Class::Pubsub, &limits, Timestamp(1)));
        assert!(!pushes.is_over(101, Class::Normal, &limits, Timestamp(1)));
        let most = usize::try_from(BYTES_MAX).expect("fits");
        assert!(pushes.is_over(most + 1, Class::Normal, &limits, Timestamp(1)));
    }

    #[test]
    fn each_class_has_its_longest_reply() {
        let limits = limits().0.load_full();
        assert_eq!(most(&limits, Class::Normal) as u64, BYTES_MAX);
        assert_eq!(most(&limits, Class::Pubsub), SHORT_REPLY);
    }

    #[test]
    fn the_soft_limit_has_patience_and_begins_anew() {
        let (pushes, limits) = (Pushes::default(), limits());
        let over = |held, now| pushes.is_over(held, Class::Pubsub, &limits, Timestamp(now));
        assert!(!over(11, 1000));
        assert!(!over(11, 3000));
        assert!(!over(10, 3001));
        assert!(!over(11, 3002));
        assert!(!over(11, 5002));
        assert!(over(11, 5003));
    }
}
