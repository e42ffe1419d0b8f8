//! Keeps the Redis replicas of a cluster primary connected while slots arrive and leave.
//!
//! A slot that has arrived is copied as in a full resync: a snapshot of only such slots is sent as `RESTORE` commands, and the
//! stream waits behind it. The keys of a slot that has left are deleted by name, and the node keeps them until then.
//!
//! Both begin after the handover and go at the replicas' pace. So replicas see nothing of an aborted migration.

use std::cell::Cell;
use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nuthatch_cluster::topology::Layout;
use nuthatch_engine::{Cursor, RdbReader, write_saved_key};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_blocking;

use crate::cluster::control::MetadataHandle;
use crate::effects::feed::UNREAD_MAX;
use crate::state::Node;
use crate::state::shutdown::Stage;
use crate::storage::pipe::{Piece, Pipe};
use crate::storage::snapshot::Contents;
use crate::sys::memory::BUDGET;
use crate::sys::workers::yield_to_requests;
use crate::sys::{clock, headroom};

/// One copy ends with the slot that reaches either limit, because all changes wait behind it.
const COPY_SLOTS_MAX: usize = 512;
const COPY_KEYS_MAX: usize = 64 * 1024;

/// How many bytes of a copy enter the stream under one lock.
const WRITE_MAX: usize = 64 * 1024;

/// How often a wait checks the replicas.
const POLL: Duration = Duration::from_millis(2);

/// Runs on the main thread until the node ends. Deletions do not wait for copies, which may wait for a save.
pub(crate) async fn run(node: Arc<Node>, cluster: MetadataHandle) {
    let feed = &node.effects.feed;
    let run_aside = async |work: fn(&Node, &MetadataHandle)| {
        if feed.is_on() {
            let (node, cluster) = (Arc::clone(&node), cluster.clone());
            // An error means that the node is stopping.
            let _ = spawn_blocking(move || work(&node, &cluster)).await;
        }
    };
    let deleting = async {
        let mut views = cluster.subscribe();
        while views.changed().await.is_ok() {
            run_aside(delete_departed).await;
        }
    };
    let copying = async {
        let mut views = cluster.subscribe();
        loop {
            tokio::select! {
                changed = views.changed() => if changed.is_err() { return },
                () = feed.slots.emptied.notified() => {}
            }
            run_aside(copy_arrived).await;
        }
    };
    tokio::join!(deleting, copying);
}

/// Fails if nothing more needs to be sent.
fn check_wanted(node: &Node) -> io::Result<()> {
    if node.ending.last().stage == Stage::Final || !node.effects.feed.has_live_followers() {
        return Err(io::Error::other("the replicas have left, or the server is shutting down"));
    }
    Ok(())
}

fn wait_while(node: &Node, condition: impl Fn() -> bool) -> io::Result<()> {
    while condition() {
        check_wanted(node)?;
        thread::sleep(POLL);
    }
    Ok(())
}

/// Waits until every replica has read most of what it was sent. One that takes longer than `repl-timeout` is disconnected.
fn wait_for_readers(node: &Node) -> io::Result<()> {
    let feed = &node.effects.feed;
    let began = clock::monotonic();
    let timeout = Duration::from_secs(node.config.settings().replication.timeout);
    // Refused writes add nothing to the deferred changes, so those would never reach the replicas' limit.
    let blocks_writes = || {
        let cannot_evict = !BUDGET.limits().evicts || BUDGET.has_nothing_to_evict();
        let is_full = BUDGET.refuses_writes() || (cannot_evict && BUDGET.is_full(0));
        is_full && feed.has_deferred_much()
    };
    wait_while(node, || feed.has_congested_follower() && began.elapsed() < timeout && !blocks_writes())?;
    if blocks_writes() {
        return Err(io::Error::other("the changes that wait behind them have filled the memory"));
    }
    if began.elapsed() >= timeout {
        feed.disconnect_congested(UNREAD_MAX, "has timed out");
    }
    yield_to_requests();
    Ok(())
}

/// Has the replicas delete the keys of all slots that other shards own.
fn delete_departed(node: &Node, cluster: &MetadataHandle) {
    let feed = &node.effects.feed;
    let seat = node.engine.seat();
    // Asked under an execution guard, so that no replica joins and no copy begins meanwhile.
    let has_departed = |slot| feed.covers(slot) && !cluster.view().shows(slot);
    let guard = seat.turn();
    let departed = Vec::from_iter(Slot::all().filter(|&slot| has_departed(slot)));
    drop(guard);
    for slot in departed {
        let mut cursor = Cursor::in_slot(slot, 0..node.engine.databases()).including_shut();
        loop {
            // Without replicas the slot must leave the set all the same, or its keys would stay.
            let _ = wait_while(node, || feed.has_deferred_much()).and_then(|()| wait_for_readers(node));
            let _guard = seat.turn();
            if !has_departed(slot) {
                break;
            }
            let mut keys = Vec::new();
            let db = cursor.step(&node.engine, |key| keys.push(key.name().to_vec()));
            let Some(db) = db.filter(|_| check_wanted(node).is_ok()) else {
                feed.slots.remove(slot);
                break;
            };
            if !keys.is_empty() {
                let names = keys.iter().map(Vec::as_slice);
                feed.say(db, &Vec::from_iter([&b"UNLINK"[..]].into_iter().chain(names)));
            }
        }
    }
}

/// The next slots of this shard that the replicas lack. The caller holds an execution guard or the global lock.
fn next_arrived(node: &Node, cluster: &MetadataHandle) -> Vec<Slot> {
    let view = cluster.view();
    let has_arrived = |slot: &Slot| !node.effects.feed.slots.contains(*slot) && view.shows(*slot);
    let mut slots = Vec::new();
    let mut keys = 0;
    for slot in Slot::all().filter(has_arrived).take(COPY_SLOTS_MAX) {
        slots.push(slot);
        keys += node.engine.count_slot(slot, || ()).0;
        if keys >= COPY_KEYS_MAX {
            break;
        }
    }
    slots
}

/// Sends the replicas all slots that they lack. If that fails, they resync.
fn copy_arrived(node: &Node, cluster: &MetadataHandle) {
    let feed = &node.effects.feed;
    let seat = node.engine.seat();
    let is_due = || {
        let _guard = seat.turn();
        check_wanted(node).is_ok() && !next_arrived(node, cluster).is_empty()
    };
    // The other replicas would get no changes while the copy waits for one that loads.
    while is_due() && wait_while(node, || feed.has_loading_follower()).is_ok() {
        let _copying = feed.slots.copying.lock();
        if let Err(error) = copy(node, cluster) {
            if check_wanted(node).is_ok() {
                tracing::warn!(%error, "Disconnecting Redis replicas: cannot send them the slots that have arrived");
            }
            feed.dismiss();
        }
        feed.end_copy();
    }
}

/// Takes a snapshot of the next arrived slots on another thread, and sends its keys.
fn copy(node: &Node, cluster: &MetadataHandle) -> io::Result<()> {
    let begin = || {
        if cluster.topology().layout() == Layout::Single {
            return Err(io::Error::other("commands may have spanned slots that the replicas lack"));
        }
        let slots = next_arrived(node, cluster);
        node.effects.feed.begin_copy(&slots);
        let mut hidden = vec![true; SLOT_COUNT.into()];
        for slot in slots {
            hidden[slot.index()] = false;
        }
        Ok(Contents { hidden, clock: node.effects.clock.reading(), ..Contents::default() })
    };
    let check = || {
        if node.effects.disk.writes_await_base() {
            return Err(io::Error::other("writes are waiting for a new base of the append log"));
        }
        check_wanted(node)
    };
    let directory = node.config.settings().dir.clone();
    let (pipe, pieces) = Pipe::new();
    thread::scope(|threads| {
        let taking = thread::Builder::new()
            .name("nuthatch-slots".to_owned())
            .spawn_scoped(threads, || node.snapshots.stream(pipe, &directory, begin, check))?;
        let sent = send_keys(node, pieces);
        match taking.join().map_err(|_| io::Error::other("the snapshot's thread has panicked"))? {
            // The reader has stopped first, and knows why.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => sent.and(Err(error)),
            taken => taken.and(sent),
        }
    })
}

fn send_keys(node: &Node, pieces: UnboundedReceiver<Piece>) -> io::Result<()> {
    let key_len = Cell::new(0);
    let input = Input { pieces, piece: None, at: 0, key_len: &key_len };
    let mut reader = RdbReader::new(input).map_err(io::Error::other)?;
    let mut out = BufWriter::with_capacity(WRITE_MAX, Output(node));
    let mut selected = None;
    loop {
        let _promised = headroom::scope();
        key_len.set(0);
        let Some(key) = reader.next_key().map_err(io::Error::other)? else { return out.flush() };
        write_saved_key(&key, &mut selected, admit, &mut out)?;
    }
}

fn admit(bytes: usize) -> bool {
    headroom::reserve(bytes, headroom::LONG_WAIT).is_ok()
}

/// Reads the snapshot, and obtains the memory for a large key, which the parser holds whole.
struct Input<'a> {
    pieces: UnboundedReceiver<Piece>,
    piece: Option<Piece>,
    at: usize,
    /// How many bytes of the current key were read.
    key_len: &'a Cell<usize>,
}

impl Read for Input<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.piece.as_ref().is_none_or(|piece| self.at == piece.bytes.len()) {
            // The parser's buffer may double with this piece.
            if !admit(self.key_len.get()) {
                return Err(io::Error::other("a large value does not fit in the free memory"));
            }
            let Some(piece) = self.pieces.blocking_recv() else { return Ok(0) };
            (self.piece, self.at) = (Some(piece), 0);
        }
        let mut rest = self.piece.as_ref().map_or(&[][..], |piece| &piece.bytes[self.at..]);
        let len = rest.read(out)?;
        self.at += len;
        self.key_len.set(self.key_len.get() + len);
        Ok(len)
    }
}

/// Writes to the replicas as fast as they read.
struct Output<'a>(&'a Node);

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        wait_for_readers(self.0)?;
        let len = bytes.len().min(WRITE_MAX);
        self.0.effects.feed.send_copy(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
