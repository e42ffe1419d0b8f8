//! `CLIENT LIST`, `KILL`, `UNBLOCK` and `TRACKING REDIRECT` over the clients of all proxy ports.
//!
//! A client is listed and ended by its entry node. It blocks and watches keys at primaries, so those are asked first, and
//! the entry nodes get their answers with the command.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::forwarding::control::{Control, Query};
use nuthatch_cluster::forwarding::replies::{integer, string};
use nuthatch_proto::command_table::Targets;
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::{Args, ReplyWriter};
use tokio::task::spawn_local;

use super::{Driver, redirect};
use crate::admin::tracking::NO_TARGET;
use crate::admin::{client, kill, queries};
use crate::clients::tracking::Tracker;
use crate::net::socket::Closed;
use crate::state::proxy::{ClientRequest, Kind, Request, Round};
use crate::sys::headroom;

/// How long a member has to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

type Answers = Vec<(NodeId, Range<usize>)>;

impl Driver<'_, '_> {
    pub(super) async fn client_requests(&mut self, round: &Round) -> Result<(), Closed> {
        let mut has_killed_itself = false;
        for request in &round.requests {
            self.socket.check_open()?;
            let Kind::Clients(command) = &request.kind else { continue };
            match command {
                ClientRequest::List(args) => {
                    let states = self.states().await?;
                    let list = Query::List { states: &states, command: args.as_args() };
                    let answers = self.query_all(Targets::Members, list).await?;
                    self.answer(request, self.channels.kept.len(), |kept, out| {
                        write_list(args.as_args(), kept, &answers, out)
                    });
                }
                ClientRequest::Kill(args) => has_killed_itself |= self.kill(request, args.as_args()).await?,
                ClientRequest::Unblock(args) => {
                    let was_blocked =
                        self.find_member(Targets::Primaries, Query::Unblock(args.as_args())).await?.is_some();
                    self.answer(request, 0, |_, out| out.integer(was_blocked.into()));
                }
                ClientRequest::Redirect { tracker, before } => {
                    self.redirect(request, tracker, before.as_ref()).await?
                }
            }
            self.channels.kept.clear();
            // A transaction can ask for any number of lists.
            if round.requests.len() > 1 {
                self.flush().await?;
            }
        }
        if has_killed_itself {
            self.replies.pass_all_own();
            self.flush().await?;
            return Err(Closed);
        }
        Ok(())
    }

    /// Sends one query to all members, or to the primaries.
    async fn query_all(&mut self, targets: Targets, query: Query<'_>) -> Result<Answers, Closed> {
        let routes = self.thread.routes();
        let mut nodes: Vec<_> = routes.topology.all_nodes().map(|node| node.id).collect();
        nodes.retain(|node| targets == Targets::Members || routes.primaries.contains_key(node));
        let message = Control::Query(query).encode();
        self.query(nodes.into_iter().map(|node| (node, &message[..])), TIMEOUT).await
    }

    /// A member that answers the query with 1.
    async fn find_member(&mut self, targets: Targets, query: Query<'_>) -> Result<Option<NodeId>, Closed> {
        let mut answers = self.query_all(targets, query).await?.into_iter();
        Ok(answers
            .find_map(|(node, answer)| (integer(&self.channels.kept[answer]) == Some(1)).then_some(node)))
    }

    /// What the primaries know of the clients, for the entry nodes that apply a command's filters.
    async fn states(&mut self) -> Result<Vec<u8>, Closed> {
        let answers = self.query_all(Targets::Primaries, Query::States).await?;
        Ok(self.concat(answers))
    }

    fn concat(&self, answers: Answers) -> Vec<u8> {
        answers.into_iter().flat_map(|(_, answer)| string(&self.channels.kept[answer])).copied().collect()
    }

    /// Returns whether the filters select the caller.
    async fn kill(&mut self, request: &Request, args: Args<'_>) -> Result<bool, Closed> {
        let states = self.states().await?;
        let answers =
            self.query_all(Targets::Members, Query::Kill { states: &states, command: args }).await?;
        let ids = self.concat(answers);
        if !ids.is_empty() {
            // Otherwise a blocked client that is reported dead could still pop the caller's next element.
            self.query_all(Targets::Primaries, Query::Close(&ids)).await?;
        }
        self.answer(request, 0, |_, out| kill::write_count(args, queries::ids(&ids).count(), out));
        Ok(queries::ids(&ids).any(|id| id == self.session.client.id))
    }

    async fn redirect(
        &mut self,
        request: &Request,
        tracker: &Arc<Tracker>,
        before: Option<&Arc<Tracker>>,
    ) -> Result<(), Closed> {
        let target = tracker.options.redirect.clone().ok_or(Closed)?;
        let found =
            self.find_member(Targets::Members, Query::Invalidate { target: target.id, pushes: b"" }).await?;
        self.answer(request, 0, |_, out| if found.is_some() { out.ok() } else { out.error(NO_TARGET) });
        if let Some(node) = found {
            spawn_local(redirect::relay(
                Rc::clone(&self.channels.host.links),
                node,
                target,
                Arc::downgrade(tracker),
            ));
            return Ok(());
        }
        target.close();
        // A later command of the same transaction may have replaced it.
        if self.session.tracker.as_ref().is_some_and(|current| Arc::ptr_eq(current, tracker)) {
            self.session.tracker = before.cloned();
            self.session.client.set_tracker(before);
        }
        Ok(())
    }
}

fn write_list(args: Args<'_>, kept: &[u8], answers: &Answers, out: &mut ReplyWriter<'_>) {
    let answers = answers.iter().map(|(_, answer)| &kept[answer.clone()]);
    if let Some(error) = answers.clone().find(|answer| answer.starts_with(b"-")) {
        return out.raw(error);
    }
    let id_of = |line: &str| line.strip_prefix("id=")?.split_once(' ')?.0.parse::<u64>().ok();
    let lines = answers.filter_map(|answer| str::from_utf8(string(answer)).ok()).flat_map(str::lines);
    let lines: BTreeMap<_, _> = lines.filter_map(|line| Some((id_of(line)?, line))).collect();
    let _reserved = headroom::scope();
    match client::listed_ids(args) {
        Some(ids) => client::write_lines(ids.iter().filter_map(|id| lines.get(id)), out),
        None => client::write_lines(lines.values(), out),
    }
}
