//! What a connection has agreed with the server: owned by its task, changed by its commands.
//!
//! Nobody else touches it, so nothing here is synchronised; what others may see of a connection is in `clients`. Everything
//! in it can be brought back to the beginning by RESET.

mod auth;
mod multi;
pub(crate) mod wait;

use std::mem;
use std::sync::Arc;

use nuthatch_acl::{DEFAULT_USER, Denial};
use nuthatch_cluster::replication::durability::Durability;
use nuthatch_engine::Engine;
use nuthatch_proto::command_table::CommandSpec;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};

use self::auth::Auth;
use self::multi::Multi;
use self::wait::{Progress, WaitState};
use super::deferral::{Condition, Deferral, Flow, Rules, Task, TaskCall};
use super::freshness::{LastWrite, ReadConditions};
use super::proxy::Proxy;
use super::stamped::Stamped;
use crate::clients::pubsub::{Kind, Stamp};
use crate::clients::tracking::{Tracker, Tracking};
use crate::clients::users::{Credential, LoginError, Users};
use crate::clients::{Client, NO_COMMAND};

/// Whether commands are replied to (`CLIENT REPLY`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replies {
    /// They are.
    On,
    /// They are not.
    Off,
    /// Neither the command that said so nor the next one is.
    SkipTwo,
    /// The next one is not.
    SkipOne,
}

/// What a replica has said of itself before it follows (`REPLCONF`).
#[derive(Debug, Default, Clone)]
pub(crate) struct Introduction {
    /// Where it listens.
    pub(crate) port: u16,
    /// It wants the snapshot and nothing after it.
    pub(crate) rdb_only: bool,
    /// It wants a snapshot without the keys: only functions.
    pub(crate) without_keys: bool,
    /// It takes a snapshot that ends with a mark, instead of beginning with its length.
    pub(crate) eof: bool,
    /// It takes a new replication ID with a partial resync.
    pub(crate) psync2: bool,
    /// It follows this node's clock.
    pub(crate) clock: bool,
    /// It reads the snapshots of Valkey 9.
    pub(crate) valkey: bool,
    /// `REPLCONF ip-address`.
    pub(crate) announced_host: Option<Box<str>>,
}

/// What the entry node has set up for a forwarded client.
#[derive(Debug, Default)]
pub(crate) struct Forwarded {
    /// For a forwarded client's next PUBLISH.
    pub(crate) next_stamp: Option<Box<Stamp>>,
    pub(crate) stamped: Stamped,
    /// The client is forwarded, and its requests are refused (`dispatch/forward/owner`).
    pub(crate) is_fenced: bool,
}

/// One connection's state.
#[derive(Debug)]
pub(crate) struct Session {
    /// What others see of the connection.
    pub(crate) client: Arc<Client>,
    /// The protocol of replies.
    protocol: Protocol,
    /// The database selected.
    pub(crate) db: usize,
    pub(crate) auth: Auth,
    pub(crate) multi: Multi,
    pub(crate) wait: WaitState,
    pub(crate) forwarded: Forwarded,
    /// `READONLY` was said.
    pub(crate) readonly: bool,
    /// The client follows `-REDIRECT` (`CLIENT CAPA`).
    pub(crate) redirects: bool,
    /// `ASKING` was said just before.
    pub(crate) asking: bool,
    /// The place of the last command among the counters.
    pub(crate) last_command: u16,
    /// EXEC runs the commands, and what is written is a part of its reply.
    pub(crate) executing: bool,
    /// Whether commands are replied to (`CLIENT REPLY`).
    pub(crate) replies: Replies,
    /// The command that runs has left out itself what is not to be sent of its reply: EXEC, of which each command may change
    /// whether there are replies.
    pub(crate) decides_in_parts: bool,
    /// Whether keys are used without a trace (`CLIENT NO-TOUCH`).
    pub(crate) no_touch: bool,
    /// When writes are answered (`CLIENT DURABILITY`); none: as the cluster has it.
    pub(crate) durability: Option<Durability>,
    pub(crate) reads: ReadConditions,
    pub(crate) last_write: LastWrite,
    /// What it has said of itself as a replica.
    pub(crate) introduction: Option<Box<Introduction>>,
    /// Present while `CLIENT TRACKING` is on.
    pub(crate) tracker: Option<Arc<Tracker>>,
    /// `CLIENT CACHING` was said just before.
    pub(crate) caching: bool,
    /// Present for a client of this node's proxy port.
    pub(crate) proxy: Option<Box<Proxy>>,
}

impl Session {
    /// Whether the client reads a reply to each request, so that closing after a silence means a timeout. The Memcached translator
    /// hides the close while a `noreply` write is pending.
    pub(crate) fn awaits_replies(&self) -> bool {
        self.replies == Replies::On
    }

    /// The state in which the connection's suspended script goes on.
    pub(crate) fn for_script(&self) -> Self {
        let Self { protocol, db, readonly, asking, no_touch, durability, caching, .. } = *self;
        let blank = Self::internal(Arc::clone(&self.client));
        let mut session = Self { protocol, db, readonly, asking, no_touch, durability, caching, ..blank };
        session.auth = self.auth.without_rate_limit();
        session.executing = true;
        session.tracker = self.tracker.clone();
        session.forwarded.stamped = self.forwarded.stamped.clone();
        session
    }

    /// A new connection's state; authenticated if there is no password.
    pub(crate) fn new(client: Arc<Client>, users: &Users) -> Self {
        let mut session = Self::internal(client);
        session.log_in_by_default(users);
        session
    }

    /// The state of a connection that no user's rules apply to.
    pub(crate) fn internal(client: Arc<Client>) -> Self {
        Self {
            client,
            protocol: Protocol::Resp2,
            db: 0,
            auth: Auth::INTERNAL,
            multi: Multi::default(),
            wait: WaitState::default(),
            forwarded: Forwarded::default(),
            readonly: false,
            redirects: false,
            asking: false,
            last_command: NO_COMMAND,
            executing: false,
            replies: Replies::On,
            decides_in_parts: false,
            no_touch: false,
            durability: None,
            reads: ReadConditions::default(),
            last_write: LastWrite::default(),
            introduction: None,
            tracker: None,
            caching: false,
            proxy: None,
        }
    }

    /// Has the running request wait. The command returns the flow.
    pub(crate) fn defer(&self, deferral: Deferral) -> Flow {
        self.wait.defer(deferral)
    }

    /// Has the request run again once the condition holds.
    pub(crate) fn retry(&self, condition: impl Into<Condition>) -> Flow {
        self.defer(Deferral::Retry(condition.into()))
    }

    /// Has a task write the request's reply.
    pub(crate) fn finish(
        &self,
        rules: Rules,
        task: impl AsyncFnOnce(TaskCall<'_, '_>) -> Flow + Send + 'static,
    ) -> Flow {
        self.defer(Deferral::Finish(Task::own(task), rules))
    }

    /// Writes what was pushed until now, before the reply of the command that runs. Within EXEC's reply is no place for it.
    pub(crate) fn write_pushes(&self, reply: &mut ReplyWriter<'_>) {
        if self.client.is_pushed() && !self.executing && self.replies == Replies::On {
            let mut pushed = Vec::new();
            self.client.take_all_pushes(&mut pushed);
            reply.raw(&pushed);
        }
    }

    /// Takes back the reply that begins there, if the client does not want it.
    #[cold]
    pub(crate) fn silence(&mut self, replies: &mut Vec<u8>, begin: usize) {
        let is_settled = mem::take(&mut self.decides_in_parts);
        self.replies = match self.replies {
            Replies::On => return,
            Replies::Off => Replies::Off,
            Replies::SkipTwo => Replies::SkipOne,
            Replies::SkipOne => Replies::On,
        };
        if !is_settled {
            replies.truncate(begin);
        }
    }

    /// The protocol of replies.
    #[inline]
    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Switches the protocol of replies.
    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.set_protocol(protocol);
    }

    /// Switches to that user, or changes nothing.
    pub(crate) fn log_in(
        &mut self,
        users: &Users,
        name: &[u8],
        credential: Credential,
    ) -> Result<(), LoginError> {
        let (login, db) = users.log_in(&self.client, name, credential)?;
        self.auth.switch(login, db, &mut self.db);
        Ok(())
    }

    pub(crate) fn log_out(&mut self) {
        self.client.log_out();
        self.auth.set_login(None);
        self.db = 0;
    }

    fn log_in_by_default(&mut self, users: &Users) {
        self.log_out();
        // Otherwise the client must send AUTH.
        let _ = self.log_in(users, DEFAULT_USER.as_bytes(), Credential::None);
    }

    /// Whether its user may run the request.
    #[inline]
    pub(crate) fn check(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denial> {
        let db = self.multi.queue.as_ref().and_then(|queue| queue.db).unwrap_or(self.db);
        self.auth.restrictions().map_or(Ok(()), |login| login.user.check(db, spec, args))
    }

    /// Allows a replica to answer the client's reads, or forbids it.
    pub(crate) fn set_readonly(&mut self, on: bool) {
        self.readonly = on;
        self.client.set_readonly(on);
    }

    /// Refuses the later requests of a forwarded client, so that its entry node can resend them in order.
    pub(crate) fn fence(&mut self) {
        self.forwarded.is_fenced |= self.client.forwarded.is_some();
    }

    /// Forgets the commands that wait for EXEC, and watches no key any longer.
    pub(crate) fn end_transaction(&mut self, engine: &Engine) {
        self.multi.queue = None;
        self.unwatch(engine);
        self.multi.show(&self.client);
    }

    /// The connection is at its end: nobody is to give it anything any more, or to tell it of changes.
    pub(crate) fn end(&mut self, engine: &Engine) {
        self.client.log_out();
        self.end_transaction(engine);
        if let Some(Progress::Blocked(blocked)) = self.wait.progress.take() {
            self.client.set_blocked(None);
            engine.leave(blocked.wait);
        }
    }

    /// Notes for the client's channels which subscriptions are about to change. No names stand for all of the kind.
    pub(crate) fn note_subscriptions(&mut self, kind: Kind, names: Args<'_>) {
        let Some(proxy) = &mut self.proxy else { return };
        let names = match names.is_empty() {
            true => self.client.subscriptions(|own| own.names(kind)),
            false => names.iter().map(Arc::from).collect(),
        };
        proxy.subscriptions.extend(names.into_iter().map(|name| (kind, name)));
    }

    /// `CLIENT TRACKING OFF`.
    pub(crate) fn stop_tracking(&mut self, tracking: &Tracking) {
        if self.tracker.take().is_some() {
            tracking.disable(self.client.id);
        }
        self.caching = false;
    }

    /// Its replies are sent, so invalidations on another connection cannot overtake them any more.
    #[inline]
    pub(crate) fn release_invalidations(&self) {
        if let Some(tracker) = &self.tracker {
            tracker.release();
        }
    }

    /// Watches no key any longer.
    pub(crate) fn unwatch(&mut self, engine: &Engine) {
        if let Some(proxy) = &mut self.proxy {
            proxy.watch = None;
        }
        if let Some(watching) = self.multi.watching.take() {
            engine.unwatch(*watching);
        }
    }

    /// Goes back to how a new connection is (`RESET`).
    pub(crate) fn reset(&mut self, users: &Users, engine: &Engine) {
        self.end_transaction(engine);
        self.set_protocol(Protocol::Resp2);
        self.log_in_by_default(users);
        self.client.unlabel();
        self.client.stop_notices();
        self.client.set_no_evict(false);
        self.set_readonly(false);
        self.replies = Replies::On;
        self.no_touch = false;
        self.durability = None;
        self.reads = ReadConditions::default();
        self.asking = false;
    }
}
