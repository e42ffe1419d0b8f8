//! What a connection keeps of a request that waits.

use std::cell::RefCell;
use std::time::Duration;

use nuthatch_proto::ids::ReplicationOffset;

use crate::state::blocked::{Blocked, Resumption};
use crate::state::deferral::{Deferral, Flow};
use crate::state::keys::{FlushItems, Keys};
use crate::state::search::Search;
use crate::state::stepper::Stepper;

/// How far the command has got. A new command that waits with state adds a variant.
#[derive(Debug)]
pub(crate) enum Progress {
    Blocked(Box<Blocked>),
    Keys(Box<Keys>),
    Search(Box<Search>),
    FlushItems(Box<FlushItems>),
}

/// The fields besides `progress` can accompany any of its variants: KEYS may also wait for a slot.
#[derive(Debug, Default)]
pub(crate) struct WaitState {
    /// From the command that waits until the connection serves it.
    deferral: RefCell<Option<Deferral>>,
    pub(crate) progress: Option<Progress>,
    /// Present if the next command has waited before.
    pub(crate) resumption: Option<Box<Resumption>>,
    /// How often a conflict has deferred the current request.
    pub(crate) conflicts: u8,
    /// At a replica, the offset that the current read waits for.
    pub(crate) position: Option<ReplicationOffset>,
}

impl WaitState {
    #[cold]
    pub(super) fn defer(&self, deferral: Deferral) -> Flow {
        let flow = deferral.flow();
        self.deferral.replace(Some(deferral));
        flow
    }

    pub(crate) fn take_deferral(&self) -> Option<Deferral> {
        self.deferral.take()
    }

    pub(crate) fn has_deferral(&self, is_such: fn(&Deferral) -> bool) -> bool {
        self.deferral.borrow().as_ref().is_some_and(is_such)
    }

    pub(crate) fn stepper(&mut self) -> Option<&mut Stepper> {
        match &mut self.progress {
            Some(Progress::Keys(keys)) => Some(&mut keys.stepper),
            Some(Progress::Search(search)) => Some(&mut search.stepper),
            Some(Progress::FlushItems(flush)) => Some(&mut flush.stepper),
            Some(Progress::Blocked(_)) | None => None,
        }
    }

    /// The registration of a blocking command that has just found nothing.
    pub(crate) fn blocked(&self) -> Option<&Blocked> {
        if let Some(Progress::Blocked(blocked)) = &self.progress { Some(blocked) } else { None }
    }

    pub(crate) fn search(&self) -> Option<&Search> {
        if let Some(Progress::Search(search)) = &self.progress { Some(search) } else { None }
    }

    /// How long the command has waited before this attempt.
    pub(crate) fn waited(&self) -> Duration {
        self.resumption
            .as_ref()
            .map_or(Duration::ZERO, |resumption| resumption.waited + resumption.since.elapsed())
    }
}
