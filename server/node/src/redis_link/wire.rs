//! The socket to the primary, for a thread that waits for it.
//!
//! The link's thread works in one straight line: it waits for bytes, applies them, says how far it is. It waits in a runtime
//! of its own, so that every wait ends too when the time is up, and when another order was given (`REPLICAOF`): nothing
//! holds that up but what is being applied. What was read and not used stays here for whoever comes next: the lines of the
//! handshake, the data, the stream.
//!
//! Not here: what the bytes mean.

use std::io;
use std::time::Duration;

use nuthatch_tls::Connector;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::state::role::arrivals::Arrivals;
use crate::state::role::{Order, Primary, Wish};
use crate::telemetry::totals::Total;
use crate::transport::outgoing::Connection;

/// How many bytes are read at once.
const READ_AT_ONCE: usize = 64 * 1024;

/// The longest line of a handshake. A node of `CLUSTER NODES` with scattered slots takes up to 60 kB.
const LINE_MAX: usize = 128 * 1024;

/// Why a connection is over.
#[derive(Debug, thiserror::Error)]
pub(super) enum Broken {
    /// There is another order.
    #[error("replication was reconfigured")]
    Overruled,
    /// CLIENT KILL.
    #[error("a client killed the connection")]
    Killed,
    /// The primary has closed it.
    #[error("the primary closed the connection")]
    Closed,
    /// Nothing came for so long.
    #[error("the primary was silent for {} seconds", .0.as_secs())]
    Silent(Duration),
    /// A line has no end.
    #[error("the primary sent a line that is too long")]
    EndlessLine,
    /// The system says so.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The order that is being carried out, and whether it still is the last.
#[derive(Debug)]
pub(super) struct Duty {
    orders: watch::Receiver<Order>,
    number: u64,
}

impl Duty {
    pub(super) fn new(orders: &watch::Receiver<Order>, number: u64) -> Self {
        Self { orders: orders.clone(), number }
    }

    /// Whether there is another order.
    pub(super) fn is_over(&self) -> bool {
        self.orders.borrow().number != self.number
    }

    /// Waits for another order.
    async fn over(&mut self) {
        let number = self.number;
        // An error would mean that the node is gone.
        let _ = self.orders.wait_for(|order| order.number != number).await;
    }

    /// Does the work unless there is another order before it is done.
    pub(super) fn during<T>(
        &mut self,
        runtime: &Runtime,
        work: impl Future<Output = T>,
    ) -> Result<T, Broken> {
        runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.over() => Err(Broken::Overruled),
                done = work => Ok(done),
            }
        })
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Wire<'r> {
    runtime: &'r Runtime,
    duty: Duty,
    pub(super) connection: Connection,
}

impl<'r> Wire<'r> {
    /// Connects within that time.
    pub(super) fn connect(
        runtime: &'r Runtime,
        mut duty: Duty,
        primary: &Primary,
        tls: Option<&Connector>,
        patience: Duration,
    ) -> Result<Self, Broken> {
        let connecting =
            async { timeout(patience, Connection::open(&primary.host, primary.port, tls)).await? };
        let connection = duty.during(runtime, connecting)??;
        Ok(Self { runtime, duty, connection })
    }

    /// Does something else than to listen. Another order waits until that is done, unless the node ends.
    pub(super) fn finish<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Broken> {
        self.runtime.block_on(async {
            tokio::select! {
                // An error would mean that the node is gone.
                _ = self.duty.orders.wait_for(|order| order.wish == Wish::End) => Err(Broken::Overruled),
                done = work => Ok(done),
            }
        })
    }

    /// Sends bytes, of which the primary may take some time.
    pub(super) fn send(&mut self, bytes: &[u8], patience: Duration) -> Result<(), Broken> {
        let Self { runtime, duty, connection } = self;
        let sent = duty.during(runtime, async { timeout(patience, connection.stream.send(bytes)).await })?;
        Ok(sent.map_err(|_| Broken::Silent(patience))??)
    }

    /// Waits so long for more bytes; whether any came.
    pub(super) fn fill(&mut self, patience: Duration) -> Result<bool, Broken> {
        self.fill_tracked(patience, &Arrivals::default())
    }

    /// The same for the stream, on which reads may wait.
    pub(super) fn fill_tracked(&mut self, patience: Duration, arrivals: &Arrivals) -> Result<bool, Broken> {
        let Self { runtime, duty, connection } = self;
        let read = arrivals.track(connection.fill(READ_AT_ONCE));
        match duty.during(runtime, async { timeout(patience, read).await })? {
            Err(_elapsed) => Ok(false),
            Ok(Ok(0)) => Err(Broken::Closed),
            Ok(Ok(len)) => {
                Total::ReplicationBytesIn.add(len as u64);
                Ok(true)
            }
            Ok(Err(error)) => Err(error.into()),
        }
    }

    /// The next line without its end.
    pub(super) fn line(&mut self, patience: Duration) -> Result<Vec<u8>, Broken> {
        loop {
            if let Some(len) = self.connection.line_len() {
                return Ok(self.connection.consume(len).trim_ascii_end().to_vec());
            }
            if self.connection.unused().len() > LINE_MAX {
                return Err(Broken::EndlessLine);
            }
            if !self.fill(patience)? {
                return Err(Broken::Silent(patience));
            }
        }
    }
}
