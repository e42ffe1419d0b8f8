//! `MC.READ`, `MC.UPDATE` and `MC.WRITE`: the operations on [Memcached items](nuthatch_proto::item).
//!
//! The request brings the header of the item's next version, so an outcome follows from the data and the arguments alone.
//! A changed item is written whole, which keeps it compressed. A string without a header, or a value of another type, is a miss,
//! and is replaced or deleted only by an operation that does not look at the old item.

#[cfg(test)]
mod tests;

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::item::{Header, Kind, Operation, Options, RELATIVE_EXPIRY_MAX, Report, State, Status};
use nuthatch_proto::resp::{Args, ReplyWriter};
use smallvec::SmallVec;

use super::allocation::{NO_MEMORY, admit};
use super::deadline::{Form, expire_key, expire_now, has_passed, persist_key};
use super::{CommandError, Handled};
use crate::base::notice::Classes;
use crate::engine::locked::{LockedSlots, NewDeadline};
use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::tuning::Uses;
use crate::value;

const INVALID: CommandError = CommandError::Other("ERR invalid operation or item");

/// An item that is being built. A counter needs no allocation.
type Draft = SmallVec<[u8; 64]>;

/// The report of a success, or the status of a failure.
type Outcome = Result<Report, Status>;

struct Request<'r, 'c, 's> {
    cx: &'r mut Context<'c>,
    slots: &'r mut LockedSlots<'s>,
    key: &'r [u8],
    operation: Operation,
    /// The next version, whole and in parts.
    item: &'r [u8],
    header: Header,
    data: &'r [u8],
    /// Only `MC.WRITE` is admitted as a command that needs memory.
    may_allocate: bool,
}

/// An item in the store.
#[derive(Clone, Copy)]
struct Found {
    header: Header,
    size: usize,
    expiry: Option<Timestamp>,
}

#[inline(never)]
pub(super) fn run(
    command: DataCommand,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    slots.engine().shared().note_item_command();
    let item = args.at(3);
    let (Some(operation), Some((header, data))) = (Operation::decode(args.at(2)), Header::split(item)) else {
        return Err(INVALID);
    };
    if command == DataCommand::McRead && operation.command() != command {
        return Err(INVALID);
    }
    let may_allocate = command == DataCommand::McWrite;
    let mut request = Request { cx, slots, key: args.at(1), operation, item, header, data, may_allocate };
    let outcome = match operation.kind {
        Kind::Get => match request.get(reply) {
            Some(()) => return Ok(()),
            None => request.create_lease()?,
        },
        Kind::Set | Kind::Add | Kind::Replace => request.store()?,
        Kind::Append | Kind::Prepend => request.concatenate()?,
        Kind::Delete => request.delete(),
        Kind::Increment | Kind::Decrement => request.count()?,
    };
    match outcome {
        Ok(report) if operation.options.contains(Options::REPORT) => reply.bulk(&report.encode()),
        Ok(_) => reply.integer(Status::Done as i64),
        Err(status) => reply.integer(status as i64),
    }
    Ok(())
}

/// The time that a Memcached expiry time means.
fn expiry_time(cx: &Context<'_>, time: i64) -> Option<Timestamp> {
    let form = match time {
        0 => return None,
        ..=RELATIVE_EXPIRY_MAX => Form::seconds("mc.write"),
        _ => Form::at_seconds("mc.write"),
    };
    let millis = form.deadline(time.clamp(-1, u32::MAX.into()), cx.now, cx.wall_offset).unwrap_or(0);
    Some(Timestamp(millis.max(0).unsigned_abs()))
}

fn ttl(cx: &Context<'_>, expiry: Option<Timestamp>) -> i64 {
    expiry.map_or(-1, |time| time.0.saturating_sub(cx.now.0).div_ceil(1000).cast_signed())
}

fn draft(header: Header, parts: &[&[u8]]) -> Draft {
    let mut item = Draft::with_capacity(Header::LEN + parts.iter().map(|part| part.len()).sum::<usize>());
    item.extend_from_slice(&header.encode());
    for part in parts {
        item.extend_from_slice(part);
    }
    item
}

/// Shows an entry's item and its data to `view`. `None` if it holds no item.
fn view_item<R>(entry: &Entry, view: impl FnOnce(Found, &[u8]) -> R) -> Option<R> {
    if entry.kind() != Some(value::Kind::String) {
        return None;
    }
    let string = entry.as_string().bytes();
    let (header, data) = Header::split(&string)?;
    Some(view(Found { header, size: data.len(), expiry: entry.deadline() }, data))
}

/// The first word of the data, as Memcached reads a counter.
fn counter_value(data: &[u8]) -> Option<u64> {
    let word = data.trim_ascii_start().split(u8::is_ascii_whitespace).next()?;
    str::from_utf8(word).ok()?.parse().ok()
}

impl Request<'_, '_, '_> {
    fn find<R>(&mut self, view: impl FnOnce(Found, &[u8]) -> R) -> Option<R> {
        view_item(self.slots.entry(self.cx, self.key)?, view)
    }

    fn is_name_taken(&mut self) -> bool {
        self.slots.entry(self.cx, self.key).is_some()
    }

    fn has(&self, option: Options) -> bool {
        self.operation.options.contains(option)
    }

    fn matches(&self, found: Found) -> bool {
        self.operation.compare.is_none_or(|token| token == found.header.token)
    }

    /// The expiry time that the operation gives, or else `old`.
    fn new_expiry(&self, old: Option<Timestamp>) -> Option<Timestamp> {
        self.operation.expiry.map_or(old, |time| expiry_time(self.cx, time))
    }

    /// The next header of an item that keeps its flags.
    fn next_header(&self, found: Found) -> Header {
        Header { flags: found.header.flags, ..self.header }
    }

    fn report(&self, header: Header, size: usize, expiry: Option<Timestamp>) -> Report {
        Report { header, size: size as u64, old_ttl: -1, ttl: ttl(self.cx, expiry), ..Report::default() }
    }

    #[inline]
    fn write(&mut self, item: &[u8], expiry: Option<Timestamp>) {
        let Self { cx, slots, key, .. } = self;
        if expiry.is_some_and(|time| has_passed(cx, time)) {
            return expire_now(cx, slots, key);
        }
        slots.set_string(cx, key, item, expiry.map_or(NewDeadline::Clear, NewDeadline::At));
        slots.notify(cx, Classes::STRING, "set", key);
        if expiry.is_some() {
            slots.notify(cx, Classes::GENERIC, "expire", key);
        }
    }

    fn remove(&mut self) -> bool {
        let was_present = self.slots.delete(self.cx, self.key);
        if was_present {
            self.slots.notify(self.cx, Classes::GENERIC, "del", self.key);
        }
        was_present
    }

    /// Creates the missing item with this data, if the operation asks for that.
    fn create(&mut self, data: &[u8]) -> Result<Outcome, CommandError> {
        let Some(time) = self.operation.create else { return Ok(Err(Status::Missing)) };
        if self.is_name_taken() {
            return Ok(Err(Status::NotStored));
        }
        if !self.may_allocate {
            return Err(NO_MEMORY);
        }
        let expiry = expiry_time(self.cx, time);
        self.write(&draft(self.header, &[data]), expiry);
        Ok(Ok(Report { is_created: true, ..self.report(self.header, data.len(), expiry) }))
    }

    fn create_lease(&mut self) -> Result<Outcome, CommandError> {
        let header = self.header;
        self.header.state |= State::LEASED;
        let created = self.create(b"")?;
        Ok(created.map(|report| Report { header, has_won: true, ..report }).or(Err(Status::Missing)))
    }

    /// 0 unless the eviction policy tracks the time of the last use.
    fn idle_seconds(&mut self) -> u64 {
        let shared = self.slots.engine().shared();
        let db = self.slots.db();
        match self.slots.entry_asked_about(self.cx, self.key) {
            Some(entry) if shared.uses(db) == Uses::Time => {
                shared.usage(db, entry, Uses::Time, self.cx.now).idle(self.cx.now) / 1000
            }
            Some(_) | None => 0,
        }
    }

    /// Writes the reply for a hit. `None` for a miss.
    fn get(&mut self, reply: &mut ReplyWriter<'_>) -> Option<()> {
        let idle = if self.has(Options::IDLE_TIME) { self.idle_seconds() } else { 0 };
        // A replica or a paused node changes nothing for a read.
        let may_lease = !self.cx.keep_expired && !self.slots.is_passive() && !self.slots.engine().is_frozen();
        let Self { cx, slots, key, operation, .. } = self;
        let is_unread = slots.entry_asked_about(cx, key).is_some_and(|entry| !entry.was_fetched());
        let no_touch = cx.no_touch;
        cx.no_touch |= operation.options.contains(Options::NO_TOUCH);
        let entry = slots.string_entry(cx, key);
        cx.no_touch = no_touch;
        let (expiry, leased) = view_item(entry.ok()??, |found, data| {
            let expiry = operation.expiry.map_or(found.expiry, |time| expiry_time(cx, time));
            let mut report = Report {
                header: found.header,
                size: found.size as u64,
                old_ttl: ttl(cx, found.expiry),
                ttl: ttl(cx, expiry),
                number: idle,
                is_unread,
                ..Report::default()
            };
            report.has_won = may_lease && wins_lease(cx, operation, &report);
            // A client that has this version already gets no data.
            let has_data =
                operation.options.contains(Options::DATA) && operation.compare != Some(found.header.token);
            answer(&report, if has_data { data } else { b"" }, reply);
            let header = Header { state: found.header.state | State::LEASED, ..found.header };
            (expiry, report.has_won.then(|| draft(header, &[data])))
        })?;
        // A reply that was too large is replaced by an error, or the command runs again.
        if reply.is_cut() {
            return Some(());
        }
        if let Some(item) = leased {
            self.write(&item, expiry);
        } else if expiry.is_some() && operation.expiry.is_some() {
            expire_key(cx, slots, key, expiry);
        } else if operation.expiry.is_some() {
            persist_key(cx, slots, key);
        }
        Some(())
    }

    fn store(&mut self) -> Result<Outcome, CommandError> {
        if !self.may_allocate {
            // The application takes the old value for replaced.
            if self.operation.overwrites() {
                self.remove();
            }
            return Err(NO_MEMORY);
        }
        let kind = self.operation.kind;
        if let Some(token) = self.operation.compare.filter(|_| kind != Kind::Add) {
            let Some(found) = self.find(|found, _| found) else { return Ok(Err(Status::Missing)) };
            if !self.matches(found) {
                return Ok(self.store_stale(found, token));
            }
        } else if kind != Kind::Set && self.is_name_taken() != (kind == Kind::Replace) {
            return Ok(Err(Status::NotStored));
        }
        let expiry = self.new_expiry(None);
        self.write(self.item, expiry);
        Ok(Ok(self.report(self.header, self.data.len(), expiry)))
    }

    /// Stores the value of a client whose token is out of date. The item keeps its expiry time and its lease.
    fn store_stale(&mut self, found: Found, token: u64) -> Outcome {
        let is_older = !found.header.state.contains(State::ORDERED_TOKEN) || token < found.header.token;
        if !self.has(Options::INVALIDATE) || token == 0 || !is_older {
            return Err(Status::Mismatch);
        }
        let state = self.header.state | State::STALE | (found.header.state & State::LEASED);
        let header = Header { state, ..self.header };
        self.write(&draft(header, &[self.data]), found.expiry);
        Ok(self.report(header, self.data.len(), found.expiry))
    }

    fn concatenate(&mut self) -> Result<Outcome, CommandError> {
        let added = self.data;
        if !self.may_allocate {
            return Err(NO_MEMORY);
        }
        let Some(found) = self.find(|found, _| found) else {
            return Ok(self.create(added)?.or(Err(Status::NotStored)));
        };
        if !self.matches(found) {
            return Ok(Err(Status::Mismatch));
        }
        let size = found.size + added.len();
        let is_too_large = self.operation.amount.is_some_and(|most| size as u64 > most);
        if is_too_large || Header::LEN + size > self.slots.tuned().string_max() {
            return Ok(Err(Status::NotStored));
        }
        admit(self.cx, size)?;
        let header = self.next_header(found);
        if self.operation.kind == Kind::Prepend {
            if let Some(item) = self.find(|_, data| draft(header, &[added, data])) {
                self.write(&item, found.expiry);
            }
        } else {
            // In place, so that replicas get only the addition.
            if let Some(mut string) = self.slots.string_mut(self.cx, self.key)? {
                string.write_at(self.cx, 0, &header.encode());
                if !added.is_empty() {
                    string.write_at(self.cx, Header::LEN + found.size, added);
                }
            }
            self.slots.notify(self.cx, Classes::STRING, "append", self.key);
        }
        Ok(Ok(self.report(header, size, found.expiry)))
    }

    fn delete(&mut self) -> Outcome {
        let keeps_item = self.operation.options.intersects(Options::INVALIDATE | Options::TOMBSTONE);
        if keeps_item || self.operation.compare.is_some() {
            let found = self.find(|found, _| found).ok_or(Status::Missing)?;
            if !self.matches(found) {
                return Err(Status::Mismatch);
            }
            if keeps_item {
                return self.invalidate(found);
            }
        }
        if self.remove() { Ok(Report::default()) } else { Err(Status::Missing) }
    }

    /// Marks the item as stale, drops its data, or both. Either frees its lease.
    fn invalidate(&mut self, found: Found) -> Outcome {
        if self.has(Options::INVALIDATE) {
            self.header.state |= State::STALE;
        }
        if self.has(Options::TOMBSTONE) {
            self.write(&self.header.encode(), self.new_expiry(None));
        } else {
            let header = self.next_header(found);
            let item = self.find(|_, data| draft(header, &[data])).ok_or(Status::Missing)?;
            self.write(&item, self.new_expiry(found.expiry));
        }
        Ok(Report::default())
    }

    fn count(&mut self) -> Result<Outcome, CommandError> {
        let Some((found, old)) = self.find(|found, data| (found, counter_value(data))) else {
            let number = self.operation.initial.unwrap_or(0);
            let created = self.create(itoa::Buffer::new().format(number).as_bytes())?;
            return Ok(created.map(|report| Report { number, ..report }));
        };
        if found.size > 0 && !self.matches(found) {
            return Ok(Err(Status::Mismatch));
        }
        let Some(old) = old else { return Ok(Err(Status::NotNumeric)) };
        let step = self.operation.amount.unwrap_or(1);
        let number = match self.operation.kind == Kind::Increment {
            true => old.wrapping_add(step),
            false => old.saturating_sub(step),
        };
        let header = self.next_header(found);
        let mut item = draft(header, &[itoa::Buffer::new().format(number).as_bytes()]);
        // As in Memcached, a number that gets shorter is padded.
        item.resize(item.len().max(Header::LEN + found.size), b' ');
        let expiry = self.new_expiry(found.expiry);
        self.write(&item, expiry);
        let report = self.report(header, item.len() - Header::LEN, expiry);
        Ok(Ok(Report { number, old_ttl: ttl(self.cx, found.expiry), ..report }))
    }
}

fn wins_lease(cx: &Context<'_>, operation: &Operation, report: &Report) -> bool {
    let left =
        if operation.options.contains(Options::RECACHE_AFTER_TOUCH) { report.ttl } else { report.old_ttl };
    let is_due = operation.recache.is_some_and(|time| (0..ttl(cx, expiry_time(cx, time))).contains(&left));
    let state = report.header.state;
    !state.contains(State::LEASED) && (is_due || state.contains(State::STALE))
}

/// One bulk string of the report and the data.
fn answer(report: &Report, data: &[u8], reply: &mut ReplyWriter<'_>) {
    reply.raw(b"$");
    reply.raw(itoa::Buffer::new().format(Report::LEN + data.len()).as_bytes());
    for part in [&b"\r\n"[..], &report.encode(), data, b"\r\n"] {
        reply.raw(part);
    }
}
