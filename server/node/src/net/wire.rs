//! A client's stream as its connection sees it: RESP, whichever protocol the client speaks.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};

use super::memcached::Translator;
use crate::clients::Client;
use crate::dispatch::thread::Thread;
use crate::transport::stream::Stream;

/// Its methods are those of [`Stream`].
pub(super) enum Wire<'a> {
    Resp(Stream),
    Memcached(Box<Translator>, &'a Thread),
}

/// The same without its thread.
pub(super) enum DetachedWire {
    Resp(Stream),
    Memcached(Box<Translator>),
}

impl DetachedWire {
    pub(super) fn attach(self, thread: &Thread) -> Wire<'_> {
        let mut wire = match self {
            Self::Resp(stream) => Wire::Resp(stream),
            Self::Memcached(translator) => Wire::Memcached(translator, thread),
        };
        if let Err(error) = wire.untranslated().move_to_current_runtime() {
            tracing::debug!(%error, "The former thread of a moved connection goes on polling its socket");
        }
        wire
    }
}

impl<'a> Wire<'a> {
    pub(super) fn new(thread: &'a Thread, client: &Arc<Client>, stream: Stream) -> Self {
        if client.listener.is_memcached() {
            Self::Memcached(Box::new(Translator::new(thread, Arc::clone(client), stream)), thread)
        } else {
            Self::Resp(stream)
        }
    }

    pub(super) fn detach(self) -> DetachedWire {
        match self {
            Self::Resp(stream) => DetachedWire::Resp(stream),
            Self::Memcached(translator, _) => DetachedWire::Memcached(translator),
        }
    }

    /// The client's own bytes.
    pub(super) fn untranslated(&mut self) -> &mut Stream {
        match self {
            Self::Resp(stream) => stream,
            Self::Memcached(translator, _) => &mut translator.stream,
        }
    }

    #[inline]
    pub(super) fn has_unsent(&self) -> bool {
        match self {
            Self::Resp(stream) => stream.has_unsent(),
            Self::Memcached(translator, _) => translator.has_unsent(),
        }
    }

    #[inline]
    pub(super) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Resp(stream) => stream.try_write(bytes),
            Self::Memcached(translator, thread) => translator.try_write(thread, &[IoSlice::new(bytes)]),
        }
    }

    pub(super) fn try_write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Resp(stream) => stream.try_write_vectored(slices),
            Self::Memcached(translator, thread) => translator.try_write(thread, slices),
        }
    }

    pub(super) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Resp(stream) => stream.poll_read_ready(cx),
            Self::Memcached(translator, _) => translator.poll_read_ready(cx),
        }
    }

    pub(super) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Resp(stream) => stream.poll_write_ready(cx),
            Self::Memcached(translator, _) => translator.poll_write_ready(cx),
        }
    }
}

impl AsyncRead for Wire<'_> {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Resp(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Memcached(translator, thread) => translator.poll_read(thread, cx, buffer).map(Ok),
        }
    }
}
