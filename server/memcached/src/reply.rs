//! Reads the server's replies in pieces of any size, counts them, and writes them in the style of their requests.
//!
//! An item's data passes through without being gathered.

use nuthatch_proto::item::{Header, Kind, Report, Status};

use crate::queue::{Action, Answer, Entry, Error, Local, Style};
use crate::request::{Login, Session};
use crate::stats::{Counter, Host};
use crate::words::number;
use crate::{binary, meta, text};

/// The codes of errors which mean that no node can serve the key now.
const UNAVAILABLE: [&[u8]; 5] = [b"CLUSTERDOWN ", b"UNCERTAIN ", b"MASTERDOWN ", b"LOADING ", b"BUSY "];

/// A reply up to its data.
#[derive(Clone, Copy)]
enum Head<'a> {
    Ok,
    Null,
    Integer(u64),
    Error(&'a [u8]),
    /// The first bytes of a string, and how many follow.
    Bulk(&'a [u8], usize),
}

impl<'a> Head<'a> {
    /// The head at the start of `bytes`, with at most `prefix` bytes of a string, and its length. `None` if it is incomplete.
    #[inline]
    fn parse(bytes: &'a [u8], prefix: usize) -> Option<(Self, usize)> {
        let len = bytes.iter().position(|&byte| byte == b'\n')? + 1;
        let text = bytes.get(1..len.saturating_sub(2)).unwrap_or_default();
        let head = match bytes[0] {
            b'$' => match number::<usize>(text) {
                Some(size) => {
                    let start = bytes[len..].get(..size.min(prefix))?;
                    return Some((Self::Bulk(start, size - start.len()), len + start.len()));
                }
                None => Self::Null,
            },
            b':' => Self::Integer(number(text).unwrap_or(u64::MAX)),
            b'+' => Self::Ok,
            _ => Self::Error(text),
        };
        Some((head, len))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Replies {
    /// The start of a head.
    incomplete: Vec<u8>,
    /// So many of the next bytes go to the client, and so many after those do not.
    copied: usize,
    skipped: usize,
    /// An error has ended the reply to a `get` line, so its other keys get none.
    has_line_failed: bool,
    pub(crate) has_lost_invalidation: bool,
}

impl Replies {
    #[inline]
    pub(crate) fn is_between_replies(&self) -> bool {
        self.copied == 0 && self.skipped == 0
    }

    /// Translates the next bytes from the server, and answers the local requests whose turn comes.
    pub(crate) fn write(
        &mut self,
        mut resp: &[u8],
        session: &mut Session,
        host: &dyn Host,
        out: &mut Vec<u8>,
    ) {
        loop {
            let (data, rest) = resp.split_at(self.copied.min(resp.len()));
            if !data.is_empty() {
                out.extend_from_slice(data);
            }
            self.copied -= data.len();
            let skipped = self.skipped.min(rest.len());
            self.skipped -= skipped;
            resp = &rest[skipped..];
            if !self.is_between_replies() {
                return;
            }
            self.answer_local(session, host, out);
            let Some((&first, rest)) = resp.split_first() else { return };
            let is_get = session.queue.first().is_some_and(|(entry, _)| matches!(entry.action, Action::Get));
            let prefix = if is_get { Header::LEN } else { Report::LEN };
            if self.incomplete.is_empty()
                && let Some((head, len)) = Head::parse(resp, prefix)
            {
                self.answer(head, session, host, out);
                resp = &resp[len..];
            } else {
                let mut gathered = std::mem::take(&mut self.incomplete);
                gathered.push(first);
                resp = rest;
                match Head::parse(&gathered, prefix) {
                    Some((head, _)) => self.answer(head, session, host, out),
                    None => self.incomplete = gathered,
                }
            }
        }
    }

    #[inline]
    fn answer_local(&mut self, session: &mut Session, host: &dyn Host, out: &mut Vec<u8>) {
        while let Some((entry @ Entry { action: Action::Local(local), .. }, _)) = session.queue.first() {
            let fields;
            let answer = match local {
                Local::Done => Answer::Status(Status::Done),
                Local::Error(error) => Answer::Error(*error),
                Local::Stats(group) => {
                    fields = group.map(|group| host.stats(group)).unwrap_or_default();
                    Answer::Stats(&fields)
                }
            };
            self.render(entry, b"", answer, host, out);
            session.queue.pop();
        }
    }

    #[inline(always)]
    fn answer(&mut self, head: Head<'_>, session: &mut Session, host: &dyn Host, out: &mut Vec<u8>) {
        let data_len = if let Head::Bulk(_, len) = head { len } else { 0 };
        let rest = if let Head::Bulk(..) = head { data_len + "\r\n".len() } else { 0 };
        let Some((entry, echo)) = session.queue.first() else {
            // The server refuses the connection.
            if let Head::Error(text) = head {
                text::write_error(Error::Server(text), out);
            }
            self.skipped = rest;
            return;
        };
        let report = match head {
            Head::Bulk(start, _) if matches!(entry.action, Action::Get) => Header::split(start)
                .map(|(header, _)| Report { header, size: data_len as u64, ..Report::default() }),
            Head::Bulk(start, _) => Report::decode(start),
            Head::Ok | Head::Null | Head::Integer(_) | Head::Error(_) => None,
        };
        let answer = match (&report, head) {
            (Some(report), _) => Answer::Item(report, data_len),
            (None, Head::Error(text)) => interpret_error(entry.action, text, host),
            _ if matches!(entry.action, Action::Oversized) => Answer::Error(Error::TooLarge),
            (None, Head::Ok) => Answer::Status(Status::Done),
            (None, Head::Null | Head::Bulk(..)) => Answer::Status(Status::Missing),
            (None, Head::Integer(number)) => match Status::ALL.get(number as usize) {
                Some(Status::NotNumeric) => Answer::Error(Error::NotNumeric),
                Some(&status) => Answer::Status(status),
                None => Answer::Error(Error::Server(b"unexpected reply from the primary")),
            },
        };
        count(entry.action, answer, host);
        if self.render(entry, echo, answer, host, out) {
            // The text protocols end data with a line break, as RESP does.
            self.copied = if let Style::Binary { .. } = entry.style { data_len } else { rest };
        }
        self.skipped = rest - self.copied;
        if matches!(entry.action, Action::Login) && answer == Answer::Status(Status::Done) {
            session.login = Login::Settled;
        }
        session.queue.pop();
    }

    /// Writes a reply up to its data. Returns whether the item's data follows.
    #[inline(always)]
    fn render(
        &mut self,
        entry: Entry,
        echo: &[u8],
        answer: Answer<'_>,
        host: &dyn Host,
        out: &mut Vec<u8>,
    ) -> bool {
        match answer {
            Answer::Error(Error::TooLarge) => host.count(Counter::TooLarge),
            Answer::Error(Error::NoMemory) => host.count(Counter::NoMemory),
            Answer::Error(_) | Answer::Status(_) | Answer::Item(..) | Answer::Stats(_) => {}
        }
        match (entry.style, answer) {
            (Style::Value { .. }, _) if self.has_line_failed => {}
            (Style::Value { with_token }, Answer::Item(report, _)) => {
                text::write_value(echo, report, with_token, out);
                return true;
            }
            (Style::Value { .. }, Answer::Error(error)) => {
                text::write_error(error, out);
                self.has_line_failed = true;
            }
            (Style::End, _) if self.has_line_failed => self.has_line_failed = false,
            (Style::End, Answer::Error(error)) => text::write_error(error, out),
            (Style::End, _) => out.extend_from_slice(b"END\r\n"),
            (Style::Line(success), _) => text::write_line(entry.action, success, answer, out),
            (Style::Silent, Answer::Error(Error::WrongPassword)) => {}
            (Style::Silent, Answer::Error(error)) => {
                host.count(Counter::SilencedErrors);
                // A reset after each failed store would turn the misses of an outage into errors.
                self.has_lost_invalidation |= matches!(error, Error::Server(_))
                    && matches!(entry.action, Action::Flush | Action::Item { kind: Kind::Delete, .. });
            }
            (Style::Silent | Style::Value { .. }, _) => {}
            (Style::Meta { is_quiet }, _) => {
                let kind = if let Action::Item { kind, .. } = entry.action { kind } else { Kind::Set };
                return meta::write(kind, is_quiet, echo, answer, out);
            }
            (Style::Binary { opcode, opaque, .. }, _) => {
                return binary::write(opcode, opaque, echo, answer, out);
            }
        }
        false
    }
}

#[cold]
fn interpret_error<'a>(action: Action, text: &'a [u8], host: &dyn Host) -> Answer<'a> {
    let is_read = matches!(action, Action::Get | Action::Item { writes: false, .. });
    let (code, message) = text.split_at(text.iter().position(|&byte| byte == b' ').map_or(0, |at| at + 1));
    Answer::Error(match code {
        b"WRONGTYPE " if is_read => return Answer::Status(Status::Missing),
        _ if is_read && UNAVAILABLE.contains(&code) => {
            host.count(Counter::Unavailable);
            return Answer::Status(Status::Missing);
        }
        b"OOM " if !is_read => Error::NoMemory,
        b"WRONGPASS " => Error::WrongPassword,
        b"NOAUTH " => Error::Unauthenticated,
        b"NOPERM " => Error::Denied(message),
        b"ERR " => Error::Server(message),
        _ => Error::Server(text),
    })
}

#[inline]
fn count(action: Action, answer: Answer<'_>, host: &dyn Host) {
    let status = match answer {
        Answer::Item(..) | Answer::Stats(_) => Some(Status::Done),
        Answer::Status(status) => Some(status),
        Answer::Error(_) => None,
    };
    let [hits, misses] = match action {
        Action::Get | Action::Item { kind: Kind::Get, touches: false, .. } => {
            [Counter::GetHits, Counter::GetMisses]
        }
        Action::Item { kind: Kind::Get, .. } => [Counter::TouchHits, Counter::TouchMisses],
        Action::Item { kind: Kind::Delete, .. } => [Counter::DeleteHits, Counter::DeleteMisses],
        // As in memcached, a counter that is created is neither.
        _ if matches!(answer, Answer::Item(Report { is_created: true, .. }, _))
            && matches!(action, Action::Item { kind: Kind::Increment | Kind::Decrement, .. }) =>
        {
            return;
        }
        Action::Item { kind: Kind::Increment, .. } => [Counter::IncrHits, Counter::IncrMisses],
        Action::Item { kind: Kind::Decrement, .. } => [Counter::DecrHits, Counter::DecrMisses],
        Action::Item { kind, compares, .. } => {
            host.count(Counter::Sets);
            if !compares || !matches!(kind, Kind::Set | Kind::Replace) {
                return;
            }
            if status == Some(Status::Mismatch) {
                return host.count(Counter::CasMismatches);
            }
            [Counter::CasHits, Counter::CasMisses]
        }
        Action::Flush => return host.count(Counter::Flushes),
        Action::Login => {
            if status.is_none() {
                host.count(Counter::FailedLogins);
            }
            return host.count(Counter::Logins);
        }
        Action::Oversized | Action::Configure | Action::Local(_) => return,
    };
    if let Some(status) = status {
        host.count(if status == Status::Done { hits } else { misses });
    }
}
