//! A request that was not answered within its batch. Its session has the [deferral](crate::state::deferral).

use std::time::Duration;

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_proto::resp::args::OwnedArgs;
use tokio::sync::oneshot;

use super::job::Done;
use super::ledger::Held;
use crate::state::deferral::Flow;
use crate::state::session::Session;
use crate::sys::headroom::RequestMemory;
use crate::sys::memory::Exempt;

#[derive(Debug)]
pub(crate) struct Deferred {
    pub(crate) args: OwnedArgs,
    pub(crate) began: Duration,
    /// The commit condition of its batch. The primary epoch may have ended when the request does.
    pub(crate) stake: Option<Stake>,
    pub(crate) memory: RequestMemory,
    /// Where the outcome of its suspended script arrives.
    pub(super) script: Option<oneshot::Receiver<Done>>,
    /// Keeps the copy of the arguments from evicting keys.
    pub(super) _exempt: Exempt,
}

impl Deferred {
    /// Waits for the end of the suspended script, and returns what follows it and its reply's commit condition.
    pub(crate) async fn script_outcome(
        &mut self,
        session: &mut Session,
        replies: &mut Vec<u8>,
    ) -> (Flow, Option<Held>) {
        let Some(script) = self.script.take() else { return (Flow::Close, None) };
        let Ok(done) = script.await else { return (Flow::Close, None) };
        *replies = done.reply;
        session.db = done.db;
        self.memory = done.memory;
        (done.flow, done.held)
    }
}
