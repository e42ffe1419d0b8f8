//! Lets a read at a replica wait for what its primary has already sent.
//!
//! The link has a thread of its own. Without this, a client could write at the primary and overtake that write here.

use std::future::poll_fn;
use std::net::TcpStream;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::Notify;
use tokio::time::timeout;

/// A link that takes longer applies something slow. Reads then pass it until it reads again.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// A busy link is never idle, so a read waits only until it has moved so often.
const STEPS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    /// A duplicate of the link's nonblocking socket, while it streams.
    socket: ArcSwapOption<TcpStream>,
    /// Set before the link reads, and cleared when it has applied all and finds no more.
    is_busy: AtomicBool,
    is_slow: AtomicBool,
    advanced: Notify,
}

impl Arrivals {
    pub(crate) fn set_socket(&self, socket: Option<TcpStream>) {
        self.socket.store(socket.map(Arc::new));
    }

    /// Runs the link's next read. What it read before is applied.
    pub(crate) async fn track<T>(&self, read: impl Future<Output = T>) -> T {
        let mut read = pin!(read);
        self.is_slow.store(false, Relaxed);
        poll_fn(|cx| {
            self.is_busy.store(true, SeqCst);
            let poll = read.as_mut().poll(cx);
            self.is_busy.store(poll.is_ready(), SeqCst);
            self.advanced.notify_waiters();
            poll
        })
        .await
    }

    /// Whether bytes have arrived that are not applied.
    pub(crate) fn are_pending(&self) -> bool {
        let socket = self.socket.load();
        let Some(socket) = socket.as_ref().filter(|_| !self.is_slow.load(Relaxed)) else { return false };
        // In this order, because the link may take the bytes in between.
        socket.peek(&mut [0]).is_ok_and(|len| len > 0) || self.is_busy.load(SeqCst)
    }

    pub(crate) async fn await_applied(&self) {
        let applied = async {
            for _ in 0..STEPS_MAX {
                let advanced = self.advanced.notified();
                if !self.are_pending() {
                    return;
                }
                advanced.await;
            }
        };
        if timeout(WAIT_MAX, applied).await.is_err() {
            self.is_slow.store(true, Relaxed);
        }
    }
}
