//! The source's side: slots are copied out of the engine while clients go on, and given up when the target has all.
//!
//! The stream is made of what `reader` yields: pieces of the slots, and between them what the log of effects has of
//! them. It is never divided by records, only by length, and never longer than what the machine lets be on its way, so that
//! the queue to the target needs no limit of its own. Each slot's digests follow its last piece.
//!
//! Before the slots are given up, commands about them wait, and their gates are shut; from then on what happens to them is the
//! metadata group's word alone.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_cluster::migration::source::{Facts, Said, Source, Step};
use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::standby::checkpoint::Note;
use nuthatch_cluster::topology::{AbortReason, ClusterVersion, Migration, MigrationId, Topology};
use nuthatch_engine::Engine;
use nuthatch_engine::record::Group;
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::rpc::migration_frame::Frame;
use nuthatch_proto::rpc::{MigrationEnd, MigrationFrame, MigrationGreeting, MigrationRecords};
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, spawn_blocking};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt};

use super::reader::{Job, Reader, Reading};
use super::{BURST, clocks, give_up, limits};
use crate::cluster::metadata::migration::progress::{Migrations, Progress, Stage};
use crate::cluster::replication::driver::{Core, Shares, grown, now};
use crate::cluster::replication::standby::LocalPrimary;
use crate::cluster::replication::wire;
use crate::cluster::shard::Replication;
use crate::sys::clock;
use crate::sys::failpoints::Place;
use crate::sys::memory::Exempt;
use crate::sys::mutation::is_broken;
use crate::telemetry::totals::Total;
use crate::transport::peers::{CallError, Client, PeerAddress};

/// How often the machine is asked while nothing happens.
const PAUSE: Duration = Duration::from_millis(2);

/// How long the gates may be in use before this thread does something else.
const GATES_WITHIN: Duration = Duration::from_millis(1);

/// How long the target may take to take the call.
const BEGIN_DEADLINE: Duration = Duration::from_secs(3);

/// The most bytes of records in a frame. Each side hears the other once per frame, so on a slow link a long one looks like
/// silence. A worker's share of a round fits.
const FRAME_MAX: usize = 384 * 1024;

/// A migration out of this shard.
#[derive(Debug)]
pub(super) struct Outgoing {
    migration: Migration,
    machine: Source,
    /// No other migration uses it meanwhile: this one's pings and handover would wait behind that one's window.
    pub(super) connection: Option<(PeerAddress, Client)>,
    /// None while another thread has it.
    reader: Option<Reader>,
    /// Where the log ended when the gates were shut.
    shut: Option<ReplicationOffset>,
    /// The standby checkpoints of the slots, which end the stream.
    checkpoints: Bytes,
    /// The lease clock when commands began to wait.
    paused: Option<u64>,
    /// How many bytes were sent.
    sent: u64,
    ready: VecDeque<Frame>,
    notes: Arc<Migrations>,
    /// Writes to the slots wait, so that the stream catches up.
    brakes: bool,
    replication: Arc<Replication>,
    task: AbortHandle,
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.task.abort();
        self.brake(false);
        if let Some(paused) = self.paused {
            let waited = clock::lease().saturating_sub(paused);
            let (id, slots) = (self.migration.id.0, self.migration.slot_count());
            tracing::info!(migration = id, slots, paused_ms = waited, "Handover pause ended");
            self.notes.note(self.migration.id, |progress| progress.waited = waited);
        }
    }
}

/// What there is to do next.
enum Next {
    Frame(Frame),
    /// Nothing before something happens.
    Nothing,
    /// Ask again: frames may have become ready.
    Again,
    /// Have another thread do that job up to there in the log.
    Aside(Job, ReplicationOffset),
    /// Have commands wait, and shut the gates.
    Shut,
    /// Ask for an abort, and wait for what is decided.
    GiveUp(AbortReason),
    /// The migration is decided.
    Over,
}

impl Outgoing {
    /// Greets the target.
    pub(super) fn begin(core: &Shares, topology: &Topology, migration: &Migration) {
        let target = topology.shard(migration.to).and_then(|shard| topology.node(shard.primary.node));
        let Some(target) = target else { return };
        let (address, reader) = {
            let core = &mut *core.borrow_mut();
            // A copy of a slot has what came before; what comes after it must be heard.
            core.migrations.owns_log |= !core.effects.is_logged();
            core.effects.keep_log(true);
            (core.shared.members.address_of(target), Reader::new(migration))
        };
        tracing::info!(migration = migration.id.0, slots = migration.slot_count(), to = %address, "Sending slots");
        let greeting = MigrationGreeting {
            group_id: topology.group().0.to_vec().into(),
            id: migration.id.0,
            from_epoch: migration.from_epoch.0,
            to_epoch: migration.to_epoch.0,
            applied: topology.applied().0,
        };
        let task = tokio::task::spawn_local(converse(core.clone(), migration.id, address, greeting));
        let outgoing = Self {
            migration: migration.clone(),
            machine: Source::new(
                now(),
                limits(&core.borrow().shared).after_timeouts(core.borrow().migrations.timeouts),
            ),
            connection: None,
            reader: Some(reader),
            shut: None,
            checkpoints: Bytes::new(),
            paused: None,
            sent: 0,
            ready: VecDeque::new(),
            notes: Arc::clone(&core.borrow().shared.migrations),
            brakes: false,
            replication: Arc::clone(&core.borrow().shared.replication),
            task: task.abort_handle(),
        };
        let core = &mut *core.borrow_mut();
        core.migrations.outgoing.insert(migration.id, outgoing);
        core.set_capacity();
    }

    fn brake(&mut self, is_on: bool) {
        if std::mem::replace(&mut self.brakes, is_on) != is_on {
            self.replication.pause.brake(&self.migration, is_on);
        }
    }

    /// Notes how far it is, for whoever asks.
    fn report(&self, facts: &Facts, keys: u64) {
        let stage = match self.machine.is_pausing() {
            true => Stage::Pausing,
            false if facts.copied => Stage::Following,
            false if self.sent > 0 => Stage::Copying,
            false => Stage::Waiting,
        };
        let (sent, held) = self.machine.progress();
        self.notes.note(self.migration.id, |progress| {
            *progress = Progress { stage: progress.stage.max(stage), sent, held, keys, ..*progress };
        });
    }

    /// Makes records ready.
    fn send_records(&mut self, mut records: Bytes) {
        let keys = self.reader.as_ref().map_or(0, Reader::keys);
        while !records.is_empty() {
            let part = records.split_to(records.len().min(FRAME_MAX));
            self.send(
                part.len() as u64,
                Frame::Records(MigrationRecords { start: self.sent, records: part, keys }),
            );
        }
    }

    /// Makes ready what was read.
    fn say(&mut self, reading: Result<Reading, AbortReason>) {
        let reading = match reading {
            Ok(reading) => reading,
            Err(reason) => return self.machine.hear(now(), Said::Failed(reason)),
        };
        self.machine.note_read(reading.copied);
        for records in reading.records {
            self.send_records(records);
        }
        // The window does not count a whole slot's digest, so a run of them would delay the handover. The key counts at the end
        // check empty slots.
        for sum in reading.sums.into_iter().filter(|sum| sum.keys > 0) {
            self.send(wire::sum_length(&sum), Frame::Sum(sum));
        }
    }

    /// What the slots hold behind their shut gates.
    fn conclusion(&self, engine: &Engine) -> MigrationEnd {
        let slots = self.migration.slots.iter().flat_map(|range| range.slots());
        MigrationEnd {
            end: self.sent,
            keys: slots.map(|slot| engine.count_slot(slot, || ()).0 as u64).collect(),
        }
    }

    /// Makes ready a frame that is so many bytes of the stream.
    fn send(&mut self, bytes: u64, frame: Frame) {
        self.sent += bytes;
        self.machine.note_sent(now(), bytes);
        self.ready.push_back(frame);
    }
}

async fn converse(core: Shares, id: MigrationId, address: PeerAddress, greeting: MigrationGreeting) {
    let (out, frames) = mpsc::unbounded_channel();
    // The queue is new.
    let _ = out.send(MigrationFrame { frame: Some(Frame::Greeting(greeting)) });
    let hearing = async {
        if let Err(why) = hear(&core, id, &address, frames).await {
            tracing::debug!(migration = id.0, to = %address, reason = %why, "Migration stream ended");
        }
        if let Some(outgoing) = core.borrow_mut().migrations.outgoing.get_mut(&id) {
            outgoing.machine.lose();
        }
    };
    tokio::join!(hearing, tell(&core, id, &out));
}

/// gRPC copies frames into buffers that grow by doubling. With a slow target it holds three: one partly sent, one that waits for
/// the flow-control window, and one being filled. No key is evicted for them.
fn with_exempt_buffers(
    frames: mpsc::UnboundedReceiver<MigrationFrame>,
) -> impl Stream<Item = MigrationFrame> {
    let mut exempt = Exempt::default();
    let mut longest = 0;
    UnboundedReceiverStream::new(frames).map(move |frame| {
        longest = frame.encoded_len().max(longest);
        exempt.resize(3 * 2 * longest);
        frame
    })
}

/// Hears what the target says, until it says no more.
async fn hear(
    core: &Shares,
    id: MigrationId,
    address: &PeerAddress,
    frames: mpsc::UnboundedReceiver<MigrationFrame>,
) -> Result<(), String> {
    let mut client = core.borrow_mut().connect(id, address).map_err(|error| error.to_string())?;
    let data_clock = Arc::clone(&core.borrow().effects.clock);
    let asked = data_clock.now();
    let begun = timeout(BEGIN_DEADLINE, client.migrate(with_exempt_buffers(frames))).await;
    let begun = begun.map_err(|_| "timed out".to_owned())?;
    let (headers, mut answers, _) = begun.map_err(|status| status.message().to_owned())?.into_parts();
    // Nothing is read before the target's first answer.
    if let Some(Outgoing { reader: Some(reader), .. }) = core.borrow_mut().migrations.outgoing.get_mut(&id) {
        reader.set_time_shift(clocks::shift_to_target(&data_clock, asked, &headers));
    }
    core.borrow().migrations.failpoints.reach(Place::SourceGreeted);
    while let Some(answer) = answers.next().await {
        let answer = answer.map_err(|status| status.message().to_owned())?;
        let said = wire::migration_answer(answer).map_err(|unsound| unsound.to_string())?;
        let core = &mut *core.borrow_mut();
        core.shared.migrations.note(id, |progress| progress.heard = clock::now());
        let Some(outgoing) = core.migrations.outgoing.get_mut(&id) else { return Ok(()) };
        outgoing.machine.hear(now(), said);
        core.stirred.send_replace(());
    }
    Ok(())
}

/// Does what the machine says, until the migration is decided.
async fn tell(core: &Shares, id: MigrationId, out: &mpsc::UnboundedSender<MigrationFrame>) {
    let (mut stirred, mut resumed) = (core.borrow().stirred.subscribe(), clock::monotonic());
    loop {
        stirred.mark_unchanged();
        let next = core.borrow_mut().go_on_with(id);
        match next {
            // Who does not take it any more is lost, and `hear` knows.
            Next::Frame(frame) => {
                let place = place_behind(&frame);
                Total::MigrationBytesOut.add(frame.encoded_len() as u64);
                let _ = out.send(MigrationFrame { frame: Some(frame) });
                core.borrow().migrations.failpoints.reach(place);
            }
            Next::Nothing => {
                tokio::select! {
                    _ = stirred.changed() => {}
                    () = sleep(PAUSE) => {}
                }
            }
            Next::Again => {}
            Next::Aside(job, end) => read_aside(core, id, job, end).await,
            Next::Shut => shut(core, id).await,
            Next::GiveUp(reason) => {
                if reason == AbortReason::PauseOverrun {
                    core.borrow().migrations.failpoints.reach(Place::SourceOverdue);
                }
                give_up(&core.borrow().shared, id, reason);
                if is_broken(Mutation::OwnTimer) {
                    take_back(&core.borrow(), id);
                }
            }
            Next::Over => return,
        }
        if resumed.elapsed() >= BURST {
            tokio::task::yield_now().await;
            resumed = clock::monotonic();
        }
    }
}

/// Has other threads do a job. The frames of the last one are sent meanwhile.
async fn read_aside(core: &Shares, id: MigrationId, job: Job, end: ReplicationOffset) {
    let reader =
        core.borrow_mut().migrations.outgoing.get_mut(&id).and_then(|outgoing| outgoing.reader.take());
    let Some(mut reader) = reader else { return };
    let (engine, effects) = (Arc::clone(&core.borrow().engine), Arc::clone(&core.borrow().effects));
    let rate = core.borrow().shared.views.rules().migration_max_rate;
    let work = move || (reader.read(job, &engine, &effects.log, end, rate), reader);
    // An error means that the node is stopping.
    let Ok((reading, reader)) = spawn_blocking(work).await else { return };
    let was_blocked = reading.as_ref().is_ok_and(|reading| reading.was_blocked);
    core.borrow_mut().note_read(id, job, reader, reading);
    if was_blocked {
        sleep(PAUSE).await;
    }
}

/// Where a test may interfere when that was sent.
fn place_behind(frame: &Frame) -> Place {
    match frame {
        Frame::Greeting(_) => Place::SourceGreeted,
        Frame::Records(_) | Frame::Sum(_) => Place::SourceCopying,
        Frame::End(_) => Place::SourceGranted,
    }
}

/// Has commands about the slots wait, and their gates shut.
async fn shut(core: &Shares, id: MigrationId) {
    let shared = {
        let core = &mut *core.borrow_mut();
        let Some(outgoing) = core.migrations.outgoing.get_mut(&id) else { return };
        outgoing.paused = Some(clock::lease());
        if !is_broken(Mutation::OpenGates) {
            core.shared.replication.pause.hold_slots(id, outgoing.migration.slots.clone());
        }
        Arc::clone(&core.shared)
    };
    // Whoever looked before finds them shut, and waits like the others.
    let parted = loop {
        let parted = core.borrow_mut().shut_gates(id);
        match parted {
            Some(parted) => break parted,
            // A script or a slow command runs. It may take long, and this thread has others to answer.
            None => sleep(PAUSE).await,
        }
        // Nor may the clients of the other slots wait for it.
        if let Some(reason) = core
            .borrow_mut()
            .migrations
            .outgoing
            .get_mut(&id)
            .and_then(|outgoing| outgoing.machine.give_up(now()))
        {
            return give_up(&shared, id, reason);
        }
    };
    if !parted {
        // It was decided meanwhile.
        let topology = Arc::clone(&shared.view().topology);
        let undecided = |id| topology.migration(id).is_some_and(Migration::is_syncing);
        return shared.replication.pause.let_slots_go(undecided);
    }
    // The machine that says what is on the replicas hears of the last changes too.
    grown(core);
    let core = &mut *core.borrow_mut();
    let end = core.effects.log.end();
    if let Some(outgoing) = core.migrations.outgoing.get_mut(&id) {
        outgoing.shut = Some(end);
    }
    // With `appendfsync always` the commit needs a sync, and no client may be waiting for the last records.
    if core.effects.log.has_receipts.load(Ordering::Relaxed)
        && core.member.as_ref().is_some_and(|(_, member)| member.disk().strict)
    {
        core.effects.disk.request_sync();
    }
    core.migrations.failpoints.reach(Place::SourceShut);
}

/// Serves the slots again although nobody has agreed to that: for tests that break this rule.
fn take_back(core: &Core, id: MigrationId) {
    let view = core.shared.view();
    core.gates.lock().take_back(id, &view.topology, &view.standing);
    core.shared.replication.pause.let_slots_go(|other| other != id);
}

impl Core {
    /// Gives a migration an idle connection to its target, or a new one.
    fn connect(&mut self, id: MigrationId, address: &PeerAddress) -> Result<Client, CallError> {
        // The previous release knows no preface. A later migration must not inherit a connection without one.
        if self.shared.view().topology.version() < ClusterVersion::V9 {
            return self.shared.peers.migration_client(address, false);
        }
        let idle = &mut self.migrations.idle;
        let client = match idle.iter().position(|(to, _)| to == address) {
            Some(index) => idle.remove(index).1,
            None => self.shared.peers.migration_client(address, true)?,
        };
        if let Some(outgoing) = self.migrations.outgoing.get_mut(&id) {
            outgoing.connection = Some((address.clone(), client.clone()));
        }
        Ok(client)
    }

    /// Shuts the gates and takes the slots' checkpoints. Returns whether the migration is undecided, or `None` if that has to wait.
    fn shut_gates(&mut self, id: MigrationId) -> Option<bool> {
        let (mut gates, log) = (self.gates.try_lock_for(GATES_WITHIN)?, &self.effects.log);
        let (_guard, view) = (self.seat.try_turn()?, self.shared.view());
        if !self.effects.is_paired() {
            return gates.part_with(&view.topology, id);
        }
        let _staging = log.staging.try_lock_for(GATES_WITHIN)?;
        let is_undecided = gates.part_with(&view.topology, id)?;
        if let Some(outgoing) = self.migrations.outgoing.get_mut(&id).filter(|_| is_undecided) {
            let primary = LocalPrimary::new(&self.engine, &self.effects, &view)?;
            let slots = Vec::from_iter(outgoing.migration.slots.iter().flat_map(|range| range.slots()));
            let note = Note::for_handover(&self.effects.standby.pair(), &primary, &slots, |seal| {
                log.append_note(seal)
            });
            outgoing.checkpoints = Group::with_note(&note.encode_to_vec(), Vec::new()).into();
        }
        Some(is_undecided)
    }

    fn go_on_with(&mut self, id: MigrationId) -> Next {
        let others_wait = self
            .migrations
            .outgoing
            .iter()
            .any(|(other, outgoing)| *other != id && outgoing.machine.is_pausing());
        // One round at a time has all the workers.
        let other_reads = self.migrations.outgoing.values().any(|outgoing| outgoing.reader.is_none());
        let Some(outgoing) = self.migrations.outgoing.get_mut(&id) else { return Next::Over };
        // A round that ended during another migration's handover must not get ahead of that one's last records.
        if (!others_wait || outgoing.machine.is_pausing())
            && let Some(frame) = outgoing.ready.pop_front()
        {
            return Next::Frame(frame);
        }
        let end = outgoing.shut.unwrap_or_else(|| self.effects.log.end());
        let Some(reader) = &outgoing.reader else { return Next::Over };
        let shut = outgoing.shut.is_some();
        let rests = other_reads || self.migrations.pace.pauses(clock::monotonic());
        // Inherited receipts were committed before this primary began to serve.
        let awaits_receipts = self.effects.log.has_receipts.load(Ordering::Relaxed)
            && self.member.as_ref().is_none_or(|(_, member)| member.commit() < end);
        let facts = Facts { shut, others_wait, rests, awaits_receipts, ..reader.facts(end) };
        let keys = reader.keys();
        outgoing.report(&facts, keys);
        let brakes = outgoing.machine.brakes(now(), &facts);
        outgoing.brake(brakes);
        match outgoing.machine.step(now(), &facts) {
            Step::Wait => Next::Nothing,
            // A script has the global lock. The reader stays here, so that the target gets its pings.
            Step::Read | Step::MakeUp if self.seat.try_turn().is_none() => Next::Nothing,
            Step::Read => Next::Aside(Job::Read, end),
            Step::MakeUp => Next::Aside(Job::MakeUp, end),
            Step::Follow => {
                let Some(reader) = outgoing.reader.as_mut().filter(|reader| reader.is_near(end)) else {
                    return Next::Aside(Job::Follow, end);
                };
                let reading = reader.read(Job::Follow, &self.engine, &self.effects.log, end, None);
                outgoing.say(reading);
                Next::Again
            }
            Step::Ping => Next::Frame(Frame::Records(MigrationRecords {
                start: outgoing.sent,
                records: Bytes::new(),
                keys,
            })),
            Step::Shut => Next::Shut,
            Step::Conclude => {
                self.shared.migrations.note(id, |progress| progress.stage = Stage::Granted);
                let records = std::mem::take(&mut outgoing.checkpoints);
                outgoing.send_records(records);
                outgoing.ready.push_back(Frame::End(outgoing.conclusion(&self.engine)));
                Next::Again
            }
            Step::GiveUp(reason) => Next::GiveUp(reason),
        }
    }

    /// Takes the reader back with what it has read, and notes the pause that this has earned.
    fn note_read(
        &mut self,
        id: MigrationId,
        job: Job,
        reader: Reader,
        reading: Result<Reading, AbortReason>,
    ) {
        let Some(outgoing) = self.migrations.outgoing.get_mut(&id) else { return };
        let before = outgoing.sent;
        outgoing.reader = Some(reader);
        outgoing.say(reading);
        if job == Job::Read {
            let rate = self.shared.views.rules().migration_max_rate;
            self.migrations.pace.copied(clock::monotonic(), outgoing.sent - before, rate);
        }
    }
}
