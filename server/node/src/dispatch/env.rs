//! What all phases read: the time, the topology and the node's state, as a batch found them.

use std::cell::Cell;

use nuthatch_engine::OnBusy;
use nuthatch_proto::ids::Timestamp;

use super::status::Status;
use super::thread::{EngineSide, Thread};
use crate::cluster::metadata::view::ViewGuard;
use crate::state::session::Session;

pub(super) struct Env<'a> {
    pub(super) thread: &'a Thread,
    pub(super) now: Timestamp,
    /// Read under the execution guard, so that no command that was routed to a primary runs on a replica.
    pub(super) view: Option<ViewGuard>,
    /// Whether the engine was a replica's then.
    pub(super) is_replica: bool,
    /// At a standalone replica, an earlier read of the batch has looked for writes that have arrived.
    pub(super) has_polled_link: Cell<bool>,
    /// The thread's execution guard. None while a busy script holds the global lock.
    pub(super) guard: Option<nuthatch_engine::Turn<'a>>,
    /// A script takes long: only what may run beside it does.
    pub(super) busy: bool,
    /// Whether only limits can refuse a command. It holds while only commands on data run.
    pub(super) is_open: bool,
    pub(super) status: Status,
    /// Whether slots were being handed over when the running script or transaction began. No gate shuts while it runs.
    pub(super) in_handover: bool,
    pub(super) on_busy: OnBusy,
    /// How many bytes one reply may have.
    pub(super) replies_max: usize,
}

impl<'a> Env<'a> {
    /// Without limits, topology or execution guard.
    #[inline]
    pub(super) fn unrestricted(thread: &'a Thread, now: Timestamp) -> Self {
        Self {
            thread,
            now,
            view: None,
            is_replica: false,
            has_polled_link: Cell::new(false),
            guard: None,
            busy: false,
            is_open: false,
            status: Status::default(),
            in_handover: false,
            on_busy: OnBusy::Defer,
            replies_max: usize::MAX,
        }
    }

    /// Reads again what a command of the node may have changed.
    pub(super) fn refresh(&mut self, session: &Session, side: &mut EngineSide) {
        let node = &*self.thread.node;
        side.no_touch = session.no_touch;
        if !side.sees_expired {
            self.status = Status::of(node, self.view.as_deref(), &side.settings, session);
        }
        if self.status.insync {
            side.ledger.raise(node.effects.log.end());
        }
    }
}
