//! WAIT and WAITAOF: until replicas have what the connection wrote, in memory or in a file.
//!
//! A replica says how much of the stream it has, each second and when it is asked, which is what this does. Who asks for
//! no more replicas than have said so is answered at once, everybody else when so many have, or when the time is over.
//! A write of a cluster counts as replicated when every member of the in-sync set has it: then no failover loses it, and before
//! that one might, however many replicas have it already. WAIT then counts the members that have applied it.
//!
//! WAITAOF has the append log synced at once, whatever `appendfsync` says, and counts the replicas that have synced theirs.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::time::Duration;

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_proto::ids::{ReplicationOffset, Timestamp};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_storage::Ticket;
use tokio::time::{Instant, sleep};

use super::Call;
use crate::clients::Client;
use crate::cluster::control::MetadataHandle;
use crate::cluster::shard::waiting::Waiting;
use crate::state::Node;
use crate::state::blocked::{DEMOTED, UNBLOCKED};
use crate::state::deferral::{Flow, Rules};
use crate::state::session::Session;
use crate::sys::clock;

/// How often it is looked who has said so.
const LOOK_EVERY: Duration = Duration::from_millis(10);

const NOT_ON_REPLICAS: &str = "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a \
                               replica is configured to be writable (which is not the default) writes to replicas are \
                               just local and are not propagated.";

const NO_AOF_ON_REPLICAS: &str = "ERR WAITAOF cannot be used with replica instances. Please also note that writes to \
                                  replicas are just local and are not propagated.";

const AOF_IS_OFF: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// Whether the data is another node's, which has replicas of its own to wait for.
fn is_replica(node: &Node) -> bool {
    node.role.is_replica() || node.engine.is_passive()
}

/// What WAIT asks for, or the error that it asks for nothing.
fn parse(args: Args<'_>, now: Timestamp) -> Result<(i64, Option<Duration>), &'static str> {
    let replicas = parse_integer(args.at(1)).ok_or("ERR value is not an integer or out of range")?;
    Ok((replicas, parse_timeout(args.at(2), now)?))
}

fn parse_timeout(word: &[u8], now: Timestamp) -> Result<Option<Duration>, &'static str> {
    let timeout = parse_integer(word).ok_or("ERR timeout is not an integer or out of range")?;
    let timeout = u64::try_from(timeout).map_err(|_| "ERR timeout is negative")?;
    if i64::try_from(timeout.saturating_add(now.0)).is_err() {
        return Err("ERR timeout is out of range");
    }
    Ok(Some(timeout).filter(|&timeout| timeout > 0).map(Duration::from_millis))
}

/// What WAITAOF asks for, or the error that it asks for nothing.
fn parse_aof(args: Args<'_>, now: Timestamp) -> Result<(bool, i64, Option<Duration>), &'static str> {
    let local = parse_integer(args.at(1)).ok_or("ERR value is not an integer or out of range")?;
    if !(0..=1).contains(&local) {
        return Err("ERR value is out of range, value must between 0 and 1");
    }
    let replicas = parse_integer(args.at(2)).filter(|&replicas| replicas >= 0);
    let replicas = replicas.ok_or("ERR value is out of range, must be positive")?;
    let timeout = parse_timeout(args.at(3), now)?;
    Ok((local == 1, replicas, timeout))
}

/// A point up to which replicas have everything, or have not: those of Redis by the stream of commands, those of the same
/// cluster by the log of effects.
#[derive(Debug, Clone, Copy)]
struct Point {
    stream: u64,
    disk: Ticket,
    log: ReplicationOffset,
    /// What the copies' part rests on, if there are any.
    stake: Option<Stake>,
}

impl Point {
    /// The end of all that the client may have written. If it wrote before another node was the primary, nobody knows of that.
    fn of(node: &Node, client: &Client, written: Option<ReplicationOffset>) -> Self {
        let log = written.unwrap_or_else(|| node.effects.log.end());
        let stake = node.cluster.as_ref().and_then(|cluster| cluster.replication().reign.stake(true));
        let stake = stake.filter(|stake| client.has_written_only_in(stake.reign));
        let stake = stake.map(|stake| Stake { offset: log, ..stake });
        Self { stream: node.effects.feed.offset(), disk: node.effects.disk.log.ticket(), log, stake }
    }

    /// How many replicas have everything up to there.
    fn reached(self, node: &Node) -> usize {
        match node.in_cluster() {
            // A replica of Redis that follows a node of a cluster cannot take over, and says nothing of those that can.
            true => self.copies(node.cluster.as_ref()).unwrap_or(0),
            false => node.effects.feed.acknowledged(self.stream),
        }
    }

    /// Whether this node has synced everything up to there to disk, and how many replicas have.
    fn synced(self, node: &Node) -> (bool, usize) {
        let replicas = match &node.cluster {
            Some(cluster) => {
                self.copies(Some(cluster)).map_or(0, |_| cluster.replication().replicas_synced(self.log))
            }
            None => node.effects.feed.synced(self.stream),
        };
        (node.effects.disk.log.is_synced(self.disk), replicas)
    }

    fn reply_synced(self, node: &Node, reply: &mut ReplyWriter<'_>) {
        let (local, replicas) = self.synced(node);
        reply.array(2);
        reply.integer(local.into());
        reply.count(replicas);
    }

    fn copies(self, cluster: Option<&MetadataHandle>) -> Option<usize> {
        let replication = cluster?.replication();
        let commit = replication.reign.commit(self.stake?.reign)?;
        (commit >= self.log).then(|| replication.replicas_at(self.log))
    }

    /// Whether waiting changes nothing: what the client wrote is of another reign, whose log nobody compares with this one's.
    fn is_past(cluster: Option<&MetadataHandle>, client: &Client) -> bool {
        let stake = cluster.and_then(|cluster| cluster.replication().reign.stake(true));
        stake.is_some_and(|stake| !client.has_written_only_in(stake.reign))
    }

    /// Waits until the in-sync set has everything, or will not, and then until `wanted` replicas have applied it.
    async fn applied(
        self,
        cluster: Option<&MetadataHandle>,
        waiting: &Waiting,
        client: &Client,
        wanted: usize,
    ) {
        let (Some(stake), Some(cluster)) = (self.stake, cluster) else { return pending().await };
        let replication = cluster.replication();
        poll_fn(|cx| waiting.poll(&replication.reign, client.id, &stake, cx.waker()).map(drop)).await;
        loop {
            let reported = replication.reported.notified();
            if replication.replicas_at(self.log) >= wanted || !replication.is_applying(self.log) {
                return;
            }
            reported.await;
        }
    }
}

/// How many replicas have everything that the client wrote.
pub(crate) fn ready(node: &Node, client: &Client) -> usize {
    Point::of(node, client, None).reached(node)
}

pub(super) fn begin(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    match parse(call.args, call.now) {
        _ if is_replica(call.node) => reply.error(NOT_ON_REPLICAS),
        Err(error) => reply.error(error),
        Ok((replicas, _)) => {
            let ready = ready(call.node, &call.session.client);
            // In a transaction, WAIT says how many replicas there are now.
            if i64::try_from(ready).is_ok_and(|ready| ready < replicas) && !call.session.executing {
                return call.session.finish(Rules::Idle, async |call| {
                    wait(call.node, call.waiting, call.session, call.args, call.reply).await
                });
            }
            reply.count(ready);
        }
    }
    Flow::Done
}

/// Why somebody's wait is an error.
enum Ended {
    /// `CLIENT UNBLOCK` said so.
    Unblocked,
    /// The node has become a replica.
    Demoted,
}

impl Ended {
    fn tell(self, client: &Client, reply: &mut ReplyWriter<'_>) -> Flow {
        match self {
            Self::Unblocked => {
                reply.error(UNBLOCKED);
                Flow::Done
            }
            Self::Demoted if client.forwarded.is_some() => {
                reply.error(&Redirect::TryAgain.to_string());
                Flow::Done
            }
            Self::Demoted => {
                reply.error(DEMOTED);
                Flow::Close
            }
        }
    }
}

/// Waits until something is so, the time is over, or the wait is ended; whether that is an error. It is looked at again and
/// again, and at once when there is news.
async fn wait_until(
    node: &Node,
    session: &Session,
    timeout: Option<Duration>,
    news: impl Future<Output = ()>,
    is_so: impl Fn() -> bool,
) -> Result<(), Ended> {
    let (mut news, mut is_heard) = (pin!(news), false);
    let client = &*session.client;
    let until =
        timeout.and_then(|timeout| Instant::now().checked_add(timeout.saturating_sub(session.wait.waited())));
    client.begin_replica_wait(until.is_some());
    let goes_on = || client.waits_for_replicas() && !is_replica(node);
    while !is_so() && goes_on() && until.is_none_or(|until| Instant::now() < until) {
        tokio::select! {
            () = sleep(LOOK_EVERY) => {}
            () = &mut news, if !is_heard => is_heard = true,
        }
    }
    match client.end_replica_wait() {
        _ if is_replica(node) => Err(Ended::Demoted),
        true => Err(Ended::Unblocked),
        false => Ok(()),
    }
}

async fn wait(
    node: &Node,
    waiting: &Waiting,
    session: &Session,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let client = &*session.client;
    let (replicas, timeout) = match parse(args, clock::now()) {
        Ok(asked) => asked,
        Err(error) => {
            reply.error(error);
            return Flow::Done;
        }
    };
    let wanted = usize::try_from(replicas).unwrap_or(0);
    let point = Point::of(node, client, client.written());
    if node.effects.feed.is_on() {
        node.effects.feed.say(0, &[b"REPLCONF", b"GETACK", b"*"]);
    }
    let news = point.applied(node.cluster.as_ref(), waiting, client, wanted);
    let is_so = || point.reached(node) >= wanted || Point::is_past(node.cluster.as_ref(), client);
    if let Err(ended) = wait_until(node, session, timeout, news, is_so).await {
        return ended.tell(client, reply);
    }
    reply.count(point.reached(node));
    Flow::Done
}

pub(super) fn begin_aof(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    match parse_aof(call.args, call.now) {
        _ if is_replica(call.node) => reply.error(NO_AOF_ON_REPLICAS),
        Err(error) => reply.error(error),
        Ok((true, ..)) if !call.node.effects.disk.is_append_only() => reply.error(AOF_IS_OFF),
        Ok((false, 0, _)) => synced_now(call.node, &call.session.client, reply),
        Ok(_) if call.session.executing => synced_now(call.node, &call.session.client, reply),
        Ok(_) => {
            return call.session.finish(Rules::Idle, async |call| {
                wait_aof(call.node, call.session, call.args, call.reply).await
            });
        }
    }
    Flow::Done
}

/// WAITAOF's reply without waiting.
fn synced_now(node: &Node, client: &Client, reply: &mut ReplyWriter<'_>) {
    Point::of(node, client, None).reply_synced(node, reply);
}

async fn wait_aof(node: &Node, session: &Session, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let client = &*session.client;
    match parse_aof(args, clock::now()) {
        Err(error) => reply.error(error),
        Ok((local, replicas, timeout)) => {
            let (disk, point) = (&node.effects.disk, Point::of(node, client, None));
            if replicas > 0 && node.effects.feed.is_on() {
                node.effects.feed.say(0, &[b"REPLCONF", b"GETACK", b"*"]);
            }
            if let Some(cluster) = node.cluster.as_ref().filter(|_| replicas > 0) {
                cluster.replication().reign.hurry();
            }
            let is_off = || local && !disk.is_append_only();
            let is_so = || {
                let (here, there) = point.synced(node);
                let has_replicas = i64::try_from(there).is_ok_and(|there| there >= replicas)
                    || Point::is_past(node.cluster.as_ref(), client);
                is_off() || ((here || !local) && has_replicas)
            };
            if let Err(ended) =
                wait_until(node, session, timeout, async { _ = disk.sync().await }, is_so).await
            {
                return ended.tell(client, reply);
            }
            if is_off() { reply.error(AOF_IS_OFF) } else { point.reply_synced(node, reply) }
        }
    }
    Flow::Done
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;

    #[test]
    fn what_is_asked_for() {
        let ask = |words: &str| {
            let args: OwnedArgs = words.split(' ').collect();
            parse(args.as_args(), Timestamp(1000))
        };
        assert_eq!(ask("WAIT 1 20"), Ok((1, Some(Duration::from_millis(20)))));
        assert_eq!(ask("WAIT -1 0"), Ok((-1, None)));
        assert_eq!(ask("WAIT x 0"), Err("ERR value is not an integer or out of range"));
        assert_eq!(ask("WAIT 1 0.5"), Err("ERR timeout is not an integer or out of range"));
        assert_eq!(ask("WAIT 1 -1"), Err("ERR timeout is negative"));
        assert_eq!(ask("WAIT 1 9223372036854775807"), Err("ERR timeout is out of range"));
    }

    #[test]
    fn what_is_asked_of_files() {
        let ask = |words: &str| {
            let args: OwnedArgs = words.split(' ').collect();
            parse_aof(args.as_args(), Timestamp(1000))
        };
        assert_eq!(ask("WAITAOF 0 2 20"), Ok((false, 2, Some(Duration::from_millis(20)))));
        assert_eq!(ask("WAITAOF 0 0 0"), Ok((false, 0, None)));
        assert_eq!(ask("WAITAOF 1 0 0"), Ok((true, 0, None)));
        assert_eq!(ask("WAITAOF 2 0 0"), Err("ERR value is out of range, value must between 0 and 1"));
        assert_eq!(ask("WAITAOF x 0 0"), Err("ERR value is not an integer or out of range"));
        assert_eq!(ask("WAITAOF 0 -1 0"), Err("ERR value is out of range, must be positive"));
        assert_eq!(ask("WAITAOF 1 0 -1"), Err("ERR timeout is negative"));
    }
}
