//! What a blocked connection has: its wait in the engine, and the letterbox that the end of the wait is put into.
//!
//! The letterbox is filled once, by whichever thread ends the wait, under the locks of slots: so it only keeps the
//! outcome and wakes the connection's task.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_engine::{Mailbox, Outcome, Wait};
use nuthatch_proto::command_table::CommandSpec;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;
use parking_lot::Mutex;

use super::stamped::Stamped;
use crate::clients::Client;
use crate::clients::message::Message;
use crate::clients::users::Login;
use crate::cluster::shard::Replication;

/// What a client is told whose wait was ended by CLIENT UNBLOCK with ERROR.
pub(crate) const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// What a client is told, before its connection is closed, whose wait ended because the data is another server's from now on.
pub(crate) const DEMOTED: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

/// How much of its reply a waiting client has for itself. Every error is shorter.
pub(crate) const REPLY_HEAD: usize = 2048;

/// A wait that has begun.
#[derive(Debug)]
pub(crate) struct Blocked {
    /// The engine's side of it.
    pub(crate) wait: Wait,
    /// Where its end is heard of.
    pub(crate) letterbox: Arc<Letterbox>,
    /// How many nanoseconds the command took to find that it must wait.
    pub(crate) took: u64,
    /// What a reply would have rested on when it began.
    pub(crate) stake: Option<Stake>,
    /// When it began, and how long the command had waited by then.
    pub(crate) since: Instant,
    pub(crate) waited: Duration,
}

impl Blocked {
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        self.wait.deadline().map(|end| Timestamp(end.0.saturating_sub(self.waited.as_millis() as u64)))
    }

    pub(crate) fn resumption(&self, args: Args<'_>) -> Resumption {
        let stream_ids = self.wait.stream_ids(args).into_iter().collect();
        Resumption {
            since: self.since,
            waited: self.waited,
            rank: Some(self.wait.waiter().rank()),
            stream_ids,
        }
    }
}

/// What keeps the meaning of a command that runs again, here or on another node.
#[derive(Debug)]
pub(crate) struct Resumption {
    /// A moment, and how much of its timeout had passed by then.
    pub(crate) since: Instant,
    pub(crate) waited: Duration,
    /// Its position among the waiters, if it was blocked.
    pub(crate) rank: Option<u64>,
    /// They replace the last arguments of an XREAD.
    pub(crate) stream_ids: OwnedArgs,
}

impl Resumption {
    /// For a command that begins to wait before it has run.
    pub(crate) fn since(since: Instant) -> Self {
        Self { since, waited: Duration::ZERO, rank: None, stream_ids: OwnedArgs::default() }
    }

    /// The arguments to run it with, if they differ.
    pub(crate) fn resolve(&self, args: Args<'_>) -> Option<OwnedArgs> {
        let ids = self.stream_ids.as_args();
        (1..args.len() / 2)
            .contains(&ids.len())
            .then(|| args.take(args.len() - ids.len()).iter().chain(ids.iter()).collect())
    }
}

/// Where one wait's end is heard of.
#[derive(Debug)]
pub(crate) struct Letterbox {
    client: Arc<Client>,
    /// What may refuse its writes meanwhile, if it is `insync`, and tells in which reign the wait ends.
    replication: Option<Arc<Replication>>,
    insync: bool,
    resumed_rank: Option<u64>,
    /// For a stamped command, its attempt and this node's number for its epoch.
    stamp: Option<(u128, u64)>,
    /// The waiting request, to check again if its user changes.
    request: OnceLock<(Login, usize, &'static CommandSpec, OwnedArgs)>,
    outcome: Mutex<Option<(Outcome, Option<Stake>)>>,
    /// A long reply, of which the outcome has only the beginning. Readers of one stream get the same.
    long_reply: OnceLock<Arc<Message>>,
}

impl Letterbox {
    /// An empty one.
    pub(crate) fn new(
        client: Arc<Client>,
        replication: Option<Arc<Replication>>,
        insync: bool,
        resumed_rank: Option<u64>,
        stamped: &Stamped,
    ) -> Self {
        Self {
            client,
            replication,
            insync,
            resumed_rank,
            stamp: stamped.active().map(|attempt| (attempt.recorder.started().attempt, attempt.epoch_number)),
            request: OnceLock::new(),
            outcome: Mutex::new(None),
            long_reply: OnceLock::new(),
        }
    }

    pub(crate) fn set_request(&self, login: &Login, db: usize, spec: &'static CommandSpec, args: Args<'_>) {
        self.request.get_or_init(|| (login.clone(), db, spec, args.into()));
    }

    pub(crate) fn long_reply(&self) -> Option<&Arc<Message>> {
        self.long_reply.get()
    }

    /// The outcome, once, and what it rests on: that may be over when the connection gets to look.
    pub(crate) fn take(&self) -> Option<(Outcome, Option<Stake>)> {
        self.outcome.lock().take()
    }
}

impl Mailbox for Letterbox {
    fn deliver(&self, mut outcome: Outcome) {
        if let Outcome::Reply(reply) = &mut outcome
            && reply.len() > REPLY_HEAD
        {
            let whole = std::mem::replace(reply, reply[..REPLY_HEAD].to_vec());
            self.long_reply.get_or_init(|| Message::share(whole));
        }
        let stake = self.replication.as_ref().and_then(|replication| replication.reign.stake(self.insync));
        let earlier = self.outcome.lock().replace((outcome, stake));
        debug_assert!(earlier.is_none(), "exactly one party ends a blocked client's wait");
        self.client.wake();
    }

    fn is_open(&self) -> bool {
        !self.client.is_killed()
    }

    fn is_revoked(&self) -> bool {
        let Some((login, db, spec, args)) = self.request.get() else { return false };
        login.changed().is_some_and(|user| user.check(*db, spec, args.as_args()).is_err())
    }

    fn resumed_rank(&self) -> Option<u64> {
        self.resumed_rank
    }

    fn attempt(&self) -> Option<u128> {
        self.stamp.map(|(attempt, _)| attempt)
    }

    fn is_refused(&self) -> bool {
        self.replication.as_ref().is_some_and(|replication| {
            (self.insync && replication.reign.is_short())
                || self.stamp.is_some_and(|(_, number)| replication.reign.commit(number).is_none())
        })
    }
}
