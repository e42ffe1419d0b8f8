//! A member of a stream's consumer group, as a stream of entries with at-least-once delivery.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::time::{Instant, sleep};

use crate::args::encode;
use crate::backoff::{Backoff, after};
use crate::cmd::{self, ReadOptions, StreamEntry, StreamId};
use crate::{Client, Effect, Error, ToArg};

/// The longest time that one read blocks.
const BLOCK: Duration = Duration::from_secs(5);

/// Who consumes which stream; see [`Client::consume`].
#[derive(Debug, Clone)]
#[must_use]
pub struct Consumer {
    names: Result<[Bytes; 3], Error>,
    batch: usize,
    claim_after: Option<Duration>,
}

impl Consumer {
    /// The consumer `name` in `group` of the stream at `key`. Each running consumer needs a name of its own.
    pub fn new(key: impl ToArg, group: impl ToArg, name: impl ToArg) -> Self {
        let names = encode(key).and_then(|key| Ok([key, encode(group)?, encode(name)?]));
        Self { names, batch: 16, claim_after: None }
    }

    /// How many entries to fetch at a time; 16 by default.
    pub fn batch(self, entries: usize) -> Self {
        Self { batch: entries.max(1), ..self }
    }

    /// Takes over entries that have been unacknowledged for this long, such as those of a consumer that died. Choose more
    /// than the time that a batch takes to process.
    pub fn claim_after(self, idle: Duration) -> Self {
        Self { claim_after: Some(idle), ..self }
    }
}

struct Reader {
    client: Client,
    consumer: Consumer,
    fetched: VecDeque<StreamEntry>,
    /// The highest ID that was fetched, other than by claiming.
    position: StreamId,
    /// Entries after `position` may be pending for this consumer without its knowledge.
    recovering: bool,
    claim_cursor: StreamId,
    claim_at: Instant,
    backoff: Backoff,
    pause: Duration,
}

impl Reader {
    async fn next(&mut self, names: &[Bytes; 3]) -> Result<StreamEntry, Error> {
        loop {
            if let Some(entry) = self.fetched.pop_front() {
                return Ok(entry);
            }
            if !self.pause.is_zero() {
                sleep(std::mem::take(&mut self.pause)).await;
            }
            let result = match self.fetch(names).await {
                Err(error) if matches!(error.code(), Some("NOGROUP" | "UNBLOCKED")) => {
                    self.create_group(names).await
                }
                result => result,
            };
            if let Err(error) = result {
                self.recovering |= error.effect() == Effect::Unknown;
                self.pause = self.backoff.next();
                return Err(error);
            }
            self.backoff = Backoff::default();
        }
    }

    async fn create_group(&mut self, [key, group, _]: &[Bytes; 3]) -> Result<(), Error> {
        self.position = StreamId::default();
        let created = self.client.run(cmd::xgroup_create(key, group, self.position).idempotent()).await;
        created.or_else(|error| if error.code() == Some("BUSYGROUP") { Ok(()) } else { Err(error) })
    }

    async fn fetch(&mut self, [key, group, name]: &[Bytes; 3]) -> Result<(), Error> {
        let Consumer { batch, claim_after, .. } = self.consumer;
        if let Some(idle) = claim_after.filter(|_| !self.recovering && self.claim_at <= Instant::now()) {
            let (cursor, entries) =
                self.client.xautoclaim(key, group, name, idle, self.claim_cursor, batch).await?;
            self.claim_cursor = cursor;
            if cursor == StreamId::default() {
                self.claim_at = after((idle / 2).max(Duration::from_millis(10)));
            }
            self.fetched.extend(entries);
            return Ok(());
        }
        let options = ReadOptions::new().count(batch);
        let read = if self.recovering {
            cmd::xreadgroup(group, name, [(key, self.position)], &options)
        } else {
            let block =
                claim_after.map_or(BLOCK, |_| self.claim_at.saturating_duration_since(Instant::now()));
            cmd::xreadgroup(
                group,
                name,
                [(key, ">")],
                &options.block(block.clamp(Duration::from_millis(1), BLOCK)),
            )
        };
        self.fetched.extend(self.client.run(read).await?.into_iter().flat_map(|(_, entries)| entries));
        match self.fetched.back() {
            Some(last) => self.position = last.id,
            None => self.recovering = false,
        }
        Ok(())
    }
}

impl Client {
    /// The entries of a stream for one member of a consumer group. Acknowledge each with [`Self::xack`].
    ///
    /// A missing group is created and starts at the first entry. The consumer first gets the entries that it left
    /// unacknowledged in an earlier run, then new ones. An entry that was deleted meanwhile has no fields.
    ///
    /// An error does not end the stream: polling again retries, and recovers entries whose reply was lost.
    pub fn consume(&self, consumer: Consumer) -> BoxStream<'static, Result<StreamEntry, Error>> {
        let names = match consumer.names.clone() {
            Ok(names) => names,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let reader = Reader {
            client: self.clone(),
            consumer,
            fetched: VecDeque::new(),
            position: StreamId::default(),
            recovering: true,
            claim_cursor: StreamId::default(),
            claim_at: Instant::now(),
            backoff: Backoff::default(),
            pause: Duration::ZERO,
        };
        stream::unfold((reader, names), |(mut reader, names)| async move {
            Some((reader.next(&names).await, (reader, names)))
        })
        .boxed()
    }
}
