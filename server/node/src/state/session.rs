//! What a connection has agreed with the server: owned by its task, changed by its commands.
//!
//! Nobody else touches it, so nothing here is synchronised; what others may see of a connection is in `clients`. Everything
//! in it can be brought back to the beginning by RESET.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_acl::internal::check_in;
use nuthatch_acl::{DEFAULT_USER, Violation};
use nuthatch_cluster::replication::durability::Durability;
use nuthatch_engine::{Engine, Watching};
use nuthatch_proto::internal::command_table::CommandSpec;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};

use super::blocked::{Blocked, Resumption};
use super::freshness::{LastWrite, ReadConditions};
use super::memory_wait::MemoryWait;
use super::proxy::Proxy;
use super::queue::Queue;
use super::stamped::Stamped;
use crate::clients::pubsub::{Kind, Stamp};
use crate::clients::tracking::{Tracker, Tracking};
use crate::clients::users::{Credential, Login, LoginError, Users};
use crate::clients::{Client, NO_COMMAND, TransactionState, registration_cost};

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
#[derive(Debug, Default, Clone, Copy)]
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
    /// The one that its last login selected (`user-database`).
    login_db: Option<usize>,
    /// Whether commands are allowed: the password was given, or there is none.
    authenticated: bool,
    /// Its user. None before AUTH, and on the link to a primary, which may run anything.
    login: Option<Login>,
    /// Whether its user lacks a permission or has a rate limit.
    is_checked: bool,
    /// `READONLY` was said.
    pub(crate) readonly: bool,
    /// The client follows `-REDIRECT` (`CLIENT CAPA`).
    pub(crate) redirects: bool,
    /// `ASKING` was said just before.
    pub(crate) asking: bool,
    /// The place of the last command among the counters.
    pub(crate) last_command: u16,
    /// The commands that wait for EXEC, after MULTI.
    pub(crate) queue: Option<Box<Queue>>,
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
    pub(crate) introduction: Introduction,
    /// `REPLCONF ip-address`.
    pub(crate) announced_host: Option<Box<str>>,
    /// Present while `CLIENT TRACKING` is on.
    pub(crate) tracker: Option<Arc<Tracker>>,
    /// `CLIENT CACHING` was said just before.
    pub(crate) caching: bool,
    /// The keys that are watched.
    pub(crate) watching: Option<Box<Watching>>,
    /// The wait that the last command has begun.
    pub(crate) blocked: Option<Box<Blocked>>,
    /// Present if the next command has waited before.
    pub(crate) resumption: Option<Box<Resumption>>,
    pub(crate) memory_wait: MemoryWait,
    /// Its `FT.*` request, while that waits for its next step.
    pub(crate) search: Option<Box<super::search::Search>>,
    pub(crate) keys: Option<Box<super::keys::Keys>>,
    /// How often a conflict has deferred the current request.
    pub(crate) conflicts: u8,
    /// For a forwarded client's next PUBLISH.
    pub(crate) next_stamp: Option<Box<Stamp>>,
    pub(crate) stamped: Stamped,
    /// Present for a client of this node's proxy port.
    pub(crate) proxy: Option<Box<Proxy>>,
    /// The client is forwarded, and its requests are refused (`dispatch/forward/owner`).
    pub(crate) is_fenced: bool,
}

/// What a command that runs elsewhere has of a connection's state.
#[derive(Debug)]
pub(crate) struct Borrowed {
    login: Option<Login>,
    client: Arc<Client>,
    protocol: Protocol,
    db: usize,
    readonly: bool,
    asking: bool,
    no_touch: bool,
    durability: Option<Durability>,
}

impl Session {
    /// What a command that runs elsewhere needs of it.
    pub(crate) fn lend(&self) -> Borrowed {
        let Self { protocol, db, readonly, asking, no_touch, durability, .. } = *self;
        let client = Arc::clone(&self.client);
        Borrowed { login: self.login.clone(), client, protocol, db, readonly, asking, no_touch, durability }
    }

    /// The state for a command that runs elsewhere: the connection has seen to it that it may.
    pub(crate) fn lent(borrowed: Borrowed) -> Self {
        let Borrowed { mut login, client, protocol, db, readonly, asking, no_touch, durability } = borrowed;
        // The connection has charged the command to the rate limit.
        login.iter_mut().for_each(|login| login.rate = 0);
        let mut session =
            Self { protocol, db, readonly, asking, no_touch, durability, ..Self::internal(client) };
        session.set_login(login);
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
            login_db: None,
            authenticated: true,
            login: None,
            is_checked: false,
            readonly: false,
            redirects: false,
            asking: false,
            last_command: NO_COMMAND,
            queue: None,
            executing: false,
            replies: Replies::On,
            decides_in_parts: false,
            no_touch: false,
            durability: None,
            reads: ReadConditions::default(),
            last_write: LastWrite::default(),
            introduction: Introduction::default(),
            announced_host: None,
            tracker: None,
            caching: false,
            watching: None,
            blocked: None,
            resumption: None,
            memory_wait: MemoryWait::default(),
            search: None,
            keys: None,
            conflicts: 0,
            next_stamp: None,
            stamped: Stamped::default(),
            proxy: None,
            is_fenced: false,
        }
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

    /// Whether commands are allowed.
    #[inline]
    pub(crate) fn authenticated(&self) -> bool {
        self.authenticated
    }

    /// Switches to that user, or changes nothing.
    pub(crate) fn log_in(
        &mut self,
        users: &Users,
        name: &[u8],
        credential: Credential,
    ) -> Result<(), LoginError> {
        let (login, db) = users.log_in(&self.client, name, credential)?;
        // Clients that renew their credentials stay where they are.
        if self.login.as_ref().is_none_or(|old| old.name() != login.name()) {
            let was_implicit = mem::replace(&mut self.login_db, db) == Some(self.db);
            self.db = db.unwrap_or(if was_implicit { 0 } else { self.db });
        }
        self.set_login(Some(login));
        Ok(())
    }

    pub(crate) fn log_out(&mut self) {
        self.client.log_out();
        self.set_login(None);
        self.db = 0;
    }

    fn log_in_by_default(&mut self, users: &Users) {
        self.log_out();
        // Otherwise the client must send AUTH.
        let _ = self.log_in(users, DEFAULT_USER.as_bytes(), Credential::None);
    }

    fn set_login(&mut self, login: Option<Login>) {
        self.authenticated = login.is_some();
        self.is_checked = login.as_ref().is_some_and(|login| login.rate > 0 || !login.user.is_unrestricted());
        self.login = login;
    }

    /// Takes over changes of its user.
    #[inline]
    pub(crate) fn refresh_login(&mut self) {
        if let Some(login) = &self.login
            && login.is_stale()
        {
            self.set_login(Some(login.renewed(&self.client)));
        }
    }

    pub(crate) fn login(&self) -> Option<&Login> {
        self.login.as_ref()
    }

    /// Its login, unless that allows everything.
    #[inline]
    pub(crate) fn restrictions(&self) -> Option<&Login> {
        if self.is_checked { self.login.as_ref() } else { None }
    }

    /// Whether its user may run the request.
    #[inline]
    pub(crate) fn check(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Violation> {
        let db = self.queue.as_ref().and_then(|queue| queue.db).unwrap_or(self.db);
        self.restrictions().map_or(Ok(()), |login| check_in(&login.user, db, spec, args))
    }

    pub(crate) fn user_name(&self) -> &str {
        self.login().map_or(DEFAULT_USER, Login::name)
    }

    /// Allows a replica to answer the client's reads, or forbids it.
    pub(crate) fn set_readonly(&mut self, on: bool) {
        self.readonly = on;
        self.client.set_readonly(on);
    }

    /// Refuses the later requests of a forwarded client, so that its entry node can resend them in order.
    pub(crate) fn fence(&mut self) {
        self.is_fenced |= self.client.forwarded.is_some();
    }

    /// How long the command has waited before this attempt.
    pub(crate) fn waited(&self) -> Duration {
        self.resumption
            .as_ref()
            .map_or(Duration::ZERO, |resumption| resumption.waited + resumption.since.elapsed())
    }

    /// Forgets the commands that wait for EXEC, and watches no key any longer.
    pub(crate) fn end_transaction(&mut self, engine: &Engine) {
        self.queue = None;
        self.unwatch(engine);
        self.show_transaction();
    }

    /// The connection is at its end: nobody is to give it anything any more, or to tell it of changes.
    pub(crate) fn end(&mut self, engine: &Engine) {
        self.client.log_out();
        self.end_transaction(engine);
        if let Some(blocked) = self.blocked.take() {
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
        if let Some(watching) = self.watching.take() {
            engine.unwatch(*watching);
        }
    }

    /// How many bytes the commands that wait for EXEC hold.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes())
    }

    /// How many bytes the watched keys take.
    pub(crate) fn watched_bytes(&self) -> usize {
        self.watching.as_ref().map_or(0, |watching| registration_cost(watching.len(), watching.bytes()))
    }

    /// Lets others see how far the transaction is.
    pub(crate) fn show_transaction(&self) {
        self.client.set_transaction(TransactionState {
            queued: self.queue.as_ref().map(|queue| queue.len()),
            bytes: self.queued_bytes() + self.watched_bytes(),
            watched: self.watching.as_ref().map_or(0, |watching| watching.len()),
            touched: self.watching.as_ref().map(|watching| watching.flag()),
        });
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
