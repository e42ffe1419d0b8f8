//! The part of `FT.*` commands that needs other nodes, for a client of any port.
//!
//! Each request has channels of its own, so it can be abandoned at its timeout, and the client's other state stays where it is.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use nuthatch_cluster::forwarding::control::{Control, SessionState};
use nuthatch_cluster::forwarding::entry::{
    Caller, Channel, Cover, Exchange, FanOut, Gathered, Halt, Host, Profile, ReadRules, Scope, Step,
};
use nuthatch_cluster::forwarding::replies::{elements, string};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_proto::command_table::lookup;
use nuthatch_proto::resp::{Args, ReplyWriter, encode_request};
use nuthatch_search::Schema;
use nuthatch_search::{Edit, Error, Round, Summary};
use tokio::time::timeout;

use super::host::Entry;
use super::{Channels, Links, query};
use crate::admin::search::{cursor_holders, forwarded_words, prepare};
use crate::clients::Client;
use crate::clients::monitors::Sender;
use crate::ops::indexes;
use crate::state::search::{Job, Search, Stage, Task};
use crate::state::session::Session;
use crate::state::session::wait::Progress;
use crate::state::stepper::Need;
use crate::sys::clock;

const UNAVAILABLE: &str = "CLUSTERDOWN A shard's primary is unavailable (see proxy-timeout)";
const NOT_ACTIVE: &str = "READONLY This cluster is not the active one. See `nuthatch standby status`";

impl Links {
    /// Answers the request that the session's search holds.
    pub(in crate::net) async fn search(
        self: &Rc<Self>,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) {
        let Some(Progress::Search(mut search)) = session.wait.progress.take() else { return };
        let node = &*self.thread.node;
        loop {
            let error =
                match timeout(search.stepper.time_left(), self.run_task(&search, session, args, reply)).await
                {
                    Ok(Ok(())) => return,
                    Ok(Err(error)) => error,
                    Err(_) => return reply.error(&Error::Timeout.to_string()),
                };
            // The alias's former index may have been dropped meanwhile.
            if let Job::Remote(Task::Info(index)) = &search.job
                && indexes::has_moved(node, session.db, args.at(1), index.schema())
                && let Some(spec) = lookup(args.at(0))
                && let Ok(task) = prepare(node, session, spec, args, Sender::Client)
            {
                search.job = Job::Remote(task);
            } else {
                return reply.error(&error);
            }
        }
    }

    /// Gets the shares of a round, if the session's query waits for them.
    pub(in crate::net) async fn ask_shards(self: &Rc<Self>, session: &mut Session, args: Args<'_>) {
        let is_due = session.wait.search().is_some_and(|search| search.stepper.need == Need::Shards);
        let Some(Progress::Search(mut search)) = session.wait.progress.take_if(|_| is_due) else {
            return;
        };
        let time_left = search.stepper.time_left();
        if let Job::Query(query) = &mut search.job {
            let task = Task::Query(Arc::clone(&query.index), Arc::clone(&query.request));
            let mut request = Vec::new();
            encode_request(&mut request, &forwarded_words(&task, args));
            let round = query.merge.round();
            let end = Time(clock::lease()).after(time_left.as_millis().try_into().unwrap_or(u64::MAX));
            let scope = if *round == Round::Whole {
                Scope::Slots
            } else {
                Scope::Cover(Cover { missing: round.slots(), round: round.encode(), end })
            };
            search.stepper.memory.lend(&session.client);
            match timeout(time_left, self.gather(&session.client, login(session), scope, &request)).await {
                Ok(Ok(shares)) => {
                    query.merge.receive_shares(shares);
                    query.stage = Stage::Merging;
                    search.stepper.memory.hold(&session.client, query.merge.bytes());
                }
                // The alias's former index may have been dropped meanwhile.
                Ok(Err(_))
                    if indexes::has_moved(
                        &self.thread.node,
                        session.db,
                        args.at(1),
                        query.index.schema(),
                    ) =>
                {
                    search.job = Job::Start
                }
                Ok(Err(error)) => search.stepper.failure = Some(error),
                Err(_) => search.stepper.failure = Some(Error::Timeout.to_string()),
            }
        }
        session.wait.progress = Some(Progress::Search(search));
    }

    /// The error is the reply.
    async fn run_task(
        self: &Rc<Self>,
        search: &Search,
        session: &Session,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), String> {
        let (node, db) = (&*self.thread.node, session.db);
        let Job::Remote(task) = &search.job else { return Ok(()) };
        let mut request = Vec::new();
        encode_request(&mut request, &forwarded_words(task, args));
        match task {
            Task::List | Task::Query(..) => return Ok(()),
            Task::ReadCursor(id, _) | Task::DeleteCursor(id) => {
                return self.ask_holder(session, *id, &request, reply).await;
            }
            Task::Info(index) => {
                let summary = Summary::of_shards(
                    &self.gather(&session.client, login(session), Scope::Slots, &request).await?,
                );
                summary.map_err(|error| error.to_string())?.write(index.schema(), reply);
                return Ok(());
            }
            _ if !self.cluster.topology().pair().role.is_writable() => return Err(NOT_ACTIVE.to_owned()),
            Task::Edit(edit) => indexes::propose(node, &self.cluster, db, edit).await?,
            Task::CreateEmpty(schema) => {
                self.gather(&session.client, login(session), Scope::Slots, &request).await?;
                let edit = Edit::create_empty(schema).map_err(|error| error.to_string())?;
                indexes::propose(node, &self.cluster, db, &edit).await?;
            }
            Task::DropWithDocuments(schema) => {
                self.gather(&session.client, login(session), Scope::Slots, &request).await?;
                // Another client may have dropped it meanwhile.
                let dropped = indexes::replace(node, &self.cluster, |all| _ = all.remove(db, schema.name()));
                dropped.await.map_err(|error| error.to_string())?;
            }
        }
        reply.ok();
        Ok(())
    }

    /// [`Summary::uses`] of all shards.
    pub(in crate::net) async fn count_uses(self: &Rc<Self>, db: usize, schema: &Schema) -> Option<usize> {
        let request = [b"FT.INFO", schema.name()];
        let shares =
            self.gather_as_node(db, &request, self.thread.node.config.settings().proxy.timeout).await?;
        Summary::of_shards(&shares).ok().map(|summary| summary.uses)
    }

    /// `FT.DROPINDEX DD` for an index that has expired. After a failure the index stays, and expires again.
    pub(in crate::net) async fn drop_with_documents(self: &Rc<Self>, db: usize, schema: &Schema) {
        let request = [b"FT.DROPINDEX", schema.name(), b"DD"];
        // Such an index also covers keys that it was meant to leave out.
        if schema.skips_initial_scan() || self.gather_as_node(db, &request, Duration::MAX).await.is_some() {
            let _ =
                indexes::replace(&self.thread.node, &self.cluster, |all| _ = all.remove(db, schema.name()))
                    .await;
        }
    }

    async fn gather_as_node(
        self: &Rc<Self>,
        db: usize,
        words: &[&[u8]],
        limit: Duration,
    ) -> Option<Vec<Vec<u8>>> {
        let mut request = Vec::new();
        encode_request(&mut request, words);
        let clients = &self.thread.node.clients;
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        let client = clients.register(nowhere, nowhere, -1, clock::now());
        let login =
            Control::Session(SessionState { db, ..SessionState::of_user(SessionState::NODE) }).encode();
        let shares = timeout(limit, self.gather(&client, login, Scope::Slots, &request)).await;
        clients.remove(client.id);
        shares.ok()?.ok()
    }

    /// Sends the request to primaries that serve each slot once, and returns their shares. It may reach one twice.
    async fn gather(
        self: &Rc<Self>,
        client: &Arc<Client>,
        login: Vec<u8>,
        scope: Scope,
        request: &[u8],
    ) -> Result<Vec<Vec<u8>>, String> {
        let mut channels = Channels::new(Entry::new(Rc::clone(self), Arc::clone(client)).await);
        channels.update(Profile { session: login, ..Profile::default() }, ReadRules::default(), &[]);
        let mut exchange = Exchange::new(FanOut::new(scope, request, false, false), &channels.host, None);
        loop {
            let stepped = poll_fn(|_| match exchange.step(&mut channels, Caller::PRESENT) {
                Err(Halt::ForInput) => Poll::Pending,
                stepped => Poll::Ready(stepped),
            });
            match stepped.await {
                Ok(Step::Done) => break,
                Ok(_) | Err(Halt::ForInput) => {}
                Err(Halt::Until(time)) => {
                    self.next_topology(Duration::from_millis(time.since(channels.host.now()))).await
                }
                Err(Halt::Disconnect) => return Err(UNAVAILABLE.to_owned()),
            }
        }
        let Gathered::Replies(replies) = &exchange.job.result else { return Err(UNAVAILABLE.to_owned()) };
        let share = |reply: &[u8]| match reply {
            [b'-', error @ ..] => Err(String::from_utf8_lossy(error.trim_ascii_end()).into_owned()),
            [b'$', ..] => Ok(string(reply).to_vec()),
            [b'*', ..] => Ok(elements(reply).nth(1).map(string).unwrap_or_default().to_vec()),
            _ => Ok(Vec::new()),
        };
        replies.iter().map(|reply| share(&channels.kept[reply.clone()])).collect()
    }

    /// Passes a request on to the node that has the cursor.
    async fn ask_holder(
        self: &Rc<Self>,
        session: &Session,
        id: u64,
        request: &[u8],
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), String> {
        let mut host = Entry::new(Rc::clone(self), Arc::clone(&session.client)).await;
        for holder in cursor_holders(&self.thread.node, id) {
            let mut channel = Channel::for_queries(&mut host, holder);
            channel.send(&login(session), 0);
            let answer = query::ask(&mut channel, &mut host, request, 1).await;
            if let Some(answer) = answer.filter(|answer| !answer.is_empty())
                && Error::from_reply(&answer) != Some(Error::UnknownCursor)
            {
                match answer.strip_prefix(b"-") {
                    Some(error) => reply.error_bytes(error),
                    None => reply.raw(&answer),
                }
                return Ok(());
            }
        }
        Err(Error::UnknownCursor.to_string())
    }
}

/// The state of the client that matters to these commands.
fn login(session: &Session) -> Vec<u8> {
    let state = SessionState {
        db: session.db,
        protocol: session.protocol(),
        no_touch: session.no_touch,
        durability: session.durability,
        ..SessionState::of_user(session.auth.user_name().as_bytes())
    };
    Control::Session(state).encode()
}
