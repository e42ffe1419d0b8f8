//! Carries many [`Pipe`]s over one connection between two nodes.
//!
//! Each channel has its own credit and the connection is always read, so a client that stops reading delays no other one.
//! What the clients of a thread have written meanwhile goes out in one write.

mod multicast;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use foldhash::fast::RandomState;
use nuthatch_cluster::forwarding::entry::Floors;
use nuthatch_cluster::forwarding::frame::{Frame, WINDOW};
use nuthatch_cluster::forwarding::receipts::Floor;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::multicast::Queue;
pub(crate) use self::multicast::{Candidate, Recipient, multicast};
use super::direct::{Reader, Writer};
use super::pipe::{End, Pipe};
use crate::sys::clock;

/// The most data in one frame. Then the next channel has its turn.
const DATA_MAX: usize = 64 * 1024;

/// More clients than one thread can have sockets for.
const CHANNELS_MAX: usize = 1 << 20;

/// How long the longest gap between two ticks is remembered.
const GAP_KEPT: Duration = Duration::from_secs(10);

/// The channels that may have something to send, and the messages for several of them.
#[derive(Debug, Default)]
struct Ready {
    channels: Mutex<VecDeque<u64>>,
    multicasts: Queue,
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
    /// The client's ID at the entry node.
    client: u64,
    /// Its address, until that is sent.
    opening: Option<String>,
    /// How many bytes may be sent.
    credit: usize,
    /// How many bytes were received and not yet credited.
    owed: usize,
}

impl Channel {
    /// The next frame without its channel number, if there is anything to send.
    fn next_frame(&mut self, scratch: &mut BytesMut) -> Option<Frame> {
        let (mut frame, cx) = (Frame::default(), Context::from_waker(&self.waker));
        if let Some(address) = self.opening.take() {
            frame.client = self.client;
            frame.address = address;
        }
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

/// What the channels of a link know of it, also after its end.
#[derive(Default)]
pub(crate) struct Status {
    pub(crate) floors: Mutex<Floors>,
    ticks: Mutex<Ticks>,
}

#[derive(Default)]
struct Ticks {
    /// None before the first, and after the link's end.
    last: Option<Instant>,
    /// A long time between two of them, and when it ended.
    gap: Option<(Duration, Instant)>,
}

impl Status {
    /// The longest time without a tick that has ended within `period`, or still lasts.
    pub(crate) fn longest_gap(&self, period: Duration) -> Duration {
        let ticks = self.ticks.lock();
        let ended = ticks.gap.filter(|(_, end)| end.elapsed() < period).map(|(length, _)| length);
        ended.max(ticks.last.map(|last| last.elapsed())).unwrap_or_default()
    }

    /// `next` is None at the link's end.
    fn tick(&self, next: Option<Instant>) {
        let mut ticks = self.ticks.lock();
        let Some(length) = std::mem::replace(&mut ticks.last, next).map(|last| last.elapsed()) else {
            return;
        };
        if ticks.gap.is_none_or(|(longest, end)| length > longest || end.elapsed() > GAP_KEPT) {
            ticks.gap = Some((length, clock::monotonic()));
        }
    }
}

/// A frame with nothing but a floor, if there is one.
pub(crate) fn heartbeat(floor: Option<Floor>) -> Frame {
    Frame { floor: floor.map(|floor| floor.encode().to_vec().into()).unwrap_or_default(), ..Frame::default() }
}

/// One end of a link. One task runs it. Any thread can open channels and write to them, also before it is connected.
#[derive(Default)]
pub(crate) struct Mux {
    state: Mutex<State>,
    ready: Arc<Ready>,
    pub(crate) status: Arc<Status>,
}

#[derive(Default)]
struct State {
    channels: HashMap<u64, Channel, RandomState>,
    last_id: u64,
    is_connected: bool,
    /// Ticks since the last frame in each direction.
    since_received: u32,
    since_sent: u32,
    unsent_floor: Option<Floor>,
}

impl Mux {
    /// Opens a channel for a client of this node.
    pub(crate) fn open(&self, client: u64, address: String) -> Pipe {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        self.add(&mut state, id, client, Some(address))
    }

    fn add(&self, state: &mut State, id: u64, client: u64, opening: Option<String>) -> Pipe {
        let [pipe, theirs] = Pipe::pair();
        let waker = Waker::from(Arc::new(Wakeup(id, Arc::clone(&self.ready))));
        waker.wake_by_ref();
        state.channels.insert(id, Channel { pipe, waker, client, opening, credit: WINDOW, owed: 0 });
        theirs
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.state.lock().channels.is_empty()
    }

    /// Sends a heartbeat, and returns for how many ticks the peer has been silent. A stall of this thread adds no ticks.
    pub(crate) fn tick(&self) -> u32 {
        self.status.tick(Some(clock::monotonic()));
        let mut state = self.state.lock();
        state.since_sent += 1;
        state.since_received += 1;
        self.ready.added.notify_one();
        state.since_received
    }

    pub(crate) fn report(&self, floor: Option<Floor>) {
        if std::mem::replace(&mut self.status.floors.lock().last, floor) != floor {
            self.state.lock().unsent_floor = floor;
            self.ready.added.notify_one();
        }
    }

    /// Runs until the connection ends. `accept` gets each channel that the peer opens. `may_hold` says whether the client with
    /// an ID may have so many unread bytes, which only multicast messages can bring above the window.
    pub(crate) async fn run(
        &self,
        reader: Reader,
        writer: Writer,
        accept: impl Fn(&Frame, Pipe, Recipient),
        may_hold: impl Fn(u64, usize) -> bool,
    ) -> io::Result<()> {
        self.status.tick(Some(clock::monotonic()));
        self.state.lock().is_connected = true;
        self.state.lock().since_received = 0;
        // A failed write shows in a later read, behind the replies that have arrived.
        tokio::select! {
            received = self.receive(reader, accept, may_hold) => received,
            Ok(()) = self.send(writer) => Ok(()),
        }
    }

    async fn receive(
        &self,
        mut reader: Reader,
        accept: impl Fn(&Frame, Pipe, Recipient),
        may_hold: impl Fn(u64, usize) -> bool,
    ) -> io::Result<()> {
        while let Some(frame) = reader.next::<Frame>().await? {
            let mut state = self.state.lock();
            state.since_received = 0;
            if !frame.floor.is_empty() {
                self.status.floors.lock().last = Floor::decode(&frame.floor);
            }
            if frame.client != 0 {
                if state.channels.len() >= CHANNELS_MAX {
                    return Err(io::Error::other("too many channels"));
                }
                let pipe = self.add(&mut state, frame.channel, frame.client, None);
                accept(&frame, pipe, Recipient::new(&self.ready, frame.channel));
            }
            // This end may have closed a channel while the frame was on its way.
            for id in &frame.recipients {
                if let Some(channel) = state.channels.get(id)
                    && let unread = channel.pipe.write(&frame.data)
                    && unread > WINDOW
                    && !may_hold(channel.client, unread)
                {
                    channel.pipe.abort();
                    channel.waker.wake_by_ref();
                }
            }
            if let Some(channel) = state.channels.get_mut(&frame.channel) {
                channel.receive(&frame)?;
            }
            if frame.close {
                state.channels.remove(&frame.channel);
            }
        }
        Ok(())
    }

    async fn send(&self, mut writer: Writer) -> io::Result<()> {
        let mut scratch = BytesMut::with_capacity(DATA_MAX);
        let mut frames = Vec::new();
        loop {
            // Without an await between these two, a message that was multicast before a channel's data was written precedes that data.
            let multicasts = self.ready.multicasts.take();
            let has_more = self.collect_frames(&mut scratch, &mut frames);
            for frame in multicasts.frames().chain(frames.drain(..)) {
                if writer.put_copy(frame) >= DATA_MAX {
                    writer.flush().await?;
                }
            }
            drop(multicasts);
            if !has_more {
                writer.flush().await?;
                self.ready.added.notified().await;
            }
        }
    }

    /// Takes about [`DATA_MAX`] bytes from the channels, and a heartbeat if one is due. Returns whether they may have more.
    fn collect_frames(&self, scratch: &mut BytesMut, frames: &mut Vec<Frame>) -> bool {
        let state = &mut *self.state.lock();
        let mut bytes = 0;
        while bytes < DATA_MAX {
            let Some(id) = self.ready.channels.lock().pop_front() else { break };
            if let Some(mut frame) =
                state.channels.get_mut(&id).and_then(|channel| channel.next_frame(scratch))
            {
                if frame.close {
                    state.channels.remove(&id);
                }
                frame.channel = id;
                bytes += size_of::<Frame>() + frame.data.len();
                frames.push(frame);
            }
        }
        if std::mem::take(&mut state.since_sent) > 0 || state.unsent_floor.is_some() {
            frames.push(heartbeat(state.unsent_floor.take()));
        }
        bytes >= DATA_MAX
    }
}

impl Drop for Mux {
    fn drop(&mut self) {
        self.status.tick(None);
        let state = self.state.get_mut();
        let cause = if state.is_connected { End::Broken } else { End::Unreachable };
        for channel in state.channels.values() {
            channel.pipe.end(cause);
        }
    }
}
