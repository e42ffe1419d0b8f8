//! All data of the primary: it comes in, is decoded as it comes, and replaces what was here.
//!
//! Memory holds little of its encoding. A node that has keys keeps them until the snapshot is verified ([`super::staging`]).
//! Clients are answered LOADING from the deletion until all new data is there. A load that fails leaves nothing behind: a part
//! of the data would be taken for all of it.
//!
//! With `repl-diskless-load swapdb` a standalone node loads it beside its data instead, and serves the old keys until it is whole.
//!
//! In a cluster this node may have replicas of its own. They are told key by key, as of any change. One of them may become the
//! primary meanwhile, so the cluster agrees first that the shard has a part only (`import`).
//!
//! The primary hears of us each second meanwhile, or it would take us for gone while we are at work.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nuthatch_config::DisklessLoad;
use nuthatch_engine::libraries::Libraries;
use nuthatch_engine::{Context, EffectSink, Engine, LoadError, Loaded, NoEffects, Rng, Stats, Wanted};

use super::Resigned;
use super::framing::{Extent, NoData};
use super::handshake::Position;
use super::pulse::{Beat, Pulse};
use super::staging::{CannotStage, Staging, has_keys};
use super::wire::{Broken, Wire};
use crate::cluster::metadata::propose::ProposeError;
use crate::dispatch::thread::{READ_LEN, Thread};
use crate::effects::feed::backlog;
use crate::ops::{import, libraries};
use crate::state::Node;
use crate::state::role::{Phase, Transfer};
use crate::storage::rdb_version::VersionCheck;
use crate::sys::data_clock::Offsets;
use crate::sys::memory::BUDGET;
use crate::sys::{clock, headroom};

/// Why the data did not come in.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failed {
    /// The connection.
    #[error(transparent)]
    Broken(#[from] Broken),
    /// What announces it.
    #[error(transparent)]
    NoData(#[from] NoData),
    /// The data itself.
    #[error("cannot load the primary's snapshot: {0}")]
    Data(#[from] LoadError),
    #[error(transparent)]
    Staging(#[from] CannotStage),
    /// This node takes nothing in any more.
    #[error(transparent)]
    Resigned(#[from] Resigned),
    /// The cluster does not know that a part is all that there will be for some time.
    #[error(transparent)]
    Undecided(#[from] ProposeError),
}

/// The data as it comes in.
struct Incoming<'w, 'r> {
    node: &'w Node,
    wire: &'w mut Wire<'r>,
    extent: Extent,
    read: u64,
    pulse: Pulse,
    patience: Duration,
    /// Why nothing comes any more.
    broken: Option<Broken>,
}

impl Incoming<'_, '_> {
    /// Has some bytes of the data in the wire's buffer, unless it is at its end.
    fn await_some(&mut self) -> Result<usize, Broken> {
        loop {
            let within = self.extent.within(self.read, self.wire.connection.unused().len());
            if within > 0 || self.extent.length() == Some(self.read) {
                return Ok(within);
            }
            match self.pulse.beat(clock::monotonic(), self.patience) {
                Beat::Gone => return Err(Broken::Silent(self.patience)),
                Beat::Speak => self.speak()?,
                Beat::Wait(pause) => {
                    if self.wire.fill(pause)? {
                        self.pulse.heard(clock::monotonic());
                        self.note();
                    }
                }
            }
        }
    }

    /// A newline is no command: it only says that we are there.
    fn speak(&mut self) -> Result<(), Broken> {
        self.wire.send(b"\n", self.patience)?;
        self.pulse.spoke(clock::monotonic());
        Ok(())
    }

    fn note(&self) {
        let (total, read) = (self.extent.length(), self.read);
        let transfer = Transfer { total, read, heard: clock::now() };
        self.node.role.note(Phase::Transfer, |standing| standing.transfer = transfer);
    }
}

impl Read for Incoming<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        // Also when bytes come so fast that nobody waits for them.
        let spoken = match self.pulse.beat(clock::monotonic(), Duration::MAX) {
            Beat::Speak => self.speak(),
            Beat::Wait(_) | Beat::Gone => Ok(()),
        };
        if Resigned::check(&self.node.engine).is_err() {
            return Err(io::Error::other(Resigned));
        }
        super::await_replicas(self.node);
        match spoken.and_then(|()| self.await_some()) {
            Ok(within) => {
                let len = within.min(out.len());
                out[..len].copy_from_slice(self.wire.connection.consume(len));
                self.read += len as u64;
                Ok(len)
            }
            Err(broken) => {
                self.broken = Some(broken);
                Err(io::Error::other("the connection is closed"))
            }
        }
    }
}

/// A staged snapshot. Reading it keeps the link alive.
struct Staged<'w, 'r> {
    node: &'w Node,
    wire: &'w mut Wire<'r>,
    file: File,
    pulse: Pulse,
}

impl Read for Staged<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        Resigned::check(&self.node.engine).map_err(io::Error::other)?;
        if self.node.is_ending() {
            return Err(io::Error::other("the node is shutting down"));
        }
        if self.pulse.beat(clock::monotonic(), Duration::MAX) == Beat::Speak {
            // The old data is gone by now, so a broken link must not stop the load.
            let _ = self.wire.send(b"\n", Duration::from_secs(1));
            self.pulse.spoke(clock::monotonic());
        }
        super::await_replicas(self.node);
        self.file.read(out)
    }
}

/// Fails before a second copy of the data exhausts the memory.
struct WithinMemory<R> {
    input: R,
    unchecked: usize,
}

impl<R: Read> Read for WithinMemory<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let is_due = self.unchecked >= READ_LEN;
        self.unchecked %= READ_LEN;
        if is_due && headroom::is_system_exhausted() {
            return Err(io::Error::other(
                "it does not fit in memory beside the old data; set repl-diskless-load disabled",
            ));
        }
        self.input.read(out).inspect(|len| self.unchecked += len)
    }
}

/// Changes data. In a cluster the node's own replicas hear of it.
fn change<R>(thread: &Thread, work: impl FnOnce(&mut Context<'_>) -> R) -> R {
    let heard: &dyn EffectSink = if thread.node.in_cluster() { &thread.tap } else { &NoEffects };
    let changed = thread.node.effects.clock.with_context(heard, work);
    thread.tap.bring_in();
    changed
}

/// Deletes all data, while others stand still. What a copy has is its primary's business.
fn clear(thread: &Thread) -> Result<(), Resigned> {
    let node = &*thread.node;
    Resigned::check(&node.engine)?;
    change(thread, |cx| node.engine.clear(cx));
    libraries::install(node, Libraries::default());
    Ok(())
}

/// Deletes what has come, and what there was before.
pub(super) fn discard(thread: &Thread) {
    let node = &*thread.node;
    if node.engine.stand_still(|| clear(thread)).is_ok() {
        tracing::info!("The import stopped during the snapshot; deleted the incomplete data");
    }
    node.freeing.wake();
}

/// Takes the primary's data in place of our own.
pub(super) fn receive(
    thread: &Thread,
    wire: &mut Wire<'_>,
    wanted: Wanted,
    position: &Position,
    time: Offsets,
) -> Result<Loaded, Failed> {
    let node = &*thread.node;
    let patience = Duration::from_secs(node.config.settings().replication.timeout);
    let extent = loop {
        if let Some(extent) = Extent::announced(&wire.line(patience)?)? {
            break extent;
        }
    };
    let engine = &node.engine;
    // A slow replica of this node must not hold the load up with a snapshot of the old data.
    node.effects.feed.disconnect();
    if !node.in_cluster()
        && has_keys(engine)
        && node.config.settings().replication.diskless_load == DisklessLoad::SwapDb
        && may_hold_two_copies()
    {
        return swap(thread, position, time, |aside| {
            download(node, wire, extent, patience, |input| {
                let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
                let mut cx = time.context(clock::now(), &NoEffects, &mut stats, &mut rng);
                aside.load_some(&mut cx, WithinMemory { input, unchecked: 0 }, wanted)
            })
        });
    }
    let Some(mut staging) = Staging::if_needed(engine, &node.config.settings()) else {
        return replace(thread, wire, position, time, |wire| {
            download(node, wire, extent, patience, |input| {
                change(thread, |cx| engine.load_some(cx, input, wanted))
            })
        });
    };
    let verified = download(node, wire, extent, patience, |input| staging.fill(engine, input, wanted));
    // A disk error comes first: it also fails the verification.
    let file = staging.into_file()?;
    verified?;
    replace(thread, wire, position, time, |wire| {
        let input = BufReader::new(Staged { node, wire, file, pulse: Pulse::new(clock::monotonic()) });
        let loaded = change(thread, |cx| engine.load_some(cx, input, wanted));
        Resigned::check(engine)?;
        Ok(loaded?)
    })
}

/// Whether `memory-limit` leaves space for new data of the size of the old.
fn may_hold_two_copies() -> bool {
    let fits = BUDGET.process_limit().is_none() || BUDGET.data() <= headroom::available() as u64;
    if !fits {
        tracing::warn!(
            "Not using repl-diskless-load swapdb because two copies of the data exceed memory-limit"
        );
    }
    fits
}

/// Lets `load` fill a second engine, and replaces the node's data with it in one step.
fn swap(
    thread: &Thread,
    position: &Position,
    time: Offsets,
    load: impl FnOnce(&Engine) -> Result<Loaded, Failed>,
) -> Result<Loaded, Failed> {
    let node = &*thread.node;
    node.role.is_loading_aside.store(true, Ordering::Relaxed);
    let Ok((aside, ())) = node.engine.load_aside(|_| Ok::<_, Infallible>(()));
    let aside = Arc::new(aside);
    aside.set_loading_pause(headroom::pause_applying);
    aside.tune(node.config.settings().tuning);
    node.config.settings().apply_memory_rules(&aside);
    let received = node.freeing.control.compression.while_loading(&aside, || load(&aside));
    node.role.is_loading_aside.store(false, Ordering::Relaxed);
    let loaded = received?;
    let _none = node.snapshots.lock();
    node.engine.stand_still(|| {
        node.effects.disk.begin_resync();
        node.effects.clock.adopt(time);
        change(thread, |cx| node.engine.replace_with(cx, &aside));
        node.engine.set_source_dialect(aside.source_dialect());
        install(node, &loaded, position);
        node.effects.disk.end_resync();
    });
    node.freeing.wake();
    Ok(loaded)
}

/// Adopts what came with the keys, under the global lock.
fn install(node: &Node, loaded: &Loaded, position: &Position) {
    libraries::install(node, loaded.libraries.clone());
    node.role.awaits_indexes.store(true, Ordering::Relaxed);
    if !node.in_cluster() {
        let Position { replid, offset } = position.clone();
        let position = backlog::Position {
            replid,
            offset,
            db: loaded.stream_db.unwrap_or(0),
            dialect: node.engine.source_dialect(),
        };
        node.effects.feed.local_expiry.clear();
        node.effects.feed.demote(&node.engine, (loaded.passed_over == 0).then_some(position));
    }
}

/// Deletes the node's data and runs `load`, while clients are answered LOADING.
fn replace(
    thread: &Thread,
    wire: &mut Wire<'_>,
    position: &Position,
    time: Offsets,
    load: impl FnOnce(&mut Wire<'_>) -> Result<Loaded, Failed>,
) -> Result<Loaded, Failed> {
    let node = &*thread.node;
    wire.finish(import::begin_with_part(node.cluster.as_ref()))??;
    // A snapshot of the old data ends first, and none is taken of a part of the new.
    let _none = node.snapshots.lock();
    node.engine.stand_still(|| {
        Resigned::check(&node.engine)?;
        node.role.set_loading(true);
        if !node.in_cluster() {
            node.effects.disk.begin_resync();
            node.effects.clock.adopt(time);
        }
        // Whoever follows would miss what comes now.
        node.effects.feed.dismiss();
        clear(thread)
    })?;
    node.freeing.wake();
    let received = load(wire);
    node.engine.stand_still(|| {
        match &received {
            Ok(loaded) => install(node, loaded, position),
            // A node that has resigned keeps what it has.
            Err(_) => _ = clear(thread),
        }
        node.role.set_loading(false);
        // A transfer that shutdown interrupted leaves the files with the previous data.
        if !node.in_cluster() && (received.is_ok() || !node.is_ending()) {
            node.effects.disk.end_resync();
        }
    });
    received
}

/// Lets `parse` read the snapshot from the socket, and checks that it ends where announced.
fn download<T>(
    node: &Node,
    wire: &mut Wire<'_>,
    extent: Extent,
    patience: Duration,
    parse: impl FnOnce(VersionCheck<&mut Incoming<'_, '_>>) -> Result<T, LoadError>,
) -> Result<T, Failed> {
    let pulse = Pulse::new(clock::monotonic());
    let mut incoming = Incoming { node, wire, extent, read: 0, pulse, patience, broken: None };
    incoming.note();
    let loaded = parse(VersionCheck::new(&mut incoming));
    Resigned::check(&node.engine)?;
    if let Some(broken) = incoming.broken.take() {
        return Err(broken.into());
    }
    let loaded = loaded?;
    let read = incoming.read;
    while wire.connection.unused().len() < extent.tail() {
        if !wire.fill(patience)? {
            return Err(Broken::Silent(patience).into());
        }
    }
    extent.check(read, wire.connection.consume(extent.tail()))?;
    Ok(loaded)
}
