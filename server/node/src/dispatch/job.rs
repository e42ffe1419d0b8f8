//! What a thread keeps of its suspended scripts. [`super::resume`] runs them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_engine::KeysInUse;
use nuthatch_proto::command_table::CommandSpec;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;
use tokio::sync::{Notify, oneshot};

use super::ledger::{Deed, Held};
use super::meter::Meter;
use super::runner::Runner;
use super::status::Status;
use crate::cluster::metadata::view::ViewGuard;
use crate::effects::tap::Gathered;
use crate::state::deferral::Flow;
use crate::state::queue::Queued;
use crate::state::session::Session;
use crate::sys::headroom::{OnShortage, RequestMemory};
use crate::sys::memory::{Exempt, Reservation};
use crate::sys::{clock, headroom};

/// The suspended scripts of one thread.
#[derive(Default)]
pub(crate) struct Suspended {
    pub(super) jobs: RefCell<VecDeque<Job>>,
    pub(super) added: Notify,
    /// Of the script that was just suspended, until its batch takes it.
    pub(super) outcome: Cell<Option<oneshot::Receiver<Done>>>,
}

/// What is left to do of a request.
pub(super) struct Work {
    /// The script that is suspended.
    pub(super) spec: &'static CommandSpec,
    pub(super) args: OwnedArgs,
    pub(super) started: Duration,
    /// The commands of its transaction that follow it.
    pub(super) rest: Vec<Queued>,
    /// That transaction writes.
    pub(super) writes: bool,
    /// The reply so far.
    pub(super) reply: Vec<u8>,
    /// It has outgrown its limit, and becomes an error when all has run.
    pub(super) is_cut: bool,
}

/// What a script goes by from its start to its end, whatever the node does meanwhile.
pub(super) struct Conditions {
    pub(super) now: Timestamp,
    pub(super) frozen_time: Duration,
    pub(super) view: Option<ViewGuard>,
    pub(super) status: Status,
    pub(super) in_handover: bool,
    pub(super) stake: Option<Stake>,
    pub(super) deed: Option<Deed>,
}

pub(super) struct Job {
    /// Large scripts take turns, because together they might not fit.
    pub(super) turn: Option<Reservation>,
    pub(super) memory: RequestMemory,
    pub(super) in_use: KeysInUse,
    pub(super) runner: Box<Runner>,
    pub(super) work: Work,
    pub(super) session: Session,
    pub(super) conditions: Conditions,
    pub(super) gathered: Gathered,
    pub(super) done: oneshot::Sender<Done>,
    /// Keeps the copy of the arguments from evicting keys.
    pub(super) exempt: Exempt,
}

/// What became of a request.
#[derive(Debug)]
pub(crate) struct Done {
    pub(super) reply: Vec<u8>,
    pub(super) flow: Flow,
    /// The database that its transaction has selected.
    pub(super) db: usize,
    /// What the reply rests on.
    pub(super) held: Option<Held>,
    /// For its next attempt.
    pub(super) memory: RequestMemory,
}

impl Work {
    pub(super) fn script(spec: &'static CommandSpec, args: Args<'_>, started: Duration) -> Self {
        Self {
            spec,
            args: args.into(),
            started,
            rest: Vec::new(),
            writes: false,
            reply: Vec::new(),
            is_cut: false,
        }
    }

    /// For a transaction: `commands` begin with the script that is suspended.
    pub(super) fn transaction(
        memory: &Meter,
        commands: &[Queued],
        writes: bool,
        reply: Vec<u8>,
        is_cut: bool,
    ) -> Self {
        let copied = commands.iter().map(|queued| queued.args.as_args().bytes()).sum();
        memory.reserve(copied, OnShortage::Evict).unwrap_or_else(headroom::log_overrun);
        let (script, rest) = commands.split_first().expect("a script is suspended");
        Self {
            rest: rest.to_vec(),
            writes,
            reply,
            is_cut,
            ..Self::script(script.spec, script.args.as_args(), clock::since_epoch())
        }
    }
}
