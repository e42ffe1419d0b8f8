//! Says which of a task's other calls a call is ordered with.

use std::sync::Arc;

use futures_util::future::poll_immediate;
use nuthatch_proto::slot::Slot;

use super::Client;
use crate::atomicity::Atomicity;
use crate::error::{Effect, Error, ErrorKind};
use crate::options::ReadFrom;
use crate::order::{OnEnd, Scope, Ticket};
use crate::request::{Class, Request};

impl Client {
    /// For one request, at the owner of its slot.
    pub(crate) fn scope(&self, request: &Request) -> Scope {
        if matches!(request.class, Class::Wait | Class::Durability) {
            return Scope::all();
        }
        let (map_version, home) = self.cluster.homes();
        // These follow no other call, so a task that mixes them with calls on other keys would pay a round trip for each.
        let may_read_elsewhere =
            request.suits_replica() && (self.settings.cached || self.settings.reads != ReadFrom::Primary);
        let is_ordered_by_key =
            request.is_ordered_by_key || request.class != Class::Plain || may_read_elsewhere;
        let mut scope = Scope {
            home: home(request.slot).filter(|_| !is_ordered_by_key),
            map_version,
            slots: request.slot.into_iter().collect(),
            only_reads: request.access.only_reads(),
            on_end: self.begin_write(std::slice::from_ref(request)),
            ..Scope::default()
        };
        if !request.spec.is_some_and(|spec| spec.has_one_key() || spec.keys.is_empty())
            || request.parts.is_some()
        {
            let request = request.clone();
            scope.find_slots = Some(Box::new(move || request.slots()));
        }
        scope
    }

    /// For the commands of a batch that have the same home, which `scope` has.
    pub(super) fn scope_of_all(&self, requests: &Arc<[Request]>, scope: Scope) -> Scope {
        let only_reads = requests.iter().all(|request| request.access.only_reads());
        let on_end = self.begin_write(requests);
        let requests = Arc::clone(requests);
        let find_slots = move || -> Vec<Slot> { requests.iter().flat_map(Request::slots).collect() };
        Scope { find_slots: Some(Box::new(find_slots)), only_reads, on_end, ..scope }
    }

    /// Keeps the keys' running loads from being stored. The result removes the keys from the near cache.
    pub(super) fn begin_write(&self, requests: &[Request]) -> Option<OnEnd> {
        let writes = requests.iter().flat_map(Request::commands).filter(|request| request.writes);
        let changes = &self.cluster.environment.changes;
        if !changes.is_empty() {
            // A script, like those of a lease, need not write its keys. If it does, the server says so.
            let plain = writes.clone().filter(|request| request.atomicity != Atomicity::Partial);
            changes.note(Vec::from_iter(plain.flat_map(Request::keys)));
        }
        self.invalidation(writes)
    }

    /// Runs calls that must know the kind of deployment when they are first polled. They keep their place while a lazy client finds out.
    pub(super) async fn once_discovered<T>(&self, calls: impl Future<Output = T>) -> Result<T, Error> {
        let mut calls = std::pin::pin!(calls);
        if !self.cluster.is_discovered() {
            let (cluster, deadline) = (Arc::clone(&self.cluster), self.deadline());
            let first_poll = async {
                let discover = |ticket: Ticket| async move {
                    let _ticket = ticket;
                    cluster.discover(deadline).await
                };
                self.state.order.run(Scope::default(), discover).await?;
                Ok::<_, Error>(poll_immediate(&mut calls).await)
            };
            if let Some(output) = Box::pin(self.state.order.keep_place(Scope::all(), first_poll)).await? {
                return Ok(output);
            }
        }
        Ok(calls.await)
    }
}

pub(super) fn timed_out_in_line() -> Error {
    Error::new(ErrorKind::Deadline, Effect::NotSent)
        .described("the request timed out behind an earlier call of its task")
}
