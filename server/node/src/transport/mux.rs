//! Carries many [`Pipe`]s over one connection between two nodes.
//!
//! Each channel has its own credit and the connection is always read, so a client that stops reading delays no other one.
//! What the clients of a thread have written meanwhile goes out in one write.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use bytes::BytesMut;
use nuthatch_cluster::forwarding::frame::WINDOW;
use nuthatch_cluster::internal::receipts::Floor;
use nuthatch_proto::internal::forwarding::Frame;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::direct::{Reader, Writer};
use super::pipe::{End, Pipe};

/// The most data in one frame. Then the next channel has its turn.
const DATA_MAX: usize = 64 * 1024;

/// More clients than one thread can have sockets for.
const CHANNELS_MAX: usize = 1 << 20;

/// The channels that may have something to send.
#[derive(Default)]
struct Ready {
    channels: Mutex<VecDeque<u64>>,
    added: Notify,
}

struct Wakeup(u64, Arc<Ready>);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.1.channels.lock().push_back(self.0);
        self.1.added.notify_one();
    }
}

struct Channel {
    pipe: Pipe,
    waker: Waker,
    /// The client's ID and address, until they are sent.
    opening: Option<(u64, String)>,
    /// How many bytes may be sent.
    credit: usize,
    /// How many bytes were received and not yet credited.
    owed: usize,
}

impl Channel {
    /// The next frame without its channel number, if there is anything to send.
    fn next_frame(&mut self, scratch: &mut BytesMut) -> Option<Frame> {
        let (mut frame, cx) = (Frame::default(), Context::from_waker(&self.waker));
        (frame.client, frame.address) = self.opening.take().unwrap_or_default();
        let _ = self.pipe.poll_read(&cx, self.credit.min(DATA_MAX), |bytes| scratch.extend_from_slice(bytes));
        self.credit -= scratch.len();
        frame.data = scratch.split().freeze();
        match self.pipe.poll_read(&cx, 0, |_| {}) {
            Poll::Ready(Ok(())) if self.credit > 0 => self.waker.wake_by_ref(),
            Poll::Ready(Ok(())) | Poll::Pending => {}
            Poll::Ready(Err(end)) => (frame.close, frame.reset) = (true, end == End::Broken),
        }
        if self.owed >= WINDOW / 2
            && let Poll::Ready(unread) = self.pipe.poll_drained(&cx, WINDOW / 4)
        {
            frame.credit = (std::mem::replace(&mut self.owed, unread) - unread) as u32;
        }
        (frame != Frame::default()).then_some(frame)
    }

    fn receive(&mut self, frame: &Frame) -> io::Result<()> {
        let (was_stalled, was_owing) = (self.credit == 0, self.owed >= WINDOW / 2);
        self.owed += frame.data.len();
        self.credit = self.credit.saturating_add(frame.credit as usize);
        if self.owed > WINDOW || self.credit > WINDOW {
            return Err(io::Error::other("a channel exceeded its window"));
        }
        self.pipe.write(&frame.data);
        if frame.reset {
            self.pipe.end(End::Broken);
        }
        if (was_stalled && self.credit > 0) || (!was_owing && self.owed >= WINDOW / 2) {
            self.waker.wake_by_ref();
        }
        Ok(())
    }
}

/// What the owner has reported on a link.
#[derive(Default)]
pub(crate) struct Floors {
    /// Before it read any request.
    pub(crate) first: Cell<Option<Floor>>,
    pub(crate) last: Cell<Option<Floor>>,
}

/// A frame with nothing but a floor, if there is one.
pub(crate) fn heartbeat(floor: Option<Floor>) -> Frame {
    Frame { floor: floor.map(|floor| floor.encode().to_vec().into()).unwrap_or_default(), ..Frame::default() }
}

/// One end of a link. Channels can be opened and written to before it is connected.
#[derive(Default)]
pub(crate) struct Mux {
    channels: RefCell<HashMap<u64, Channel>>,
    ready: Arc<Ready>,
    last_id: Cell<u64>,
    is_connected: Cell<bool>,
    /// Ticks since the last frame in each direction.
    since_received: Cell<u32>,
    since_sent: Cell<u32>,
    pub(crate) floors: Rc<Floors>,
    unsent_floor: Cell<Option<Floor>>,
}

impl Mux {
    /// Opens a channel for a client of this node.
    pub(crate) fn open(&self, client: u64, address: String) -> Pipe {
        self.last_id.update(|id| id + 1);
        self.add(self.last_id.get(), Some((client, address)))
    }

    fn add(&self, id: u64, opening: Option<(u64, String)>) -> Pipe {
        let ([pipe, theirs], waker) =
            (Pipe::pair(), Waker::from(Arc::new(Wakeup(id, Arc::clone(&self.ready)))));
        waker.wake_by_ref();
        self.channels.borrow_mut().insert(id, Channel { pipe, waker, opening, credit: WINDOW, owed: 0 });
        theirs
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.channels.borrow().is_empty()
    }

    /// Sends a heartbeat, and returns for how many ticks the peer has been silent. A stall of this thread adds no ticks.
    pub(crate) fn tick(&self) -> u32 {
        self.since_sent.update(|ticks| ticks + 1);
        self.since_received.update(|ticks| ticks + 1);
        self.ready.added.notify_one();
        self.since_received.get()
    }

    pub(crate) fn report(&self, floor: Option<Floor>) {
        if self.floors.last.replace(floor) != floor {
            self.unsent_floor.set(floor);
            self.ready.added.notify_one();
        }
    }

    /// Runs until the connection ends. `accept` gets each channel that the peer opens.
    pub(crate) async fn run(
        &self,
        reader: Reader,
        writer: Writer,
        accept: impl Fn(&Frame, Pipe),
    ) -> io::Result<()> {
        self.is_connected.set(true);
        self.since_received.set(0);
        // A failed write shows in a later read, behind the replies that have arrived.
        tokio::select! {
            received = self.receive(reader, accept) => received,
            Ok(()) = self.send(writer) => Ok(()),
        }
    }

    async fn receive(&self, mut reader: Reader, accept: impl Fn(&Frame, Pipe)) -> io::Result<()> {
        while let Some(frame) = reader.next::<Frame>().await? {
            self.since_received.set(0);
            if !frame.floor.is_empty() {
                self.floors.last.set(Floor::decode(&frame.floor));
            }
            if frame.client != 0 {
                if self.channels.borrow().len() >= CHANNELS_MAX {
                    return Err(io::Error::other("too many channels"));
                }
                accept(&frame, self.add(frame.channel, None));
            }
            let mut channels = self.channels.borrow_mut();
            // This end may have closed it while the frame was on its way.
            if let Some(channel) = channels.get_mut(&frame.channel) {
                channel.receive(&frame)?;
            }
            if frame.close {
                channels.remove(&frame.channel);
            }
        }
        Ok(())
    }

    async fn send(&self, mut writer: Writer) -> io::Result<()> {
        let mut scratch = BytesMut::with_capacity(DATA_MAX);
        loop {
            while let Some(frame) = self.next_frame(&mut scratch) {
                if writer.put_copy(frame) >= DATA_MAX {
                    writer.flush().await?;
                }
            }
            if self.since_sent.replace(0) > 0 || self.unsent_floor.get().is_some() {
                writer.put(heartbeat(self.unsent_floor.take()));
            }
            writer.flush().await?;
            self.ready.added.notified().await;
        }
    }

    fn next_frame(&self, scratch: &mut BytesMut) -> Option<Frame> {
        let mut channels = self.channels.borrow_mut();
        loop {
            let id = self.ready.channels.lock().pop_front()?;
            if let Some(mut frame) = channels.get_mut(&id).and_then(|channel| channel.next_frame(scratch)) {
                if frame.close {
                    channels.remove(&id);
                }
                frame.channel = id;
                return Some(frame);
            }
        }
    }
}

impl Drop for Mux {
    fn drop(&mut self) {
        let cause = if self.is_connected.get() { End::Broken } else { End::Unreachable };
        self.channels.get_mut().values().for_each(|channel| channel.pipe.end(cause));
    }
}
