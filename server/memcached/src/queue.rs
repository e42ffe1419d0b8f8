//! The requests whose replies are due, and the protocol-neutral form of those replies.

use nuthatch_proto::item::{Kind, Report, Status};

use crate::stats::StatsGroup;

/// Translation pauses at so many entries, or bytes of requests, until all are answered.
const ENTRIES_MAX: usize = 1024;
const BYTES_MAX: usize = 1024 * 1024;

/// An empty queue keeps the memory for so many entries, and so many bytes of their echoes.
const ENTRIES_KEPT: usize = 256;
const ECHOES_KEPT: usize = 8 * 1024;

/// Why a request has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Error<'a> {
    UnknownCommand,
    /// With the text for `CLIENT_ERROR`.
    Invalid(&'a [u8]),
    TooLarge,
    NoMemory,
    NotNumeric,
    Unauthenticated,
    WrongPassword,
    /// The user lacks a permission.
    Denied(&'a [u8]),
    /// Any other error of the server.
    Server(&'a [u8]),
}

pub(crate) const BAD_FORMAT: Error<'static> = Error::Invalid(b"bad command line format");

/// The result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer<'a> {
    Status(Status),
    /// A success, and how many bytes of data follow.
    Item(&'a Report, usize),
    Error(Error<'a>),
    Stats(&'a [(&'static str, String)]),
}

/// What was asked, which says how to read the server's reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// `GET`.
    Get,
    /// A command on an item.
    Item {
        kind: Kind,
        compares: bool,
        touches: bool,
        writes: bool,
    },
    /// The deletion of the item that a value over the size limit was meant to replace.
    Oversized,
    Flush,
    Login,
    /// A subcommand of `CONFIG`.
    Configure,
    /// The codec answers it alone.
    Local(Local),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Local {
    Done,
    Error(&'static Error<'static>),
    /// `None` for a group without fields.
    Stats(Option<StatsGroup>),
}

/// How the reply is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// One line. The text is that of a success.
    Line(&'static &'static str),
    /// None, because of `noreply`.
    Silent,
    /// A key of `get` or `gat`. The echo is the key.
    Value { with_token: bool },
    /// The last line of those.
    End,
    /// The echo is the key and the flags.
    Meta { is_quiet: bool },
    /// The echo is the key, if the reply repeats it.
    Binary { opcode: u8, opaque: u32, is_quiet: bool },
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) action: Action,
    pub(crate) style: Style,
    echo_len: usize,
}

impl Entry {
    /// Whether it is a write whose client need not wait for it.
    fn is_silent_write(&self) -> bool {
        let is_silent = matches!(
            self.style,
            Style::Silent | Style::Meta { is_quiet: true } | Style::Binary { is_quiet: true, .. }
        );
        is_silent
            && matches!(self.action, Action::Item { writes: true, .. } | Action::Oversized | Action::Flush)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    entries: Vec<Entry>,
    /// The bytes of the requests that their replies repeat.
    echoes: Vec<u8>,
    /// How many of both are answered.
    answered: usize,
    echoed: usize,
    /// What counts towards [`BYTES_MAX`].
    bytes: usize,
}

impl Queue {
    #[inline]
    pub(crate) fn push(&mut self, action: Action, style: Style, echo: &[u8], data_len: usize) {
        self.echoes.extend_from_slice(echo);
        self.entries.push(Entry { action, style, echo_len: echo.len() });
        self.bytes += echo.len() + data_len;
    }

    /// Takes no further request until all are answered.
    pub(crate) fn pause(&mut self) {
        self.bytes = BYTES_MAX;
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.entries.len() >= ENTRIES_MAX || self.bytes >= BYTES_MAX
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn has_silent_write(&self) -> bool {
        self.entries[self.answered..].iter().any(Entry::is_silent_write)
    }

    /// The oldest entry and its echo.
    #[inline]
    pub(crate) fn first(&self) -> Option<(Entry, &[u8])> {
        let entry = *self.entries.get(self.answered)?;
        Some((entry, &self.echoes[self.echoed..][..entry.echo_len]))
    }

    #[inline]
    pub(crate) fn pop(&mut self) {
        self.echoed += self.entries[self.answered].echo_len;
        self.answered += 1;
        if self.answered == self.entries.len() {
            self.entries.clear();
            self.echoes.clear();
            if self.entries.capacity() > ENTRIES_KEPT || self.echoes.capacity() > ECHOES_KEPT {
                self.entries.shrink_to(ENTRIES_KEPT);
                self.echoes.shrink_to(ECHOES_KEPT);
            }
            self.answered = 0;
            self.echoed = 0;
            self.bytes = 0;
        }
    }

    pub(crate) fn allocated(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>() + self.echoes.capacity()
    }
}
