//! The commands that concern a connection's earlier or later writes: `WAIT`, `WAITAOF` and `CLIENT DURABILITY`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use nuthatch_proto::resp::Frame;
use tokio::time::Instant;

use super::Client;
use super::call::conclude;
use super::scope::timed_out_in_line;
use crate::args::millis;
use crate::backoff::after;
use crate::connection::{Connection, Exchange, Payload};
use crate::node::Node;
use crate::options::Durability;
use crate::order::Ticket;
use crate::request::{Class, Request};
use crate::writers::Writer;
use crate::{Args, Error, FromReply, lock};

/// A shared connection waits this long at a time, so that its other callers get their turns.
const SLICE: Duration = Duration::from_millis(10);

fn lowest(a: &[i64], b: &[i64]) -> Vec<i64> {
    a.iter().zip(b).map(|(a, b)| *a.min(b)).collect()
}

fn satisfies(counts: &[i64], wanted: &[i64]) -> bool {
    counts.len() == wanted.len() && counts.iter().zip(wanted).all(|(count, wanted)| count >= wanted)
}

impl Client {
    /// Waits for the replicas that [`Durability::Replicas`] asks for, on the leased connection that carried the exchange.
    /// Returns whether the connection is idle afterwards.
    pub(super) async fn confirm(
        &self,
        connection: &Connection,
        exchange: &mut Exchange,
        deadline: Instant,
    ) -> bool {
        let replicas = self.durability().1;
        let ran = exchange.earlier.iter().chain(&exchange.last).any(|reply| reply.as_error().is_none());
        let aborted = exchange
            .last
            .as_ref()
            .is_ok_and(|last| last.as_error().is_some_and(|e| e.starts_with("EXECABORT")));
        if replicas == 0 || !ran || aborted {
            return exchange.last.is_ok();
        }
        exchange.unconfirmed = true;
        // Leaves time for the reply, so that the connection can be reused.
        let timeout = millis(deadline.saturating_duration_since(Instant::now()) / 10 * 9).max(1);
        let Ok(bytes) = Args::new("WAIT").arg(replicas).arg(timeout).finish() else { return false };
        let reply = connection.call(Payload { blocks: true, ..Payload::new(bytes, 1) }, deadline).await.last;
        let count = reply.as_ref().ok().and_then(Frame::as_integer);
        exchange.unconfirmed = count.is_none_or(|count| count < i64::from(replicas));
        reply.is_ok()
    }

    /// Runs one of the raw commands after the task's earlier calls. Later calls need not wait for the replicas.
    pub(super) async fn run_for_connections(
        &self,
        request: &Request,
        ticket: Ticket,
        deadline: Instant,
    ) -> Result<Frame, Error> {
        if !ticket.await_earlier(deadline).await {
            return Err(timed_out_in_line());
        }
        if request.class == Class::Durability {
            return self.set_durability(request).await;
        }
        drop(ticket);
        self.wait(request).await
    }

    /// A raw `WAIT` or `WAITAOF`: the lowest counts of all connections that have written.
    async fn wait(&self, request: &Request) -> Result<Frame, Error> {
        let number = |word| str::from_utf8(word).ok()?.parse::<i64>().ok().filter(|&n| n >= 0);
        let numbers: Option<Vec<_>> = request.words().skip(1).map(number).collect();
        let is_valid = |numbers: &Vec<i64>| request.spec.is_some_and(|spec| spec.arity_ok(numbers.len() + 1));
        let Some(mut wanted) = numbers.filter(is_valid) else { return self.anywhere(request).await };
        let timeout =
            wanted.pop().filter(|&ms| ms > 0).map_or(Duration::MAX, |ms| Duration::from_millis(ms as u64));
        let (writers, ended) = self.cluster.writers.take();
        let ended = if wanted.len() == 1 { &ended[..1] } else { &ended[1..] };
        let wanted = lowest(&wanted, ended);
        let all = if writers.is_empty() {
            let node = self.cluster.target(None);
            vec![
                self.wait_on(request, &node, &node.shared(self.durability().0), &wanted, after(timeout))
                    .await?,
            ]
        } else {
            try_join_all(writers.iter().map(|writer| self.wait_for(request, writer, &wanted, after(timeout))))
                .await?
        };
        let counts = all.iter().fold(ended.to_vec(), |least, counts| lowest(&least, counts));
        Ok(match counts[..] {
            [replicas] => Frame::Integer(replicas),
            _ => Frame::Array(counts.into_iter().map(Frame::Integer).collect()),
        })
    }

    async fn wait_for(
        &self,
        request: &Request,
        writer: &Writer,
        wanted: &[i64],
        until: Instant,
    ) -> Result<Vec<i64>, Error> {
        let writes = writer.connection.writes.load(Ordering::Relaxed);
        let (covered, counts) = lock(&writer.confirmed).clone();
        if covered == writes && satisfies(&counts, wanted) {
            return Ok(counts);
        }
        let Some(node) = writer.node.upgrade() else { return Ok(vec![0; wanted.len()]) };
        let counts = self.wait_on(request, &node, &writer.connection, wanted, until).await?;
        // Waiting for no replica confirms nothing.
        if satisfies(&counts, wanted) && wanted.iter().any(|&count| count > 0) {
            *lock(&writer.confirmed) = (writes, counts.clone());
        }
        Ok(counts)
    }

    async fn wait_on(
        &self,
        request: &Request,
        node: &Node,
        connection: &Connection,
        wanted: &[i64],
        until: Instant,
    ) -> Result<Vec<i64>, Error> {
        let bytes = Args::default().args(request.words().take(1)).args(wanted).arg(millis(SLICE)).finish()?;
        loop {
            let exchange =
                self.cluster.call(connection, Payload::new(bytes.clone(), 1), self.deadline()).await;
            let reply = conclude(request, node, exchange.last)?;
            let counts =
                reply.as_integer().map_or_else(|| Vec::from_reply(reply), |count| Ok(vec![count]))?;
            if satisfies(&counts, wanted) || Instant::now() >= until {
                return Ok(counts);
            }
        }
    }

    /// A raw `CLIENT DURABILITY`. The level takes effect once a server has accepted it.
    async fn set_durability(&self, request: &Request) -> Result<Frame, Error> {
        let level = match &request.words().skip(2).map(<[u8]>::to_ascii_uppercase).collect::<Vec<_>>()[..] {
            [level] if level == b"ASYNC" => Durability::Async,
            [level] if level == b"INSYNC" => Durability::InSync,
            _ => return self.anywhere(request).await,
        };
        let reply = self.with_durability(level).anywhere(request).await?;
        self.state.durability.set(level);
        Ok(reply)
    }

    /// Sends the request as it is, to let a server accept or refuse it.
    async fn anywhere(&self, request: &Request) -> Result<Frame, Error> {
        let node = self.cluster.target(None);
        let payload = Payload::new(request.bytes.clone(), 1);
        let exchange = self.cluster.call(&node.shared(self.durability().0), payload, self.deadline()).await;
        conclude(request, &node, exchange.last)
    }
}
