//! The stage of the current shutdown attempt.
//!
//! `ops/shutdown` advances it; SHUTDOWN ABORT and concurrent requests observe it.

use std::time::Duration;

use tokio::sync::watch;

/// A draining proxy port closes a connection that has sent nothing for so long. A client between two requests of one job stays.
pub(crate) const DRAIN_IDLE: Duration = Duration::from_millis(100);

/// After so long it closes every connection that is between two requests and in no transaction.
pub(crate) const DRAIN_BUSY_AFTER: Duration = Duration::from_secs(1);

/// Takes the place of [`DRAIN_IDLE`] for a client that has got `MOVING`, which names this time. Clients move after half of it.
pub(crate) const MOVING_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes the place of [`DRAIN_BUSY_AFTER`] for such a client. Its timer starts only when it reads the push.
pub(crate) const MOVING_BUSY_AFTER: Duration = Duration::from_millis(3500);

/// After so long it takes no more requests, so that it can answer the others in time.
pub(crate) const DRAIN_FORCED_AFTER: Duration = Duration::from_secs(4);

pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How far an attempt to end is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Stage {
    /// It was given up, or there was none.
    #[default]
    Over,
    /// Replicas are waited for.
    CatchingUp,
    /// It cannot be aborted any more.
    Final,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Attempt {
    number: u64,
    pub(crate) stage: Stage,
}

/// The last attempt to end. What an attempt holds back changes together with it, so that none lets go what the next one holds.
#[derive(Debug, Default)]
pub(crate) struct Ending(watch::Sender<Attempt>);

impl Ending {
    /// Begins an attempt; or says which one is on.
    pub(crate) fn begin(&self, hold: impl FnOnce()) -> Result<Attempt, Attempt> {
        let mut attempt = Attempt::default();
        let is_new = self.0.send_if_modified(|last| {
            let is_free = last.stage == Stage::Over;
            if is_free {
                *last = Attempt { number: last.number + 1, stage: Stage::CatchingUp };
                hold();
            }
            attempt = *last;
            is_free
        });
        if is_new { Ok(attempt) } else { Err(attempt) }
    }

    /// Goes on with an attempt, unless it is not there any more.
    pub(crate) fn advance(&self, from: Attempt, stage: Stage, also: impl FnOnce()) -> Option<Attempt> {
        let to = Attempt { stage, ..from };
        let is_there = self.0.send_if_modified(|last| {
            let is_there = *last == from;
            if is_there {
                *last = to;
                also();
            }
            is_there
        });
        is_there.then_some(to)
    }

    pub(crate) fn last(&self) -> Attempt {
        *self.0.borrow()
    }

    /// Waits until that attempt is given up.
    pub(crate) async fn given_up(&self, attempt: Attempt) {
        let is_over = |last: &Attempt| last.number != attempt.number || last.stage == Stage::Over;
        // An error would mean that the node is gone, and the caller holds it.
        let _ = self.0.subscribe().wait_for(is_over).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_is_on_until_it_is_given_up() {
        let ending = Ending::default();
        let first = ending.begin(|| ()).expect("there is none");
        assert_eq!(ending.begin(|| panic!("nothing begins")), Err(first));
        assert!(ending.advance(first, Stage::Over, || ()).is_some());
        let second = ending.begin(|| ()).expect("the first one was given up");
        assert_eq!(ending.advance(first, Stage::Final, || panic!("it is over")), None);
        let last = ending.advance(second, Stage::Final, || ()).expect("it is on");
        assert_eq!((ending.last(), ending.begin(|| ())), (last, Err(last)));
    }
}
