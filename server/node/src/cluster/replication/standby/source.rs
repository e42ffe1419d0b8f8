//! Makes the batches of one standby link from the log and the replicas' copier, as its [`Sender`] decides.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::num::NonZeroU64;

use nuthatch_cluster::standby::Primary;
use nuthatch_cluster::standby::checkpoint::Note;
use nuthatch_cluster::standby::frame::{Batch, Request};
use nuthatch_cluster::standby::sender::Sender;
use nuthatch_engine::record::Group;
use nuthatch_proto::ids::{LogIndex, ReplicationOffset};
use nuthatch_proto::slot::Slot;
use nuthatch_storage::Workers;

use super::LocalPrimary;
use super::ingest::{next_record, retain};
use crate::cluster::replication::pace::Pace;
use crate::cluster::replication::serve::copier::{Copier, Part};
use crate::effects::log::{EffectLog, Found};
use crate::sys::{clock, headroom};

/// A batch is sent at least this often, so that the standby's lag stays low on an idle cluster.
const HEARTBEAT_MS: u64 = 250;
/// About how many bytes of slots, and of the log, one batch reads.
const COPY_BUDGET: u64 = 256 * 1024;
const LOG_BUDGET: u64 = 1024 * 1024;
const SLOTS_PER_COPIER: usize = 1024;
/// So much of the log takes less time than a client's batch.
const QUICK_LEN: u64 = 64 * 1024;
const REQUESTS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Source {
    sender: Sender,
    requests: VecDeque<Request>,
    copier: Option<Copier>,
    pace: Pace,
    /// A time of the standby, and the lease clock when it arrived.
    peer_clock: Option<(u64, u64)>,
    /// The topology, the offset and the lease clock of the last batch.
    last: (LogIndex, u64, u64),
    /// The last batch ended before the commit offset.
    is_behind: bool,
}

impl Source {
    pub(crate) fn request(&mut self, request: Request) -> io::Result<()> {
        if self.requests.len() == REQUESTS_MAX || !request.is_within_limits() {
            return Err(io::Error::other("the requests exceed their limits"));
        }
        self.requests.push_back(request);
        Ok(())
    }

    pub(crate) fn set_peer_clock(&mut self, time: u64) {
        self.peer_clock = Some((time, clock::lease()));
    }

    pub(crate) fn is_streaming(&self, slot: Slot) -> bool {
        self.sender.is_streaming(slot)
    }

    fn is_copying(&self) -> bool {
        self.sender.to_copy().next().is_some()
    }

    /// Whether the next batch is due without a pause.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_behind || (self.is_copying() && !self.pace.pauses(clock::monotonic()))
    }

    /// Whether the next batch is short and waits for no lock.
    pub(crate) fn is_quick(&self, log: &EffectLog) -> bool {
        self.requests.is_empty() && !self.is_copying() && log.tip().0.saturating_sub(self.last.1) <= QUICK_LEN
    }

    /// The next batch and its records, if one is due. Slots are copied at `rate` bytes per second at most.
    pub(crate) fn next(
        &mut self,
        primary: &LocalPrimary<'_>,
        rate: Option<NonZeroU64>,
    ) -> io::Result<Option<(Batch, Vec<u8>)>> {
        let (view, log, now) = (primary.view, &primary.effects.log, clock::lease());
        let (index, pair, end) = (view.topology.changed(), view.topology.pair(), primary.end());
        let is_idle =
            (self.last.0, self.last.1) == (index, end) && self.requests.is_empty() && !self.is_copying();
        let has_lease = primary.commit().is_some() && view.replication.reign.has_lease();
        if !has_lease || (is_idle && now < self.last.2 + HEARTBEAT_MS) {
            return Ok(None);
        }
        if self.last.0 != index {
            self.sender.review(&|slot| view.served.has(slot), end);
        }
        if !self.requests.is_empty() {
            let accept = |request| self.sender.accept(&request, &pair, primary, |note| log.append_note(note));
            primary.exclusively(|| self.requests.drain(..).for_each(accept));
        }
        let echo = self.peer_clock.map_or(0, |(time, at)| time.saturating_add(now.saturating_sub(at + 1)));
        // During a handover, another shard may already take writes to these slots.
        if !view.replication.pause.holds_slot(None) {
            self.sender.mark(echo, end, &pair);
        }
        let mut records =
            if self.is_busy() && !self.is_behind { self.copy(primary, rate)? } else { Vec::new() };
        let cursor = self.read_log(primary, view.replication.reign.confirmed().0, &mut records)?;
        let mut batch = self.sender.finish(cursor, primary);
        (batch.echo, batch.clock) = (echo, primary.effects.clock.now().0);
        batch.wall_offset = primary.effects.clock.wall_offset().millis();
        self.last = (index, cursor, now);
        if !primary.is_current() {
            return Err(io::Error::other("the node is no longer the shard's primary"));
        }
        Ok(Some((batch, records)))
    }

    fn copy(&mut self, primary: &LocalPrimary<'_>, rate: Option<NonZeroU64>) -> io::Result<Vec<u8>> {
        let (sender, log) = (&mut self.sender, &primary.effects.log);
        let resumed = self
            .copier
            .take()
            .filter(|copier| sender.copying().is_some() && copier.in_progress() == sender.copying());
        let mut copier = resumed.unwrap_or_else(|| {
            sender.restart_copy();
            // A link has one slot in progress, because the standby buffers it beside its old copy.
            Copier::new(sender.to_copy().take(SLOTS_PER_COPIER).collect(), log.end(), Workers::new(1))
        });
        let (mut offset, mut records, mut sent) = (copier.cursor().0, Vec::new(), BTreeSet::new());
        // If the log has left the copier behind, its slot starts over.
        let Ok(read) = copier.read(primary.engine, log, COPY_BUDGET) else { return Ok(records) };
        self.pace.copied(clock::monotonic(), read.paced, rate);
        for part in read.parts {
            match part {
                Part::Log(passed) => offset += passed.len() as u64,
                Part::Records(piece) => append(&mut records, &piece)?,
                Part::Copied(first, last) => {
                    let slots = (first.number()..=last.number()).filter_map(Slot::new);
                    sent.extend(slots.filter(|slot| sender.copied(*slot, Some(offset), primary)));
                }
            }
        }
        sent.extend(copier.in_progress().filter(|slot| sender.copied(*slot, None, primary)));
        self.copier = sender.copying().map(|_| copier);
        retain(&mut records, |slot| sent.contains(&slot))?;
        Ok(records)
    }

    /// Appends the link's records from the log, and returns the offset up to which it has.
    fn read_log(&mut self, primary: &LocalPrimary<'_>, commit: u64, out: &mut Vec<u8>) -> io::Result<u64> {
        let log = &primary.effects.log;
        let mut cursor = self.sender.cursor(log.span().0.0, commit, primary);
        let last = primary.lineage.epoch_end(cursor).map_or(commit, |end| end.min(commit));
        let enough = last.min(cursor + LOG_BUDGET);
        // Whole chunks only: a batch must not end within a transaction.
        'log: while cursor < enough
            && let Found::Records(mut chunk) = log.read(ReplicationOffset(cursor))
        {
            chunk.truncate(usize::try_from(last - cursor).unwrap_or(usize::MAX));
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let (slot, len) = next_record(rest)?;
                let end = cursor + len as u64;
                if !Group::starts(rest) {
                    if self.sender.pass(slot, end) {
                        append(out, &rest[..len])?;
                    }
                } else if let Some(group) =
                    Group::read(rest).map_err(io::Error::other)?.filter(|group| !group.note.is_empty())
                {
                    let note = Note::parse(group.note).map_err(io::Error::other)?;
                    if let Some(stop) = self.sender.pass_note(&note, cursor..end, primary) {
                        cursor = stop;
                        break 'log;
                    }
                }
                (cursor, rest) = (end, &rest[len..]);
            }
        }
        self.is_behind = cursor < commit;
        Ok(cursor)
    }
}

fn append(out: &mut Vec<u8>, records: &[u8]) -> io::Result<()> {
    // Their frames take as much again.
    if records.len() >= headroom::LARGE && 3 * records.len() > headroom::available_in_system() {
        return Err(io::Error::other("a large value does not fit in the source's free memory"));
    }
    out.extend_from_slice(records);
    Ok(())
}
